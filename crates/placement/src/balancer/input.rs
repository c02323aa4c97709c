//! What the balancer is told.

use std::time::Duration;

use rivven_core_types::{BrokerId, MoveReason, PartitionId, RackId};

use crate::{Limits, RackMode};

/// The state of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Cluster {
    /// The nodes, each once.
    pub nodes: Vec<Node>,
    /// The partitions, each once. One with a replica on an unlisted node is left alone.
    pub partitions: Vec<Partition>,
    /// The running copies, whoever has started them.
    pub transfers: Vec<Transfer>,
    /// Whether the nodes run different versions. Only repairs run then, and with [`Rules::Second`] relief.
    pub is_upgrading: bool,
    /// Whether an operator's drain or rebalance is in progress. Only repairs and relief run then.
    pub is_operator_at_work: bool,
    /// Whether the balancer's copies are held on purpose, so that they do not count as stalled.
    pub is_paused: bool,
    /// What you have stored of [`super::Proposal::absences`], with the times as of now.
    pub absences: Vec<Absence>,
}

/// A replica that is out of sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Absence {
    /// The partition.
    pub partition: PartitionId,
    /// The replica's node.
    pub node: BrokerId,
    /// How long it has been out of sync.
    pub time: Duration,
}

impl Absence {
    /// Describes such a replica.
    pub const fn new(partition: PartitionId, node: BrokerId, time: Duration) -> Self {
        Self {
            partition,
            node,
            time,
        }
    }
}

impl Cluster {
    /// Describes a cluster in which nothing moves.
    pub fn new(
        nodes: impl IntoIterator<Item = Node>,
        partitions: impl IntoIterator<Item = Partition>,
    ) -> Self {
        Self {
            nodes: nodes.into_iter().collect(),
            partitions: partitions.into_iter().collect(),
            ..Self::default()
        }
    }
}

/// A node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Node {
    /// The node's id.
    pub id: BrokerId,
    /// The node's failure domain. The nodes without one count as one rack.
    pub rack: Option<RackId>,
    /// The node's relative capacity. A node of weight 0 gets no replicas.
    pub weight: u32,
    /// Whether the node can be used.
    pub condition: Condition,
    /// The node's disk. `None` means that space is no concern.
    pub disk: Option<Disk>,
    /// Whether the node is kept out of sync on purpose, because it is slow. While it runs, its replicas
    /// are not repaired.
    pub is_demoted: bool,
    /// Whether an operator has announced work on the node. With [`Rules::Second`], its replicas are not repaired
    /// meanwhile. Give it [`Condition::Unfit`] while it runs, so that it takes nothing.
    pub is_in_maintenance: bool,
}

impl Node {
    /// Describes a node that is up, with weight 100, no rack and no limit on space.
    pub const fn new(id: BrokerId) -> Self {
        Self {
            id,
            rack: None,
            weight: 100,
            condition: Condition::Up,
            disk: None,
            is_demoted: false,
            is_in_maintenance: false,
        }
    }
}

/// Whether a node can be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Condition {
    /// It gives and takes replicas.
    Up,
    /// It runs, but takes no replicas for now. It may be slow, or its reports may be late.
    Unfit,
    /// An operator moves its replicas away, so the balancer leaves them alone.
    Draining,
    /// It does not run. It counts as lost after [`Settings::repair_delay`].
    Down,
}

/// The space of a node, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Disk {
    /// The space in use, including what running copies have written.
    pub used: u64,
    /// The size.
    pub capacity: u64,
}

impl Disk {
    /// The use in percent that no copy may exceed.
    pub const HARD_LIMIT_PERCENT: u64 = 90;

    /// Describes a disk.
    pub const fn new(used: u64, capacity: u64) -> Self {
        Self { used, capacity }
    }

    /// The bytes that would be above `percent` of the capacity with `more` bytes in use.
    pub fn excess(self, more: u64, percent: u64) -> u64 {
        // Dividing 128 bits would be most of the time of a plan for full disks.
        let (hundreds, rest) = (self.capacity / 100, self.capacity % 100);
        let limit =
            (hundreds.saturating_mul(percent)).saturating_add(rest.saturating_mul(percent) / 100);
        self.used.saturating_add(more).saturating_sub(limit)
    }
}

/// A partition, or any other replicated shard.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Partition {
    /// The partition's id.
    pub id: PartitionId,
    /// The replicas once the running copies are complete. The first is the leader.
    pub replicas: Vec<BrokerId>,
    /// The nodes that have a complete copy now.
    pub in_sync: Vec<BrokerId>,
    /// How many complete copies the partition needs to take writes.
    pub min_in_sync: usize,
    /// The size of one replica, if it is known.
    pub bytes: Option<u64>,
    /// The smoothed bytes per second that clients write.
    pub rate_in: u64,
    /// The smoothed bytes per second that clients read from the leader.
    pub rate_out: u64,
    /// Whether the balancer must leave the partition alone.
    pub is_pinned: bool,
}

impl Partition {
    /// Describes an idle partition whose replicas are all in sync, and that needs one of them.
    pub fn new(id: PartitionId, replicas: impl Into<Vec<BrokerId>>, bytes: u64) -> Self {
        let replicas = replicas.into();
        Self {
            id,
            in_sync: replicas.clone(),
            replicas,
            min_in_sync: 1,
            bytes: Some(bytes),
            rate_in: 0,
            rate_out: 0,
            is_pinned: false,
        }
    }
}

/// A running copy of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Transfer {
    /// The partition. Its [`Partition::replicas`] have `to` in place of `from`.
    pub partition: PartitionId,
    /// The node that loses its replica, unless the partition gains one.
    pub from: Option<BrokerId>,
    /// The node that receives the replica.
    pub to: BrokerId,
    /// Why the copy runs. `None` if an operator has chosen it, so that it is never cancelled.
    pub reason: Option<MoveReason>,
    /// The bytes that remain to be copied.
    pub bytes_left: u64,
}

impl Transfer {
    /// Describes a copy.
    pub const fn new(
        partition: PartitionId,
        from: Option<BrokerId>,
        to: BrokerId,
        reason: Option<MoveReason>,
        bytes_left: u64,
    ) -> Self {
        Self {
            partition,
            from,
            to,
            reason,
            bytes_left,
        }
    }
}

/// A version of the policy. Each keeps its results.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rules {
    /// Repairs only the nodes that stay down. Nothing else runs while any partition lacks its minimum of
    /// copies, or any node restarts. Shares ignore racks and topics.
    First,
    /// Judges each move by its partition and its nodes, and explains each goal that is not met.
    /// Recommended.
    Second,
}

/// When and how far the balancer acts.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Settings {
    /// The version of the policy. Default: [`Rules::First`].
    pub rules: Rules,
    /// How long a replica must be out of sync before it is rebuilt. With [`Rules::First`], its node must
    /// be down for that long. Default: 15 minutes.
    pub repair_delay: Duration,
    /// How long a node must be up and short of its share before it is filled. Racks are restored on
    /// nodes that have been up as long. Default: 5 minutes.
    pub fill_delay: Duration,
    /// The fewest bytes that a node with replicas must lack to be filled. Default: 64 MiB.
    pub fill_min_bytes: u64,
    /// How long a node must stay hot before leaders move away. Default: 10 minutes.
    pub hot_delay: Duration,
    /// The fewest bytes per second by which a hot node exceeds its share. Default: 256 KiB.
    pub hot_min_rate: u64,
    /// How long a partition stays after a move for balance. Default: 1 hour.
    pub rest: Duration,
    /// The use of a disk above which it is relieved, in percent. Default: 80.
    pub disk_limit_percent: u64,
    /// The bytes per second at which a node copies. The growth of a partition during its copy follows
    /// from it. Default: 50 MiB.
    pub copy_rate: u64,
    /// How strictly replicas are spread over racks. Default: [`RackMode::Prefer`].
    pub rack_mode: RackMode,
    /// Maximum number of replicas on one node. Default: 0, which means no limit.
    pub max_partitions_per_node: u32,
    /// The limits on concurrent moves.
    pub limits: Limits,
    /// For [`super::Triage`]: the time of a sync from which a disk can be slow. Default: 250 ms.
    pub slow_sync: Duration,
    /// For [`super::Triage`]: the same for a round trip, and for the wait for a CPU. Default: 150 ms.
    pub slow_round_trip: Duration,
    /// For [`super::Triage`]: how long a slow node must be fast before it returns. The time doubles
    /// with each relapse, up to 64 times this value. Default: 15 s.
    pub slow_recovery: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            rules: Rules::First,
            repair_delay: Duration::from_secs(15 * 60),
            fill_delay: Duration::from_secs(5 * 60),
            fill_min_bytes: 64 << 20,
            hot_delay: Duration::from_secs(10 * 60),
            hot_min_rate: 256 << 10,
            rest: Duration::from_secs(60 * 60),
            disk_limit_percent: 80,
            copy_rate: 50 << 20,
            rack_mode: RackMode::Prefer,
            max_partitions_per_node: 0,
            limits: Limits::default(),
            slow_sync: Duration::from_millis(250),
            slow_round_trip: Duration::from_millis(150),
            slow_recovery: Duration::from_secs(15),
        }
    }
}
