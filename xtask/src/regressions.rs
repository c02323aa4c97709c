//! The list of simulator seeds that once failed. The soak run adds to it and the gate runs it.

use std::path::Path;

use crate::Failure;

pub(crate) const FILE: &str = "tests/regression-seeds.txt";

fn read(root: &Path) -> Result<String, Failure> {
    let text = std::fs::read_to_string(root.join(FILE));
    text.map_err(|error| Failure::new(format!("{FILE}: {error}")))
}

/// The simulator's arguments for each seed in the list.
pub(crate) fn seeds(root: &Path) -> Result<Vec<String>, Failure> {
    Ok(entries(&read(root)?).map(str::to_owned).collect())
}

fn entries(list: &str) -> impl Iterator<Item = &str> {
    let lines = list.lines().map(str::trim);
    lines.filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Adds the seeds that failed in `output`, which the simulator printed when run with `options`.
pub(crate) fn record(root: &Path, options: &str, output: &[String]) -> Result<(), Failure> {
    let list = read(root)?;
    let extended = extended(&list, options, output);
    if extended != list {
        let written = std::fs::write(root.join(FILE), extended);
        written.map_err(|error| Failure::new(format!("{FILE}: {error}")))?;
        println!("soak: added the failed seeds to {FILE}; commit them with the fix");
    }
    Ok(())
}

fn extended(list: &str, options: &str, output: &[String]) -> String {
    let mut list = list.to_owned();
    for (seed, reason) in output.iter().flat_map(|line| failures(line)) {
        let entry = format!("--seed {seed} --seeds 1 {options}");
        if !entries(&list).any(|known| known == entry) {
            list = format!("{}\n# {reason}\n{entry}\n", list.trim_end());
        }
    }
    list
}

/// The seeds that one line of the simulator's output reports as failed, each with the reason.
fn failures(line: &str) -> Vec<(&str, &str)> {
    if let Some(seeds) = line.strip_prefix("sim: too little happened in these seeds: ") {
        let seeds = seeds.trim_matches(['[', ']']).split(", ");
        return seeds.map(|seed| (seed, "too little happened")).collect();
    }
    let violation = || {
        let (seed, rest) = line.strip_prefix("seed ")?.split_once(": VIOLATION of ")?;
        Some((seed, rest.find("\" at ").map_or(rest, |end| &rest[..=end])))
    };
    violation().into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_seed_is_added_once() {
        let output = [
            "seed 6: 12 acked, trace 00ab of 55 events",
            "seed 7: VIOLATION of \"no loss at all\" at 900 ms: offset 3",
            "sim: too little happened in these seeds: [8, 9]",
        ]
        .map(str::to_owned);
        let list = extended("# old\n--seed 1 --seeds 1", "--secs 120", &output);
        let expected = [
            "--seed 1 --seeds 1",
            "--seed 7 --seeds 1 --secs 120",
            "--seed 8 --seeds 1 --secs 120",
            "--seed 9 --seeds 1 --secs 120",
        ];
        assert_eq!(entries(&list).collect::<Vec<_>>(), expected);
        assert!(list.contains("\n# \"no loss at all\"\n--seed 7 "));
        assert_eq!(extended(&list, "--secs 120", &output), list);
    }
}
