//! Tells whether two data directories are on one history.
//!
//! A restore that goes back in time abandons what came later. The backups of that later time still
//! look valid, and Raft would take their logs for newer or equal ones. So each recovery leaves a
//! [`Fork`] in the data directories, and the members copy the forks from each other.
//!
//! # Invariants
//! - A missing fork never makes histories differ, because an earlier release stores none.
//! - A fork counts only for a directory whose metadata log has reached its era.

mod file;

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::{Gather as _, LogIndex, Term};
use rivven_raft_store::offline::times_forced;
use serde::{Deserialize, Serialize};

pub(crate) use self::file::ForkFile;
use crate::raft::registry::GROUP_COUNT;

/// A directory keeps this many of the newest forks, so that they fit into a message.
const MAX_FORKS: usize = 100;
/// The number of survivors whose processes identify a fork.
const MAX_PROCESSES: usize = 9;
/// Replacing the voters appends one entry to a log, in a term that is this much higher.
const TERM_JUMP: u64 = 1_000_000;

/// The last entry of each Raft group's log, in the order of the registry.
pub(crate) type LogEnds = Vec<Option<(Term, LogIndex)>>;
/// Forks by the *era* that they begin: how often the metadata group's voters have been replaced.
type Forks = BTreeMap<u64, Fork>;

/// One recovery from a lost quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Fork {
    /// The random ids of processes that took part. Two recoveries from the same backups differ only
    /// here. Two nodes that make the fork of one recovery have both seen the process that began first.
    processes: BTreeSet<u64>,
    /// The ends of the logs from which the cluster went on, as far as they are known.
    cut: LogEnds,
}

/// What the node that makes a fork knows of one survivor.
#[derive(Debug, Clone)]
pub(crate) struct Survivor {
    pub(crate) process: u64,
    /// It ends before the first group that does not run.
    pub(crate) ends: LogEnds,
}

impl Fork {
    /// The fork and its era, from the logs before their voters were replaced. This node comes first among the `survivors`.
    fn new(survivors: &[Survivor]) -> Option<(u64, Self)> {
        let newest = |group: usize| {
            let ends = survivors.iter().map(|it| it.ends.get(group).copied());
            ends.collect::<Option<LogEnds>>()?.into_iter().max()?
        };
        let cut: LogEnds = (0..GROUP_COUNT).map(newest).collect();
        let era = era_of(&cut)? + 1;
        let processes = survivors.iter().map(|it| it.process);
        let processes = processes.take(MAX_PROCESSES).gather();
        Some((era, Self { processes, cut }))
    }

    /// Whether a log with one of these ends has entries that this fork has abandoned.
    fn cuts(&self, ends: &LogEnds) -> bool {
        self.cut.iter().zip(ends).any(|pair| match pair {
            // A log in a later era has caught up with what followed the fork.
            (Some(cut), Some(end)) => end > cut && times_forced(end.0) == times_forced(cut.0),
            _ => false,
        })
    }
}

fn era_of(ends: &LogEnds) -> Option<u64> {
    let (term, _) = (*ends.first()?)?;
    Some(times_forced(term))
}

/// Where these logs ended before their voters were replaced. For a log that has grown since, the result
/// is too high, so that a fork abandons less than it should but never more.
fn before_forcing(ends: &LogEnds) -> LogEnds {
    let before = |end: &Option<(Term, LogIndex)>| {
        let (term, index) = (*end)?;
        let term = term.get().checked_sub(TERM_JUMP)?;
        let index = index.get().checked_sub(1)?;
        Some((Term::new(term), LogIndex::new(index)))
    };
    ends.iter().map(before).collect()
}

/// Where a data directory stands among the histories of its cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    forks: Forks,
    ends: LogEnds,
    /// Whether the directory is a backup that has yet to be compared with the other nodes.
    pub(crate) is_unconfirmed: bool,
}

impl History {
    fn new(mut forks: Forks, ends: LogEnds) -> Self {
        let own_era = era_of(&ends);
        forks.retain(|era, _| Some(*era) <= own_era);
        Self {
            forks,
            ends,
            is_unconfirmed: false,
        }
    }

    /// This history before the voters were replaced. No leader may have been elected since.
    pub(crate) fn before_forcing(&self) -> Self {
        Self::new(self.forks.clone(), before_forcing(&self.ends))
    }

    /// Whether `other` has gone through a recovery that this directory has not.
    pub(crate) fn precedes(&self, other: &Self) -> bool {
        let own_era = era_of(&self.ends);
        own_era.is_some() && own_era < era_of(&other.ends)
    }

    /// Whether different recoveries have led the two into the same era.
    pub(crate) fn is_sibling_of(&self, other: &Self) -> bool {
        self.forks.iter().any(|(era, fork)| {
            let theirs = other.forks.get(era);
            theirs.is_some_and(|theirs| theirs.processes.is_disjoint(&fork.processes))
        })
    }

    /// Whether `other` is on a history that one of this directory's forks has left.
    pub(crate) fn has_left(&self, other: &Self) -> bool {
        let other_era = era_of(&other.ends);
        let mut later = self.forks.iter().filter(|(era, _)| other_era < Some(**era));
        self.is_sibling_of(other) || later.any(|(_, fork)| fork.cuts(&other.ends))
    }

    pub(crate) fn differs_from(&self, other: &Self) -> bool {
        self.has_left(other) || other.has_left(self)
    }

    /// The forks of `other` that this directory has gone through without storing them.
    fn unknown_forks(&self, other: &Self) -> Forks {
        if other.is_unconfirmed || self.differs_from(other) {
            return Forks::new();
        }
        let mut forks = Self::new(other.forks.clone(), self.ends.clone()).forks;
        forks.retain(|era, _| !self.forks.contains_key(era));
        forks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn end(term: u64, index: u64) -> (Term, LogIndex) {
        (Term::new(term), LogIndex::new(index))
    }

    pub(super) fn ends(metadata: (u64, u64), groups: (u64, u64)) -> LogEnds {
        Vec::from([metadata, groups].map(|(term, index)| Some(end(term, index))))
    }

    /// Between them, they have the metadata up to 20 and the groups up to 30.
    pub(super) fn survivors(processes: [u64; 2]) -> Vec<Survivor> {
        let logs = [ends((2, 20), (1, 5)), ends((1, 10), (2, 30))];
        let both = processes.into_iter().zip(logs);
        Vec::from_iter(both.map(|(process, ends)| Survivor { process, ends }))
    }

    fn restored(processes: [u64; 2]) -> History {
        let forks = Fork::new(&survivors(processes));
        let after = ends((TERM_JUMP + 3, 25), (TERM_JUMP + 3, 35));
        History::new(forks.into_iter().collect(), after)
    }

    fn without_forks(metadata: (u64, u64), groups: (u64, u64)) -> History {
        History::new(Forks::new(), ends(metadata, groups))
    }

    #[test]
    fn a_restore_abandons_what_its_survivors_lack_in_either_group() {
        let present = restored([1, 2]);
        for (metadata, groups, is_abandoned) in [
            ((1, 3), (1, 3), false),
            ((2, 20), (2, 30), false),
            ((2, 21), (2, 30), true),
            ((2, 20), (2, 31), true),
            ((3, 15), (1, 3), true),
            // One group has caught up before the other.
            ((1, 3), (TERM_JUMP + 3, 35), false),
            // An earlier release has taken part.
            ((TERM_JUMP + 3, 99), (TERM_JUMP + 3, 99), false),
        ] {
            let other = without_forks(metadata, groups);
            assert_eq!(other.differs_from(&present), is_abandoned, "{other:?}");
            assert!(!other.has_left(&present));
        }
        assert!(!present.differs_from(&History::default()));
    }

    #[test]
    fn the_jump_is_that_of_the_raft_store() {
        let eras = [TERM_JUMP - 1, TERM_JUMP].map(|term| times_forced(Term::new(term)));
        assert_eq!(eras, [0, 1]);
    }

    #[test]
    fn two_restores_from_the_same_backups_differ() {
        assert!(restored([1, 2]).differs_from(&restored([3, 4])));
        assert!(!restored([1, 2]).differs_from(&restored([3, 2])));
    }

    #[test]
    fn a_group_that_one_survivor_has_not_reported_has_no_cut() {
        let mut survivors = survivors([1, 2]);
        survivors[1].ends.pop();
        let (era, fork) = Fork::new(&survivors).unwrap();
        assert_eq!((era, fork.cut), (1, vec![Some(end(2, 20)), None]));
        survivors[1].ends.pop();
        assert_eq!(Fork::new(&survivors), None);
    }

    #[test]
    fn a_directory_copies_only_the_forks_that_it_has_gone_through() {
        let present = restored([1, 2]);
        let joined_later = without_forks((TERM_JUMP + 3, 22), (TERM_JUMP + 3, 32));
        assert_eq!(joined_later.unknown_forks(&present), present.forks);
        let behind = without_forks((1, 3), (1, 3));
        assert_eq!(behind.unknown_forks(&present), Forks::new());
        assert_eq!(restored([3, 4]).unknown_forks(&present), Forks::new());
    }

    #[test]
    fn the_forks_of_a_backup_are_not_copied() {
        let mut backup = restored([1, 2]);
        backup.is_unconfirmed = true;
        let joined_later = without_forks((TERM_JUMP + 3, 22), (TERM_JUMP + 3, 32));
        assert_eq!(joined_later.unknown_forks(&backup), Forks::new());
    }
}
