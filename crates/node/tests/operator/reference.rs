//! Generates the pages of `docs/reference` from the declarations in the code, and checks that the
//! committed pages are current. With `UPDATE_GOLDEN=1`, it rewrites them.

#[path = "reference/commands.rs"]
mod commands;
#[path = "reference/findings.rs"]
mod findings;
#[path = "reference/metrics.rs"]
mod metrics;
#[path = "reference/node_config.rs"]
mod node_config;
#[path = "reference/parts.rs"]
mod parts;
#[path = "reference/routes.rs"]
mod routes;
#[path = "reference/topic_configs.rs"]
mod topic_configs;

use rivven_harness::process::workspace_root;

const UPDATE: &str = "UPDATE_GOLDEN=1 cargo xtask test -p rivven-node --test operator reference::";

/// Compares the page `name` with `body`, which was generated from `source`.
fn assert_current(name: &str, source: &str, body: &str) {
    let path = workspace_root().join("docs/reference").join(name);
    let body = body.trim_end();
    let expected = format!("Generated from {source} by `{UPDATE}`. Do not edit.\n\n{body}\n");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, &expected).unwrap();
    }
    let found = std::fs::read_to_string(&path).unwrap_or_default();
    let difference = found.lines().zip(expected.lines()).find(|(a, b)| a != b);
    assert!(
        found == expected,
        "docs/reference/{name} is out of date; run `{UPDATE}`. First difference: {difference:#?}"
    );
}

#[test]
fn the_page_of_node_keys_is_current() {
    let source = "`crates/coordinator/src/settings`";
    assert_current("node-config.md", source, &node_config::page());
}

#[test]
fn the_page_of_topic_configs_is_current() {
    let source = "`crates/metadata/src/configs/keys.rs`";
    assert_current("topic-configs.md", source, &topic_configs::page());
}

#[test]
fn the_page_of_commands_is_current() {
    let source = "the help texts in `crates/cli`";
    assert_current("commands.md", source, &commands::page());
}

#[test]
fn the_page_of_metrics_is_current() {
    let source = "each crate's `metrics.rs` and `docs/monitoring/alerts.yml`";
    assert_current("metrics.md", source, &metrics::page());
}

#[test]
fn the_page_of_routes_is_current() {
    let source = "`crates/server/src/admin/routes.rs`";
    assert_current("routes.md", source, &routes::page());
}

#[test]
fn the_page_of_findings_is_current() {
    let source = "`crates/health/src/model/causes.rs`";
    assert_current("findings.md", source, &findings::page());
}
