//! Bugs that can be switched on, to prove that the tests detect them.
//!
//! A passing test proves little until it is known to fail on a real bug. Production code contains
//! no such bugs and never calls [`planted`]. The bugs are search-and-replace entries in the
//! repository's `tests/planted` folder, which `cargo xtask soak planted` applies to a scratch copy
//! of the sources. Each replacement makes its mistake if [`planted`] returns `true`:
//!
//! ```
//! # fn truncate_to(_: u64) {}
//! # let (epoch_end, high_watermark) = (7, 3);
//! use rivven_core_types::planted;
//!
//! let end = if planted("isr.truncate-to-high-watermark") { high_watermark } else { epoch_end };
//! truncate_to(end);
//! ```
//!
//! One build of that copy therefore contains all bugs. With the `planted` feature, a test plants
//! one bug at a time by its name in [`PLANTED_BUGS`], and the bug affects only that test's thread.
//! Without the feature, the call is the constant `false`.

/// A bug that can be planted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[doc(hidden)]
pub struct PlantedBug {
    /// The name passed to [`planted`], in the form `crate.what-is-wrong`.
    pub name: &'static str,
    /// The rule that it breaks, and how.
    pub breaks: &'static str,
}

const fn bug(name: &'static str, breaks: &'static str) -> PlantedBug {
    PlantedBug { name, breaks }
}

/// Every bug that can be planted, sorted by name.
#[doc(hidden)]
pub const PLANTED_BUGS: &[PlantedBug] = &[
    bug(
        "balancer.blames-the-accusers",
        "every node that has a bad link counts as slow, and not the node that the bad links share",
    ),
    bug(
        "balancer.demotes-below-min-isr",
        "a slow node leaves an ISR that needs it for the min ISR",
    ),
    bug(
        "balancer.ignores-free-space",
        "a replica is copied to a disk on which it does not fit",
    ),
    bug(
        "balancer.leaders-oscillate",
        "a leadership moves off a hot node although that makes its target as hot",
    ),
    bug(
        "balancer.racks-undo-relief",
        "restoring racks refills the disk that was just relieved, so that a replica moves back and forth",
    ),
    bug(
        "balancer.repairs-in-an-outage",
        "replicas are rebuilt while more than a third of the nodes is down",
    ),
    bug(
        "coordinator.lead-groups-with-old-topics",
        "a node that has just started coordinates groups before it knows all topics",
    ),
    bug(
        "coordinator.missing-log-not-told",
        "a broker whose log directory is missing registers without reporting lost records",
    ),
    bug(
        "coordinator.producer-id-given-twice",
        "KIP-98: the first id of a block is given to two producers",
    ),
    bug(
        "isr.absent-replica-keeps-its-log",
        "a follower that has missed a dropped tombstone continues its log, and keeps the deleted value",
    ),
    bug(
        "isr.acks-one-record-early",
        "a write is acknowledged when the high watermark reaches its last record, not its end",
    ),
    bug(
        "isr.commits-under-min-isr",
        "KIP-966: the high watermark advances while the ISR is smaller than min ISR",
    ),
    bug(
        "isr.counts-what-is-not-synced",
        "a replica counts records as replicated before they are durable",
    ),
    bug(
        "isr.divergence-not-told",
        "KIP-279: the leader does not report to a follower where their logs diverge",
    ),
    bug(
        "isr.duplicate-acked-at-once",
        "a duplicate batch is acknowledged before its first copy is committed",
    ),
    bug(
        "isr.equal-epoch-settles-a-proposal",
        "KIP-497: metadata with an unchanged partition epoch ends the proposal in flight, so the high watermark stops waiting for the joining replica",
    ),
    bug(
        "isr.expands-by-message-lag",
        "KIP-16: a follower joins the ISR although it lacks a few committed records",
    ),
    bug(
        "isr.follower-serves-its-log-end",
        "KIP-392: a follower serves consumers records above its high watermark",
    ),
    bug(
        "isr.high-watermark-ignores-followers",
        "the high watermark follows the leader's log alone",
    ),
    bug(
        "isr.joiner-does-not-count",
        "KIP-497: the high watermark does not wait for a replica that is proposed for the ISR",
    ),
    bug(
        "isr.joins-without-the-epochs-records",
        "KAFKA-7286: a replica joins the ISR before it has reached the start of the leader's epoch",
    ),
    bug(
        "isr.leads-an-epoch-twice",
        "a restarted leader writes different records in its old epoch",
    ),
    bug(
        "isr.new-leader-takes-all-for-in-sync",
        "a new leader starts with all replicas as its ISR",
    ),
    bug(
        "isr.proposed-shrink-counts",
        "KIP-497: the high watermark advances on a smaller ISR that is not yet committed",
    ),
    bug(
        "isr.refused-proposal-is-forgotten",
        "KIP-841: after a rejection the leader ignores that a copy of the proposal may still commit, so the high watermark stops waiting for the joining replica",
    ),
    bug(
        "isr.remembers-producers-of-a-cut-log",
        "KIP-98: the retry of a truncated batch is treated as a duplicate",
    ),
    bug(
        "isr.takes-overtaken-progress",
        "KIP-903: a fetch that is older than the last one, or from an older node epoch, updates a follower's progress",
    ),
    bug(
        "isr.truncate-to-high-watermark",
        "KIP-101: a follower truncates its log to its high watermark instead of the epoch's end",
    ),
    bug(
        "isr.visible-end-goes-back",
        "KIP-207: a new leader exposes its high watermark before it has caught up with the previous leader's",
    ),
    bug(
        "metadata.another-life-may-join",
        "KIP-903: a broker is added to the ISR with a stale node epoch",
    ),
    bug(
        "metadata.election-keeps-the-epoch",
        "a new leader gets the leader epoch of the old one",
    ),
    bug(
        "metadata.eligible-for-ever",
        "KIP-966: the eligible leader replicas are not cleared when the ISR reaches min ISR again",
    ),
    bug(
        "metadata.lossy-stays-eligible",
        "KIP-966: a replica that lost records stays in the ISR and eligible for leadership",
    ),
    bug(
        "metadata.producer-ids-twice",
        "KIP-730: a block of producer ids is allocated twice",
    ),
    bug(
        "metadata.recovers-by-length-alone",
        "unclean recovery elects the longest log, regardless of its last leader epoch",
    ),
    bug(
        "metadata.recovers-without-everybody",
        "unclean recovery starts before all replicas that may hold committed records are back",
    ),
    bug(
        "metadata.takes-an-old-in-sync-set",
        "KIP-497: an ISR change for an older partition epoch is accepted",
    ),
    bug(
        "mirror.aborts-copied-transactions",
        "a mirror's leader aborts the source's open transactions as orphans",
    ),
    bug(
        "mirror.ignores-a-rewritten-log",
        "KIP-101: a copy continues although the source has rewritten its last offsets",
    ),
    bug(
        "mirror.keeps-copied-producers",
        "a promoted partition takes a new producer for the source's producer with the same id",
    ),
    bug(
        "mirror.misses-tombstones",
        "a copy continues across compacted offsets after delete.retention.ms has passed",
    ),
    bug(
        "mirror.offsets-before-records",
        "KAFKA-12468: a group's offsets are published before the records that precede them",
    ),
    bug(
        "mirror.promotes-behind-the-source",
        "a promotion does not wait for the last records",
    ),
    bug(
        "mirror.records-before-their-epoch",
        "records are appended although the source's epoch for them was not stored",
    ),
    bug(
        "mirror.resync-keeps-the-isr",
        "a resync truncates the leader alone, and its followers stay electable",
    ),
    bug(
        "mirror.takes-local-writes",
        "a mirror topic accepts a client's write",
    ),
    bug(
        "raft-store.answers-before-the-sync",
        "Raft section 5: entries and votes are acknowledged before they are on stable storage",
    ),
    bug(
        "raft-store.committed-beyond-the-log",
        "openraft: the saved commit index may lie beyond the durable log",
    ),
    bug(
        "raft-store.core-death-not-noticed",
        "the supervisor checks only a Raft core's running state, which a panic does not change, and so never restarts it",
    ),
    bug(
        "raft-store.dead-core-acknowledges",
        "Raft section 8: a command whose Raft core has died is reported as applied, although its outcome is unknown",
    ),
    bug(
        "raft-store.lease-outlives-the-promise",
        "a leader's read lease lasts longer than its voters' promise not to elect another leader",
    ),
    bug(
        "raft-store.snapshot-without-barrier",
        "openraft: a snapshot is acknowledged before the state that it covers is durable",
    ),
    bug(
        "raft-store.truncation-not-stored",
        "Raft section 5.3: conflicting entries are truncated in memory only",
    ),
    bug(
        "raft-store.vote-not-stored",
        "Raft section 5.2: a vote does not survive a restart",
    ),
    bug(
        "segment-log.cut-not-recorded",
        "recovery truncates a torn tail without recording the loss for the broker's registration",
    ),
    bug(
        "segment-log.flush-does-not-sync",
        "a flush reports success without fsync",
    ),
    bug(
        "segment-log.flush-outlives-a-cut",
        "a flush that started before a truncation marks the replacing records as durable",
    ),
    bug(
        "segment-log.journal-does-not-sync",
        "the group commit of many logs reports success without fsync",
    ),
    bug(
        "segment-log.journal-outlives-a-cleaning",
        "journal entries of a replaced segment are replayed into the cleaned one",
    ),
    bug(
        "segment-log.journal-outlives-a-cut",
        "journal entries from before a truncation are replayed into the log after a crash",
    ),
    bug(
        "segment-log.knows-replaced-records",
        "the index of truncated records is used for the records that replaced them",
    ),
    bug(
        "segment-log.swap-is-not-completed",
        "recovery ignores a cleaned segment whose predecessors are already deleted",
    ),
    bug(
        "segment-log.torn-batch-is-served",
        "recovery does not check the CRC of batches above the durable mark",
    ),
    bug(
        "share-groups.aborted-records-are-delivered",
        "a read_committed share group gets the records of aborted transactions",
    ),
    bug(
        "share-groups.acknowledgement-is-not-awaited",
        "an acknowledgement is confirmed before it is stored",
    ),
    bug(
        "share-groups.acquired-is-stored-as-finished",
        "a new leader never delivers the records that members held",
    ),
    bug(
        "share-groups.anyone-may-acknowledge",
        "a member whose lock has expired ends the delivery to another",
    ),
    bug(
        "share-groups.delivery-is-not-confirmed",
        "a deposed leader delivers records that were acknowledged to its successor",
    ),
    bug(
        "swim.believes-hearsay",
        "a member is declared dead on another observer's report, without a local suspicion",
    ),
    bug(
        "swim.does-not-refute",
        "SWIM section 4.2: a suspected member does not raise its incarnation",
    ),
    bug(
        "swim.gives-up-the-lost",
        "dead members and seeds are never contacted again, so a network partition never heals",
    ),
    bug(
        "swim.never-compares",
        "anti-entropy never runs, so updates that gossip missed are never repaired",
    ),
    bug(
        "swim.no-time-to-refute",
        "SWIM section 4.2: a suspected member is declared dead at once",
    ),
    bug(
        "swim.raises-anothers-incarnation",
        "SWIM section 4.2: an accuser raises the incarnation of the member that it suspects",
    ),
    bug(
        "swim.rises-from-the-dead",
        "SWIM section 4.2: alive overrides dead at the same incarnation",
    ),
    bug(
        "swim.takes-replays",
        "RFC 4303 section 3.4.3: a replayed datagram is accepted",
    ),
    bug(
        "swim.takes-wrong-tags",
        "a datagram is accepted although its authentication tag is wrong",
    ),
    bug(
        "swim.tells-for-ever",
        "SWIM section 4.1: a gossip update is retransmitted without limit",
    ),
    bug(
        "tiered-log.backup-follows-deletions",
        "a backup lacks the records that DeleteRecords removes while it runs",
    ),
    bug(
        "tiered-log.backup-lets-markers-pass",
        "a backup holds the commit markers of transactions whose offsets it lacks",
    ),
    bug(
        "tiered-log.backup-skips-decided-markers",
        "a backup holds the offsets of a transaction without all its markers",
    ),
    bug(
        "tiered-log.forgets-aborted-transactions",
        "a read from the bucket names no aborted transactions",
    ),
    bug(
        "tiered-log.lost-marker-stays-lost",
        "a leader that has lost the marker of a tiered transaction does not write it again",
    ),
    bug(
        "tiered-log.lost-object-hides-others",
        "a search gives up at a lost object, although it needs only that object's index",
    ),
    bug(
        "tiered-log.schedule-trusts-the-clock",
        "a backup that a step of the clock has caused prunes an older one",
    ),
    bug(
        "tiered-log.sweeps-pinned-objects",
        "objects are deleted although a backup needs them",
    ),
    bug(
        "tiered-log.trims-before-the-upload",
        "local retention deletes records that the bucket lacks",
    ),
    bug(
        "tiered-log.trusts-an-upload",
        "an object is committed without being read back",
    ),
    bug(
        "tiered-log.uploads-open-transactions",
        "KIP-405: an upload passes the last stable offset",
    ),
    bug(
        "transactions.abort-publishes-offsets",
        "an aborted transaction commits its staged offsets",
    ),
    bug(
        "transactions.aborted-record-supersedes",
        "compaction maps the keys of aborted records, which then erase committed values",
    ),
    bug(
        "transactions.checkpoint-forgets-open-ones",
        "a replica that starts from a checkpoint takes its open transactions for ended",
    ),
    bug(
        "transactions.compacted-marker-is-missed",
        "a replica that was away while compaction dropped a marker continues its log",
    ),
    bug(
        "transactions.delayed-end-is-accepted",
        "KAFKA-17754: a V2 EndTxn of the previous epoch ends the next transaction",
    ),
    bug(
        "transactions.failed-marker-is-forgotten",
        "the coordinator completes a transaction although a partition lacks its marker",
    ),
    bug(
        "transactions.follower-serves-open-records",
        "a follower serves committed reads up to its high watermark",
    ),
    bug(
        "transactions.later-abort-is-not-listed",
        "a fetch lists only the aborted transactions whose markers it returns",
    ),
    bug(
        "transactions.never-times-out",
        "the transaction of a dead producer stays open",
    ),
    bug(
        "transactions.partition-is-not-verified",
        "KIP-890: a V1 producer writes to a partition that is not in its transaction",
    ),
    bug(
        "transactions.retention-passes-open-records",
        "retention deletes records above the last stable offset",
    ),
    bug(
        "transactions.zombie-is-not-fenced",
        "KIP-98: the coordinator accepts requests of an older epoch",
    ),
];

#[cfg(not(feature = "planted"))]
mod switch {
    /// Whether the named bug is planted. Always `false` without the `planted` feature.
    #[inline]
    #[must_use]
    #[doc(hidden)]
    pub const fn planted(_name: &'static str) -> bool {
        false
    }
}

#[cfg(feature = "planted")]
mod switch {
    use std::cell::Cell;

    use super::PLANTED_BUGS;

    thread_local! {
        static PLANTED: Cell<Option<&'static str>> = const { Cell::new(None) };
        static HITS: Cell<u64> = const { Cell::new(0) };
    }

    /// Whether the named bug is planted in this thread.
    #[must_use]
    #[doc(hidden)]
    pub fn planted(name: &'static str) -> bool {
        let is_planted = PLANTED.get() == Some(name);
        if is_planted {
            HITS.set(HITS.get() + 1);
        }
        is_planted
    }

    /// Keeps a bug planted in the current thread until it is dropped.
    #[derive(Debug)]
    #[must_use = "the bug is gone when this is dropped"]
    #[doc(hidden)]
    pub struct PlantedBugGuard {
        /// Makes the guard `!Send`, because the switch is thread-local.
        _thread: std::marker::PhantomData<*const ()>,
    }

    impl PlantedBugGuard {
        /// The number of times that the bug has been triggered since it was planted.
        #[must_use]
        pub fn hits(&self) -> u64 {
            HITS.get()
        }
    }

    impl Drop for PlantedBugGuard {
        fn drop(&mut self) {
            PLANTED.set(None);
        }
    }

    /// The bug's name is unknown, or another bug is already planted. Nothing changed.
    #[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
    #[error("cannot plant {name:?}: {reason}")]
    #[doc(hidden)]
    pub struct PlantError {
        /// The name that was given.
        pub name: String,
        /// Why the bug could not be planted.
        pub reason: &'static str,
    }

    /// Plants the named bug in this thread.
    ///
    /// # Errors
    /// If the name is not in [`PLANTED_BUGS`], or a bug is already planted. Nothing changes in that
    /// case.
    #[doc(hidden)]
    pub fn plant(name: &str) -> Result<PlantedBugGuard, PlantError> {
        let refuse = |reason| PlantError {
            name: name.to_owned(),
            reason,
        };
        let bug = PLANTED_BUGS.iter().find(|bug| bug.name == name);
        let bug = bug.ok_or_else(|| refuse("no bug of this name is listed"))?;
        if PLANTED.get().is_some() {
            return Err(refuse("another bug is planted in this thread"));
        }
        HITS.set(0);
        PLANTED.set(Some(bug.name));
        Ok(PlantedBugGuard {
            _thread: std::marker::PhantomData,
        })
    }
}

pub use switch::*;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_is_sorted_and_unique_and_says_what_breaks() {
        assert!(PLANTED_BUGS.windows(2).all(|w| w[0].name < w[1].name));
        for bug in PLANTED_BUGS {
            let (part, what) = bug.name.split_once('.').unwrap();
            assert!(!part.is_empty() && !what.is_empty() && !bug.breaks.is_empty());
        }
    }

    #[cfg(feature = "planted")]
    #[test]
    fn a_bug_is_planted_in_its_thread_until_its_guard_goes() {
        const NAME: &str = "isr.truncate-to-high-watermark";
        assert!(!planted(NAME));
        let guard = plant(NAME).unwrap();
        assert!(planted(NAME) && planted(NAME) && !planted("isr.another"));
        assert_eq!(guard.hits(), 2);
        assert!(plant(NAME).is_err());
        let elsewhere = std::thread::spawn(|| planted(NAME)).join().unwrap();
        assert!(!elsewhere);
        drop(guard);
        assert!(!planted(NAME));
        assert!(plant("isr.unheard-of").is_err());
    }

    #[cfg(not(feature = "planted"))]
    #[test]
    fn nothing_can_be_planted_without_the_feature() {
        const { assert!(!planted("isr.truncate-to-high-watermark")) };
    }
}
