//! What the application and its readers reported, and its comparison with the final output.

use std::collections::BTreeMap;

use crate::kafka::ReadRecord;

/// Records as `read_committed` shows them, by topic and partition.
pub(super) type Output = BTreeMap<(String, u32), Vec<ReadRecord>>;

/// A broken promise of transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::chaos) enum Anomaly {
    /// A record was read whose transaction was aborted, or never came to its commit call.
    AbortedRead,
    /// Nothing of an acknowledged commit is in the output.
    LostCommit,
    /// The output has records of a transaction, but not as many as it wrote.
    TornTransaction,
    /// An input record below the group's offset has no output.
    SkippedInput,
    /// An input record has several outputs in one topic.
    RepeatedInput,
    /// An input record that the group has not consumed has an output.
    OutputBeyondOffset,
    /// A reader saw something else during the run than the final output.
    DivergentRead,
}

#[derive(Debug, Default)]
pub(in crate::chaos) struct Verdict {
    pub(in crate::chaos) counts: Vec<(&'static str, usize)>,
    /// How often each anomaly was found, and its first case.
    pub(in crate::chaos) anomalies: BTreeMap<Anomaly, (usize, String)>,
}

impl Verdict {
    fn add(&mut self, anomaly: Anomaly, case: String) {
        self.anomalies.entry(anomaly).or_insert((0, case)).0 += 1;
    }
}

/// A transaction that came to its commit call, and was not aborted afterwards.
#[derive(Debug)]
struct Commit {
    records: usize,
    is_acknowledged: bool,
}

#[derive(Debug, Default)]
pub(super) struct History {
    called: BTreeMap<String, Commit>,
    read: Output,
    commits: usize,
    aborts: usize,
    fenced: usize,
    kills: usize,
}

impl History {
    /// Takes a line of the program's output. Returns `None` if it is no event.
    pub(super) fn record(&mut self, line: &str) -> Option<()> {
        match line.splitn(5, ' ').collect::<Vec<_>>()[..] {
            ["committing", name, records] => {
                let commit = Commit {
                    records: records.parse().ok()?,
                    is_acknowledged: false,
                };
                self.called.insert(name.to_owned(), commit);
            }
            ["committed", name] => {
                self.called.get_mut(name)?.is_acknowledged = true;
                self.commits += 1;
            }
            ["aborted", name] => {
                self.called.remove(name);
                self.aborts += 1;
            }
            ["fenced"] => self.fenced += 1,
            ["read", topic, partition, offset, value] => {
                let read = self.read.entry((topic.to_owned(), partition.parse().ok()?));
                read.or_default().push(ReadRecord {
                    offset: offset.parse().ok()?,
                    key: None,
                    value: value.to_owned(),
                });
            }
            _ => return None,
        }
        Some(())
    }

    pub(super) const fn record_kill(&mut self) {
        self.kills += 1;
    }

    pub(super) const fn commits(&self) -> usize {
        self.commits
    }

    pub(super) fn has_read_to_the_end_of(&self, output: &Output) -> bool {
        let last = |of: &Output, key| Some(of.get(key)?.last()?.offset);
        output
            .keys()
            .all(|key| last(&self.read, key) >= last(output, key))
    }

    /// `offsets` are the group's, by input partition.
    pub(super) fn check(&self, output: &Output, offsets: &BTreeMap<u32, i64>) -> Verdict {
        let counts = vec![
            ("committed", self.commits),
            ("aborted", self.aborts),
            ("unknown", self.called.len() - self.commits),
            ("fenced", self.fenced),
            ("kills", self.kills),
            ("records", output.values().map(Vec::len).sum()),
        ];
        let mut verdict = Verdict {
            counts,
            ..Verdict::default()
        };
        self.check_reads(output, &mut verdict);
        self.check_atomicity(output, &mut verdict);
        check_offsets(output, offsets, &mut verdict);
        verdict
    }

    fn check_reads(&self, output: &Output, verdict: &mut Verdict) {
        for (key, records) in output {
            let live = self.read.get(key).map_or(&[][..], Vec::as_slice);
            for record in records.iter().chain(live) {
                if !origin(record).is_some_and(|(name, _)| self.called.contains_key(name)) {
                    verdict.add(Anomaly::AbortedRead, format!("{key:?}: {record:?}"));
                }
            }
            if live != records {
                let at = live.iter().zip(records).take_while(|(a, b)| a == b).count();
                let case = format!("{key:?}: {:?}, finally {:?}", live.get(at), records.get(at));
                verdict.add(Anomaly::DivergentRead, case);
            }
        }
    }

    fn check_atomicity(&self, output: &Output, verdict: &mut Verdict) {
        let mut found = BTreeMap::<&str, usize>::new();
        for (name, _) in output.values().flatten().filter_map(origin) {
            *found.entry(name).or_default() += 1;
        }
        for (name, commit) in &self.called {
            match found.get(name.as_str()) {
                None if commit.is_acknowledged => verdict.add(Anomaly::LostCommit, name.clone()),
                Some(found) if *found != commit.records => {
                    let case = format!("{name} has {found} of {} records", commit.records);
                    verdict.add(Anomaly::TornTransaction, case);
                }
                _ => {}
            }
        }
    }
}

/// Each topic must have exactly the input below the group's offsets.
fn check_offsets(output: &Output, offsets: &BTreeMap<u32, i64>, verdict: &mut Verdict) {
    let mut topics = BTreeMap::<&str, BTreeMap<Input, Vec<&str>>>::new();
    for ((topic, _), records) in output {
        let writers = topics.entry(topic).or_default();
        for (name, input) in records.iter().filter_map(origin) {
            writers.entry(input).or_default().push(name);
        }
    }
    for (topic, mut writers) in topics {
        let case = |input, names: &[&str]| format!("{topic} has input {input:?} from {names:?}");
        for (partition, end) in offsets {
            for input in (0..*end).map(|offset| (*partition, offset)) {
                match &writers.remove(&input).unwrap_or_default()[..] {
                    [] => verdict.add(Anomaly::SkippedInput, case(input, &[])),
                    [_] => {}
                    names => verdict.add(Anomaly::RepeatedInput, case(input, names)),
                }
            }
        }
        for (input, names) in writers {
            verdict.add(Anomaly::OutputBeyondOffset, case(input, &names));
        }
    }
}

/// The partition and offset of an input record.
type Input = (u32, i64);

/// The transaction and the input of an output record.
fn origin(record: &ReadRecord) -> Option<(&str, Input)> {
    let (name, input) = record.value.split_once(' ')?;
    let (partition, offset) = input.split_once(' ')?;
    Some((name, (partition.parse().ok()?, offset.parse().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::Anomaly::*;
    use super::*;

    /// `good` has committed, the commit call of `bad` failed, and that of `maybe` had no answer.
    const EVENTS: [&str; 5] = [
        "committing good 2",
        "committed good",
        "committing bad 2",
        "aborted bad",
        "committing maybe 2",
    ];
    const GOOD: [&str; 2] = ["good 0 0", "good 0 1"];

    fn reading(values: &[&str]) -> History {
        let mut history = History::default();
        history.read.insert(("out".to_owned(), 0), Vec::new());
        for (offset, value) in values.iter().enumerate() {
            history
                .record(&format!("read out 0 {offset} {value}"))
                .unwrap();
        }
        history
    }

    fn anomalies(live: &[&str], output: &[&str], group_offset: i64) -> Vec<Anomaly> {
        let mut history = reading(live);
        for event in EVENTS {
            history.record(event).unwrap();
        }
        let verdict = history.check(&reading(output).read, &[(0, group_offset)].into());
        verdict.anomalies.into_keys().collect()
    }

    /// The anomalies if everyone reads the records of `good`, and then `more`.
    fn after_good(more: &[&str], group_offset: i64) -> Vec<Anomaly> {
        let output = [&GOOD, more].concat();
        anomalies(&output, &output, group_offset)
    }

    #[test]
    fn an_unanswered_commit_is_all_or_nothing() {
        assert_eq!(after_good(&[], 2), []);
        assert_eq!(after_good(&["maybe 0 2", "maybe 0 3"], 4), []);
        assert_eq!(after_good(&["maybe 0 2"], 3), [TornTransaction]);
    }

    #[test]
    fn a_commit_that_is_lost_with_its_offsets_is_found() {
        assert_eq!(anomalies(&[], &[], 0), [LostCommit]);
    }

    #[test]
    fn reads_of_aborted_and_unfinished_transactions_are_found() {
        assert_eq!(after_good(&["bad 0 2", "bad 0 3"], 4), [AbortedRead]);
        assert_eq!(after_good(&["killed 0 2"], 3), [AbortedRead]);
        let live = [GOOD[0], GOOD[1], "bad 0 2"];
        assert_eq!(anomalies(&live, &GOOD, 2), [AbortedRead, DivergentRead]);
    }

    #[test]
    fn offsets_that_disagree_with_the_output_are_found() {
        assert_eq!(after_good(&[], 3), [SkippedInput]);
        assert_eq!(after_good(&[], 1), [OutputBeyondOffset]);
        assert_eq!(after_good(&["maybe 0 1", "maybe 0 2"], 3), [RepeatedInput]);
    }

    #[test]
    fn a_flipped_outcome_and_a_stuck_reader_are_found() {
        let flipped = [GOOD[0], GOOD[1], "maybe 0 2", "maybe 0 3"];
        assert_eq!(anomalies(&flipped, &GOOD, 2), [DivergentRead]);
        assert_eq!(anomalies(&GOOD[..1], &GOOD, 2), [DivergentRead]);
    }
}
