//! Files as people write them.

use super::*;

fn standalone(rest: &str) -> String {
    format!("cluster:\n  node_id: a\n  mode: Standalone\n  {rest}\n")
}

#[test]
fn scalars_keep_their_spelling_and_yaml_keeps_its_features() {
    for name in [
        "007",
        "1.10",
        "no",
        "0x1F",
        "12e4567",
        "0x50014ee2b5c6a0581234",
        "1_0",
        "True",
    ] {
        let text = format!(
            "# é\ncluster:\n  node_id: &n {name} # x\n  rack: *n\n  mode: standalone\n---\n"
        );
        let node = parsed(&text).unwrap().coordinator.node;
        assert_eq!(
            (node.name.as_str(), node.rack.unwrap().as_str()),
            (name, name)
        );
    }
    let merged =
        "raft: &r { heartbeat_interval_ms: 0x20 }\n  session: { <<: *r }\n  swim:\n  security:";
    let config = parsed(&standalone(merged)).unwrap().coordinator;
    assert_eq!(config.session.heartbeat_interval.as_millis(), 32);
    assert_eq!(config.topic_defaults.replication_factor, 1);
}

#[test]
fn seeds_may_be_one_text_and_lack_the_port() {
    for seeds in ["'b, c:1'", "[b, 'c:1']", "['${PEERS}']", "${PEERS}"] {
        let text = format!(
            "cluster:\n  node_id: a\n  seeds: {seeds}\n  security: {{ mode: insecure_dev }}"
        );
        let loaded = layered(&text, &[("PEERS", "b,c:1")], &[]).unwrap();
        let found = loaded
            .resolved
            .coordinator
            .members
            .iter()
            .map(|m| m.address.to_string());
        assert_eq!(found.collect::<Vec<_>>(), ["b:9093", "c:1"]);
    }
}

#[test]
fn variables_and_the_home_directory_are_expanded_once() {
    let variables = [("HOME", "/home/a"), ("BASE", "/x${HOME}"), ("EMPTY", "")];
    let data_dir = |text: &str| {
        let loaded = layered(&standalone(&format!("data_dir: {text}")), &variables, &[])?;
        Ok::<_, String>(loaded.resolved.coordinator.data_dir.display().to_string())
    };
    for (text, expected) in [
        ("~/d", "/home/a/d"),
        ("${BASE}/d", "/x${HOME}/d"),
        ("${UNSET:-/y}/${EMPTY:-z}", "/y/z"),
        ("/a$HOME/$$b/$${HOME}", "/a$HOME/$$b/${HOME}"),
    ] {
        assert_eq!(data_dir(text).as_deref(), Ok(expected));
    }
    for (text, part) in [
        ("${UNSET}/d", "the variable UNSET is not set"),
        ("${EMPTY}/d", "the variable EMPTY is not set"),
        ("${BASE", "lacks the }"),
        ("${BASE:?x}", "neither"),
    ] {
        assert!(data_dir(text).unwrap_err().contains(part), "{text}");
    }
    let named = layered(&standalone("data_dir: /${HOSTNAME}"), &[], &[]).unwrap();
    assert_eq!(
        named.resolved.coordinator.data_dir,
        Path::new("/").join(host::name())
    );
    let empty = notices(&layered(&standalone("data_dir:"), &[], &[]).unwrap());
    assert!(empty.contains("uses /var/lib/rivven"), "{empty}");
}

#[test]
fn data_under_an_unexpanded_name_is_not_abandoned() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["~/d", "${UNSET}/d"] {
        std::fs::create_dir_all(dir.path().join(name)).unwrap();
        let text = standalone(&format!("data_dir: {name}"));
        let loaded = layered_at(&dir.path().join("a.yaml"), &text, &[("HOME", "/h")], &[]).unwrap();
        assert_eq!(loaded.resolved.coordinator.data_dir, dir.path().join(name));
        assert!(notices(&loaded).contains("literal name"));
    }
}

#[test]
fn a_trailing_space_stays_part_of_a_secret_and_gets_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let text = standalone("security: { mode: shared_secret, secret_file: s }");
    let with = |secret: &str| {
        std::fs::write(dir.path().join("s"), secret).unwrap();
        let loaded = layered_at(&dir.path().join("a.yaml"), &text, &[], &[]).unwrap();
        (notices(&loaded), loaded.resolved.secrets.unwrap().held)
    };
    let (clean, spaced) = (with("0123456789abcdef\n"), with("0123456789abcdef \n"));
    assert_eq!(clean.0, "");
    assert!(spaced.0.contains("ends with a space") && spaced.1 != clean.1);
    let loaded = layered(
        &standalone(""),
        &[("RIVVEN_SECRET", "0123456789abcdef ")],
        &[],
    );
    assert!(notices(&loaded.unwrap()).contains("in RIVVEN_SECRET ends with a space"));
}

#[test]
fn mistakes_are_named() {
    for (rest, part) in [
        ("client_addr: 127.0.0.256:1", "not an IPv4 address"),
        ("client_addr: nowhere", "has no port"),
        ("client_addr: [::1]:1", "put it in quotes"),
        ("client_addr: PLAINTEXT://a:1", "is a URL"),
        (
            "admin_addr: 0.0.0.0:9092",
            "cluster.client_addr (127.0.0.1:9092) has the same port",
        ),
        (
            "client_addr: 127.0.0.1:9093",
            ":4:16: cluster.client_addr: cluster.cluster_addr",
        ),
        (
            "topic_defaults: { replication_factor: 3 }",
            "cannot have 3 replicas",
        ),
        ("min_isr: 1", "did you mean min_isr, below `replication:`?"),
        ("raft.voters: 1", "did you mean voters, below `raft:`?"),
        ("security: insecure_dev", "keys such as `mode:`"),
        ("node_id: b", "node_id is set twice"),
    ] {
        let text = error_text(&standalone(rest));
        assert!(text.contains(part) && text.lines().count() == 1, "{text}");
    }
    assert!(error_text("node_id: a\n").contains("below `cluster:`"));
    let seeds =
        "cluster:\n  node_id: a\n  seeds:\n  - b:1\n  - c:x\n  security: { mode: insecure_dev }";
    assert!(error_text(seeds).contains(":5:5: cluster.seeds"));
    parsed(&standalone("admin_addr: 127.0.0.2:9092")).unwrap();
}

#[allow(deprecated, reason = "it also covers that adapter")]
#[test]
fn utf_16_is_read_and_other_encodings_are_named() {
    use crate::compat::load;

    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.yaml");
    let text = format!("\u{feff}{}", standalone("rack: 1.50"));
    for unit in [u16::to_le_bytes, u16::to_be_bytes] {
        std::fs::write(
            &path,
            text.encode_utf16().flat_map(unit).collect::<Vec<_>>(),
        )
        .unwrap();
        assert_eq!(
            load(&path).unwrap().coordinator.node.rack.unwrap().as_str(),
            "1.50"
        );
    }
    std::fs::write(&path, b"# Z\xfcrich\n").unwrap();
    assert!(
        load(&path)
            .unwrap_err()
            .to_string()
            .contains("save it as UTF-8")
    );
}

#[test]
fn a_no_break_space_is_named_with_its_line_wherever_it_stands() {
    let said = |line: &str| {
        let text = format!("cluster:\n  node_id: a\n{line}\n  mode: standalone\n");
        match layered(&text.replace('~', "\u{a0}"), &[], &[]) {
            Ok(loaded) => format!("{:?}", loaded.notices),
            Err(error) => error,
        }
    };
    for line in [
        "~~rack: a",
        "  ~rack: a",
        "  rack:~a",
        "  rack~: a",
        "  rack: a~",
        "  data_dir: ~d",
        "  swim:~",
        "~",
    ] {
        let said = said(line);
        let is_named = said.contains("line 3") && said.contains("no-break space");
        assert!(is_named, "{line}: {said}");
    }
    assert!(!said("  rack: a # a~comment").contains("no-break"));
}

#[test]
fn a_command_finds_the_ports_without_the_secret_or_the_variables_of_the_node() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.yaml");
    std::fs::write(
        &path,
        "cluster:\n  node_id: ${UNSET}\n  admin_addr: 0.0.0.0:1\n",
    )
    .unwrap();
    let (admin, kafka) = ports(&path).unwrap();
    assert_eq!(
        format!("{} {}", admin.unwrap().address, kafka.address),
        "127.0.0.1:1 127.0.0.1:9092"
    );
}
