//! Builds a snapshot from the reports of one round. It rebuilds a table only if its sources have
//! changed, so an idle cluster costs no work for its partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rivven_cluster::coordinator::ClusterCoordinator;
use rivven_cluster::coordinator::offsets_topic;
use rivven_cluster::coordinator::reports::{ClusterReport, FaultReport};
use rivven_cluster::metadata::ClusterState;
use rivven_cluster::raft::{Member, RaftStatus};
use rivven_cluster::swim::MemberState;
use rivven_cluster::types::{Arrange as _, BrokerId, FencedState, Gather as _, NodeName};

use super::budgets;
use super::contact::{Contact, Peer};
use super::diagnosis::{self, Facts, NodeFacts, Standing, TroubledPartition};
use super::history::History;
use super::incidents::fault;
use super::lag::LagTrend;
use super::lasting::Lasting;
use super::losses::Losses;
use super::model::{
    BalancerStatus, BucketStatus, Cause, Group, LinkStatus, MAX_NUMBER, Node, Overview,
    QueueCounts, Severity, Staleness, Topic, Totals,
};
use super::moves::{Progress, Stuck};
use super::offsets::{Stray, Strays};
use super::snapshot::{Snapshot, Sources};
use super::tables::{self, sum};
use super::transactions::{self, StableOffsets, Suspects};

/// Maximum number of root causes in the overview.
const MAX_FINDINGS: usize = 20;
/// How long SWIM may take to see that a node runs.
const GOSSIP_TIME: Duration = Duration::from_secs(15);

/// What is remembered between rounds.
pub(super) struct Observer {
    coordinator: ClusterCoordinator,
    origin: Instant,
    sources: Sources,
    troubled: Vec<TroubledPartition>,
    losses: Losses,
    stored: BTreeMap<BrokerId, u64>,
    topics: Arc<[Topic]>,
    groups: Arc<[Group]>,
    trends: BTreeMap<String, LagTrend>,
    history: History,
    outside: Strays,
    strays: Vec<Stray>,
    progress: Progress,
    suspects: Suspects,
    unseen: Lasting<String>,
    /// When the view was last current.
    current_at_ms: Option<u64>,
}

impl Observer {
    pub(super) fn new(coordinator: ClusterCoordinator) -> Self {
        Self {
            coordinator,
            origin: Instant::now(),
            sources: Sources::default(),
            troubled: Vec::new(),
            losses: Losses::default(),
            stored: BTreeMap::new(),
            topics: Arc::default(),
            groups: Arc::default(),
            trends: BTreeMap::new(),
            history: History::default(),
            outside: Strays::default(),
            strays: Vec::new(),
            progress: Progress::default(),
            suspects: Suspects::default(),
            unseen: Lasting::default(),
            current_at_ms: None,
        }
    }

    pub(super) fn observe(
        &mut self,
        report: ClusterReport,
        peers: Vec<Peer>,
        balancer: Option<BalancerStatus>,
        mirrors: Vec<LinkStatus>,
        bucket: Option<BucketStatus>,
        time_ms: u64,
    ) -> Snapshot {
        self.update_tables(&report, &peers, time_ms);
        let standing = match report.joining {
            Some(reasons) => Standing::Joining(reasons),
            None if report.is_current => Standing::Current,
            // Restored nodes that wait for seeds also wait for each other, so the seeds come first.
            None if !report.seeds_awaited_by_restore.is_empty() => {
                let seeds = report.seeds_awaited_by_restore.iter();
                Standing::AwaitingSeeds(seeds.map(ToString::to_string).collect())
            }
            None if report.awaited_by_restore.is_empty() => Standing::NoQuorum,
            None => Standing::Restoring(report.awaited_by_restore),
        };
        let stale = standing.stale_reason().map(|reason| Staleness {
            reason: reason.to_owned(),
            since_ms: self.current_at_ms,
        });
        let mut raft = self.coordinator.raft_status();
        if stale.is_some() {
            raft.leader = None;
        } else {
            self.current_at_ms = Some(time_ms);
        }
        let state = &self.sources.state;
        let nodes: Vec<_> = peers.into_iter().map(|p| facts(p, state, &raft)).collect();
        let now = self.origin.elapsed();
        let balancer = balancer.filter(|_| stale.is_none());
        let mut stuck = self.progress.stuck(now, &self.coordinator, state);
        let mut copying = self
            .progress
            .own_fault(now, &self.coordinator, &self.sources);
        if balancer
            .as_ref()
            .is_some_and(diagnosis::balancer::explains_standstill)
        {
            stuck.retain(|stuck| !matches!(stuck, Stuck::Drain { .. }));
            copying = None;
        }
        let voters = Vec::from_iter(nodes.iter().filter(|node| node.is_voter));
        let voters = stale.is_none().then_some(&voters[..]);
        let rows: Vec<_> = nodes
            .iter()
            .map(|node| self.row(node, &raft, voters))
            .collect();
        let has_swim = self.coordinator.membership().is_some() && stale.is_none();
        let gossip = gossip_fault(&mut self.unseen, now, if has_swim { &rows } else { &[] });
        let mut transactions = transactions::rows(state, &report.transactions, time_ms);
        self.suspects.judge(now, &mut transactions, stale.is_some());
        let own = self.coordinator.config().node.name.as_str();
        let is_controller = raft
            .leader
            .as_ref()
            .is_some_and(|name| name.as_str() == own);
        let budgets = is_controller.then(|| budgets::faults(&self.coordinator));
        let facts = Facts {
            own,
            now_ms: time_ms,
            standing,
            nodes: &nodes,
            partitions: &self.troubled,
            dependent_partitions: &self.losses.dependent_partitions,
            groups: &self.groups,
            strays: &self.strays,
            stuck: &stuck,
            balancer: balancer.as_ref(),
            mirrors: &mirrors,
            bucket: bucket.as_ref(),
            transactions: &transactions,
            hides_offsets_topic: state.topic(&offsets_topic::NAME).is_some(),
        };
        let mut findings = diagnosis::diagnose(&facts);
        let history = self.history.samples();
        let mut totals = self.totals();
        totals.rates = history.last().map(|s| s.rates).unwrap_or_default();
        totals.transactions = report.transactions.count;

        if findings.len() > MAX_FINDINGS {
            // Many stalled links must not hide the brokers' own trouble.
            let last = Vec::from_iter(findings.extract_if(.., |it| it.spares_brokers()));
            findings.extend(last);
        }
        let omitted = findings.get(MAX_FINDINGS..).unwrap_or_default();
        let overview = Overview {
            node: own.to_owned(),
            cluster: state.cluster_id().map(|id| id.to_string()),
            time_ms,
            verdict: diagnosis::verdict(&findings),
            stale,
            controller: raft.leader.as_ref().map(ToString::to_string),
            metadata_level: state.level().get().into(),
            findings: findings.iter().take(MAX_FINDINGS).cloned().collect(),
            more_findings: omitted.len(),
            omits_only_applications: !omitted.is_empty()
                && omitted.iter().all(crate::model::Finding::spares_brokers),
            notices: diagnosis::notices(&facts),
            totals,
            nodes: rows,
            moves: tables::moves(&self.sources),
            balancer,
            mirrors,
            bucket,
            oldest_transaction: transactions.first().cloned(),
        };
        Snapshot {
            overview,
            findings,
            history,
            topics: Arc::clone(&self.topics),
            groups: Arc::clone(&self.groups),
            transactions,
            sources: self.sources.clone(),
            own_faults: (copying.into_iter().chain(gossip))
                .chain(budgets.unwrap_or_default())
                .collect(),
        }
    }

    fn update_tables(&mut self, report: &ClusterReport, peers: &[Peer], time_ms: u64) {
        let sources = Sources {
            state: self.coordinator.cluster_state(),
            logs: Arc::clone(&report.logs),
            groups: Arc::clone(&report.groups),
            markers: Arc::clone(&self.sources.markers),
        };
        let before = std::mem::replace(&mut self.sources, sources);
        let sources = &mut self.sources;
        let has_new_state = !Arc::ptr_eq(&before.state, &sources.state);
        let has_new_logs = has_new_state || !Arc::ptr_eq(&before.logs, &sources.logs);
        if has_new_state {
            self.troubled = tables::troubled(&sources.state);
            self.losses = Losses::of(&sources.state);
        }
        if has_new_logs {
            self.stored = tables::stored(sources);
        }
        let has_new_groups = has_new_logs || !Arc::ptr_eq(&before.groups, &sources.groups);
        if has_new_groups {
            sources.markers = Arc::new(before.markers.updated(&sources.groups, &sources.logs));
            let groups = &sources.groups.groups;
            self.groups = groups.iter().map(|g| tables::group(sources, g)).collect();
            let exists = |name: &String| groups.binary_search_by(|g| g.id.cmp(name)).is_ok();
            self.trends.retain(|name, _| exists(name));
        }
        if has_new_groups || !self.outside.is_empty() {
            self.find_strays(peers);
        }
        self.count_locks(&report.locked_records);
        self.follow_lag(&StableOffsets::of(&report.transactions));

        self.history.add_records(&report.new_records);
        for peer in peers {
            if let Some(port) = peer.contact.report().map(|report| &report.client_port) {
                let totals = (port.bytes_in, port.bytes_out);
                self.history.add_totals(&peer.name, totals);
            }
        }
        let lag = self.total_lag();
        let has_new_rates = self.history.sample(self.origin.elapsed(), time_ms, lag);
        if has_new_logs || has_new_rates {
            self.topics = tables::topics(&self.sources, self.history.topic_rates()).into();
        }
    }

    fn count_locks(&mut self, locked: &BTreeMap<String, u64>) {
        for index in 0..self.groups.len() {
            let group = &self.groups[index];
            let count = || locked.get(&group.name).map_or(0, |n| MAX_NUMBER.min(*n));
            if let Some(queue) = group.queue.filter(|queue| queue.locked != count()) {
                let locked = count();
                Arc::make_mut(&mut self.groups)[index].queue =
                    Some(QueueCounts { locked, ..queue });
            }
        }
    }

    fn find_strays(&mut self, peers: &[Peer]) {
        let reported = peers.iter().filter(|peer| peer.contact.report().is_some());
        let reported: BTreeSet<_> = reported.map(|peer| peer.name.as_str()).gather();
        let state = &self.sources.state;
        let has_reported = |id| {
            state
                .broker(id)
                .is_some_and(|b| reported.contains(b.info.name.as_str()))
        };
        self.strays = self
            .outside
            .update(self.origin.elapsed(), &self.sources, &has_reported);
        for strays in self.strays.chunk_by(|a, b| a.group == b.group) {
            let skipped = sum(strays.iter().map(Stray::skipped));
            let found = self
                .groups
                .binary_search_by(|g| g.name.cmp(&strays[0].group));
            if let Some(index) = found.ok().filter(|at| self.groups[*at].skipped != skipped) {
                Arc::make_mut(&mut self.groups)[index].skipped = skipped;
            }
        }
    }

    /// A group that waits for a transaction does not count as falling behind.
    fn follow_lag(&mut self, stable: &StableOffsets) {
        let now = self.origin.elapsed();
        let mut changed = Vec::new();
        let groups = self.groups.iter().zip(&self.sources.groups.groups);
        let groups = groups.enumerate();
        for (index, (group, report)) in
            groups.filter(|(_, (g, _))| !self.sources.is_redrive(&g.name))
        {
            let lag = group
                .lag
                .saturating_sub(stable.lag_behind(&self.sources, report));
            let Some(trend) = self.trends.get_mut(&group.name) else {
                let trend = LagTrend::new(now, lag);
                self.trends.insert(group.name.clone(), trend);
                continue;
            };
            trend.record(now, lag);
            if trend.is_growing() != group.is_lag_growing {
                changed.push(index);
            }
        }
        for index in changed {
            Arc::make_mut(&mut self.groups)[index].is_lag_growing ^= true;
        }
    }

    fn total_lag(&self) -> u64 {
        let readers = (self.groups.iter()).filter(|group| !self.sources.is_redrive(&group.name));
        sum(readers.map(|group| group.lag))
    }

    fn totals(&self) -> Totals {
        let count = |field: fn(&Topic) -> usize| self.topics.iter().map(field).sum();
        Totals {
            topics: self.topics.len(),
            partitions: count(|topic| topic.partitions),
            offline_partitions: count(|topic| topic.offline_partitions),
            under_min_isr_partitions: count(|topic| topic.under_min_isr_partitions),
            under_replicated_partitions: count(|topic| topic.under_replicated_partitions),
            groups: self.sources.groups.count,
            size_bytes: sum(self.topics.iter().map(|topic| topic.size_bytes)),
            lag: self.total_lag(),
            ..Totals::default()
        }
    }

    /// `voters` is `None` in a stale view.
    fn row(&self, node: &NodeFacts, raft: &RaftStatus, voters: Option<&[&NodeFacts]>) -> Node {
        let state = &self.sources.state;
        let name = NodeName::new(&node.name).ok();
        let broker = name.as_ref().and_then(|name| state.broker_by_name(name));
        let swim = self.coordinator.membership().zip(name.as_ref());
        let swim = swim.and_then(|(swim, name)| swim.state_of(name));
        let swim = swim.map(|state| match state {
            MemberState::Alive => "alive",
            MemberState::Suspect => "suspect",
            MemberState::Dead => "dead",
            MemberState::Left => "left",
        });
        let raft_role = match node.is_voter {
            true if raft.leader == name => "leader",
            true => "voter",
            false if lists(&raft.learners, &node.name) => "learner",
            false => "none",
        };
        let report = node.contact.report();
        let disk = report.and_then(|report| report.disk);
        let expires = report.and_then(|report| report.certificate_expires);
        let traffic = report.and_then(|_| self.history.traffic(&node.name));
        let id = broker.map(|b| b.id);
        Node {
            name: node.name.clone(),
            broker: broker.and_then(|b| u32::try_from(b.id.get()).ok()),
            state: state_word(node).to_owned(),
            raft_role: raft_role.to_owned(),
            swim: swim.map(str::to_owned),
            draining: broker.is_some_and(|b| state.is_draining(b.id)),
            rack: node.rack.clone(),
            cluster_address: node.address.clone(),
            client_address: node.client_address.clone(),
            version: report.map(|report| report.version.clone()),
            replicas: broker.map_or(0, |b| state.replica_count(b.id)),
            leaders: broker.map_or(0, |b| state.leaderships_of(b.id)),
            disk_free_bytes: disk.map(|(free, _)| free.min(MAX_NUMBER)),
            disk_total_bytes: disk.map(|(_, total)| total.min(MAX_NUMBER)),
            certificate_expires_ms: expires.map(|at| at.saturating_mul(1_000).min(MAX_NUMBER)),
            stored_bytes: report
                .and(id)
                .map(|id| self.stored.get(&id).copied().unwrap_or(0)),
            bytes_in_per_second: traffic.map(|(bytes_in, _)| bytes_in.min(MAX_NUMBER)),
            bytes_out_per_second: traffic.map(|(_, bytes_out)| bytes_out.min(MAX_NUMBER)),
            if_lost: voters.map(|voters| self.losses.of_node(voters, &node.name, id)),
            if_rack_lost: voters
                .zip(node.rack.as_ref())
                .map(|(voters, rack)| self.losses.of_rack(voters, rack)),
        }
    }
}

/// The nodes that are up, and that this node's SWIM has not seen as alive for a while.
fn gossip_fault(
    unseen: &mut Lasting<String>,
    now: Duration,
    nodes: &[Node],
) -> Option<FaultReport> {
    let is_unseen = |node: &&Node| node.state == "up" && node.swim.as_deref() != Some("alive");
    let names = nodes.iter().filter(is_unseen).map(|node| node.name.clone());
    let mut names = unseen.update(now, GOSSIP_TIME, names);
    names.arrange_by(|a, b| crate::natural_order(a, b));
    let what = "SWIM does not see every running node as alive";
    let detail = format!("it misses {}", diagnosis::list(&names));
    (!names.is_empty()).then(|| fault(Cause::GossipFailing, Some(Severity::Warning), what, &detail))
}

fn lists(members: &[Member], name: &str) -> bool {
    members.iter().any(|member| member.name.as_str() == name)
}

fn facts(peer: Peer, state: &ClusterState, raft: &RaftStatus) -> NodeFacts {
    let name = NodeName::new(&peer.name).ok();
    let broker = name.and_then(|name| state.broker_by_name(&name));
    let broker = broker.filter(|broker| broker.state != FencedState::Removed);
    NodeFacts {
        is_voter: lists(&raft.voters, &peer.name),
        name: peer.name,
        address: peer.address.to_string(),
        contact: peer.contact,
        broker: broker.map(|broker| broker.state),
        is_drained: broker.is_some_and(|b| {
            let has_lost_all = state.is_draining(b.id) || state.filling().any(|id| id == b.id);
            has_lost_all && state.replica_count(b.id) == 0
        }),
        client_address: broker.map(|broker| broker.info.client_addr.to_string()),
        rack: broker.and_then(|b| b.info.rack.as_ref().map(ToString::to_string)),
    }
}

const fn state_word(node: &NodeFacts) -> &'static str {
    match (&node.contact, node.broker) {
        (Contact::Closed | Contact::Unreachable(_), _) => "down",
        (Contact::Silent, _) => "paused",
        (Contact::WrongSecret | Contact::Rejected(_), _) => "rejected",
        (_, None | Some(FencedState::Removed)) => "joining",
        (_, Some(FencedState::Active)) => "up",
        (_, Some(FencedState::Fenced)) => "fenced",
        (_, Some(FencedState::ShuttingDown)) => "stopping",
    }
}
