//! Unclean elections for topics with `unclean.leader.election.enable=true`.
//!
//! A leaderless partition has no active member in its ISR or ELR. If its topic allows that, the
//! controller elects the longest log among the active replicas instead of waiting for the others.
//! It does wait briefly for a member that is already running, because the brokers of a cluster that
//! restarts are unfenced one after another, in any order.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream;
use rivven_core_types::{BrokerId, Gather as _, LeaderEpoch, PartitionId, PartitionState, limits};
use rivven_metadata::{ClusterState, Command};
use tokio::time::Instant;

use super::{
    Claims, Due, MAX_PROPOSALS, PROPOSE_DEADLINE, RECOVERY_DEADLINE, UncleanRecovery,
    elect_longest, is_ready, replicas,
};
use crate::messages::ClaimsRequest;

/// When each partition was first found due for an unclean election.
type DueSince = BTreeMap<(PartitionId, LeaderEpoch), Instant>;

impl UncleanRecovery {
    /// Runs one round of elections. It leaves out the partitions for which `may_recover` is true,
    /// because a recovery loses less.
    pub(super) async fn elect_where_enabled(
        &self,
        may_recover: impl Fn(&PartitionId) -> bool,
        due_since: &mut DueSince,
    ) {
        let state = self.state.current();
        let mut due: Vec<PartitionState> = state
            .leaderless()
            .filter(|p| p.replicas.iter().any(|broker| state.is_active(*broker)))
            .filter(|p| state.topic_options(&p.id.topic).unclean_leader_election)
            .filter(|p| !may_recover(&p.id))
            .take(limits::MAX_PARTITIONS_PER_REQUEST)
            .cloned()
            .collect();
        let (now, key) = (Instant::now(), |p: &PartitionState| (p.id, p.leader_epoch));
        let since = |p| (key(p), due_since.get(&key(p)).copied().unwrap_or(now));
        *due_since = due.iter().map(since).gather();
        let running = self.running_but_inactive(&due, &state).await;
        due.retain(|p| {
            let is_overdue = |since: &Instant| now - *since >= RECOVERY_DEADLINE;
            let may_return = is_ready(p, &state) || holders(p).any(|b| running.contains(&b));
            !may_return || due_since.get(&key(p)).is_some_and(is_overdue)
        });
        let active = replicas(&due).into_iter().filter(|b| state.is_active(*b));
        let asked = active.map(|broker| {
            let its = due.iter().filter(|p| p.is_replica(broker));
            self.claims_by(broker, its.collect(), &state)
        });
        let claims: Claims = join_all(asked)
            .await
            .into_iter()
            .flat_map(|a| a.claims)
            .gather();
        let due = due.into_iter().filter_map(|p| reported(p, &claims, &state));
        stream::iter(self.discount_deposed(due.collect(), &state).await)
            .for_each_concurrent(MAX_PROPOSALS, |due| self.elect(elect_longest(due)))
            .await;
    }

    /// The inactive [`holders`] whose processes have registered and respond.
    async fn running_but_inactive(
        &self,
        partitions: &[PartitionState],
        state: &ClusterState,
    ) -> BTreeSet<BrokerId> {
        let inactive = partitions
            .iter()
            .flat_map(holders)
            .filter(|b| !state.is_active(*b));
        let inactive: BTreeSet<BrokerId> = inactive.gather();
        let request = &ClaimsRequest {
            partitions: Vec::new(),
        };
        let asked = inactive.into_iter().map(|broker| async move {
            self.ask(broker, request, state).await.ok().map(|_| broker)
        });
        join_all(asked).await.into_iter().flatten().gather()
    }

    /// The new leader logs and counts the election.
    async fn elect(&self, command: Command) {
        if let Err(error) = self.proposer.commit(&command, PROPOSE_DEADLINE).await {
            tracing::warn!(%error, ?command, "unclean election refused");
        }
    }
}

/// The replicas whose return allows a clean election or a recovery.
fn holders(partition: &PartitionState) -> impl Iterator<Item = BrokerId> {
    let eligible = partition.isr.iter().chain(&partition.elr);
    eligible.chain(&partition.last_known_isr).copied()
}

/// The partition with the claims of its intact logs, once every active replica has reported. Turning
/// the config off changes the partition epoch, so a late election is rejected.
fn reported(partition: PartitionState, claims: &Claims, state: &ClusterState) -> Option<Due> {
    let active = partition.replicas.iter().filter(|b| state.is_active(**b));
    let reported = active.map(|broker| claims.get(&(partition.id, *broker)).copied());
    let reported: Vec<_> = reported.collect::<Option<_>>()?;
    let claims: Vec<_> = reported.into_iter().flatten().collect();
    (!claims.is_empty()).then_some((partition, claims))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use bytes::Bytes;
    use rivven_core_types::{
        BrokerId, LeaderEpoch, Offset, RecoveryState, RpcError, RpcResponse, TopicName,
    };
    use rivven_metadata::{Configs, LevelCommand, MetadataLevel, TopicSpec};

    use super::super::tests::recovery;
    use super::*;
    use crate::messages::{ClaimsReply, ClaimsRequest, LogClaim};
    use crate::peers;
    use crate::tests::builds::registration;
    use crate::tests::lone_node::{LoneNode, peers};

    /// Runs the controller for `time`. Returns the partitions of a topic that allows unclean
    /// elections and of one that does not. Their only complete replica, broker 2, is fenced.
    async fn partitions_after(time: Duration, is_2_running: bool) -> [PartitionState; 2] {
        let node = LoneNode::controller().await;
        for n in 1..=4 {
            node.apply(&registration(n, 1, 4).into_command()).await;
        }
        let (from, to) = (MetadataLevel::FIRST, MetadataLevel::FOURTH);
        node.apply(&Command::Level(LevelCommand::Raise { from, to }))
            .await;
        let set_active = async |n, is_active| {
            let broker = BrokerId::new(n);
            let node_epoch = node.state.current().broker(broker).unwrap().node_epoch;
            let (up, down) = (
                Command::UnfenceBroker { broker, node_epoch },
                Command::FenceBroker { broker, node_epoch },
            );
            node.apply(if is_active { &up } else { &down }).await;
        };
        // Broker 2 is the only one that was ever in sync.
        set_active(2, true).await;
        let mut partitions = Vec::new();
        for enabled in ["true", "false"] {
            let replicas = vec![[2, 3, 4].map(BrokerId::new).to_vec()];
            let topic = TopicSpec::new(TopicName::new(enabled).unwrap(), replicas);
            partitions.push(PartitionId::new(topic.id, 0));
            let configs =
                Configs::from([("unclean.leader.election.enable".into(), enabled.into())]);
            node.apply(&Command::CreateTopicWithConfigs(topic, configs))
                .await;
        }
        for (n, is_active) in [(3, true), (4, true), (2, false)] {
            set_active(n, is_active).await;
        }
        let state = node.state.clone();
        let rpc = peers(move |peer, request| {
            let broker = state.current().broker_by_name(peer).cloned().unwrap();
            if broker.id == BrokerId::new(2) && !is_2_running {
                return Box::pin(async { Err(RpcError::Refused("down".to_owned())) });
            }
            let asked: ClaimsRequest = peers::decode(&request.meta).unwrap();
            let claim = LogClaim::Reaches {
                last_epoch: Some(LeaderEpoch::new(0)),
                log_end: Offset::new(broker.id.get().into()).unwrap(),
            };
            let meta = peers::encode(&ClaimsReply {
                node_epoch: broker.node_epoch,
                claims: vec![claim; asked.partitions.len()],
                was_restored: false,
                is_marked: false,
            });
            let body = Bytes::new();
            Box::pin(async move { Ok(RpcResponse { meta: meta?, body }) })
        });
        let recovery = recovery(&node, Arc::clone(&rpc));
        let ran = tokio::time::timeout(time, recovery.run(|| true));
        ran.await.unwrap_err();
        let state = node.state.current();
        [0, 1].map(|n| state.partition(&partitions[n]).unwrap().clone())
    }

    #[tokio::test(start_paused = true)]
    async fn a_complete_replica_that_is_starting_delays_the_election_for_a_limited_time() {
        for (seconds, leader) in [(14, None), (17, Some(BrokerId::new(4)))] {
            let [allowed, _] = partitions_after(Duration::from_secs(seconds), true).await;
            assert_eq!(allowed.leader, leader);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_topic_that_allows_it_gets_the_longest_live_log_as_leader() {
        let [allowed, other] = partitions_after(Duration::from_secs(3), false).await;
        assert_eq!(
            (allowed.leader, allowed.recovery),
            (Some(BrokerId::new(4)), RecoveryState::Recovering)
        );
        assert_eq!(other.leader, None);
    }
}
