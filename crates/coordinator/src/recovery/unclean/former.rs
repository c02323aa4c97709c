//! Finds the records of a partition that has moved between the backups of its nodes.
//!
//! Its new replicas were then backed up without it. A former replica with a longer log becomes a replica again before
//! the recovery, which elects the best log as usual.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use rivven_core_types::{
    BrokerId, FencedState, Offset, PartitionId, PartitionState, Reply, RpcError, RpcKind,
    RpcRequest,
};
use rivven_metadata::{BrokerRecord, ClusterState, Command, PlacementCommand, ReplicaTarget};

use super::{CALL_DEADLINE, Due, MAX_PARTITIONS_PER_CALL, PROPOSE_DEADLINE, UncleanRecovery};
use crate::broker::partition_events::Topic;
use crate::peers::{Codec, Method};

/// Asks for the ends of the logs that a broker still has of these partitions.
const FORMER_LOGS: Method<Vec<PartitionId>, Vec<Offset>> =
    Method::new(RpcKind::FORMER_LOGS, Codec::META, Codec::META);

type Ends = BTreeMap<(PartitionId, BrokerId), Offset>;

/// The former replicas that may have more than the present ones. A log that was written after a move has all records
/// from before it, and an unclean election has given them up.
fn candidates(
    state: &ClusterState,
    (partition, claims): &Due,
    marked: &BTreeSet<BrokerId>,
) -> Vec<BrokerId> {
    if !partition
        .last_known_isr
        .iter()
        .any(|it| marked.contains(it))
    {
        return Vec::new();
    }
    let written_in = claims.iter().filter_map(|claim| claim.last_epoch).max();
    let settled_in = written_in.max(state.last_unclean_election(&partition.id));
    let members = state
        .brokers()
        .filter(|it| it.state != FencedState::Removed)
        .map(|it| it.id);
    members
        .filter(|id| state.replica_removed_in(&partition.id, *id) > settled_in)
        .collect()
}

/// The move that brings `former` back. It replaces no replica that a running move adds, because the controller refuses
/// to drop one without a leader.
fn readmission(state: &ClusterState, partition: &PartitionState, former: BrokerId) -> Command {
    let original = state
        .reassignment(&partition.id)
        .map_or(&partition.replicas, |it| &it.original);
    let mut target = state.settled_replicas(partition).to_vec();
    let rack = |id: BrokerId| state.broker(id).map(|it| &it.info.rack);
    let replaceable = target.iter_mut().filter(|id| original.contains(id));
    match replaceable.max_by_key(|id| rack(**id) == rack(former)) {
        Some(replaced) => *replaced = former,
        None => target.push(former),
    }
    let change = ReplicaTarget {
        partition: partition.id,
        partition_epoch: partition.partition_epoch,
        target: Some(target),
    };
    Command::Place(PlacementCommand::Reassign {
        changes: vec![change],
    })
}

impl UncleanRecovery {
    /// Returns the partitions that may recover now, and those that wait for a former replica or get it back.
    /// `marked` are the brokers that an operator has restored.
    pub(super) async fn readmit_former_replicas(
        &self,
        due: Vec<Due>,
        marked: &BTreeSet<BrokerId>,
        state: &ClusterState,
    ) -> (Vec<Due>, BTreeSet<PartitionId>) {
        let mut questions = BTreeMap::<BrokerId, Vec<PartitionId>>::new();
        for one in &due {
            for broker in candidates(state, one, marked) {
                questions.entry(broker).or_default().push(one.0.id);
            }
        }
        let asked = questions
            .iter()
            .filter_map(|(broker, ids)| Some(self.former_logs_of(state.broker(*broker)?, ids)));
        let ends = Ends::from_iter(join_all(asked).await.into_iter().flatten());

        let mut ready = Vec::new();
        let mut waiting = BTreeSet::new();
        for one in due {
            let (partition, claims) = &one;
            let end_of = |broker| Some((*ends.get(&(partition.id, broker))?, broker));
            let logs: Option<Vec<_>> = candidates(state, &one, marked)
                .into_iter()
                .map(end_of)
                .collect();
            let Some(logs) = logs else {
                waiting.insert(partition.id);
                continue;
            };
            match logs.into_iter().max() {
                Some((end, former)) if claims.iter().all(|claim| claim.log_end < end) => {
                    waiting.insert(partition.id);
                    self.readmit(state, partition, former).await;
                }
                _ => ready.push(one),
            }
        }
        (ready, waiting)
    }

    async fn readmit(&self, state: &ClusterState, partition: &PartitionState, broker: BrokerId) {
        let outcome = self
            .proposer
            .commit(&readmission(state, partition, broker), PROPOSE_DEADLINE)
            .await;
        let topic = Topic(state, &partition.id);
        let partition = partition.id.index.get();
        match outcome {
            Ok(_) => {
                tracing::warn!(%topic, partition, %broker, "a former replica has the longest log, and is a replica again")
            }
            Err(error) => {
                tracing::warn!(%topic, partition, %broker, %error, "cannot take a former replica back yet")
            }
        }
    }

    async fn former_logs_of(&self, broker: &BrokerRecord, partitions: &[PartitionId]) -> Ends {
        let mut ends = Ends::new();
        let node = &broker.info.name;
        for some in partitions.chunks(MAX_PARTITIONS_PER_CALL) {
            let reply = if *node == self.own_name {
                self.former_logs(some)
            } else {
                FORMER_LOGS
                    .call(&*self.rpc, node, &some.to_vec(), CALL_DEADLINE)
                    .await
            };
            let reply = match reply {
                Ok(reply) => reply,
                // An earlier release does not keep such logs.
                Err(RpcError::UnknownKind { .. }) => vec![Offset::ZERO; some.len()],
                Err(error) => {
                    tracing::warn!(%node, %error, "restored partitions wait for a former replica, which may have their only log; start that node");
                    break;
                }
            };
            ends.extend(some.iter().map(|id| (*id, broker.id)).zip(reply));
        }
        ends
    }

    fn former_logs(&self, partitions: &[PartitionId]) -> Result<Vec<Offset>, RpcError> {
        let ends = self.replicas.leftovers().former_logs;
        let ends =
            ends.ok_or_else(|| RpcError::Refused("it has not checked its logs yet".to_owned()))?;
        Ok(partitions
            .iter()
            .map(|id| ends.get(id).copied().unwrap_or_default())
            .collect())
    }

    /// Handles `FORMER_LOGS`.
    pub(crate) fn handle_former_logs(&self, request: &RpcRequest) -> Result<Reply, RpcError> {
        Ok(FORMER_LOGS.reply(&self.former_logs(&FORMER_LOGS.read(request)?)?))
    }
}
