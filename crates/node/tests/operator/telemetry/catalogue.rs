//! The sources, the catalogue, the rules and the dashboard name the same metrics.

use std::collections::BTreeSet;
use std::path::Path;

use rivven_cluster::metrics::{Metric, MetricKind};
use rivven_harness::process::workspace_root;
use rivven_server::metrics_catalogue as catalogue;

use crate::alerts::shipped;

/// The words of `text` that have the form of a metric's name. Crates have that form too.
fn names<'a>(words: impl Iterator<Item = &'a str>) -> BTreeSet<String> {
    let is_crate = |word: &str| {
        let folder = word
            .strip_prefix("rivven_")
            .unwrap_or(word)
            .replace('_', "-");
        word == "rivven_cluster" || workspace_root().join("crates").join(folder).exists()
    };
    let is_name = |word: &&str| {
        (word.starts_with("rivven_") || word.starts_with("process_"))
            && word.chars().all(|c| c.is_ascii_lowercase() || c == '_')
            && !word.ends_with('_')
            && !is_crate(word)
    };
    words.filter(is_name).map(str::to_owned).collect()
}

fn mentioned(text: &str) -> BTreeSet<String> {
    names(text.split(|c: char| !c.is_alphanumeric() && c != '_'))
}

fn listed() -> BTreeSet<String> {
    catalogue().map(|metric| metric.name().to_owned()).collect()
}

/// Adds the names in the string literals of the production code below `dir`.
fn in_sources(dir: &Path, found: &mut BTreeSet<String>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.ends_with("tests") {
            continue;
        }
        if path.is_dir() {
            in_sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = std::fs::read_to_string(path).unwrap();
            let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
            found.extend(names(code.split('"')));
        }
    }
}

#[track_caller]
fn assert_same(found: &BTreeSet<String>) {
    let listed = listed();
    let unlisted: Vec<_> = found.difference(&listed).collect();
    let absent: Vec<_> = listed.difference(found).collect();
    assert!(
        unlisted.is_empty() && absent.is_empty(),
        "not in the catalogue: {unlisted:?}; only in the catalogue: {absent:?}"
    );
}

#[test]
fn the_catalogue_has_exactly_the_metrics_of_the_sources() {
    let mut found = BTreeSet::new();
    in_sources(&workspace_root().join("crates"), &mut found);
    assert_same(&found);
    assert_eq!(catalogue().count(), found.len(), "a name is listed twice");
    for metric in catalogue() {
        let is_counter = metric.kind() == MetricKind::Counter;
        assert_eq!(metric.name().ends_with("_total"), is_counter, "{metric:?}");
    }
}

#[test]
fn the_rules_and_the_dashboard_name_only_metrics_that_exist() {
    let histograms = catalogue().filter(|metric| metric.kind() == MetricKind::Histogram);
    let mut known = listed();
    known.extend(
        histograms
            .map(Metric::name)
            .map(|name| format!("{name}_bucket")),
    );
    for file in ["alerts.yml", "alerts.test.yml", "dashboard.json"] {
        let used = mentioned(&shipped(file));
        let unknown: Vec<_> = used.difference(&known).collect();
        assert!(
            !used.is_empty() && unknown.is_empty(),
            "{file}: {unknown:?}"
        );
    }
}
