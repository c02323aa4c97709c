//! Applies the commands of tiered topics, backups and restores.

use rivven_core_types::remote::{Chain, ObjectId, RemoteLog};
use rivven_core_types::{LeaderEpoch, LogIndex, Offset, PartitionId, PartitionState};

use super::{configs, mirror};
use crate::state::bucket::Ledger;
use crate::{
    BucketCommand, BucketPartition, ClusterState, CommandResult, MetadataLevel, Rejection,
    RemoteChange, TieringMode,
};

/// These limits keep each record within the size that a snapshot allows.
const MAX_LEDGER_BYTES: usize = 32 << 10;
const MAX_CHAINS: usize = 256;
const MAX_LATE_MARKERS: usize = 800;

fn require(condition: bool, reason: &str) -> Result<(), Rejection> {
    condition
        .then_some(())
        .ok_or_else(|| Rejection::BucketRefused {
            reason: reason.to_owned(),
        })
}

fn fits(partition: &BucketPartition) -> bool {
    partition.chains().count() <= MAX_CHAINS
}

pub(super) fn apply(
    state: &mut ClusterState,
    index: LogIndex,
    command: BucketCommand,
) -> Result<CommandResult, Rejection> {
    match command {
        BucketCommand::Save {
            as_of,
            ledger,
            holds_logs,
        } => {
            require(ledger.len() <= MAX_LEDGER_BYTES, "the request is too long")?;
            require(
                state
                    .bucket()
                    .ledger
                    .as_ref()
                    .is_none_or(|old| old.saved_at <= as_of),
                "another change has come first; try again",
            )?;
            state.set_ledger(Ledger {
                saved_at: index,
                bytes: ledger,
                holds_logs,
            });
        }
        BucketCommand::Change(changes) => {
            for (id, epoch, change) in changes {
                if state
                    .partition(&id)
                    .is_some_and(|partition| partition.leader_epoch == epoch)
                {
                    change_partition(state, index, id, change);
                }
            }
        }
        BucketCommand::CreateTopic {
            topic,
            configs,
            leader_epoch,
            partitions,
        } => {
            let is_valid = state.bucket().ledger().is_some()
                && (LeaderEpoch::new(0)..=super::counters::MAX_EPOCH).contains(&leader_epoch)
                && partitions.len() == topic.replicas.len()
                && partitions.iter().all(fits);
            require(is_valid, "the backup does not fit the topic")?;
            let topic_id = topic.id;
            let created = configs::create_topic(state, index, topic, &configs)?;
            for (number, record) in (0..).zip(partitions) {
                let id = PartitionId::new(topic_id, number);
                if let Some(first) = state.partition(&id).cloned() {
                    state.put_partition(
                        PartitionState {
                            leader_epoch,
                            ..first
                        },
                        index,
                    );
                    state.set_bucket_partition(id, record);
                }
            }
            return Ok(created);
        }
        BucketCommand::Swept(topics) => topics
            .into_iter()
            .for_each(|id| state.set_awaits_sweep(id, false)),
    }
    Ok(CommandResult::BucketChanged)
}

fn change_partition(
    state: &mut ClusterState,
    index: LogIndex,
    id: PartitionId,
    change: RemoteChange,
) {
    let mut record = state.bucket().partition(id).cloned().unwrap_or_default();
    let mut markers = state.bucket().late_markers(id).to_vec();
    let mode = state.configs().tiering(id.topic);
    let is_held = state.bucket().holds_logs();
    let pending = state.bucket().pending_deletion(id);
    let defers =
        state.level() >= MetadataLevel::FOURTEENTH && (is_held || mode == TieringMode::Off);
    match (change, mode) {
        (RemoteChange::Extend(after, chain), TieringMode::On) => {
            record.remote.extend(after, chain);
        }
        (RemoteChange::ExtendWithMarkers(after, chain, mut late), TieringMode::On) => {
            let is_taken = extend(&mut record.remote, after, chain);
            if is_taken {
                late.truncate(MAX_LATE_MARKERS);
                markers = late;
            }
        }
        (RemoteChange::Trim(start, _), _) if defers => {
            state.set_pending_deletion(id, pending.max(Some(start)));
        }
        (RemoteChange::Deleted(start), _) if !is_held => {
            if mode != TieringMode::Off {
                record.remote.trim(start, 0);
            }
            state.set_pending_deletion(id, pending.filter(|pending| *pending > start));
        }
        (RemoteChange::Skip(from, to), TieringMode::On | TieringMode::ReadOnly) if from < to => {
            skip(&mut record.remote, from, to);
        }
        (RemoteChange::Trim(start, expired_bytes), TieringMode::On | TieringMode::ReadOnly) => {
            record.remote.trim(start, expired_bytes)
        }
        (RemoteChange::Downloaded, _) if record.download.is_some() => {
            (record.download, record.restored_in) = (None, mirror::begin_epoch(state, index, id));
        }
        (RemoteChange::Rewind(head, kept), TieringMode::On)
            if record
                .remote
                .chains
                .last()
                .is_some_and(|last| last.head == head) =>
        {
            record
                .superseded
                .extend(std::mem::replace(&mut record.remote.chains, kept));
            record.remote.trim(record.remote.start, 0);
        }
        _ => {}
    }
    record
        .superseded
        .retain(|chain| chain.end > record.remote.end());
    markers.retain(|late| !record.remote.chains.is_empty() && late.offset >= record.remote.end());
    if fits(&record) {
        state.set_bucket_partition(id, record);
        state.set_late_markers(id, markers);
    }
}

/// Takes an upload, which must not bring back offsets that were skipped while it ran.
fn extend(remote: &mut RemoteLog, after: ObjectId, mut chain: Chain) -> bool {
    if let Some(last) = remote.chains.last().filter(|last| last.id == chain.id) {
        chain.start = chain.start.max(last.start);
        chain.expired_bytes = last.expired_bytes;
    }
    remote.extend(after, chain)
}

/// An estimate of a chain's bytes below `offset`.
fn bytes_below(chain: &Chain, offset: Offset) -> u64 {
    let part = u128::from(offset.min(chain.end).since(chain.start));
    let whole = u128::from(chain.end.since(chain.start).max(1));
    let bytes = u64::try_from(u128::from(chain.bytes()) * part / whole).unwrap_or(0);
    chain.expired_bytes.saturating_add(bytes)
}

/// Puts a hollow chain in the place of `from..to`. The chains on both sides keep their heads.
fn skip(remote: &mut RemoteLog, from: Offset, to: Offset) {
    for chain in std::mem::take(&mut remote.chains) {
        let mut before = chain;
        before.end = chain.end.min(from);
        before.written_bytes = bytes_below(&chain, from);
        // No upload continues a chain with the id 0.
        let mut hollow = Chain::new(chain.cluster, chain.partition, 0, chain.start.max(from));
        hollow.end = chain.end.min(to);
        hollow.last_epoch = chain.last_epoch;
        let mut after = chain;
        after.start = chain.start.max(to);
        after.expired_bytes = bytes_below(&chain, to);
        for part in [before, hollow, after] {
            match remote.chains.last_mut() {
                _ if part.start >= part.end => {}
                Some(last) if last.is_hollow() && part.is_hollow() => {
                    last.end = part.end;
                    last.last_epoch = part.last_epoch;
                }
                _ => remote.chains.push(part),
            }
        }
    }
}

/// Follows a change of a topic's [`TieringMode`]. The new leader epoch fences uploads in flight, and tells
/// the replicas which of the two retentions their logs have.
pub(super) fn change_mode(state: &mut ClusterState, index: LogIndex, id: PartitionId) {
    if let Some(old) = state.partition(&id).cloned() {
        let leader_epoch = old.leader_epoch.next().unwrap_or(old.leader_epoch);
        state.put_partition(
            PartitionState {
                leader_epoch,
                ..old
            },
            index,
        );
    }
    if state.configs().tiering(id.topic) == TieringMode::Off
        && let Some(mut record) = state.bucket().partition(id).cloned()
    {
        record.remote = RemoteLog::default();
        record.superseded.clear();
        state.set_late_markers(id, Vec::new());
        state.set_bucket_partition(id, record);
    }
}
