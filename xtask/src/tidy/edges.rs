//! Which crates may depend on which. Dependencies point one way, and sibling crates never depend on
//! each other.

use super::Finding;
use crate::one_build::FEATURES;
use crate::workspace::{Kind, Package};

/// All that xtask may depend on.
const XTASK_DEPENDENCIES: [&str; 2] = ["pico-args", "serde_json"];

const RULE: &str = "layers";
const CORE: &str = "rivven-core-types";
/// The access rules. Of the siblings, only the metadata may use them.
const AUTH: &str = "rivven-auth";
/// The Prometheus recorder, which joins the metrics of the libraries.
const METRICS: &str = "rivven-metrics";
const SIBLINGS: [&str; 12] = [
    "rivven-transport",
    "rivven-swim",
    "rivven-raft-store",
    "rivven-isr",
    "rivven-placement",
    "rivven-consumer-groups",
    "rivven-share-groups",
    "rivven-transactions",
    "rivven-mirror",
    "rivven-tiered-log",
    "rivven-metadata",
    "rivven-segment-log",
];
/// The siblings that another sibling may use in its examples and tests.
const EXAMPLE_PARTS: [&str; 3] = [
    "rivven-transport",
    "rivven-segment-log",
    "rivven-raft-store",
];
/// Joins the siblings to run mirror links, for the coordinator.
const LINKS: &str = "rivven-mirror-links";
const KAFKA_CLIENT: &str = "rivven-kafka-client";
/// Runs node processes and reads their log files. Benchmarks build it, so it stays small.
const HARNESS: &str = "rivven-harness";
/// The benchmarks, and the simulator with the fuzzer. They may depend on everything.
const BENCH: &str = "rivven-bench";
const TESTS: &str = "rivven-tests";

/// Whether `package` may depend on `other`; `None` if `package` belongs to no layer.
fn may_depend_on(package: &str, other: &str) -> Option<bool> {
    let sibling = SIBLINGS.contains(&other);
    let below = |layer| may_depend_on(layer, other) == Some(true);
    Some(match package {
        CORE | "xtask" => false,
        AUTH => other == CORE,
        "rivven-metadata" => matches!(other, CORE | AUTH),
        sibling if SIBLINGS.contains(&sibling) => other == CORE,
        LINKS => other == CORE || sibling,
        "rivven-coordinator" => other == LINKS || below(LINKS),
        METRICS => sibling || matches!(other, CORE | "rivven-coordinator"),
        "rivven-cluster" => sibling || matches!(other, CORE | METRICS | "rivven-coordinator"),
        "rivven-kafka" => matches!(other, CORE | AUTH | "rivven-coordinator"),
        KAFKA_CLIENT => matches!(other, CORE | AUTH),
        "rivven-health" => matches!(
            other,
            CORE | KAFKA_CLIENT | "rivven-coordinator" | "rivven-cluster"
        ),
        "rivven-server" => {
            matches!(other, AUTH | "rivven-kafka" | "rivven-health") || below("rivven-health")
        }
        "rivven-cli" => other == "rivven-server" || below("rivven-server"),
        "rivven-node" => other == "rivven-cli" || below("rivven-cli"),
        HARNESS => matches!(other, CORE | KAFKA_CLIENT | "rivven-segment-log"),
        BENCH | FEATURES | TESTS => true,
        _ => return None,
    })
}

pub(super) fn check(packages: &[Package]) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut find = |place: &str, text: String| findings.push(Finding::new(RULE, place, text));
    for package in packages {
        let name = package.name.as_str();
        if may_depend_on(name, CORE).is_none() {
            find(
                name,
                "belongs to no layer: add it to xtask/src/tidy/edges.rs".to_owned(),
            );
            continue;
        }
        for dependency in &package.dependencies {
            let other = dependency.name.as_str();
            if name == "xtask" && !XTASK_DEPENDENCIES.contains(&other) {
                find(
                    name,
                    format!("depends on {other}; every command waits for its build"),
                );
                continue;
            }
            if other == "xtask" || (!other.starts_with("rivven-")) {
                continue;
            }
            // The facade and the node have tests that run real processes.
            let harnessed = matches!(name, "rivven-cluster" | "rivven-node") && other == HARNESS;
            // A sibling's examples need a real network and a real log.
            let for_examples = SIBLINGS.contains(&name) && EXAMPLE_PARTS.contains(&other);
            let tests_only = dependency.kind == Kind::Dev
                && (harnessed || for_examples || (other == CORE && name != CORE));
            if !tests_only && may_depend_on(name, other) != Some(true) {
                let kind = match dependency.kind {
                    Kind::Normal => "depends on",
                    Kind::Dev => "depends in its tests on",
                    Kind::Build => "depends in its build on",
                };
                find(
                    name,
                    format!("{kind} {other}, which its layer does not allow"),
                );
            }
            let test_util = dependency.features.iter().any(|f| f == "test-util");
            if test_util
                && dependency.kind != Kind::Dev
                && ![TESTS, BENCH, FEATURES].contains(&name)
            {
                find(
                    name,
                    format!("enables test-util of {other} outside its tests"),
                );
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::workspace::Dependency;

    fn check_one(name: &str, other: &str, kind: Kind, features: &[&str]) -> usize {
        let dependency = Dependency {
            name: other.to_owned(),
            kind,
            features: features.iter().map(ToString::to_string).collect(),
        };
        check(&[Package {
            name: name.to_owned(),
            manifest: PathBuf::new(),
            dependencies: vec![dependency],
            features: Vec::new(),
            targets: Vec::new(),
        }])
        .len()
    }

    #[test]
    fn the_layers_point_one_way() {
        for (name, other) in [
            ("rivven-swim", CORE),
            ("rivven-swim", "bytes"),
            ("rivven-coordinator", "rivven-swim"),
            ("rivven-cluster", "rivven-coordinator"),
            ("rivven-kafka", "rivven-coordinator"),
            ("rivven-node", "rivven-kafka"),
            (HARNESS, "rivven-segment-log"),
            (TESTS, "rivven-isr"),
        ] {
            assert_eq!(
                check_one(name, other, Kind::Normal, &[]),
                0,
                "{name} {other}"
            );
        }
    }

    #[test]
    fn edges_outside_the_layers_are_found() {
        for kind in [Kind::Normal, Kind::Dev, Kind::Build] {
            for (name, other) in [
                ("rivven-swim", "rivven-isr"),
                ("rivven-consumer-groups", AUTH),
                (CORE, "rivven-swim"),
                ("rivven-raft-store", "rivven-coordinator"),
                ("rivven-kafka", "rivven-consumer-groups"),
                ("rivven-kafka", "rivven-cluster"),
                ("rivven-coordinator", "rivven-cluster"),
                (HARNESS, TESTS),
                ("rivven-new", CORE),
                ("xtask", "serde"),
            ] {
                assert_eq!(check_one(name, other, kind, &[]), 1, "{name} {other}");
            }
        }
    }

    #[test]
    fn only_the_tests_of_the_facade_and_the_node_see_the_harness() {
        let found = |name, kind| check_one(name, HARNESS, kind, &[]);
        assert_eq!(found("rivven-cluster", Kind::Dev), 0);
        assert_eq!(found("rivven-node", Kind::Dev), 0);
        assert_eq!(found("rivven-cluster", Kind::Normal), 1);
        assert_eq!(found("rivven-coordinator", Kind::Dev), 1);
    }

    #[test]
    fn a_sibling_sees_the_transport_in_its_examples_only() {
        let found = |kind| check_one("rivven-isr", "rivven-transport", kind, &[]);
        assert_eq!(found(Kind::Dev), 0);
        assert_eq!(found(Kind::Normal), 1);
    }

    #[test]
    fn test_helpers_stay_in_tests() {
        let found = |kind| check_one("rivven-swim", CORE, kind, &["test-util"]);
        assert_eq!(found(Kind::Normal), 1);
        assert_eq!(found(Kind::Dev), 0);
        assert_eq!(check_one(TESTS, CORE, Kind::Normal, &["test-util"]), 0);
    }
}
