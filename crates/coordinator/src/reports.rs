//! What each node reports about itself, for monitoring: its build, its disk, its certificate, and
//! the offsets and sizes of the partitions that it leads.
//!
//! A node does nothing for this until a [`ReportCollector`] asks. Reports are hints: no protocol
//! depends on them.

pub(crate) mod activity;
mod budgets;
mod collector;
mod evidence;
mod led_logs;
pub(crate) mod messages;
mod remarks;
mod server;
mod transactions;

use std::collections::BTreeMap;
use std::sync::Arc;

use rivven_core_types::{Address, LeaderEpoch, NodeName, Offset, PartitionId, RpcError, TopicId};
use rivven_metadata::LevelRange;
use serde::{Deserialize, Serialize};

pub use activity::GroupActivity;
pub use budgets::{BudgetKind, BudgetReport};
pub use collector::ReportCollector;
pub use evidence::{Blame, ClientEvent, Evidence, FaultReport, ListenerReport, Service};
pub(crate) use server::handle;
pub use transactions::{HeldPartition, TransactionReport, TransactionsReport};

/// What a node says about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeReport {
    /// The version of this crate in the node's build.
    pub version: String,
    /// The metadata levels that the build supports.
    pub levels: LevelRange,
    /// The free and the total bytes of the disk of the logs, if known.
    pub disk: Option<(u64, u64)>,
    /// Whether the disk is so full that the node's leaders refuse records.
    pub is_disk_low: bool,
    /// What is wrong with the node's storage, if anything.
    pub storage_fault: Option<String>,
    /// Why the broker is not active, if it is not.
    pub inactive_reason: Option<String>,
    /// When the node's certificate expires, in seconds since 1970. `None` without TLS.
    pub certificate_expires: Option<u64>,
    /// The first few peers with which the node's latest handshake failed to authenticate.
    pub rejected_peers: Vec<NodeName>,
    /// What the node's program has set with
    /// [`set_client_port_report`](crate::ClusterCoordinator::set_client_port_report).
    pub client_port: ClientPortReport,
    /// What the node's program has set with
    /// [`set_access_report`](crate::ClusterCoordinator::set_access_report). `None` if it has not, or
    /// if its build has no such report.
    // It travels after the other fields, and only to callers that ask for it.
    #[serde(skip)]
    pub access: Option<AccessReport>,
    /// What needs attention in the node's partition logs. An older build reports nothing.
    // It travels after `access`, and only to callers that ask for it.
    #[serde(skip)]
    pub logs: LogRemarks,
    /// What the node's program has set with
    /// [`set_evidence`](crate::ClusterCoordinator::set_evidence). `None` if it has not, or if its
    /// build has no such report.
    // It travels last, and only to callers that ask for it.
    #[serde(skip)]
    pub evidence: Option<Evidence>,
}

impl Default for NodeReport {
    /// The report of a node of this build that has nothing to tell.
    fn default() -> Self {
        Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            levels: LevelRange::SUPPORTED,
            disk: None,
            is_disk_low: false,
            storage_fault: None,
            inactive_reason: None,
            certificate_expires: None,
            rejected_peers: Vec::new(),
            client_port: ClientPortReport::default(),
            access: None,
            logs: LogRemarks::default(),
            evidence: None,
        }
    }
}

/// What needs attention in a node's partition logs. Each text is a clause without a full stop.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct LogRemarks {
    /// Why the log cleaner fails or is behind.
    pub cleaner_fault: Option<String>,
    /// Which replicas have committed records that their leaders lack.
    pub conflicts: Option<String>,
    /// Why logs that the node no longer holds cannot be removed.
    pub removal_fault: Option<String>,
    /// Which logs were set aside, because the metadata does not account for them.
    pub set_aside: Option<String>,
    /// Which copies of truncated records the node keeps.
    pub truncated: Option<String>,
}

impl LogRemarks {
    /// The fields in the order of the wire. A new one goes last.
    fn fields(&mut self) -> [&mut Option<String>; 5] {
        [
            &mut self.cleaner_fault,
            &mut self.conflicts,
            &mut self.removal_fault,
            &mut self.set_aside,
            &mut self.truncated,
        ]
    }
}

/// The state of the port on which a node serves clients. The coordinator does not own that port.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ClientPortReport {
    /// Record bytes received from clients since the process started.
    pub bytes_in: u64,
    /// Record bytes sent to clients since the process started.
    pub bytes_out: u64,
    /// Why the advertised client address does not seem to lead to this node.
    pub address_fault: Option<String>,
}

/// How a node protects the ports of its clients. The coordinator does not own those ports.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AccessReport {
    /// The Kafka listeners that other hosts can use without authentication, as `NAME (ADDRESS)`.
    pub open_listeners: Vec<String>,
    /// The address of the admin port, if other hosts can use it without authentication.
    pub open_admin_port: Option<String>,
    /// What the node does with ACLs, as the value of `access.acls`.
    pub acls: String,
    /// When the first of the certificates that the node shows to clients expires, in seconds since
    /// 1970.
    pub certificate_expires: Option<u64>,
}

/// A partition's log, as its leader last reported it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LogReport {
    /// The epoch of the leader that reported it.
    pub leader_epoch: LeaderEpoch,
    /// The log start offset.
    pub log_start: Offset,
    /// The high watermark.
    pub high_watermark: Offset,
    /// The log end offset.
    pub log_end: Offset,
    /// The size of the log, in bytes.
    pub size_bytes: u64,
    /// The number of transaction markers at the end of the log. An older build reports none.
    // It travels after the changes, and only to callers that ask for it.
    #[serde(skip)]
    pub trailing_markers: u8,
}

/// The committed offsets of the consumer groups.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupsReport {
    /// The groups, sorted by id. Those that do not fit into 4 MiB are left out.
    pub groups: Vec<GroupReport>,
    /// The number of groups, including those left out.
    pub count: usize,
}

/// One consumer group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupReport {
    /// The group id.
    pub id: String,
    /// Kafka's name of the group's state.
    pub state: String,
    /// The number of members.
    pub members: usize,
    /// The committed offsets. For a share group, each is the start offset plus the number of later
    /// records that are finished, so that its distance to the high watermark is the lag.
    pub offsets: Vec<(PartitionId, u64)>,
    /// Whether it is a share group.
    // It travels as a prefix of `state`, which keeps the encoding of consumer groups.
    #[serde(skip)]
    pub is_share_group: bool,
    /// What it has done lately. An older build does not report it.
    // It travels after the changes, and only to callers that ask for it.
    #[serde(skip)]
    pub activity: Option<GroupActivity>,
}

const SHARE_PREFIX: &str = "share:";

/// The outcome of asking one node for its report.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct PeerReport {
    /// The node. `None` for a seed whose name is not configured.
    pub name: Option<NodeName>,
    /// The node's cluster address.
    pub address: Address,
    /// The report. A build without reports causes [`RpcError::UnknownKind`].
    pub outcome: Result<NodeReport, RpcError>,
}

/// The result of [`ReportCollector::collect`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ClusterReport {
    /// Whether this node is in contact with a quorum, so that its metadata is current.
    pub is_current: bool,
    /// Why this node is not in a cluster yet. `None` once it is.
    pub joining: Option<Vec<String>>,
    /// The nodes for which this node waits, because it was restored from a backup.
    pub awaited_by_restore: Vec<NodeName>,
    /// The seeds for which it waits, because they may be nodes that its backup lacks.
    pub seeds_awaited_by_restore: Vec<Address>,
    /// This node and its peers. Until it has joined, its peers are the configured members.
    pub nodes: Vec<PeerReport>,
    /// The latest report of each partition. It is the same `Arc` as before if none has changed.
    pub logs: Arc<BTreeMap<PartitionId, LogReport>>,
    /// By how many records each topic's high watermarks have advanced since the previous call.
    pub new_records: BTreeMap<TopicId, u64>,
    /// The consumer groups. It is the same `Arc` as before if they have not changed.
    pub groups: Arc<GroupsReport>,
    /// The transactions that the nodes have reported in this call.
    pub transactions: TransactionsReport,
    /// How many records the members of each share group hold. A group without any may be missing.
    pub locked_records: BTreeMap<String, u64>,
}
