//! What a node knows about its cluster, as the admin port serves it in JSON.
//!
//! Times are milliseconds since 1970. Topic and group names are chosen by clients: treat them as
//! text. A reader must accept new fields, and new values of `cause`.

#![allow(missing_docs, reason = "the names are those of the documented JSON")]

mod causes;
mod explanation;
mod groups;

pub use causes::Cause;
pub use explanation::Explanation;
pub use groups::{Activity, Group, PartitionLag, QueueCounts, TopicLag};
pub use rivven_cluster::coordinator::bucket::BucketStatus;
pub use rivven_cluster::coordinator::mirroring::{LinkState, LinkStatus};
pub use rivven_cluster::coordinator::{BalancerMove, BalancerStatus, BalancerWait, SlowNode};
use serde::{Deserialize, Serialize};

/// The largest integer that JavaScript represents exactly. No number in the model is larger.
pub(crate) const MAX_NUMBER: u64 = (1 << 53) - 1;

/// The state of the cluster as one node sees it. Its size does not depend on the number of
/// partitions or groups.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Overview {
    /// The node whose view this is.
    pub node: String,
    /// The cluster id; `None` until the node has joined.
    pub cluster: Option<String>,
    /// When the node made this overview.
    pub time_ms: u64,
    pub verdict: Verdict,
    /// Set if the node is not in contact with a quorum. The verdict is then `Unhealthy`.
    pub stale: Option<Staleness>,
    /// The controller; `None` if there is none or the view is stale.
    pub controller: Option<String>,
    pub metadata_level: u32,
    /// Root causes, the most severe first.
    pub findings: Vec<Finding>,
    /// The number of findings left out of `findings`.
    pub more_findings: usize,
    /// Whether there are such findings, and all are about applications.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) omits_only_applications: bool,
    /// What is worth knowing, but does not count for the verdict.
    pub notices: Vec<Finding>,
    pub totals: Totals,
    /// Sorted by name. Removed nodes are left out.
    pub nodes: Vec<Node>,
    pub moves: Moves,
    /// What moves and why. `None` if the controller has not responded, or runs an older version.
    pub balancer: Option<BalancerStatus>,
    /// The mirror links, without their topics. It is empty if the group coordinator has not responded.
    #[serde(default)]
    pub mirrors: Vec<LinkStatus>,
    /// `None` without a bucket, or if the group coordinator has not responded.
    pub bucket: Option<BucketStatus>,
    /// The transaction that has been in progress for longest.
    pub oldest_transaction: Option<Transaction>,
}

/// What to do about an address that only its own node cannot reach.
pub(crate) const BEHIND_NAT: &str = "Nothing, if the node is behind NAT or a port mapping.";

impl Overview {
    /// Turns a finding about unreachable addresses into a notice if the caller reaches them all. The
    /// caller must run on the clients' side of the network.
    pub fn check_from_outside(&mut self, reaches: impl Fn(&str) -> bool) {
        self.demote(|finding| {
            let addresses = &finding.unreachable;
            if addresses.is_empty() || !addresses.iter().all(|address| reaches(address)) {
                return false;
            }
            finding.cause = Cause::AddressUnreachable;
            finding.message = format!(
                "This host reaches {}, but the node that advertises it does not.",
                addresses.join(", ")
            );
            BEHIND_NAT.clone_into(&mut finding.action);
            true
        });
    }

    /// Turns the findings with these causes into notices. Their consequences stay findings.
    pub fn ignore(&mut self, causes: &[Cause]) {
        self.ignore_where(|finding| causes.contains(&finding.cause));
    }

    /// Turns the findings about applications and mirror links into notices, so that the verdict is
    /// that of the brokers alone.
    pub fn ignore_applications(&mut self) {
        if self.omits_only_applications {
            self.more_findings = 0;
        }
        self.ignore_where(Finding::is_about_applications);
    }

    fn ignore_where(&mut self, is_ignored: impl Fn(&Finding) -> bool) {
        let mut orphans = Vec::new();
        for root in &mut self.findings {
            root.consequences.retain(|effect| !is_ignored(effect));
            if is_ignored(root) {
                orphans.append(&mut root.consequences);
            }
        }
        self.findings.append(&mut orphans);
        self.demote(|finding| is_ignored(finding));
    }

    fn demote(&mut self, is_notice: impl FnMut(&mut Finding) -> bool) {
        let known = self.notices.len();
        self.notices.extend(self.findings.extract_if(.., is_notice));
        if self.notices.len() > known && self.stale.is_none() && self.more_findings == 0 {
            self.verdict = Verdict::of(&self.findings);
        }
    }
}

/// The overall health.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Verdict {
    /// There is no finding.
    Healthy,
    /// The findings are warnings: clients are served, but something needs attention.
    Degraded,
    /// A finding is critical: some clients are not served, or this node cannot tell.
    #[default]
    Unhealthy,
}

impl Verdict {
    pub(crate) fn of(findings: &[Finding]) -> Self {
        match findings.iter().map(|finding| finding.severity).min() {
            None => Self::Healthy,
            Some(Severity::Warning) => Self::Degraded,
            Some(Severity::Critical) => Self::Unhealthy,
        }
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Unhealthy => "unhealthy",
        }
    }
}

/// Why a node's metadata may be out of date.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Staleness {
    /// A clause without a full stop, such as "it has no contact with a quorum".
    pub reason: String,
    /// When the view was last current; `None` if it has not been since the process started.
    pub since_ms: Option<u64>,
}

impl Staleness {
    pub const fn new(reason: String, since_ms: Option<u64>) -> Self {
        Self { reason, since_ms }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Severity {
    Critical,
    Warning,
}

impl Severity {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
        }
    }
}

/// What the subjects of a finding are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum SubjectKind {
    Node,
    /// Written as the topic, `-` and the index.
    Partition,
    Group,
    /// Written as [`Transaction::name`].
    Transaction,
    /// A mirror link.
    Link,
}

impl Cause {
    pub const fn subject_kind(self) -> SubjectKind {
        match self {
            Self::PartitionOffline
            | Self::UnderMinIsr
            | Self::UnderReplicated
            | Self::InternalTopicHidden => SubjectKind::Partition,
            Self::ConsumerLagGrowing | Self::OffsetOutOfRange | Self::RecordsArchived => {
                SubjectKind::Group
            }
            Self::TransactionMarkersStuck | Self::TransactionBlocking => SubjectKind::Transaction,
            Self::MirrorStalled
            | Self::MirrorNeedsResync
            | Self::MirrorLeftBehind
            | Self::MirrorBehind => SubjectKind::Link,
            _ => SubjectKind::Node,
        }
    }
}

/// Something that is wrong.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Finding {
    pub cause: Cause,
    pub severity: Severity,
    /// Where: the first few nodes, partitions (`orders-3`), groups or transactions, by the cause.
    pub subjects: Vec<String>,
    /// The number of subjects, including those left out.
    pub count: usize,
    /// What is wrong, in one sentence. It names the subjects.
    pub message: String,
    /// What to do.
    pub action: String,
    /// Findings that follow from this one. They have no consequences of their own.
    #[serde(default)]
    pub consequences: Vec<Self>,
    /// The addresses that nodes cannot connect to, if that is all that is wrong.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<String>,
    /// Whether it reports clients that lack a right, or exceed a quota or a limit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) blames_clients: bool,
}

impl Finding {
    pub(crate) fn spares_brokers(&self) -> bool {
        self.is_about_applications() && self.consequences.iter().all(Self::spares_brokers)
    }

    /// Whether clients or another cluster can cause it while all brokers are well.
    fn is_about_applications(&self) -> bool {
        match self.cause {
            // A critical one is past its timeout, so the brokers should have ended it.
            Cause::TransactionBlocking => self.severity == Severity::Warning,
            Cause::RequestsRefused | Cause::JobFailing => self.blames_clients,
            Cause::BudgetNearlyFull => true,
            cause => matches!(cause.subject_kind(), SubjectKind::Group | SubjectKind::Link),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Totals {
    pub topics: usize,
    pub partitions: usize,
    pub offline_partitions: usize,
    pub under_min_isr_partitions: usize,
    pub under_replicated_partitions: usize,
    pub groups: usize,
    /// The transactions in progress that the coordinator knows.
    pub transactions: usize,
    /// The size of the leaders' logs, which counts each record once.
    pub size_bytes: u64,
    /// The latest sample of the history.
    #[serde(flatten)]
    pub rates: Rates,
    /// The lag of all groups, in records.
    pub lag: u64,
}

/// The throughput of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Rates {
    /// Records committed per second.
    pub records_per_second: f64,
    /// Bytes per second from producers.
    pub bytes_in_per_second: f64,
    /// Bytes per second to consumers.
    pub bytes_out_per_second: f64,
}

/// One point of the plots.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Sample {
    pub time_ms: u64,
    #[serde(flatten)]
    pub rates: Rates,
    /// The lag of all groups, in records.
    pub lag: u64,
}

/// A node. A field is `None` if the node has not reported it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Node {
    pub name: String,
    pub broker: Option<u32>,
    /// One word: `up`, `fenced`, `stopping`, `joining`, `down`, `paused` or `rejected`.
    pub state: String,
    /// `leader`, `voter`, `learner` or `none`. A stale view has no leader.
    pub raft_role: String,
    /// `alive`, `suspect`, `dead` or `left`; `None` if SWIM does not run or know the node.
    pub swim: Option<String>,
    pub draining: bool,
    pub rack: Option<String>,
    pub cluster_address: String,
    pub client_address: Option<String>,
    pub version: Option<String>,
    pub replicas: usize,
    pub leaders: usize,
    pub disk_free_bytes: Option<u64>,
    pub disk_total_bytes: Option<u64>,
    pub certificate_expires_ms: Option<u64>,
    /// The size of its in-sync replicas, as their leaders report it.
    pub stored_bytes: Option<u64>,
    /// What its Kafka port has lately received.
    pub bytes_in_per_second: Option<u64>,
    /// What its Kafka port has lately sent.
    pub bytes_out_per_second: Option<u64>,
    /// What the loss of this node would stop. `None` in a stale view.
    pub if_lost: Option<Loss>,
    /// The same for its whole rack, if it has one.
    pub if_rack_lost: Option<Loss>,
}

/// What would stop if some nodes were lost now, by the present votes and ISRs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Loss {
    /// Whether the other voters that respond would be no majority. All writes with `acks=all` then stop.
    pub ends_quorum: bool,
    /// The number of partitions that take such writes now, and would fall below their min ISR.
    pub partitions: usize,
}

/// The running replica moves.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Moves {
    pub rebalancing: bool,
    /// The number of partitions that are being reassigned.
    pub count: usize,
    /// The first few of them.
    pub running: Vec<Move>,
}

/// The reassignment of one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Move {
    pub topic: String,
    pub partition: u32,
    pub adding: Vec<String>,
    pub removing: Vec<String>,
    /// The size of the leader's log.
    pub size_bytes: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Topic {
    pub name: String,
    pub partitions: usize,
    pub replication_factor: u32,
    pub offline_partitions: usize,
    pub under_min_isr_partitions: usize,
    pub under_replicated_partitions: usize,
    /// The size of the leaders' logs, as far as they have reported it.
    pub size_bytes: u64,
    /// The number of offsets between log start and high watermark, over all partitions.
    pub records: u64,
    pub records_per_second: f64,
}

/// The worst thing that holds for a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum PartitionHealth {
    Healthy,
    UnderReplicated,
    UnderMinIsr,
    Offline,
}

/// A partition. Offsets and size are `None` until a leader has reported them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Partition {
    pub topic: String,
    pub partition: u32,
    pub health: PartitionHealth,
    pub leader: Option<String>,
    pub replicas: Vec<String>,
    pub isr: Vec<String>,
    pub min_isr: usize,
    pub log_start: Option<u64>,
    pub high_watermark: Option<u64>,
    pub size_bytes: Option<u64>,
}

/// How far a transaction has got, by Kafka's names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TransactionState {
    Ongoing,
    /// It is committed, and its markers are being written.
    PrepareCommit,
    /// It is aborted, and its markers are being written.
    PrepareAbort,
    /// Only the leaders of its partitions report it.
    #[default]
    #[serde(other)]
    Unknown,
}

/// A transaction in progress. In the state `Unknown` it has no id, start or timeout.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Transaction {
    pub transactional_id: Option<String>,
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub state: TransactionState,
    pub started_ms: Option<u64>,
    pub age_ms: u64,
    pub timeout_ms: Option<u64>,
    /// The first few of its partitions, beginning with those that wait.
    pub partitions: Vec<TransactionPartition>,
    pub partition_count: usize,
    pub waiting_partitions: usize,
    /// The first few groups whose offsets it may hold.
    pub groups: Vec<String>,
    /// The offsets above the last stable offset, in the partitions whose oldest transaction it is.
    pub held_offsets: u64,
    /// Whether a finding reports it.
    pub is_stuck: bool,
}

impl Transaction {
    /// The transactional id, or else the producer id in words.
    pub fn name(&self) -> String {
        let id = self.transactional_id.clone();
        id.unwrap_or_else(|| format!("producer {}", self.producer_id))
    }

    /// Whether the cluster should have ended it by now.
    pub(crate) fn is_overdue(&self) -> bool {
        self.timeout_ms.is_none_or(|timeout| self.age_ms > timeout)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TransactionPartition {
    pub topic: String,
    pub partition: u32,
    /// Whether the transaction holds its last stable offset, or it cannot take a marker.
    pub is_waiting: bool,
}
