//! Invalid configurations, and what their errors name.

use std::time::Duration;

use super::*;

#[test]
fn an_advertised_address_is_never_a_wildcard() {
    let wildcard = REQUIRED.replace("node-1:9093", "0.0.0.0:9093");
    let text = error_text(&format!("{DOCUMENTED}{wildcard}"));
    assert!(
        text.contains("advertised_cluster_addr") && text.contains(":38:"),
        "{text}"
    );
}

#[test]
fn syntax_errors_and_invalid_values_name_their_line_or_key() {
    let text = error_text("cluster:\n  node_id: a\n  nodeid: 3\n");
    assert!(text.contains("line 3") && text.contains("nodeid"), "{text}");
    let text = error_text("cluster:\n  node_id: a\n  swim:\n    ping_interval_ms: soon\n");
    assert!(
        text.contains("line 4") && text.contains("ping_interval_ms"),
        "{text}"
    );
    let text = error_text(&format!("{DOCUMENTED}{REQUIRED}").replace("min_isr: 2", "min_isr: 0"));
    assert!(
        text.contains(":27:") && text.contains("cluster.replication.min_isr"),
        "{text}"
    );
    let text = error_text(&format!("{DOCUMENTED}{REQUIRED}").replace("max_ms: 300", "max_ms: 150"));
    assert!(
        text.contains(":23:") && text.contains("election_timeout"),
        "{text}"
    );
    let slow = format!("{DOCUMENTED}{REQUIRED}").replace("max_ms: 300", "max_ms: 5000");
    let session = parsed(&slow).unwrap().coordinator.session;
    assert_eq!(session.timeout, Duration::from_secs(10));
    let short = "  session: { timeout_ms: 9999 }\n";
    assert!(error_text(&format!("{slow}{short}")).contains("cluster.session.timeout_ms"));
    let text = error_text("cluster: { node_id: 'a b' }");
    assert!(
        text.contains("cluster.node_id") && text.contains("' '"),
        "{text}"
    );
    let text = error_text("cluster: { node_id: [a");
    assert!(text.contains("node.yaml"), "{text}");
}

#[test]
fn initial_members_must_name_this_node_and_nobody_twice() {
    let base = "cluster: { node_id: a, security: { mode: insecure_dev }, initial_members: [";
    let member = |name: &str, port: u16| {
        format!("{{ node_id: {name}, cluster_addr: '127.0.0.1:{port}' }}, ")
    };
    let ok = format!("{base}{}{}] }}", member("a", 1), member("b", 2));
    assert_eq!(parsed(&ok).unwrap().coordinator.members.len(), 1);
    let without = format!("{base}{}{}] }}", member("b", 1), member("c", 2));
    assert!(error_text(&without).contains("not this one"));
    let twice = format!(
        "{base}{}{}{}] }}",
        member("a", 1),
        member("b", 2),
        member("b", 3)
    );
    assert!(error_text(&twice).contains("listed twice"));
}

#[test]
fn several_data_directories_are_refused_with_advice_unless_that_is_the_name_of_one() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a,b");
    let config = |value| format!("cluster: {{ node_id: a, mode: standalone, data_dir: {value} }}");
    let (list, text) = ("[a, b]".to_owned(), format!("'{}'", path.display()));
    for value in [&list, &text] {
        let error = error_text(&config(value));
        assert!(error.contains("RAID"), "{error}");
    }
    std::fs::create_dir(&path).unwrap();
    assert_eq!(parsed(&config(&text)).unwrap().coordinator.data_dir, path);
}
