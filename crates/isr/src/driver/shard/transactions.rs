//! A shard's handling of the commands that concern transactions.

use super::produce::{self, Writes};
use super::replicas::Replicas;
use crate::driver::command::TransactionCommand;
use crate::error::ReplicationError;

pub(super) fn handle(replicas: &mut Replicas, writes: &mut Writes, command: TransactionCommand) {
    match command {
        TransactionCommand::Markers(markers) => {
            for marker in markers {
                writes.queue_marker(replicas, marker);
            }
        }
        TransactionCommand::Enlisted {
            partition,
            producer,
            result,
        } => writes.enlisted(replicas, (partition, producer), result),
        TransactionCommand::Find {
            partition,
            producer,
            reply,
        } => {
            let found = replicas.drive(partition, |core, _log, _view, _now, _out| {
                let _leads = core.check_leader(None)?;
                if core.has_copied_producers() {
                    return Err(ReplicationError::ReadOnlyMirror);
                }
                Ok(core.open_transaction(producer))
            });
            let _gone = reply.send(found.flatten());
        }
        TransactionCommand::Locate {
            inquiry,
            transaction,
            reply,
        } => {
            let located = replicas.drive(inquiry.partition, |core, log, _view, _now, _out| {
                core.locate(inquiry, transaction, log)
            });
            let _gone = reply.send(located);
        }
        TransactionCommand::Numbered {
            partition,
            transaction,
            number,
        } => {
            if let Some(replica) = replicas.logs_mut().get_mut(partition) {
                replica.core.learn_number(transaction, number);
            }
        }
    }
}

/// Whether the command only queues writes, which are appended together with their neighbours.
pub(super) const fn is_write(command: &TransactionCommand) -> bool {
    matches!(
        command,
        TransactionCommand::Markers(_) | TransactionCommand::Enlisted { .. }
    )
}

pub(super) fn may_block(replicas: &Replicas, command: &TransactionCommand) -> bool {
    match command {
        TransactionCommand::Markers(markers) => markers
            .iter()
            .any(|marker| produce::may_block(replicas, marker.partition)),
        TransactionCommand::Enlisted { partition, .. } => produce::may_block(replicas, *partition),
        TransactionCommand::Find { .. }
        | TransactionCommand::Locate { .. }
        | TransactionCommand::Numbered { .. } => false,
    }
}
