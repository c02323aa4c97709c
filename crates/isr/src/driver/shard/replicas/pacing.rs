//! Flow control between a leader and its in-sync followers.
//!
//! For each follower a shard tracks the *backlog*: the bytes that the shard has appended, over all
//! its partitions, and that the follower has not yet confirmed in a fetch. A write is appended
//! while the backlog is below the follower's *window*, which is what the follower confirms in a
//! tenth of `replica_lag_max_time`. Other writes wait in `produce::held`.
//!
//! The leader does not wait for a *slow* follower: one that has stopped, or that is much slower
//! than the followers needed for `min.insync.replicas`. A slow follower falls behind and leaves the
//! ISR. Every other follower counts as caught up whenever it confirms records, because the leader
//! has allowed its backlog.
//!
//! Safety does not depend on flow control: the high watermark waits for every member of the ISR.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use rivven_core_types::limits::MAX_RECORD_BATCH_BYTES;
use rivven_core_types::{BrokerId, MonoTime, Offset, PartitionId};
use rustc_hash::FxHashMap;

use crate::core::PartitionReplica;

/// Smallest window, and the first one after an idle period, in bytes.
const MIN_WINDOW: u64 = MAX_RECORD_BATCH_BYTES as u64;
/// Largest window, in bytes. It bounds the backlog when a fast link suddenly becomes slow.
const MAX_WINDOW: u64 = 128 << 20;
/// A follower is slow if enough other in-sync followers for `min.insync.replicas`, and at least
/// one, are more than this many times faster.
const SLOW_FACTOR: u64 = 4;
/// Small appends that are this close in time are tracked as one, which bounds the memory of a long backlog.
const MERGE_INTERVAL: Duration = Duration::from_millis(10);
const MERGE_BYTES: u64 = 64 << 10;

/// An append that a follower has not confirmed.
#[derive(Debug)]
struct Unconfirmed {
    /// The log end after the append.
    end: Offset,
    at: MonoTime,
    bytes: u64,
    /// The follower's backlog after the append.
    backlog: u64,
}

/// The flow-control state of one follower, over all partitions of the shard.
#[derive(Debug)]
struct Flow {
    backlog: u64,
    window: u64,
    /// When the follower last confirmed records, or when its backlog began if that is later.
    progress_at: MonoTime,
    /// Recently confirmed bytes. `busy` is how long a backlog existed while they were confirmed.
    confirmed: u64,
    busy: Duration,
}

impl Flow {
    const fn new(now: MonoTime) -> Self {
        Self {
            backlog: 0,
            window: MIN_WINDOW,
            progress_at: now,
            confirmed: 0,
            busy: Duration::ZERO,
        }
    }

    fn confirm(&mut self, now: MonoTime, append: &Unconfirmed, target: Duration) {
        self.backlog -= append.bytes;
        self.confirmed += append.bytes;
        self.busy += now.since(self.progress_at);
        self.progress_at = now;
        if self.busy > 4 * target {
            (self.confirmed, self.busy) = (self.confirmed / 2, self.busy / 2);
        }
        // The window doubles per round trip, up to what the measured rate delivers in the target time.
        let deliverable = scale(append.backlog, now.since(append.at), target);
        let grown = self.window + append.bytes;
        self.window = grown.min(deliverable).clamp(MIN_WINDOW, MAX_WINDOW);
    }

    /// How long a backlog has existed without any confirmation.
    fn silence(&self, now: MonoTime) -> Duration {
        if self.backlog == 0 {
            Duration::ZERO
        } else {
            now.since(self.progress_at)
        }
    }

    /// Bytes per second that the follower confirms when it has a backlog. The estimate falls while
    /// it confirms nothing.
    fn rate(&self, now: MonoTime) -> u64 {
        let second = Duration::from_secs(1);
        let measured = scale(self.confirmed, self.busy, second);
        measured.min(scale(self.window, self.silence(now), second))
    }
}

/// Scales `bytes`, transferred in the time `from`, to the time `to`.
fn scale(bytes: u64, from: Duration, to: Duration) -> u64 {
    let scaled = (u128::from(bytes) * to.as_micros()).checked_div(from.as_micros());
    scaled.map_or(u64::MAX, |s| u64::try_from(s).unwrap_or(u64::MAX))
}

/// One shard's flow control for all its followers.
#[derive(Debug)]
pub(crate) struct Pacer {
    /// How long a full window should take to replicate.
    target: Duration,
    /// A follower that confirms nothing for this long counts as stopped.
    max_silence: Duration,
    flows: BTreeMap<BrokerId, Flow>,
    /// The appends that each follower has not confirmed, by partition. Only partitions with such
    /// appends have an entry.
    unconfirmed: FxHashMap<PartitionId, Vec<(BrokerId, VecDeque<Unconfirmed>)>>,
}

impl Pacer {
    pub(crate) fn new(lag_max_time: Duration) -> Self {
        Self {
            target: lag_max_time / 10,
            max_silence: lag_max_time / 2,
            flows: BTreeMap::new(),
            unconfirmed: FxHashMap::default(),
        }
    }

    /// The bytes that a partition may append now, if each in-sync follower may have `windows` times
    /// its window of unconfirmed bytes. A batch may exceed the result unless that is 0.
    pub(crate) fn credit(&self, now: MonoTime, core: &PartitionReplica, windows: u64) -> u64 {
        let credit_of = |(broker, _)| {
            let Some(flow) = self.flows.get(&broker) else {
                return MIN_WINDOW;
            };
            let credit = (flow.window * windows).saturating_sub(flow.backlog);
            if self.is_slow(now, flow, core) {
                u64::MAX
            } else {
                credit
            }
        };
        let credits = core.in_sync_followers().map(credit_of);
        credits.min().unwrap_or(u64::MAX)
    }

    /// Whether a follower is slow compared with the partition's other in-sync followers.
    fn is_slow(&self, now: MonoTime, flow: &Flow, core: &PartitionReplica) -> bool {
        if flow.silence(now) > self.max_silence {
            return true;
        }
        let threshold = flow.rate(now).saturating_mul(SLOW_FACTOR);
        let flows = core.in_sync_followers();
        let flows = flows.filter_map(|(broker, _)| self.flows.get(&broker));
        let faster = flows.filter(|other| other.rate(now) > threshold).count();
        faster >= core.min_isr().saturating_sub(1).max(1)
    }

    /// Records that a leader has appended `bytes`, up to `end`.
    pub(crate) fn appended(
        &mut self,
        now: MonoTime,
        core: &PartitionReplica,
        end: Offset,
        bytes: u64,
    ) {
        for (broker, _) in core.in_sync_followers() {
            let flow = self.flows.entry(broker).or_insert_with(|| Flow::new(now));
            if flow.backlog == 0 {
                flow.progress_at = now;
            }
            flow.backlog += bytes;
            let append = Unconfirmed {
                end,
                at: now,
                bytes,
                backlog: flow.backlog,
            };
            let followers = self.unconfirmed.entry(core.record().id).or_default();
            match followers.iter_mut().find(|(known, _)| *known == broker) {
                Some((_, appends)) => push_or_merge(appends, append),
                None => followers.push((broker, VecDeque::from([append]))),
            }
        }
    }

    /// Removes the appends that a partition's followers have confirmed. Also drops those of
    /// followers that left the ISR, and those of an ended leadership. Reports to `core` which
    /// followers keep up. Returns the longest time that a confirmation has taken.
    pub(crate) fn observe(
        &mut self,
        now: MonoTime,
        core: &mut PartitionReplica,
    ) -> Option<Duration> {
        let partition = core.record().id;
        let followers = self.unconfirmed.get_mut(&partition)?;
        let mut progressed = Vec::new();
        followers.retain_mut(|(broker, appends)| {
            let Some(flow) = self.flows.get_mut(broker) else {
                return false;
            };
            let Some((_, end)) = core.in_sync_followers().find(|(b, _)| b == broker) else {
                flow.backlog -= appends.iter().map(|append| append.bytes).sum::<u64>();
                return false;
            };
            let count = appends.partition_point(|append| Some(append.end) <= end);
            let mut newest = None;
            for append in appends.drain(..count) {
                flow.confirm(now, &append, self.target);
                newest = Some(append.at);
            }
            progressed.extend(newest.map(|at| (*broker, at)));
            !appends.is_empty()
        });
        if followers.is_empty() {
            let _settled = self.unconfirmed.remove(&partition);
        }
        let longest = progressed.iter().map(|(_, at)| now.since(*at)).max();
        for (broker, appended_at) in progressed {
            let flow = self.flows.get(&broker);
            let is_slow = flow.is_some_and(|flow| self.is_slow(now, flow, core));
            core.follower_kept_up(broker, if is_slow { appended_at } else { now });
        }
        longest
    }

    pub(super) fn shrink(&mut self) {
        self.unconfirmed.shrink_to_fit();
    }

    /// When [`Self::expire`] may next forget a follower.
    pub(crate) fn next_expiry(&self) -> Option<MonoTime> {
        let idle = self.flows.values().filter(|flow| flow.backlog == 0);
        idle.map(|flow| flow.progress_at + 2 * self.target).min()
    }

    /// Forgets the window and rate of idle followers: the link may have changed by the next write.
    pub(crate) fn expire(&mut self, now: MonoTime) {
        let is_active =
            |flow: &Flow| flow.backlog > 0 || now.since(flow.progress_at) <= 2 * self.target;
        self.flows.retain(|_, flow| is_active(flow));
    }
}

fn push_or_merge(appends: &mut VecDeque<Unconfirmed>, append: Unconfirmed) {
    // Never merge into the oldest append, so that a follower that is one append behind still shows
    // progress.
    let may_merge = appends.len() > 1;
    match appends.back_mut() {
        Some(last)
            if may_merge
                && last.bytes < MERGE_BYTES
                && append.at.since(last.at) < MERGE_INTERVAL =>
        {
            last.end = append.end;
            last.bytes += append.bytes;
            last.backlog += append.bytes;
        }
        _ => appends.push_back(append),
    }
}
