//! Applies the commands of tiered topics, backups and restores.

use rivven_core_types::remote::RemoteLog;
use rivven_core_types::{LeaderEpoch, LogIndex, PartitionId, PartitionState};

use super::{configs, mirror};
use crate::state::bucket::Ledger;
use crate::{
    BucketCommand, BucketPartition, ClusterState, CommandResult, Rejection, RemoteChange,
    TieringMode,
};

/// These limits keep each record within the size that a snapshot allows.
const MAX_LEDGER_BYTES: usize = 32 << 10;
const MAX_CHAINS: usize = 256;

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
    match (change, state.configs().tiering(id.topic)) {
        (RemoteChange::Extend(after, chain), TieringMode::On) => {
            record.remote.extend(after, chain);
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
    if fits(&record) {
        state.set_bucket_partition(id, record);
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
        && let Some(old) = state.bucket().partition(id).cloned()
    {
        state.set_bucket_partition(
            id,
            BucketPartition {
                remote: RemoteLog::default(),
                superseded: Vec::new(),
                ..old
            },
        );
    }
}
