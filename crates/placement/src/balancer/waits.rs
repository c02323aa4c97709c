//! Finds out why a replica cannot move, and records it in the proposal.

use std::time::Duration;

use rivven_core_types::MoveReason;

use super::model::{Freedom, Model};
use super::{Hold, Obstacle};

impl Model<'_> {
    /// Why the partition is not free to move, if it is not.
    pub(super) fn restraint(&self, partition: usize) -> Option<Hold> {
        let known = &self.cluster.partitions[partition];
        match self.freedom[partition] {
            Freedom::Free => None,
            Freedom::Planned if self.is_requested => None,
            _ if known.is_pinned => Some(Hold::Pinned(known.id)),
            _ if known.in_sync.is_empty() => Some(Hold::NoSource(known.id)),
            _ if known.bytes.is_none() => Some(Hold::UnknownSize(known.id)),
            Freedom::Resting => Some(Hold::Resting(known.id)),
            _ => Some(Hold::Busy(known.id)),
        }
    }

    /// Why a move for balance has to wait, if it has to.
    pub(super) fn hindrance(&self, partition: usize, from: usize, to: usize) -> Option<Hold> {
        for load in [&self.nodes[from], &self.nodes[to]] {
            if !load.takes() || !load.is_settled {
                return Some(Hold::Unsettled(load.node.id));
            }
        }
        if self.missing(partition, to, self.balance_percent()) > 0 {
            return Some(Hold::NoSpace(self.nodes[to].node.id));
        }
        self.restraint(partition)
    }

    /// Records the first cause for each goal and node.
    pub(super) fn hold(&mut self, reason: MoveReason, node: usize, cause: Hold) {
        if !self.has_first_rules() && self.explained.insert((reason, node)) {
            let node = self.nodes[node].node.id;
            self.proposal.obstacles.push(Obstacle::Held {
                reason,
                node,
                cause,
            });
        }
    }

    /// Drops all steps but the first `kept` copies, and says why if there were any.
    pub(super) fn withhold(&mut self, kept: usize, why: Obstacle) {
        let proposal = &mut self.proposal;
        if proposal.copies.len() > kept || !proposal.leaders.is_empty() {
            proposal.copies.truncate(kept);
            proposal.leaders.clear();
            proposal.obstacles.push(why);
        }
    }

    pub(super) fn wait_for_space(
        &mut self,
        partition: usize,
        goal: MoveReason,
        to: usize,
        lacks: u64,
    ) {
        let id = self.cluster.partitions[partition].id;
        let size = self.bytes_of(partition);
        let target = self.nodes[to].node.id;
        for known in &mut self.proposal.obstacles {
            if let Obstacle::NoSpace {
                reason,
                replicas,
                bytes,
                example,
                node,
                missing,
            } = known
                && *reason == goal
            {
                *replicas += 1;
                *bytes = bytes.saturating_add(size);
                if lacks < *missing {
                    *example = id;
                    *node = target;
                    *missing = lacks;
                }
                return;
            }
        }
        self.proposal.obstacles.push(Obstacle::NoSpace {
            reason: goal,
            replicas: 1,
            bytes: size,
            example: id,
            node: target,
            missing: lacks,
        });
    }

    pub(super) fn wait_for_node(&mut self, partition: usize, from: usize, goal: MoveReason) {
        let is_coming = |to: &usize| self.nodes[*to].is_unsteady && !self.holds(*to, partition);
        let coming = self.takers().find(is_coming);
        if let Some(to) = coming {
            return self.hold(goal, from, Hold::Unsettled(self.nodes[to].node.id));
        }
        for known in &mut self.proposal.obstacles {
            if let Obstacle::NoNode {
                reason, replicas, ..
            } = known
                && *reason == goal
            {
                *replicas += 1;
                return;
            }
        }
        self.proposal.obstacles.push(Obstacle::NoNode {
            reason: goal,
            replicas: 1,
            example: self.cluster.partitions[partition].id,
        });
    }

    pub(super) fn delay(&mut self, reason: MoveReason, node: usize, left: Duration) {
        let node = self.nodes[node].node.id;
        (self.proposal.obstacles).push(Obstacle::Delay { reason, node, left });
    }
}
