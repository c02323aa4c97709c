//! The measurements that `BALANCER` carries.

use std::time::Duration;

use rivven_core_types::{BrokerId, NodeEpoch, PartitionId};
use serde::{Deserialize, Serialize};

/// Maximum number of led partitions in one report. With [`MAX_COPIES`], it keeps a message within the
/// 64 KiB of a request's header.
pub(crate) const MAX_LED: usize = 800;

/// Maximum number of replicas that a node copies at once, and of partitions in a `Sizes` request.
pub(crate) const MAX_COPIES: usize = 400;

/// What a node has measured.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) broker: BrokerId,
    pub(crate) node_epoch: NodeEpoch,
    pub(crate) version: String,
    /// The bytes in use and the capacity, if they are known.
    pub(crate) disk: Option<(u64, u64)>,
    /// The size of all its logs.
    pub(crate) log_bytes: u64,
    pub(crate) sync: Option<Duration>,
    pub(crate) cpu_wait: Option<Duration>,
    pub(crate) round_trips: Vec<(BrokerId, Duration)>,
    pub(crate) copies: Vec<Progress>,
    /// The bytes per second by which its copies have lately gained on their leaders.
    pub(crate) copy_rate: u64,
    /// Some of the partitions that it leads. Further reports carry the rest.
    pub(crate) led: Vec<(PartitionId, Usage)>,
}

/// The size of a partition, and its clients' bytes per second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Usage {
    pub(crate) bytes: u64,
    pub(crate) rate_in: u64,
    pub(crate) rate_out: u64,
}

/// How far a node has copied a new replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub(crate) partition: PartitionId,
    pub(crate) copied: u64,
    /// The bytes that the disk lacks for it. The copy waits unless this is 0.
    pub(crate) missing: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sizes {
    /// In the order of the request; `None` if the node has not opened that log.
    pub(crate) usages: Vec<Option<Usage>>,
    /// Whether the node's in-sync followers have lately been slow to confirm its appends.
    pub(crate) followers_lag: bool,
}
