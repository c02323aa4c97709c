//! Keeps the log of a deposed leader from winning an election by its last epoch (Raft paper, figure 8).
//!
//! Whenever the last epochs of a partition's logs differ, the controller asks for their [`LogHistory`] and compares them.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use rivven_core_types::{BrokerId, Offset, PartitionId, Reply, RpcError, RpcKind, RpcRequest};
use rivven_isr::{LogHistory, ReplicationManager};
use rivven_metadata::{BrokerRecord, ClusterState, ReplicaClaim};

use super::{CALL_DEADLINE, Due, MAX_PARTITIONS_PER_CALL, UncleanRecovery};
use crate::peers::{Codec, Method};

/// Enough for the histories of [`MAX_PARTITIONS_PER_CALL`] partitions.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// Asks for the histories of a broker's logs of these partitions. The response leaves out offline logs.
const LOG_HISTORIES: Method<Vec<PartitionId>, Vec<(PartitionId, LogHistory)>> = Method::new(
    RpcKind::LOG_HISTORIES,
    Codec::META,
    Codec::body::<MAX_RESPONSE_BYTES>(),
);

/// The responses. `None` is that of an earlier release, which gives no evidence for or against its log.
type Histories = BTreeMap<(PartitionId, BrokerId), Option<LogHistory>>;

fn epochs_differ(claims: &[ReplicaClaim]) -> bool {
    let mut pairs = claims.array_windows();
    pairs.any(|[one, other]| one.last_epoch != other.last_epoch)
}

/// Replaces the claims of deposed logs by those of empty ones. They cannot be left out, because a recovery needs a claim
/// from each member of the last known ISR. Returns `None` while a history is missing.
fn discounted(
    (partition, mut claims): Due,
    histories: &Histories,
    state: &ClusterState,
) -> Option<Due> {
    if !epochs_differ(&claims) {
        return Some((partition, claims));
    }
    let election = state.last_unclean_election(&partition.id);
    let mut logs = Vec::new();
    for claim in &claims {
        let mut log = histories.get(&(partition.id, claim.broker))?.clone();
        let ahead = state.unclean_election_ahead_of(&partition.id, claim.broker);
        // A follower of that election's winner saves no matched epoch if all its records were committed before.
        if let (Some(log), Some(election), None) = (&mut log, election, ahead) {
            log.note_in_sync(election);
        }
        logs.push(log);
    }
    let is_deposed = |suspect: &LogHistory| {
        let mut witnesses = logs.iter().flatten();
        witnesses.any(|witness| suspect.is_deposed_by(witness, election))
    };
    for (claim, log) in claims.iter_mut().zip(&logs) {
        if log.as_ref().is_some_and(is_deposed) {
            // The witness has every committed record of this log.
            claim.last_epoch = None;
            claim.log_end = Offset::ZERO;
        }
    }
    Some((partition, claims))
}

async fn own_histories(
    replication: Option<ReplicationManager>,
    partitions: Vec<PartitionId>,
) -> Result<Vec<(PartitionId, LogHistory)>, RpcError> {
    let replication =
        replication.ok_or_else(|| RpcError::Refused("not registered yet".to_owned()))?;
    let histories = replication.log_histories(&partitions).await;
    histories.map_err(|error| RpcError::Refused(error.to_string()))
}

impl UncleanRecovery {
    /// Returns the partitions with claims that are safe to compare. It leaves out those for which a broker has not
    /// responded.
    ///
    /// The logs have not changed since their claims, or else the election is rejected: it names the partition epoch
    /// without a leader, and the node epoch of each broker.
    pub(super) async fn discount_deposed(&self, due: Vec<Due>, state: &ClusterState) -> Vec<Due> {
        let mut questions = BTreeMap::<BrokerId, Vec<PartitionId>>::new();
        for (partition, claims) in due.iter().filter(|(_, claims)| epochs_differ(claims)) {
            for claim in claims {
                questions
                    .entry(claim.broker)
                    .or_default()
                    .push(partition.id);
            }
        }
        let asked = questions
            .iter()
            .filter_map(|(broker, ids)| Some(self.histories_of(state.broker(*broker)?, ids)));
        let histories = Histories::from_iter(join_all(asked).await.into_iter().flatten());
        due.into_iter()
            .filter_map(|one| discounted(one, &histories, state))
            .collect()
    }

    async fn histories_of(&self, broker: &BrokerRecord, partitions: &[PartitionId]) -> Histories {
        let mut histories = Histories::new();
        let node = &broker.info.name;
        for some in partitions.chunks(MAX_PARTITIONS_PER_CALL) {
            let request = some.to_vec();
            let reply = if *node == self.own_name {
                let own = own_histories(self.replicas.manager().cloned(), request);
                let own = tokio::time::timeout(CALL_DEADLINE, own).await;
                own.unwrap_or_else(|_| {
                    Err(RpcError::Timeout {
                        peer: node.clone(),
                        waited: CALL_DEADLINE,
                    })
                })
            } else {
                LOG_HISTORIES
                    .call(&*self.rpc, node, &request, CALL_DEADLINE)
                    .await
            };
            match reply {
                Ok(reply) => {
                    let missing = some.len().saturating_sub(reply.len());
                    if missing > 0 {
                        tracing::warn!(%node, missing, "elections wait for logs that cannot be read");
                    }
                    for (id, history) in reply {
                        histories.insert((id, broker.id), Some(history));
                    }
                }
                Err(RpcError::UnknownKind { .. }) => {
                    histories.extend(some.iter().map(|id| ((*id, broker.id), None)));
                }
                Err(error) => {
                    tracing::warn!(%node, %error, "no log histories; asking again");
                    break;
                }
            }
        }
        histories
    }

    /// Handles `LOG_HISTORIES`.
    pub(crate) fn handle_histories(&self, request: &RpcRequest) -> Result<Reply, RpcError> {
        let partitions = LOG_HISTORIES.read(request)?;
        let replication = self.replicas.manager().cloned();
        Ok(LOG_HISTORIES.reply_later(own_histories(replication, partitions)))
    }
}
