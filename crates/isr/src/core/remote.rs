//! The leader's view of its followers.

use std::time::Duration;

use rivven_core_types::{BrokerId, Durability, MonoTime, NodeEpoch, Offset};

/// A follower's log position, from a fetch that passed the divergence check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Progress {
    /// The follower's node epoch.
    pub(crate) node_epoch: NodeEpoch,
    /// The fetch's number, which increases with every fetch in that node epoch.
    pub(crate) session_epoch: u64,
    /// The follower's log end offset.
    pub(crate) log_end: Offset,
    /// The end of the records that the follower has on stable storage.
    pub(crate) durable_end: Offset,
    /// The follower's log start offset.
    pub(crate) log_start: Offset,
}

/// A follower's state in one leader epoch. It is reset in each epoch, because the follower may have
/// truncated its log since.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Remote {
    /// The newest progress; `None` until the first fetch in this leader epoch.
    pub(crate) progress: Option<Progress>,
    /// When the follower last had all of the leader's records (KIP-16).
    last_caught_up: Option<MonoTime>,
    last_fetch: Option<(MonoTime, Offset)>,
}

impl Remote {
    /// Creates the state of a follower that has not fetched yet. An ISR member gets a full lag time
    /// before it counts as lagging.
    pub(crate) const fn new(last_caught_up: Option<MonoTime>) -> Self {
        Self {
            progress: None,
            last_caught_up,
            last_fetch: None,
        }
    }

    /// Discards the progress because the broker has a new node epoch.
    pub(crate) const fn forget_progress(&mut self) {
        self.progress = None;
        self.last_fetch = None;
    }

    /// Marks the follower as caught up at `at`.
    pub(crate) fn caught_up_at(&mut self, at: MonoTime) {
        self.last_caught_up = self.last_caught_up.max(Some(at));
    }

    /// Marks the follower as lagging, regardless of its earlier progress.
    pub(crate) const fn give_up(&mut self) {
        self.last_caught_up = None;
        self.last_fetch = None;
    }

    /// Records a fetch at `at` with an unchanged position. If the follower has reached
    /// `leader_end`, it was also caught up at that time.
    pub(crate) fn polled(&mut self, at: MonoTime, leader_end: Offset, durability: Durability) {
        if self
            .counted_end(durability)
            .is_some_and(|end| end >= leader_end)
        {
            self.caught_up_at(at);
        }
    }

    /// Records newer progress. Returns `false` for a delayed or repeated fetch. `leader_end` is the
    /// leader's log end before the read that serves this fetch.
    pub(crate) fn update(
        &mut self,
        now: MonoTime,
        progress: Progress,
        leader_end: Offset,
        durability: Durability,
    ) -> bool {
        let newest = self.progress.map(|p| (p.node_epoch, p.session_epoch));
        let is_superseded =
            newest.is_some_and(|n| (progress.node_epoch, progress.session_epoch) <= n);
        if is_superseded {
            return false;
        }
        self.progress = Some(progress);
        let counted = counted(&progress, durability);
        if counted >= leader_end {
            self.last_caught_up = Some(now);
        } else if let Some((at, end)) = self.last_fetch
            && counted >= end
        {
            self.caught_up_at(at);
        }
        self.last_fetch = Some((now, leader_end));
        true
    }

    /// Goes on comparing the follower with the fetch that `before` remembers, while that fetch's records are in transit.
    /// Pipelined fetches are less than a round trip apart, so none could confirm the log end of the one before it.
    #[cfg(feature = "tokio")]
    pub(crate) fn keep_fetch_in_transit(
        &mut self,
        before: &Self,
        sent_end: Offset,
        durability: Durability,
    ) {
        if let Some((_, end)) = before.last_fetch
            && end <= sent_end
            && self.counted_end(durability) < Some(end)
        {
            self.last_fetch = before.last_fetch;
        }
    }

    /// The follower's end offset that counts for the high watermark: its durable end with
    /// `Durability::Fsync`, otherwise its log end. `None` before its first fetch in this leader
    /// epoch.
    pub(crate) fn counted_end(&self, durability: Durability) -> Option<Offset> {
        self.progress.as_ref().map(|p| counted(p, durability))
    }

    /// Whether the follower has all records, or had them within the last `lag_max`.
    pub(crate) fn is_caught_up(
        &self,
        now: MonoTime,
        leader_end: Offset,
        lag_max: Duration,
        durability: Durability,
    ) -> bool {
        self.counted_end(durability)
            .is_some_and(|end| end >= leader_end)
            || self
                .last_caught_up
                .is_some_and(|at| now.since(at) <= lag_max)
    }
}

/// The followers of one partition, sorted by id. This is a slice because a leader keeps one per
/// partition, and a map would be mostly unused capacity. The flag says whether the controller has
/// demoted the broker as slow; here it takes no space.
#[derive(Debug, Clone)]
pub(crate) struct Remotes(Box<[(BrokerId, bool, Remote)]>);

impl Remotes {
    pub(crate) fn new(remotes: impl Iterator<Item = (BrokerId, Remote)>) -> Self {
        let mut remotes: Vec<_> = remotes
            .map(|(broker, remote)| (broker, false, remote))
            .collect();
        remotes.sort_unstable_by_key(|(broker, ..)| *broker);
        Self(remotes.into_boxed_slice())
    }

    pub(crate) fn get(&self, broker: BrokerId) -> Option<&Remote> {
        self.iter().find(|(b, _)| *b == broker).map(|(_, r)| r)
    }

    pub(crate) fn get_mut(&mut self, broker: BrokerId) -> Option<&mut Remote> {
        self.iter_mut().find(|(b, _)| *b == broker).map(|(_, r)| r)
    }

    #[cfg(feature = "tokio")]
    pub(crate) fn set_slow(&mut self, is_demoted: impl Fn(BrokerId) -> bool) {
        for (broker, is_slow, _) in &mut self.0 {
            *is_slow = is_demoted(*broker);
        }
    }

    pub(crate) fn is_slow(&self, broker: BrokerId) -> bool {
        self.0
            .iter()
            .any(|(b, is_slow, _)| *b == broker && *is_slow)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (BrokerId, &Remote)> {
        self.0.iter().map(|(broker, _, remote)| (*broker, remote))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (BrokerId, &mut Remote)> {
        self.0
            .iter_mut()
            .map(|(broker, _, remote)| (*broker, remote))
    }
}

fn counted(progress: &Progress, durability: Durability) -> Offset {
    match durability {
        Durability::Fsync => progress.durable_end,
        Durability::Replicated => progress.log_end,
    }
}
