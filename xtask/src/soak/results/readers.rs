//! Says which parts of the long run read a file, so that a change invalidates only their results.
//!
//! Every part reads a file for which there is no rule. A rule may name too many parts, but never too few.

use std::path::Path;

/// The parts that run nothing but the simulated cluster.
const SIMULATED: &[&str] = &[
    "boundaries",
    "buckets",
    "coverage",
    "healing",
    "mirrors",
    "mixes",
    "restores",
    "seeds",
    "transactions",
];
/// The other parts that run or check the simulator.
const WITH_SIMULATOR: &[&str] = &["end-to-end", "features", "planted", "properties"];
const WITH_DOCS: &[&str] = &[
    "compat",
    "consumers",
    "dist",
    "end-to-end",
    "manual",
    "properties",
];
const WITH_COMPAT: &[&str] = &["compat", "dist", "everything", "manual", "properties"];
const WITH_SYSTEM_TESTS: &[&str] = &["clients", "end-to-end", "upgrade"];

/// The crates in front of the engine. The simulator calls the engine directly.
const NOT_SIMULATED: [&str; 5] = ["cli", "health", "kafka", "node", "server"];

/// The beginnings of paths that only some parts read, and those parts.
const RULES: [(&str, &[&[&str]]); 16] = [
    (".github/", &[]),
    ("crates/node/tests/", &[WITH_SYSTEM_TESTS]),
    ("docs/", &[WITH_DOCS]),
    ("tests/compat/", &[WITH_COMPAT]),
    ("tests/planted/", &[&["planted"]]),
    // Only the gate replays these. A part that adds a seed must not void the parts that run beside it.
    ("tests/regression-seeds.txt", &[]),
    ("tests/src/bin/sim/", &[SIMULATED, WITH_SIMULATOR]),
    ("tests/src/sim", &[SIMULATED, WITH_SIMULATOR]),
    ("tests/system/", &[WITH_SYSTEM_TESTS]),
    ("xtask/dist/", &[&["dist"]]),
    ("xtask/src/consumers", &[&["consumers"]]),
    ("xtask/src/dist", &[&["dist"]]),
    ("xtask/src/features.rs", &[&["features"]]),
    ("xtask/src/planted", &[&["planted"]]),
    ("xtask/src/platforms.rs", &[&["platforms"]]),
    ("xtask/src/semver", &[&["semver"]]),
];

/// Whether the file can change the part's result. `path` is relative to the workspace's root.
pub(super) fn reads(part: &str, path: &str) -> bool {
    if Path::new(path).extension().is_some_and(|it| it == "md") {
        return WITH_DOCS.contains(&part);
    }
    if let Some((_, groups)) = RULES.iter().find(|(start, _)| path.starts_with(start)) {
        return groups.iter().any(|parts| parts.contains(&part));
    }
    // Their manifests still count, because a feature can change the dependencies of the engine.
    let is_source_of = |name: &&str| path.starts_with(&format!("crates/{name}/src/"));
    if NOT_SIMULATED.iter().any(is_source_of) {
        return !SIMULATED.contains(&part);
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::soak::part;
    use crate::soak::parts::PARTS;
    use crate::{files, workspace};

    fn readers(path: &str) -> Vec<&'static str> {
        let names = PARTS.iter().map(|part| part.name);
        names.filter(|name| reads(name, path)).collect()
    }

    #[test]
    fn each_rule_names_existing_files_and_parts() {
        let root = workspace::root().unwrap();
        let paths = workspace::files(&root).unwrap();
        for (start, groups) in RULES {
            let matches = |path: &std::path::PathBuf| path.to_string_lossy().starts_with(start);
            let exists = root.join(start).is_dir() || paths.iter().any(matches);
            assert!(exists, "{start}");
            assert!(groups.concat().iter().all(|name| part(name).is_ok()));
        }
    }

    #[test]
    fn a_change_invalidates_the_parts_that_read_the_file() {
        for path in ["crates/isr/src/lib.rs", "crates/cli/Cargo.toml", "new.rs"] {
            assert_eq!(readers(path).len(), PARTS.len(), "{path}");
        }
        assert!(readers(crate::regressions::FILE).is_empty());
        assert_eq!(readers("xtask/src/planted/scratch.rs"), ["planted"]);
        assert_eq!(readers("tests/planted/README.md"), readers("README.md"));

        let of_simulator = readers("tests/src/sim.rs");
        assert!(of_simulator.contains(&"mixes") && !of_simulator.contains(&"everything"));
        let of_commands = readers("crates/cli/src/lib.rs");
        assert!(of_commands.contains(&"everything") && !of_commands.contains(&"mixes"));
    }

    #[test]
    fn the_simulator_uses_no_crate_that_its_results_ignore() {
        let root = workspace::root().unwrap();
        let mut sources = workspace::files(&root).unwrap();
        sources.retain(|path| path.starts_with("tests/src"));
        sources.retain(|path| !path.to_string_lossy().contains("fuzz"));
        assert!(!sources.is_empty());
        for path in sources {
            let text = files::read(&root.join(&path)).unwrap();
            for name in NOT_SIMULATED {
                let used = text.contains(&format!("rivven_{name}::"));
                assert!(!used, "{} uses rivven-{name}", path.display());
            }
        }
    }
}
