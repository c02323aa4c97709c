//! Recovers partitions that have no electable replica (KIP-966). Their ISR and ELR are empty,
//! because every replica that held all committed records has lost part of its log.
//!
//! The controller waits until all members of the last known ISR are back, asks each for the end of
//! its log, and proposes the longest log by (last epoch, end offset). While a member is missing,
//! the partition stays offline, because that member may hold the only copy of a record. The same
//! applies to a member with a corrupt log, which is deleted as soon as another replica leads. Only
//! an unclean election, which asks every active replica, continues without them. An operator
//! requests it, or the topic's config allows it.
//!
//! Replicas outside the last known ISR are asked too. After a power failure of all nodes, the first
//! broker to register leaves an ISR that is large enough without it, yet it may have the longest
//! log. Such a log counts only if it extends the best member's log in the same epoch. A later epoch
//! may never have committed anything (Raft paper, figure 8).
//!
//! A member that was restored from a backup may lack any number of committed records and whole
//! epochs. In that case the controller waits for every replica and elects the longest log of all.
//! No election takes a log that another replica shows to be [`deposed`].

mod automatic;
mod deposed;
mod former;
mod logging;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{self, join_all};
use futures_util::{StreamExt as _, stream};
use rivven_core_types::watch;
use rivven_core_types::{
    BrokerId, FencedState, Gather as _, NodeName, PartitionId, PartitionState, PeerRpc, Reply,
    RpcError, RpcRequest, limits,
};
use rivven_isr::ReplicaRole;
use rivven_metadata::{
    BrokerRecord, ClusterState, Command, MetadataLevel, Rejection, ReplicaClaim,
};
use tokio::time::Instant;

use self::logging::{report_offline_logs, report_recovery};
use super::generation::Generations;
use crate::broker::partition_events::Topic;
use crate::broker::replicas::Replicas;
use crate::broker::session::SessionStatus;
use crate::context::NodeContext;
use crate::incidents::IncidentLog;
use crate::messages::{ClaimsReply, ClaimsRequest, LOG_CLAIMS, LogClaim};
use crate::peers;
use crate::raft::proposals::MetadataProposer;
use crate::raft::state_watch::StateWatch;

/// Pause between checks for partitions to recover.
const INTERVAL: Duration = Duration::from_millis(500);
/// Timeout of a call to a broker.
const CALL_DEADLINE: Duration = Duration::from_secs(2);
/// Maximum number of partitions per call. Their ids must fit into one message.
const MAX_PARTITIONS_PER_CALL: usize = 2_000;
/// Timeout of the proposal for one partition.
const PROPOSE_DEADLINE: Duration = Duration::from_secs(2);
/// How long to wait for replicas outside the last known ISR, once all its members are back.
const OTHERS_DEADLINE: Duration = Duration::from_secs(10);
/// How long a recovery, or the return of a running broker with a complete log, may take before a
/// topic that allows an unclean election gets one.
const RECOVERY_DEADLINE: Duration = Duration::from_secs(15);
/// Maximum number of concurrent proposals.
const MAX_PROPOSALS: usize = 500;

/// The brokers' reports on their logs; `None` for an offline log.
type Claims = BTreeMap<(PartitionId, BrokerId), Option<ReplicaClaim>>;

/// A partition whose replicas have reported their logs, and the claims to elect from.
type Due = (PartitionState, Vec<ReplicaClaim>);

/// One broker's response.
#[derive(Default)]
struct BrokerClaims {
    claims: Claims,
    was_restored: bool,
    is_marked: bool,
}

/// The brokers whose responses satisfy `holds`.
fn brokers_with(
    responses: &[BrokerClaims],
    holds: fn(&BrokerClaims) -> bool,
) -> BTreeSet<BrokerId> {
    let claims = responses
        .iter()
        .filter(|r| holds(r))
        .flat_map(|r| r.claims.keys());
    claims.map(|(_, broker)| *broker).gather()
}

/// What a broker knows of a restore of its data directory.
#[derive(Default)]
struct Restored {
    was_restored: bool,
    is_marked: bool,
}

/// Both sides of an unclean recovery: the controller asks for the ends of the replicas' logs, and
/// each broker responds.
pub(crate) struct UncleanRecovery {
    own_name: NodeName,
    state: StateWatch,
    rpc: Arc<dyn PeerRpc>,
    proposer: MetadataProposer,
    replicas: Arc<Replicas>,
    session: watch::Receiver<SessionStatus>,
    restored: Box<dyn Fn() -> Restored + Send + Sync>,
    incidents: IncidentLog,
}

impl UncleanRecovery {
    pub(crate) fn new(
        context: &NodeContext,
        replicas: Arc<Replicas>,
        session: watch::Receiver<SessionStatus>,
        generations: Arc<Generations>,
    ) -> Self {
        Self {
            own_name: context.name().clone(),
            state: context.state.clone(),
            rpc: context.rpc(),
            proposer: context.proposer.clone(),
            replicas,
            session,
            restored: Box::new(move || Restored {
                was_restored: generations.was_restored(),
                is_marked: generations.restore().is_restored(),
            }),
            incidents: context.incidents.clone(),
        }
    }

    /// Recovers partitions while this node is the controller. Runs until aborted.
    pub(crate) async fn run(&self, is_controller: impl Fn() -> bool) {
        let mut stuck = BTreeSet::new();
        let mut ready_since = BTreeMap::new();
        let mut due_since = BTreeMap::new();
        loop {
            if is_controller() {
                let state = self.state.current();
                let ready: Vec<PartitionState> = state
                    .needing_recovery()
                    .filter(|p| is_ready(p, &state))
                    .take(limits::MAX_PARTITIONS_PER_REQUEST)
                    .cloned()
                    .collect();
                let asked = replicas(&ready).into_iter().map(|broker| {
                    let its = ready.iter().filter(|p| p.is_replica(broker));
                    self.claims_by(broker, its.collect(), &state)
                });
                let responses = join_all(asked).await;
                let restored = brokers_with(&responses, |r| r.was_restored);
                let marked = brokers_with(&responses, |r| r.is_marked);
                let claims: Claims = responses.into_iter().flat_map(|a| a.claims).gather();
                stuck = report_offline_logs(&claims, &stuck, &state);
                let now = Instant::now();
                let since = |p: &PartitionState| ready_since.get(&p.id).copied().unwrap_or(now);
                let ready: Vec<_> = ready.into_iter().map(|p| (since(&p), p)).collect();
                ready_since = ready.iter().map(|(since, p)| (p.id, *since)).gather();
                let due = ready.into_iter().filter_map(|(since, p)| {
                    let waits = now - since < OTHERS_DEADLINE;
                    let claims = if p.last_known_isr.iter().any(|b| restored.contains(b)) {
                        claims_of_all(&p, &claims, &state)?
                    } else {
                        claims_of(&p, &claims, waits, |b| state.is_active(b))?
                    };
                    Some((p, claims))
                });
                let due = self.discount_deposed(due.collect(), &state).await;
                let (due, waiting) = self.readmit_former_replicas(due, &marked, &state).await;
                stream::iter(due)
                    .take_while(|_| future::ready(is_controller()))
                    .for_each_concurrent(MAX_PROPOSALS, |(p, claims)| {
                        self.recover(p, claims, &marked)
                    })
                    .await;
                let is_recent = |since: &Instant| now - *since < RECOVERY_DEADLINE;
                let may_recover =
                    |id: &_| waiting.contains(id) || ready_since.get(id).is_some_and(is_recent);
                self.elect_where_enabled(may_recover, &mut due_since).await;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// `marked` are the brokers that an operator has restored.
    async fn recover(
        &self,
        partition: PartitionState,
        claims: Vec<ReplicaClaim>,
        marked: &BTreeSet<BrokerId>,
    ) {
        let (id, partition_epoch) = (partition.id, partition.partition_epoch);
        let command = Command::RecoverPartition {
            partition: id,
            partition_epoch,
            claims,
        };
        match self.proposer.commit(&command, PROPOSE_DEADLINE).await {
            Ok(committed) => {
                // Report no incident if an operator has restored all these replicas, and so knows
                // that the backups lack later records.
                if !partition.last_known_isr.iter().all(|b| marked.contains(b)) {
                    report_recovery(&committed.result, &self.state.current(), &self.incidents);
                }
            }
            Err(error) => {
                let state = self.state.current();
                tracing::warn!(topic = %Topic(&state, &id), partition = %id, %error, "recovery refused");
            }
        }
    }

    /// Builds the command that elects the longest intact log among the active replicas. Retries
    /// until each replica has responded or is fenced.
    pub(crate) async fn unclean_election(
        &self,
        partition: PartitionId,
    ) -> Result<Command, Rejection> {
        loop {
            let state = self.state.current();
            if state.level() < MetadataLevel::SECOND {
                return Ok(Command::ElectUnclean { partition });
            }
            let record = state.partition(&partition);
            let record = record.ok_or(Rejection::UnknownPartition { partition })?;
            if let Some(leader) = record.leader {
                return Err(Rejection::ElectionNotNeeded { leader });
            }
            let active = record.replicas.iter().filter(|b| state.is_active(**b));
            let asked = active.map(|broker| self.claims_by(*broker, vec![record], &state));
            let responses = join_all(asked).await;
            if responses
                .iter()
                .all(|broker_reply| !broker_reply.claims.is_empty())
            {
                let claims = responses.into_iter().flat_map(|a| a.claims.into_values());
                let due = vec![(record.clone(), claims.flatten().collect())];
                if let Some(due) = self.discount_deposed(due, &state).await.pop() {
                    return Ok(elect_longest(due));
                }
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Whether the broker is active, and its running process confirms the node epoch in the
    /// metadata. An epoch from before a restart does not count.
    pub(crate) async fn is_serving(&self, broker: &BrokerRecord, state: &ClusterState) -> bool {
        let partitions = Vec::new();
        let request = ClaimsRequest { partitions };
        let reply = self.ask(broker.id, &request, state).await;
        broker.is_active() && reply.is_ok_and(|reply| reply.node_epoch == broker.node_epoch)
    }

    /// Asks `broker` for the last leader epoch and the end offset of its logs of these partitions.
    async fn claims_by(
        &self,
        broker: BrokerId,
        partitions: Vec<&PartitionState>,
        state: &ClusterState,
    ) -> BrokerClaims {
        let asked = partitions.into_iter();
        let asked: Vec<_> = asked.map(|p| (p.id, p.partition_epoch)).collect();
        let mut broker_reply = BrokerClaims::default();
        for some in asked.chunks(MAX_PARTITIONS_PER_CALL) {
            let request = ClaimsRequest {
                partitions: some.to_vec(),
            };
            let reply = match self.ask(broker, &request, state).await {
                Ok(reply) => reply,
                Err(error) => {
                    tracing::warn!(%broker, %error, "no log claims; asking again");
                    break;
                }
            };
            broker_reply.was_restored |= reply.was_restored;
            broker_reply.is_marked |= reply.is_marked;
            for ((id, _), claim) in some.iter().zip(reply.claims) {
                let claim = match claim {
                    LogClaim::NotYet => continue,
                    LogClaim::Reaches {
                        last_epoch,
                        log_end,
                    } => Some(ReplicaClaim {
                        broker,
                        node_epoch: reply.node_epoch,
                        last_epoch,
                        log_end,
                    }),
                    LogClaim::Offline => None,
                };
                broker_reply.claims.insert((*id, broker), claim);
            }
        }
        broker_reply
    }

    async fn ask(
        &self,
        broker: BrokerId,
        request: &ClaimsRequest,
        state: &ClusterState,
    ) -> Result<ClaimsReply, RpcError> {
        let gone = || RpcError::Refused(format!("broker {broker} is not registered"));
        let name = state
            .broker(broker)
            .filter(|b| b.state != FencedState::Removed)
            .map(|b| b.info.name.clone())
            .ok_or_else(gone)?;
        if name == self.own_name {
            return self.claims(request);
        }
        // A request with a body asks the broker to send `ClaimsReply::is_marked`.
        let request = (request.clone(), peers::encode(&())?);
        LOG_CLAIMS
            .call(&*self.rpc, &name, &request, CALL_DEADLINE)
            .await
    }

    fn claims(&self, request: &ClaimsRequest) -> Result<ClaimsReply, RpcError> {
        let not_ready = || RpcError::Refused("not registered yet".to_owned());
        let replication = self.replicas.manager().ok_or_else(not_ready)?;
        let local = self.session.borrow().local.ok_or_else(not_ready)?;
        // A build that supports only metadata level 1 cannot decode a response that contains
        // `Offline`.
        let may_report_offline = self.state.current().level() >= MetadataLevel::SECOND;
        let claim = |(id, epoch): &(_, _)| match replication.status(*id) {
            Some(status) if status.role == ReplicaRole::Offline && may_report_offline => {
                LogClaim::Offline
            }
            // A replica's log stops changing only once the replica has applied the partition epoch
            // at which the partition has no leader.
            Some(status)
                if status.partition_epoch == *epoch && status.role == ReplicaRole::Idle =>
            {
                LogClaim::Reaches {
                    last_epoch: status.last_epoch,
                    log_end: status.log_end,
                }
            }
            Some(_) | None => LogClaim::NotYet,
        };
        let claims = request.partitions.iter().map(claim).collect();
        let restored = (self.restored)();
        Ok(ClaimsReply {
            node_epoch: local.node_epoch,
            claims,
            was_restored: restored.was_restored,
            is_marked: restored.is_marked,
        })
    }

    /// Handles `LOG_CLAIMS`.
    pub(crate) fn handle_claims(&self, request: &RpcRequest) -> Result<Reply, RpcError> {
        let (asked, _) = LOG_CLAIMS.read(request)?;
        Ok(Reply::Now(self.claims(&asked)?.to_response(request)))
    }
}

fn elect_longest((partition, claims): Due) -> Command {
    Command::ElectLongest {
        partition: partition.id,
        partition_epoch: partition.partition_epoch,
        claims,
    }
}

fn is_ready(partition: &PartitionState, state: &ClusterState) -> bool {
    let members = &partition.last_known_isr;
    let active = |broker: &BrokerId| state.is_active(*broker);
    !members.is_empty() && members.iter().all(active)
}

fn replicas(partitions: &[PartitionState]) -> BTreeSet<BrokerId> {
    partitions
        .iter()
        .flat_map(|p| p.replicas.iter().copied())
        .gather()
}

/// The reported log ends from which to elect a leader: those of all members of the last known ISR,
/// plus those of other active replicas that extend the best member's log in the same leader epoch.
/// Returns `None` while a member has not reported its log end. If `waits` is true, it also returns
/// `None` while an active replica has not responded or a fenced replica has a longer log.
fn claims_of(
    partition: &PartitionState,
    claims: &Claims,
    waits: bool,
    is_active: impl Fn(BrokerId) -> bool,
) -> Option<Vec<ReplicaClaim>> {
    let claim_of = |broker: &BrokerId| claims.get(&(partition.id, *broker)).copied();
    let members = &partition.last_known_isr;
    let mut counted: Vec<_> = members
        .iter()
        .map(|b| claim_of(b)?)
        .collect::<Option<_>>()?;
    let (epoch, end) = counted.iter().map(|c| (c.last_epoch, c.log_end)).max()?;
    // Members of the last known ISR that have no records have no leader epoch to compare, but they
    // have an end offset: retention may have emptied their logs.
    let has_more = |other: &ReplicaClaim| {
        other.log_end > end
            && other
                .last_epoch
                .is_some_and(|its| epoch.is_none_or(|e| e == its))
    };
    for broker in partition.replicas.iter().filter(|b| !members.contains(b)) {
        match (
            claim_of(broker).map(|c| c.filter(has_more)),
            is_active(*broker),
        ) {
            (Some(Some(more)), true) => counted.push(more),
            (Some(Some(_)), false) | (None, true) if waits => return None,
            _ => {}
        }
    }
    Some(counted)
}

/// The reported log ends of all replicas whose brokers have not been removed. Returns `None` while
/// one of them is inactive or has not responded, or while a member of the last known ISR has an
/// offline log.
fn claims_of_all(
    partition: &PartitionState,
    claims: &Claims,
    state: &ClusterState,
) -> Option<Vec<ReplicaClaim>> {
    let mut counted = Vec::new();
    for broker in &partition.replicas {
        if state.broker(*broker)?.state == FencedState::Removed {
            continue;
        }
        let broker_reply = claims.get(&(partition.id, *broker));
        match broker_reply.filter(|_| state.is_active(*broker))? {
            Some(claim) => counted.push(*claim),
            None if partition.last_known_isr.contains(broker) => return None,
            None => {}
        }
    }
    Some(counted)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use rivven_core_types::test_util::ManualClock;
    use rivven_core_types::{LeaderEpoch, Offset, RpcResponse, TopicId};

    use super::*;
    use crate::tests::builds::{creation, registration};
    use crate::tests::lone_node::{LoneNode, peers};

    fn b(n: u8) -> BrokerId {
        BrokerId::new(i32::from(n))
    }

    pub(super) fn recovery(node: &LoneNode, rpc: Arc<dyn PeerRpc>) -> UncleanRecovery {
        let own_name = NodeName::new("node-1").unwrap();
        UncleanRecovery {
            proposer: MetadataProposer::new(
                own_name.clone(),
                node.raft.handle(),
                Arc::clone(&rpc),
                Arc::new(ManualClock::default()),
                node.state.clone(),
            ),
            own_name,
            restored: Box::new(Restored::default),
            incidents: IncidentLog::in_memory(),
            state: node.state.clone(),
            rpc,
            replicas: Arc::new(Replicas::new(Arc::new(ManualClock::default()))),
            session: watch::Sender::new(SessionStatus::NONE).subscribe(),
        }
    }

    /// All replicas of both topics have lost records in a power failure, and have restarted.
    async fn after_power_loss(node: &LoneNode, topics: [(TopicId, [u8; 2]); 2], partitions: u32) {
        for n in 1..=5 {
            node.apply(&registration(n, 1, 1).into_command()).await;
        }
        let epoch = |n| node.state.current().broker(b(n)).unwrap().node_epoch;
        for n in 1..=5 {
            let (broker, node_epoch) = (b(n), epoch(n));
            node.apply(&Command::UnfenceBroker { broker, node_epoch })
                .await;
        }
        for (id, replicas) in topics {
            let replicas: Vec<BrokerId> = replicas.into_iter().map(b).collect();
            let name = format!("on-{}", replicas[0]);
            let replicas = vec![replicas; usize::try_from(partitions).unwrap()];
            node.apply(&creation(&name, id, replicas, 2)).await;
        }
        for n in 2..=5 {
            let (broker, node_epoch) = (b(n), epoch(n));
            node.apply(&Command::FenceBroker { broker, node_epoch })
                .await;
        }
        for n in 2..=5 {
            let mut back = registration(n, 1, 1);
            let held = topics.iter().filter(|(_, replicas)| replicas.contains(&n));
            let lost = held.flat_map(|(id, _)| (0..partitions).map(|p| PartitionId::new(*id, p)));
            back.lossy = lost.collect();
            node.apply(&back.into_command()).await;
            let (broker, node_epoch) = (b(n), epoch(n));
            node.apply(&Command::UnfenceBroker { broker, node_epoch })
                .await;
        }
    }

    /// Two of the brokers hang, and each write to the Raft log is slow.
    #[tokio::test(start_paused = true)]
    async fn many_partitions_recover_at_once_and_brokers_that_hang_cost_one_deadline() {
        let node = LoneNode::controller().await;
        let (lost, well) = (TopicId::from_bytes([1; 16]), TopicId::from_bytes([2; 16]));
        let partitions = 2_500;
        after_power_loss(&node, [(lost, [2, 3]), (well, [4, 5])], partitions).await;
        assert_eq!(node.state.current().needing_recovery().count(), 5_000);

        let state = node.state.clone();
        let rpc = peers(move |peer, request| {
            let broker = state
                .current()
                .broker_by_name(peer)
                .map(|b| (b.id, b.node_epoch));
            let (id, node_epoch) = broker.unwrap();
            let asked: ClaimsRequest = peers::decode(&request.meta).unwrap();
            let claim = LogClaim::Reaches {
                last_epoch: Some(LeaderEpoch::new(0)),
                log_end: Offset::new(7).unwrap(),
            };
            let reply = ClaimsReply {
                node_epoch,
                claims: vec![claim; asked.partitions.len()],
                was_restored: false,
                is_marked: false,
            };
            Box::pin(async move {
                if id < b(4) {
                    tokio::time::sleep(request.deadline).await;
                    return Err(RpcError::Refused("it hangs".to_owned()));
                }
                Ok(RpcResponse {
                    meta: peers::encode(&reply)?,
                    body: Bytes::new(),
                })
            })
        });
        let recovery = recovery(&node, rpc);
        node.scope.set_sync_delay(Duration::from_millis(5));
        let (started, mut states) = (Instant::now(), node.state.subscribe());
        let all_lead = async {
            let leads = |p: &PartitionState| p.leader.is_some();
            while !states
                .borrow_and_update()
                .partitions_of_topic(well)
                .all(leads)
            {
                states.changed().await.unwrap();
            }
        };
        tokio::select! {
            () = recovery.run(|| true) => {}
            () = all_lead => {}
        }
        let took = started.elapsed();
        assert!(took < CALL_DEADLINE + Duration::from_secs(1), "{took:?}");
        assert_eq!(node.state.current().needing_recovery().count(), 2_500);
    }

    #[tokio::test(start_paused = true)]
    async fn a_replica_outside_the_last_in_sync_set_counts_if_it_has_more_of_the_same_history() {
        let node = LoneNode::controller().await;
        let topic = TopicId::from_bytes([1; 16]);
        let topics = [(topic, [2, 3]), (TopicId::from_bytes([2; 16]), [4, 5])];
        after_power_loss(&node, topics, 1).await;
        let (id, state) = (PartitionId::new(topic, 0), node.state.current());
        let mut partition = state.partition(&id).unwrap().clone();
        partition.replicas.push(b(4));
        let claim = |n, (epoch, end)| ReplicaClaim {
            broker: b(n),
            node_epoch: state.broker(b(n)).unwrap().node_epoch,
            last_epoch: Some(LeaderEpoch::new(epoch)),
            log_end: Offset::new(end).unwrap(),
        };
        // Whether the broker is active, its reply, and the number of claims before and after the wait.
        for (is_active, broker_reply, proposed) in [
            (true, Some(Some((4, 9))), [Some(3), Some(3)]),
            (true, Some(Some((5, 9))), [Some(2), Some(2)]),
            (true, Some(None), [Some(2), Some(2)]),
            (true, None, [None, Some(2)]),
            (false, Some(Some((4, 9))), [None, Some(2)]),
            (false, Some(Some((4, 7))), [Some(2), Some(2)]),
            (false, None, [Some(2), Some(2)]),
        ] {
            let of_members = [2, 3].map(|n| ((id, b(n)), Some(claim(n, (4, 7)))));
            let mut claims = Claims::from(of_members);
            claims.extend(broker_reply.map(|log| ((id, b(4)), log.map(|log| claim(4, log)))));
            let found =
                [true, false].map(|waits| claims_of(&partition, &claims, waits, |_| is_active));
            let found = found.map(|claims| Some(claims?.len()));
            assert_eq!(found, proposed, "{is_active} {broker_reply:?}");
        }
        // Members with empty logs: either lost, or removed by retention up to offset 1,000.
        for (end, proposed) in [(0, 3), (1_000, 2)] {
            let empty = |n| ReplicaClaim {
                last_epoch: None,
                ..claim(n, (0, end))
            };
            let claims = [empty(2), empty(3), claim(4, (1, 10))];
            let claims = Claims::from(claims.map(|claim| ((id, claim.broker), Some(claim))));
            let found = claims_of(&partition, &claims, false, |_| true).unwrap();
            assert_eq!(found.len(), proposed);
        }
    }
}
