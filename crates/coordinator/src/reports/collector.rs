//! Collects the reports of all nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rivven_core_types::{
    Address, FencedState, Gather as _, HandshakeRefusal, LogIndex, NodeName, Offset, PartitionId,
    RpcError, TopicId,
};
use rivven_metadata::ClusterState;
use tokio::time::{Instant, timeout};

use super::messages::{Changes, Cursor, NODE_REPORT, ReportReply, ReportRequest, wants_all};
use super::{
    ClusterReport, GroupsReport, LogReport, NodeReport, PeerReport, TransactionsReport, server,
};
use crate::node::ClusterCoordinator;
use crate::sync::lock;

/// Maximum number of requests to one node in one collection. The next one gets the other changes.
const MAX_PAGES: usize = 8;

/// Asks every node for its report, and keeps what they have sent, so that they send only changes.
#[derive(Debug)]
pub struct ReportCollector {
    node: ClusterCoordinator,
    received: Arc<Mutex<Received>>,
    /// The nodes whose report arrived in the previous collection.
    responsive: Vec<NodeName>,
}

/// What the nodes have sent so far.
#[derive(Debug, Default)]
struct Received {
    cursors: BTreeMap<NodeName, Cursor>,
    logs: Arc<BTreeMap<PartitionId, LogReport>>,
    /// The metadata index at which the logs of deleted partitions were last dropped.
    pruned_at: Option<LogIndex>,
    groups: Arc<GroupsReport>,
    groups_hash: u64,
    /// The transactions of the current collection.
    transactions: TransactionsReport,
    locked: BTreeMap<String, u64>,
    /// The number of partitions of each topic when the metadata was first current. Any other
    /// partition has been created since, so all records in its first report are new.
    first_topics: Option<BTreeMap<TopicId, u32>>,
}

/// A node to ask.
struct Target {
    name: Option<NodeName>,
    address: Address,
    /// Whether the transport knows the name.
    is_member: bool,
}

/// The responses of one node.
struct Responses {
    node: NodeReport,
    seen: Cursor,
    bodies: Vec<Bytes>,
}

impl ReportCollector {
    /// A collector that asks from `node`.
    pub fn new(node: ClusterCoordinator) -> Self {
        Self {
            node,
            received: Arc::default(),
            responsive: Vec::new(),
        }
    }

    /// Asks all nodes at once, and waits at most `deadline` for them. The work that grows with the
    /// number of partitions runs on tokio's blocking threads.
    pub async fn collect(&mut self, deadline: Duration) -> ClusterReport {
        let joining = self.node.why_not_joined();
        let targets = self.targets(joining.is_some());
        let source = self.groups_source();
        let asks = targets.iter().map(|target| {
            let received = lock(&self.received);
            let cursor = target.name.as_ref().and_then(|n| received.cursors.get(n));
            let is_source = source.is_some() && target.name == source;
            let request = ReportRequest {
                seen: cursor.copied().unwrap_or_default(),
                groups_unless: is_source.then_some(received.groups_hash),
            };
            self.ask(target, request, deadline)
        });
        let confirm = async {
            let confirmed = timeout(deadline, self.node.catch_up_metadata());
            joining.is_none() && confirmed.await == Ok(true)
        };
        let (outcomes, is_confirmed) = tokio::join!(join_all(asks), confirm);

        let (mut nodes, mut sent) = (Vec::new(), Vec::new());
        for (Target { name, address, .. }, outcome) in targets.into_iter().zip(outcomes) {
            let outcome = outcome.map(|responses| {
                sent.extend(name.clone().map(|n| (n, responses.seen, responses.bodies)));
                responses.node
            });
            nodes.push(PeerReport {
                name,
                address,
                outcome,
            });
        }
        self.responsive = sent.iter().map(|(name, ..)| name.clone()).collect();
        let rejected = nodes.iter().filter(|peer| is_wrong_secret(&peer.outcome));
        let server = self.node.report_server();
        server.set_rejected_peers(rejected.filter_map(|peer| peer.name.clone()));

        let (received, state) = (Arc::clone(&self.received), self.node.cluster_state());
        let merged = tokio::task::spawn_blocking(move || {
            let mut received = lock(&received);
            if is_confirmed && received.first_topics.is_none() {
                received.first_topics = Some(state.topics().map(|t| (t.id, t.partitions)).gather());
            }
            received.merge(sent, &state)
        });
        let new_records = merged.await.unwrap_or_default();
        let mut received = lock(&self.received);
        ClusterReport {
            is_current: is_confirmed || self.is_in_session_with_majority(&nodes),
            joining,
            awaited_by_restore: self.node.awaited_by_restore(),
            seeds_awaited_by_restore: self.node.seeds_awaited_by_restore(),
            nodes,
            logs: Arc::clone(&received.logs),
            new_records,
            groups: Arc::clone(&received.groups),
            transactions: std::mem::take(&mut received.transactions),
            locked_records: std::mem::take(&mut received.locked),
        }
    }

    /// A read barrier fails whenever a voter is slow for one Raft heartbeat. An active session and
    /// responses from a majority show contact with a quorum as well.
    fn is_in_session_with_majority(&self, nodes: &[PeerReport]) -> bool {
        let voters = self.node.raft_status().voters;
        let responded = nodes.iter().filter(|node| {
            matches!(node.outcome, Ok(_) | Err(RpcError::UnknownKind { .. }))
                && voters.iter().any(|v| Some(&v.name) == node.name.as_ref())
        });
        self.node.session().is_active() && responded.count() > voters.len() / 2
    }

    fn targets(&self, is_joining: bool) -> Vec<Target> {
        let (status, state) = (self.node.raft_status(), self.node.cluster_state());
        let config = self.node.config();
        let members = status.voters.into_iter().chain(status.learners);
        let mut named: BTreeMap<_, _> = members.map(|m| (m.name, m.address)).gather();
        let brokers = state.brokers().filter(|b| b.state != FencedState::Removed);
        for node in brokers.map(|broker| &broker.info).chain([&config.node]) {
            named.insert(node.name.clone(), node.cluster_addr.clone());
        }
        let seeds = config.members.iter().filter(|member| {
            let is_named = member.name.as_ref().is_some_and(|n| named.contains_key(n));
            is_joining && !is_named && !named.values().any(|a| *a == member.address)
        });
        let seeds = seeds.map(|member| Target {
            name: member.name.clone(),
            address: member.address.clone(),
            is_member: false,
        });
        let members = named.iter().map(|(name, address)| Target {
            name: Some(name.clone()),
            address: address.clone(),
            is_member: true,
        });
        members.chain(seeds).collect()
    }

    /// The node to ask for the groups and the transactions. Only voters replicate them.
    fn groups_source(&self) -> Option<NodeName> {
        let own = self.node.context().name();
        let voters = self.node.raft_status().voters;
        let names = || voters.iter().map(|voter| &voter.name);
        let state = self.node.cluster_state();
        let is_active = |name| state.broker_by_name(name).is_some_and(|b| b.is_active());
        let other = || names().find(|name| self.responsive.contains(name) && is_active(*name));
        names().find(|name| *name == own).or_else(other).cloned()
    }

    async fn ask(
        &self,
        target: &Target,
        mut request: ReportRequest,
        deadline: Duration,
    ) -> Result<Responses, RpcError> {
        let end = Instant::now() + deadline;
        let (mut reply, body) = self.call(target, request, deadline).await?;
        let mut bodies = vec![body];
        while reply.has_more && bodies.len() < MAX_PAGES && Instant::now() < end {
            (request.seen, request.groups_unless) = (reply.seen, None);
            let left = end.saturating_duration_since(Instant::now());
            let Ok((next, body)) = self.call(target, request, left).await else {
                break;
            };
            reply = next;
            bodies.push(body);
        }
        Ok(Responses {
            node: reply.node,
            seen: reply.seen,
            bodies,
        })
    }

    async fn call(
        &self,
        target: &Target,
        request: ReportRequest,
        deadline: Duration,
    ) -> Result<(ReportReply, Bytes), RpcError> {
        let context = self.node.context();
        let asked = (
            request,
            wants_all(self.node.report_server().settings_hash()),
        );
        let encoded = NODE_REPORT.request(&asked, deadline)?;
        let response = match target.name.as_ref().filter(|_| target.is_member) {
            Some(name) if name == context.name() => {
                server::respond(self.node.clone(), request, wants_all([0; 8])).await?
            }
            Some(name) => context.network.rpc.call(name, encoded).await?,
            None => {
                let call = context.network.rpc.call_address(&target.address, encoded);
                call.await?.1
            }
        };
        NODE_REPORT.result(&response)
    }
}

const fn is_wrong_secret(outcome: &Result<NodeReport, RpcError>) -> bool {
    matches!(
        outcome,
        Err(RpcError::Handshake {
            reason: HandshakeRefusal::Authentication,
            ..
        })
    )
}

impl Received {
    /// Takes in what the nodes have sent. Returns the new records of each topic.
    fn merge(
        &mut self,
        sent: Vec<(NodeName, Cursor, Vec<Bytes>)>,
        state: &ClusterState,
    ) -> BTreeMap<TopicId, u64> {
        let mut new_records = BTreeMap::new();
        (self.transactions, self.locked) = Default::default();
        for (name, seen, bodies) in sent {
            let decoded = bodies.iter().map(|body| Changes::decode(body));
            let Ok(decoded) = decoded.collect::<Result<Vec<_>, _>>() else {
                tracing::debug!(peer = %name, "a node report is malformed");
                continue;
            };
            let mut is_complete = true;
            for (page, (changes, transactions)) in decoded.into_iter().enumerate() {
                if page == 0 {
                    self.transactions.add(transactions);
                    for (group, count) in changes.locked {
                        let sum = self.locked.entry(group).or_default();
                        *sum = sum.saturating_add(count);
                    }
                }
                if let Some((hash, mut groups)) = changes.groups {
                    for group in &mut groups.groups {
                        if let Some(state) = group.state.strip_prefix(super::SHARE_PREFIX) {
                            (group.state, group.is_share_group) = (state.to_owned(), true);
                        }
                    }
                    (self.groups_hash, self.groups) = (hash, Arc::new(groups));
                }
                for (id, log) in changes.logs {
                    if state.partition(&id).is_some() {
                        *new_records.entry(id.topic).or_default() += self.update(id, log);
                    } else {
                        is_complete = false;
                    }
                }
            }
            // Advance the cursor only if every log was accepted. Otherwise the sender or this node
            // lags behind the metadata, and the logs are requested again.
            if is_complete {
                self.cursors.insert(name, seen);
            }
        }
        if self.pruned_at.replace(state.applied()) != Some(state.applied()) {
            let exists = |id: &PartitionId| state.partition(id).is_some();
            if !self.logs.keys().all(exists) {
                Arc::make_mut(&mut self.logs).retain(|id, _| exists(id));
            }
        }
        new_records
    }

    /// Stores a log's report, and returns by how much its high watermark has advanced.
    fn update(&mut self, id: PartitionId, mut log: LogReport) -> u64 {
        let first_count = (self.first_topics.as_ref()).map(|t| t.get(&id.topic).unwrap_or(&0));
        let mut unreported = log;
        if first_count.is_some_and(|count| id.index.get() >= *count) {
            unreported.high_watermark = Offset::ZERO;
        }
        let before = self.logs.get(&id).copied().unwrap_or(unreported);
        if log.leader_epoch < before.leader_epoch {
            return 0;
        }
        // A new leader's high watermark starts below that of its predecessor.
        let committed = before.high_watermark.min(log.log_end);
        log.high_watermark = log.high_watermark.max(committed);
        Arc::make_mut(&mut self.logs).insert(id, log);
        log.high_watermark.since(committed)
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::LeaderEpoch;

    use super::*;

    #[test]
    fn a_leader_change_neither_lowers_the_high_watermark_nor_counts_records_twice() {
        let id = PartitionId::new(TopicId::from_bytes([1; 16]), 0);
        let mut received = Received::default();
        let mut update = |epoch, high_watermark, log_end| {
            let log = LogReport {
                leader_epoch: LeaderEpoch::new(epoch),
                log_start: Offset::ZERO,
                high_watermark: Offset::new(high_watermark).unwrap(),
                log_end: Offset::new(log_end).unwrap(),
                size_bytes: 0,
                trailing_markers: 0,
            };
            (
                received.update(id, log),
                received.logs[&id].high_watermark.get(),
            )
        };
        assert_eq!(update(1, 50, 50), (0, 50));
        assert_eq!(update(2, 10, 55), (0, 50));
        assert_eq!(update(1, 90, 90), (0, 50), "a deposed leader");
        assert_eq!(update(2, 60, 60), (10, 60));
        assert_eq!(update(3, 20, 20), (0, 20), "an unclean election");
    }

    #[test]
    fn the_first_report_of_a_partition_counts_only_if_the_partition_is_new() {
        let [old, new] = [1, 2].map(|n| TopicId::from_bytes([n; 16]));
        let end = Offset::new(50).unwrap();
        let log = LogReport {
            leader_epoch: LeaderEpoch::new(0),
            log_start: Offset::ZERO,
            high_watermark: end,
            log_end: end,
            size_bytes: 0,
            trailing_markers: 0,
        };
        let mut received = Received {
            first_topics: Some([(old, 1)].into()),
            ..Received::default()
        };
        for (topic, index, count) in [(old, 0, 0), (old, 1, 50), (new, 0, 50), (new, 0, 0)] {
            assert_eq!(received.update(PartitionId::new(topic, index), log), count);
        }
    }
}
