//! The catalogue of planted bugs matches the code, and production code contains none of them.

use std::path::Path;

use super::Finding;
use super::sources::Source;
use crate::Failure;
use crate::planted::catalogue::{self, FOLDER, LIST};

const RULE: &str = "planted-bug";

pub(super) fn check(root: &Path, sources: &[Source]) -> Result<Vec<Finding>, Failure> {
    let problems = catalogue::load(root)?.problems.into_iter();
    let problems = problems.map(|(place, text)| Finding::new(RULE, place, text));
    Ok(problems.chain(sources.iter().flat_map(calls)).collect())
}

fn calls(source: &Source) -> Vec<Finding> {
    if source.path == LIST || !source.path.starts_with("crates/") {
        return Vec::new();
    }
    let text = format!("production code calls `planted`; move the bug to {FOLDER}");
    let lines = source.production_calls("planted(");
    lines.map(|n| source.finding(RULE, n, &text)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tests_may_call_planted() {
        let count = |text| calls(&Source::new("crates/isr/src/a.rs", text)).len();
        assert_eq!(count("fn f() { planted(\"a\"); x::planted(B); }"), 2);
        assert_eq!(count("// planted(\"a\")\nfn is_planted() {}"), 0);
        assert_eq!(count("#[cfg(test)]\nmod t { fn f() { planted(B); } }"), 0);
    }
}
