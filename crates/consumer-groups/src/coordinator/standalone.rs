//! Checks and proposes standalone operations: committing offsets, and deleting offsets or a group.

use rivven_core_types::UnixMillis;

use super::requests::{Response, Ticket};
use super::{GroupCoordinator, View, Waiter};
use crate::command::Op;
use crate::error::GroupError;

impl GroupCoordinator {
    pub(super) fn propose_checked(&mut self, view: View<'_>, ticket: Ticket, op: Op) {
        if let Op::Commit { group, by, .. } = &op {
            // Reject an invalid offset commit here, based on the applied state, to save a log
            // entry.
            let checked = match view.state.group(group) {
                Some(found) => found.check_committer(by),
                None if by.epoch.get() < 0 => Ok(()),
                None => Err(GroupError::GroupNotFound(group.clone())),
            };
            if let Err(error) = checked {
                self.replies.push((ticket, Response::Done(Err(error))));
                return;
            }
            if let Some(member) = &by.member {
                self.touch(view, group, member);
            }
        }
        // Do not delete offsets during a classic rebalance. Joining members are not in the state
        // yet, but will fetch the offsets as soon as they have joined.
        let refusal = match &op {
            Op::DeleteGroup { group } if self.is_preparing(group) => {
                Some(GroupError::NonEmptyGroup(group.clone()))
            }
            Op::Expire { group, .. } | Op::RemoveOffsets { group, .. }
                if self.is_preparing(group) =>
            {
                Some(GroupError::LoadInProgress)
            }
            Op::Upgrade(_) | Op::ClassicJoin(_) | Op::Downgrade(_) => Some(
                GroupError::InvalidRequest("only the coordinator converts a group".to_owned()),
            ),
            _ => None,
        };
        if let Some(error) = refusal {
            self.replies.push((ticket, Response::Done(Err(error))));
            return;
        }
        let op = match op {
            // Without the extensions, propose the deletion as `Expire`, which every release knows.
            // That also deletes a group that has nothing left.
            Op::RemoveOffsets {
                group,
                epoch,
                partitions,
            } if !view.topics.allows_extensions() => Op::Expire {
                group,
                epoch,
                before: UnixMillis(i64::MAX),
                partitions,
            },
            op => op,
        };
        self.push(op, Waiter::Done(ticket));
    }
}
