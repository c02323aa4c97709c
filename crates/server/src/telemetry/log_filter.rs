//! Reads `RUST_LOG` so that a mistake in it never silences the log.

use tracing::level_filters::LevelFilter;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::Directive;

/// The log filter if `RUST_LOG` is not set. openraft logs every vote at info and every failed
/// heartbeat at warn, while the transport and SWIM already report each failure once.
const DEFAULT_FILTER: &str = "info,openraft=error";

const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// The crates in the binary that log. This crate logs as `rivven_node`.
const CRATES: [&str; 24] = [
    "rivven_cluster",
    "rivven_consumer_groups",
    "rivven_coordinator",
    "rivven_core_types",
    "rivven_isr",
    "rivven_kafka",
    "rivven_metadata",
    "rivven_mirror_links",
    "rivven_node",
    "rivven_placement",
    "rivven_raft_store",
    "rivven_segment_log",
    "rivven_share_groups",
    "rivven_swim",
    "rivven_tiered_log",
    "rivven_transactions",
    "rivven_transport",
    "openraft",
    "quinn_proto",
    "quinn_udp",
    "rustls",
    "axum",
    "hyper_util",
    "tokio",
];

/// The greatest edit distance at which a name is suggested.
const MAX_TYPOS: usize = 2;

/// The filter for this value of `RUST_LOG`, and a warning for each thing that was corrected.
pub(super) fn parse(variable: Option<&str>) -> (EnvFilter, Vec<String>) {
    let (directives, warnings) =
        variable.map_or_else(|| (DEFAULT_FILTER.to_owned(), Vec::new()), correct);
    (EnvFilter::new(directives), warnings)
}

fn correct(variable: &str) -> (String, Vec<String>) {
    let (mut kept, mut warnings, mut level) = (Vec::new(), Vec::new(), None);
    let directives = variable.split(',').map(str::trim);
    for directive in directives.filter(|directive| !directive.is_empty()) {
        if let Ok(parsed) = directive.parse::<LevelFilter>() {
            level = Some(parsed);
        } else if let Err(reason) = check(directive) {
            warnings.push(format!("RUST_LOG: ignoring {directive:?}: {reason}"));
            continue;
        }
        kept.push(directive);
    }
    // In `off,TYPO=debug`, the directive that was meant to log something is gone.
    if level == Some(LevelFilter::OFF) && !warnings.is_empty() {
        kept.retain(|directive| directive.parse::<LevelFilter>().is_err());
        level = None;
    }
    if level.is_none() {
        // A later directive replaces an earlier one for the same module.
        kept.insert(0, DEFAULT_FILTER);
        warnings.push(format!(
            "RUST_LOG={variable:?} sets no usable level for all modules; the filter is {:?}",
            kept.join(",")
        ));
    }
    (kept.join(","), warnings)
}

/// Checks a directive that is not just a level. `EnvFilter` takes any unknown word for a module.
fn check(directive: &str) -> Result<(), String> {
    let parsed = directive.parse::<Directive>();
    parsed.map_err(|_| {
        format!(
            "write LEVEL or MODULE=LEVEL, with one of {}",
            LEVELS.join(", ")
        )
    })?;
    let name = directive.split([':', '=', '[']).next().unwrap_or_default();
    // A module matches by prefix: `rivven` selects all of our crates.
    if CRATES.iter().any(|known| known.starts_with(name)) {
        return Ok(());
    }
    let name = name.to_lowercase();
    let known = LEVELS.iter().chain(&CRATES);
    let nearest = known
        .map(|known| (strsim::damerau_levenshtein(&name, known), known))
        .min();
    Err(match nearest {
        Some((typos, known)) if typos <= MAX_TYPOS || name == "warning" => {
            format!("no such level or module; did you mean {known:?}?")
        }
        _ => "no such level or module".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistake_keeps_the_default_and_is_named() {
        for (variable, said) in [
            ("", "no usable level"),
            (" , ", "no usable level"),
            ("inof", "did you mean \"info\""),
            ("WARNING", "did you mean \"warn\""),
            ("rivven-isr=debug", "did you mean \"rivven_isr\""),
            ("off,rivven-isr=debug", "did you mean \"rivven_isr\""),
            ("rivven_isr=loud", "MODULE=LEVEL"),
            ("billing=debug", "no such level or module"),
        ] {
            let (filter, warnings) = correct(variable);
            assert_eq!(filter, DEFAULT_FILTER, "{variable}");
            assert!(warnings[0].contains(said), "{warnings:?}");
        }
    }

    #[test]
    fn a_module_alone_is_added_to_the_default() {
        let (filter, warnings) = parse(Some("rivven_isr::driver=debug, openraft=warn"));
        let filter = filter.to_string();
        let mut directives: Vec<_> = filter.split(',').collect();
        directives.sort_unstable();
        assert_eq!(
            directives,
            ["info", "openraft=warn", "rivven_isr::driver=debug"]
        );
        assert_eq!(warnings.len(), 1);
    }

    #[test]
    fn a_filter_with_a_level_is_used_as_written() {
        for variable in ["off", "WARN", "error,rivven=debug", "off,[span]=trace"] {
            assert_eq!(correct(variable), (variable.to_owned(), Vec::new()));
        }
        assert_eq!(correct("warn,billing=debug").0, "warn");
        assert!(parse(None).1.is_empty());
    }

    /// The default target would be below `rivven_server`, which no operator's filter names.
    #[test]
    fn every_log_statement_names_its_target() {
        let mut paths = vec![std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src")];
        let mut statements = 0;
        while let Some(path) = paths.pop() {
            if let Ok(entries) = path.read_dir() {
                paths.extend(entries.map(|entry| entry.unwrap().path()));
                continue;
            }
            let text = std::fs::read_to_string(&path).unwrap();
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
            for level in &LEVELS[1..] {
                for rest in code.split(&format!("{level}!(")).skip(1) {
                    assert!(rest.trim_start().starts_with("target:"), "{path:?}");
                    statements += 1;
                }
            }
        }
        assert!(statements > 0);
    }
}
