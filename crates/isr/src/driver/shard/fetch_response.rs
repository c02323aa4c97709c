//! A follower's handling of its leader's fetch responses. It charges the follower's quota (KIP-73)
//! and reports truncations as [`ReplicaEvent`]s.

use rivven_core_types::{BatchHeader, BrokerId, Offset, PartitionId};

use super::committed_tail::{self, Verdict};
use super::replicas::Replicas;
use crate::core::compaction::{COPY_AGAIN, copy_horizon};
use crate::core::{FetchPosition, FetchReply, ReplicaFetched};
use crate::driver::api::events::{ReplicaEvent, TruncationReason};
use crate::driver::command::{Asked, Command};
use crate::driver::fetcher::signal;

/// Creates, in one step, all logs that get their first records in this round. The responses are
/// combined because in a large cluster each has only one or two such logs.
pub(super) fn prepare_new_logs(replicas: &Replicas, round: &[Command]) {
    let responses = round.iter().filter_map(|command| match command {
        Command::Fetched { leader, replies } => Some(replies.iter().map(move |r| (*leader, r))),
        _ => None,
    });
    let records = responses
        .flatten()
        .filter_map(|(leader, (partition, _, reply))| match reply {
            FetchReply::Fetched(ReplicaFetched::Data { bytes, .. }) if !bytes.is_empty() => {
                Some((*partition, (leader, bytes)))
            }
            _ => None,
        });
    replicas.prepare_new_logs(records, |core, (leader, bytes)| {
        let epoch = BatchHeader::parse(bytes).ok()?.epoch()?;
        (core.follows() == Some(leader) && epoch <= core.record().leader_epoch).then_some(epoch)
    });
}

/// Handles `leader`'s responses to this node's fetch.
pub(super) fn apply(
    replicas: &mut Replicas,
    leader: BrokerId,
    replies: Vec<(PartitionId, Asked, FetchReply)>,
) {
    for (partition, asked, mut reply) in replies {
        let Some(sent) = answered_position(replicas, leader, partition, asked) else {
            continue;
        };
        let is_in_session = !matches!(asked, Asked::Reported(_));
        // A response that is still in transit in the session has the leader's earlier tombstone
        // horizon, and must not be appended under the new one. The session repeats this request.
        if !is_in_session && asks_to_copy_again(&reply) {
            continue;
        }
        defer_trim(replicas, partition, &sent, is_in_session, &mut reply);
        let Verdict::Handle { is_kept } = committed_tail::check(replicas, partition, &sent, &reply)
        else {
            continue;
        };
        charge_quota(replicas, partition, &reply);
        // An empty response in a session may be a request for the follower's position.
        let may_request_position = is_in_session
            && matches!(&reply, FetchReply::Fetched(ReplicaFetched::Data { bytes, .. }) if bytes.is_empty());
        let before = BeforeTruncation::capture(replicas, partition, &reply);
        let is_compacted =
            before.is_some() && replicas.context().cleanup.of(partition.topic).compact;
        let bytes = match &reply {
            FetchReply::Fetched(ReplicaFetched::Data { bytes, .. }) => bytes.len() as u64,
            _ => 0,
        };
        let has_appended = replicas.drive(partition, |core, log, _view, now, out| {
            let end = log.log_end();
            core.is_compacted = is_compacted;
            core.fetched(now, &sent, reply, log, out);
            bytes > 0 && log.log_end() > end
        });
        if has_appended == Ok(true) {
            replicas.count_unsynced(partition, bytes);
        }
        if let Some(before) = before {
            before.report(replicas, partition, is_kept);
        }
        if may_request_position {
            report_if_throttled(replicas, leader, partition);
        }
    }
}

/// The position that a response answers, or `None` if the response is to be ignored.
fn answered_position(
    replicas: &mut Replicas,
    leader: BrokerId,
    partition: PartitionId,
    asked: Asked,
) -> Option<FetchPosition> {
    let replica = replicas.logs_mut().get_mut(partition)?;
    // A late response from a deposed leader must not be matched to the position that the current one has got (KIP-320).
    if replica.core.follows() != Some(leader) {
        return None;
    }
    let premise = match asked {
        Asked::InSession => return replica.sent.take_in_session(),
        Asked::Reported(position) => return Some(position),
        Asked::Pipelined(premise) => premise,
    };
    replica.sent.take_in_session();
    if premise.horizon == copy_horizon(&*replica.log) {
        return Some(premise.position);
    }
    // Driving the replica makes it send its position again.
    let _open = replicas.drive(partition, |_core, _log, _view, _now, _out| {});
    None
}

/// Takes a new log start out of the response, if the log can adopt it in the background.
fn defer_trim(
    replicas: &mut Replicas,
    partition: PartitionId,
    sent: &FetchPosition,
    is_in_session: bool,
    reply: &mut FetchReply,
) {
    match reply {
        FetchReply::Fetched(ReplicaFetched::Data {
            log_start, bytes, ..
        }) => {
            if let Some(replica) = replicas.logs_mut().get_mut(partition)
                && *log_start > replica.log.log_start()
                && replica.log.background_trim().is_some()
                && replica.core.adopts_log_start(sent, &*replica.log)
            {
                let start = std::mem::replace(log_start, replica.log.log_start());
                replicas.request_trim(partition, start, is_in_session && bytes.is_empty());
            }
        }
        FetchReply::Fetched(ReplicaFetched::Diverging { .. }) | FetchReply::OutOfRange { .. } => {
            replicas.end_trims(partition);
        }
        FetchReply::Refused => {}
    }
}

fn asks_to_copy_again(reply: &FetchReply) -> bool {
    matches!(reply, FetchReply::Fetched(ReplicaFetched::Diverging { epoch, .. }) if *epoch == COPY_AGAIN)
}

/// Whether handling a response may block on the disk, because it needs more than an append to open
/// files. That is so for a log whose files are closed, a new epoch (which is stored durably before
/// its first record), a matched epoch, a new log start, and a truncation.
pub(super) fn may_block(replicas: &Replicas, partition: PartitionId, reply: &FetchReply) -> bool {
    let Some(replica) = replicas.logs().get(partition) else {
        return false;
    };
    let (log, epoch) = (&replica.log, Some(replica.core.record().leader_epoch));
    match reply {
        FetchReply::Refused => false,
        FetchReply::Fetched(ReplicaFetched::Data {
            log_start, bytes, ..
        }) => {
            *log_start > log.log_start()
                || replica.core.is_probing(&**log)
                || !bytes.is_empty() && (log.append_may_block() || log.last_epoch() != epoch)
        }
        FetchReply::Fetched(ReplicaFetched::Diverging { .. }) | FetchReply::OutOfRange { .. } => {
            true
        }
    }
}

/// Charges the records fetched for a replica outside the ISR to the follower's quota.
fn charge_quota(replicas: &Replicas, partition: PartitionId, reply: &FetchReply) {
    if let FetchReply::Fetched(ReplicaFetched::Data {
        high_watermark,
        bytes,
        ..
    }) = reply
        && let Some(replica) = replicas.logs().get(partition)
        && replica.core.lacks_committed(*high_watermark, &*replica.log)
    {
        let context = replicas.context();
        let throttle = context.throttles.follower.of(partition);
        throttle.spend(context.now(), bytes.len());
    }
}

/// Sends the leader the position of a replica that may be throttled. The leader may have requested
/// it, and a fetch that only reports positions uses no quota.
fn report_if_throttled(replicas: &mut Replicas, leader: BrokerId, partition: PartitionId) {
    if replicas.context().throttles.follower.of(partition).is_set()
        && let Some(replica) = replicas.logs_mut().get_mut(partition)
        && replica.core.catches_up(&*replica.log)
    {
        replica.sent.report_again();
        signal(&replicas.context().signals, leader, |s| {
            s.report_progress(replicas.context().index);
        });
    }
}

/// A log's offsets before a leader's response that may truncate it.
struct BeforeTruncation {
    reason: TruncationReason,
    start: Offset,
    end: Offset,
    high_watermark: Offset,
}

impl BeforeTruncation {
    /// Returns `None` if the response cannot remove a record.
    fn capture(replicas: &Replicas, partition: PartitionId, reply: &FetchReply) -> Option<Self> {
        let reason = match reply {
            _ if asks_to_copy_again(reply) => TruncationReason::MissedTombstones,
            FetchReply::Fetched(ReplicaFetched::Diverging { .. }) => TruncationReason::Diverged,
            FetchReply::OutOfRange { .. } => TruncationReason::BehindLogStart,
            FetchReply::Fetched(ReplicaFetched::Data { .. }) | FetchReply::Refused => return None,
        };
        let replica = replicas.logs().get(partition)?;
        let (start, end) = (replica.log.log_start(), replica.log.log_end());
        (start < end).then(|| Self {
            reason,
            start,
            end,
            high_watermark: replica.core.high_watermark(),
        })
    }

    /// Reports a truncation, if there was one.
    fn report(&self, replicas: &Replicas, partition: PartitionId, is_kept: bool) {
        let Some(replica) = replicas.logs().get(partition) else {
            return;
        };
        let new_end = replica.log.log_end();
        if (replica.log.log_start(), new_end) == (self.start, self.end) {
            return;
        }
        let events = &replicas.context().mailbox.events;
        events.push(ReplicaEvent::Truncated {
            partition,
            reason: self.reason,
            old_end: self.end,
            new_end,
            is_kept,
            committed_records: match self.reason {
                // No committed record is lost: the leader has these records, or later ones that
                // replace them.
                TruncationReason::MissedTombstones => 0,
                _ => self.high_watermark.since(new_end.max(self.start)),
            },
        });
    }
}
