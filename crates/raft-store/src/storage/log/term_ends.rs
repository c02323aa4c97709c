//! An index of where each term ends in the log. openraft needs this at startup, and would otherwise
//! search the database once per term.

use std::ops::RangeInclusive;

use crate::types::LogId;

/// The last entry of each term that the log holds, in order.
#[derive(Debug, Default)]
pub(crate) struct TermEnds(Vec<LogId>);

impl TermEnds {
    /// Records `id` as the last entry of the log.
    pub(crate) fn append(&mut self, id: LogId) {
        match self.0.last_mut() {
            Some(last) if last.leader_id == id.leader_id => *last = id,
            Some(_) | None => self.0.push(id),
        }
    }

    /// Drops everything after `last`.
    pub(crate) fn truncate_after(&mut self, last: Option<LogId>) {
        self.0
            .retain(|end| last.is_some_and(|last| end.index < last.index));
        if let Some(last) = last {
            self.append(last);
        }
    }

    /// Drops everything up to and including `upto`.
    pub(crate) fn purge(&mut self, upto: LogId) {
        self.0.retain(|end| end.index > upto.index);
    }

    /// The term of the entry at `index`, which must not be purged. `None` beyond the log.
    pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
        let end = self.0.iter().find(|end| end.index >= index)?;
        Some(end.leader_id.term)
    }

    /// The last entry of each term within `range`, which must lie inside the log.
    pub(crate) fn within(&self, range: &RangeInclusive<LogId>) -> Vec<LogId> {
        let before_last = range.start().index..range.end().index;
        let ends = self.0.iter().filter(|end| before_last.contains(&end.index));
        ends.chain([range.end()]).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::Rng;

    use super::*;

    #[test]
    fn term_ends_match_a_scan_of_the_log_after_any_history() {
        let mut rng = Rng::new(1);
        let mut ends = TermEnds::default();
        let mut log = vec![LogId::new_term_index(1, 0)];
        ends.append(log[0]);
        for _ in 0..5_000 {
            let at = usize::try_from(rng.below(log.len() as u64)).unwrap();
            match rng.below(20) {
                0 => {
                    ends.truncate_after(Some(log[at]));
                    log.truncate(at + 1);
                }
                1 if at > 0 => {
                    ends.purge(log[at - 1]);
                    log.drain(..at);
                }
                draw => {
                    let last = log.last().unwrap();
                    let term = last.leader_id.term + u64::from(draw > 14);
                    let id = LogId::new_term_index(term, last.index + 1);
                    ends.append(id);
                    log.push(id);
                }
            }
            for part in [&log[..], &log[log.len() / 3..=log.len() * 2 / 3]] {
                let terms = part.chunk_by(|a, b| a.leader_id == b.leader_id);
                let walked: Vec<_> = terms.map(|term| *term.last().unwrap()).collect();
                assert_eq!(ends.within(&(part[0]..=*part.last().unwrap())), walked);
            }
        }
    }
}
