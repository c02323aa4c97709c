//! When a tiered partition's leader uploads, expires and repairs.

mod markers;
mod retry_window;

use std::time::Duration;

use rivven_core_types::LogConfig;

pub(crate) use self::markers::{AWAITS_MARKER, MarkerSearch};
use self::retry_window::RetryWindow;
use crate::obstacle::passing;
use crate::{
    BlobError, Chain, ClusterId, MonoTime, Obstacle, Offset, PartitionId, Reader, RemoteLog,
    Retained, Retention, StoredObject, UnixMillis, planner,
};

/// Uploads lag if a partition has had a full object to upload for so many intervals.
const LAG_INTERVALS: u32 = 12;
/// Each repair adds a chain. The metadata has room for a little more than twice as many.
const MAX_CHAINS: usize = 100;

/// A tiered partition as its leader has it now.
#[derive(Debug, Clone, Default)]
pub(crate) struct TieredLog {
    /// Its tiered records.
    pub(crate) remote: RemoteLog,
    /// The chains from before a repair, until the remote log has passed them.
    pub(crate) superseded: Vec<Chain>,
    /// The offsets of the local log.
    pub(crate) local: std::ops::Range<Offset>,
    /// The size of the local log.
    pub(crate) local_bytes: u64,
    /// The last stable offset, or `None` if no further record is to be uploaded.
    pub(crate) stable: Option<Offset>,
    /// The settings of the local log.
    pub(crate) config: LogConfig,
    /// The retention of the remote log, or `None` while that waits for a backup.
    pub(crate) retention: Option<Retention>,
    /// The offset up to which a backup waits for uploads.
    pub(crate) wanted: Offset,
    /// Whether the disk is almost full.
    pub(crate) is_disk_short: bool,
    /// Whether the bucket lacks the cluster's object in [`crate::Layout::CLUSTERS`], and so perhaps all others.
    pub(crate) is_bucket_unknown: bool,
}

/// What a leader has to do in one turn.
#[derive(Debug, Clone, Default)]
pub(crate) struct Turn {
    /// Whether uploads wait for a marker that the leader cannot read yet. The turn updates it.
    pub(crate) awaits_marker: bool,
    /// The facts from which it was planned.
    pub(crate) log: TieredLog,
    /// A local offset whose object may be damaged. A turn that checks it does nothing else, and the local log
    /// must keep its records meanwhile.
    pub(crate) suspect: Option<Offset>,
    /// If the remote log has to follow the local one: an object that is not full is uploaded only if it begins
    /// below this offset.
    pub(crate) due_to: Option<Offset>,
    /// The retention, if it may let an object expire.
    pub(crate) retention: Option<Retention>,
    /// An estimate of what is not uploaded yet.
    pub(crate) pending_bytes: u64,
}

/// What a node remembers of a tiered replica.
#[derive(Debug, Default)]
pub(crate) struct Memo {
    pub(crate) retries: RetryWindow,
    /// Since when the remote log has had this end, with records to follow.
    waiting: Option<(MonoTime, Offset)>,
    /// Since when the upload of the records below this offset has been due.
    due: Option<(MonoTime, Offset)>,
    retained: Option<Retained>,
    /// Whether the bucket has been unknown since the objects of the local records were last checked.
    is_in_doubt: bool,
    /// [`Turn::awaits_marker`] after the last turn.
    awaits_marker: bool,
    tried_at: MonoTime,
    error: Option<String>,
}

impl Memo {
    /// Notes that this node does not lead the partition.
    pub(crate) fn follow(&mut self) {
        *self = Self {
            retries: std::mem::take(&mut self.retries),
            ..Self::default()
        };
    }

    /// Plans a turn. `damaged` is what [`Reader::damaged`] returns.
    pub(crate) fn plan(
        &mut self,
        log: TieredLog,
        damaged: &[(StoredObject, BlobError)],
        now: MonoTime,
        wall: UnixMillis,
    ) -> Turn {
        let from = log.remote.end().max(log.local.start);
        let to = log.stable.unwrap_or(from);
        let mut turn = Turn {
            pending_bytes: planner::estimate(from..to, log.local.clone(), log.local_bytes),
            awaits_marker: self.awaits_marker,
            ..Turn::default()
        };
        self.is_in_doubt |= log.is_bucket_unknown;
        if log.stable.is_some() {
            turn.suspect = if self.is_in_doubt {
                Some(log.local.start)
            } else {
                log.first_damage(damaged)
            };
        }
        turn.due_to = self.due_to(&log, from..to, turn.pending_bytes, now);
        let may_expire = |retention: &Retention| {
            let holds = |known: Retained| known.still_holds(&log.remote, *retention, wall);
            !log.remote.chains.is_empty() && !self.retained.is_some_and(holds)
        };
        turn.retention = log.retention.filter(may_expire);
        turn.log = log;
        if !turn.has_work() {
            self.error = None;
        }
        turn
    }

    fn due_to(
        &mut self,
        log: &TieredLog,
        pending: std::ops::Range<Offset>,
        bytes: u64,
        now: MonoTime,
    ) -> Option<Offset> {
        let has_chains = !log.remote.chains.is_empty() || !log.superseded.is_empty();
        let has_hole = has_chains && log.remote.end() < pending.start;
        if pending.is_empty() {
            self.waiting = None;
            self.due = None;
            return has_hole.then_some(pending.end);
        }
        let unchanged = self.waiting.filter(|(_, end)| *end == pending.start);
        let (since, _) = *self
            .waiting
            .insert(unchanged.unwrap_or((now, pending.start)));
        let is_urgent = now.since(since) >= planner::patience(&log.config)
            || log.is_disk_short
            || !log.superseded.is_empty();
        let is_full = bytes >= planner::object_bytes(&log.config) as u64;
        let first = pending.start.checked_add(is_full.into())?;
        let due_to = if is_urgent {
            pending.end
        } else {
            log.wanted.max(first).min(pending.end)
        };
        if due_to <= pending.start && !has_hole {
            self.due = None;
            return None;
        }
        let unmet = self.due.filter(|(_, end)| *end > pending.start);
        self.due = Some(unmet.unwrap_or((now, pending.end)));
        Some(due_to)
    }

    /// When the partition last had a turn, if `turn` is to run now. The longest wait comes first.
    pub(crate) fn queued(
        &self,
        turn: &Turn,
        now: MonoTime,
        interval: Duration,
    ) -> Option<MonoTime> {
        let has_rested = self.error.is_none() || now.since(self.tried_at) >= interval / 2;
        (turn.has_work() && has_rested).then_some(self.tried_at)
    }

    /// What is wrong with the partition's uploads.
    pub(crate) fn fault(&self, now: MonoTime, interval: Duration) -> Option<&str> {
        let lags = |(since, _)| now.since(since) > interval * LAG_INTERVALS;
        match &self.error {
            Some(error) => Some(error),
            None if self.due.is_some_and(lags) => Some("its uploads do not keep up"),
            None => None,
        }
    }

    /// Notes the end of a turn, and what it has learned about retention.
    pub(crate) fn ended(
        &mut self,
        turn: &Turn,
        retained: Option<Retained>,
        error: Option<String>,
        now: MonoTime,
    ) {
        self.is_in_doubt &= turn.suspect.is_none() || error.is_some();
        self.awaits_marker = turn.awaits_marker;
        self.retained = retained.or(self.retained);
        self.tried_at = now;
        self.error = error;
    }
}

impl Turn {
    const fn has_work(&self) -> bool {
        self.due_to.is_some() || self.retention.is_some() || self.suspect.is_some()
    }
}

impl TieredLog {
    /// The first local offset that is in one of the `damaged` objects.
    fn first_damage(&self, damaged: &[(StoredObject, BlobError)]) -> Option<Offset> {
        let chains = &self.remote.chains;
        let places = damaged
            .iter()
            .flat_map(|(object, _)| chains.iter().filter_map(|chain| object.offsets_in(chain)));
        let local = places.filter(|offsets| offsets.end > self.local.start);
        local
            .map(|offsets| offsets.start.max(self.local.start))
            .min()
    }

    /// Checks the object that has the local offset `suspect`. If it is damaged, returns the chains that the remote
    /// log keeps. Ordinary uploads then replace the rest.
    pub(crate) async fn rewind(
        &self,
        reader: &Reader,
        suspect: Offset,
    ) -> Result<Option<Vec<Chain>>, Obstacle> {
        let chains = &self.remote.chains;
        let Some(chain) = chains.iter().find(|chain| suspect < chain.end) else {
            return Ok(None);
        };
        let Err(hole) = reader.inspect(chain, suspect).await? else {
            return Ok(None);
        };
        self.check_room()?;
        let end = hole.offsets.start.max(self.local.start).min(suspect);
        Ok(Some(reader.part(chains, self.remote.start..end).await?))
    }

    /// The chain with which a leader that lacks the records gives up a repair.
    pub(crate) fn undo_repair(&self) -> Option<Chain> {
        let end = self.remote.end();
        let mut old = *crate::reader::chain_at(&self.superseded, end)?;
        old.expired_bytes = crate::sizes::bytes_below(&old, end);
        old.start = match self.remote.chains.last() {
            Some(last) if last.id == old.id => last.start,
            _ => end,
        };
        Some(old)
    }

    /// Refuses to begin a further chain for which the metadata may have no room.
    pub(crate) fn check_room(&self) -> Result<(), Obstacle> {
        if self.remote.chains.len() > MAX_CHAINS {
            return Err(passing(
                "its objects were damaged too often for a further repair",
            ));
        }
        Ok(())
    }

    /// The chain that the next upload of this cluster's partition `id` continues.
    pub(crate) fn open_chain(&self, cluster: ClusterId, id: PartitionId) -> Option<&Chain> {
        let last = self.remote.chains.last()?;
        let is_own = last.cluster == cluster && last.partition == id;
        let is_superseded = self.superseded.iter().any(|old| old.id == last.id);
        (is_own && last.end == last.head.end && !is_superseded).then_some(last)
    }
}
