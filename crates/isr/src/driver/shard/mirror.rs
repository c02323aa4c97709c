//! A shard's handling of the requests of a mirror's copier.

use rivven_core_types::{LeaderEpoch, MonoTime, PartitionId};

use super::replicas::Replicas;
use super::{committed_tail, maintenance, produce};
use crate::core::mirror::CopyIn;
use crate::driver::command::{MirrorCommand, MirrorWrite};
use crate::error::ReplicationError;

pub(super) fn handle(replicas: &mut Replicas, command: MirrorCommand) {
    match command {
        MirrorCommand::Append { writes, deadline } => {
            let filled = writes.iter().filter(|write| !write.batches.is_empty());
            replicas.prepare_new_logs(
                filled.map(|write| (write.partition, write.leader_epoch)),
                |core, epoch| {
                    (core.check_copier(epoch).is_ok() && !core.is_under_min_isr()).then_some(epoch)
                },
            );
            for write in writes {
                append(replicas, write, deadline);
            }
        }
        MirrorCommand::Trim {
            partition,
            leader_epoch,
            start,
            deadline,
            reply,
        } => {
            maintenance::delete_records(
                replicas,
                partition,
                Some(start),
                Some(leader_epoch),
                deadline,
                reply,
            );
        }
        MirrorCommand::Describe { partition, reply } => {
            let log = replicas.drive(partition, |core, log, _view, _now, _out| {
                core.mirror_log(log)
            });
            let _gone = reply.send(log.flatten());
        }
        MirrorCommand::Rewind {
            partition,
            leader_epoch,
            reply,
        } => {
            let _gone = reply.send(rewind(replicas, partition, leader_epoch));
        }
    }
}

fn append(replicas: &mut Replicas, write: MirrorWrite, deadline: MonoTime) {
    let partition = write.partition;
    let copy = CopyIn {
        id: replicas.acks().register(write.reply),
        leader_epoch: write.leader_epoch,
        batches: &write.batches,
        deadline,
    };
    replicas.note_polls(partition);
    let appended = replicas.drive(partition, |core, log, view, now, out| {
        let size = log.size_bytes();
        core.append_copies(now, &copy, view, log, out)?;
        Ok(log.size_bytes().saturating_sub(size))
    });
    match appended.flatten() {
        Ok(0) => {}
        Ok(bytes) => {
            replicas.context().mailbox.meter.count(partition, bytes, 0);
            replicas.count_unsynced(partition, bytes);
        }
        Err(error) => replicas.acks().complete(copy.id, Err(error)),
    }
}

/// Hands a part of the records to the log store, and truncates them once it has them all. Unlike a
/// follower, the leader removes nothing that the store has failed to keep.
fn rewind(
    replicas: &mut Replicas,
    partition: PartitionId,
    epoch: LeaderEpoch,
) -> Result<bool, ReplicationError> {
    let role = replicas.context().controller.mirror_role(partition);
    let (target, removes_records) =
        replicas.drive(partition, |core, log, _view, _now, _out| {
            let target = core.rewind_target(epoch, role, log);
            target.map(|target| (target, target.max(log.log_start()) < log.log_end()))
        })??;
    if removes_records {
        let kept = committed_tail::copy_step(replicas, partition, (epoch, target));
        if kept
            .map_err(|error| ReplicationError::from_log(&error))?
            .is_none()
        {
            return Ok(false);
        }
    }
    replicas.drive(partition, |core, log, _view, _now, out| {
        core.rewind(target, log, out)
    })??;
    Ok(true)
}

pub(super) fn may_block(replicas: &Replicas, command: &MirrorCommand) -> bool {
    match command {
        MirrorCommand::Append { writes, .. } => writes
            .iter()
            .any(|write| produce::may_block(replicas, write.partition)),
        MirrorCommand::Trim { .. } | MirrorCommand::Rewind { .. } => true,
        MirrorCommand::Describe { .. } => false,
    }
}
