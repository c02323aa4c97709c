//! Counts the results in the output of `cargo test`.

use std::collections::BTreeSet;

/// The sum over all test binaries.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) passed: usize,
    pub(super) failed: usize,
    pub(super) ignored: usize,
    /// Tests that left out all or some of their checks for want of a tool. libtest calls them passed.
    pub(crate) skipped: usize,
    /// The tools that they missed.
    pub(crate) missing: BTreeSet<String>,
    /// The tests of the running binary that have missed a tool and have not failed.
    skipping: BTreeSet<String>,
}

impl Counts {
    pub(super) fn add(&mut self, line: &str) {
        if let Some((tool, test)) = skip(line) {
            self.missing.insert(tool.to_owned());
            self.skipping.insert(test.to_owned());
        } else if let Some(test) = line.strip_prefix("    ") {
            // The list of failures before the result.
            self.skipping.remove(test);
        } else if let Some(result) = line.strip_prefix("test result: ") {
            let count = |what| {
                let mut parts = result.split([';', '.']);
                let number = parts.find_map(|part| part.strip_suffix(what));
                number.and_then(|n| n.trim().parse().ok()).unwrap_or(0)
            };
            let passed: usize = count("passed");
            let skipped = std::mem::take(&mut self.skipping).len().min(passed);
            self.passed += passed - skipped;
            self.skipped += skipped;
            self.failed += count("failed");
            self.ignored += count("ignored");
        }
    }
}

/// The tool and the test of `SKIPPED <tool> in <test>: <why>`. libtest may have begun the line.
fn skip(line: &str) -> Option<(&str, &str)> {
    let (_, rest) = line.split_once("SKIPPED ")?;
    rest.split_once(": ")?.0.split_once(" in ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counted(output: &str) -> Counts {
        let mut counts = Counts::default();
        output.lines().for_each(|line| counts.add(line));
        counts
    }

    #[test]
    fn results_of_all_binaries_are_summed() {
        let counts = counted(
            "test a ... ok
test result: ok. 30 passed; 0 failed; 1 ignored; 0 measured; 0 filtered out; finished in 0.03s
test result: FAILED. 2 passed; 1 failed; 0 ignored; 0 measured; 0 filtered out; finished in 1.00s",
        );
        let expected = Counts {
            passed: 32,
            failed: 1,
            ignored: 1,
            ..Counts::default()
        };
        assert_eq!(counts, expected);
    }

    #[test]
    fn a_test_that_missed_tools_counts_once_as_skipped_unless_it_failed() {
        let counts = counted(
            "SKIPPED kcat in m::a: kcat is not installed
test m::a ... SKIPPED curl in m::a: `curl --version` fails
SKIPPED kcat in m::b: kcat is not installed
failures:
    m::b
test result: FAILED. 3 passed; 1 failed; 0 ignored; 0 measured; 0 filtered out; finished in 1.00s
SKIPPED kcat in m::a: kcat is not installed
test result: ok. 1 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.03s",
        );
        assert_eq!((counts.passed, counts.skipped, counts.failed), (2, 2, 1));
        assert_eq!(Vec::from_iter(counts.missing), ["curl", "kcat"]);
    }
}
