//! The bodies of `MIRROR`. Topics and partitions have their local ids.

use std::collections::BTreeMap;

use rivven_core_types::{
    BoxFuture, Bytes, LeaderEpoch, LogIndex, Offset, PartitionId, RpcKind, TopicId,
};
use rivven_mirror::MirrorError;
use serde::{Deserialize, Serialize};

use super::cuts::{Ends, OfferedCut};
use super::settings::LinkSettings;
use super::status::{LinkPlan, LinkStatus};
use crate::errands::{self, Answer, Errand, Message};
use crate::peers::Returns;

pub(super) type Serving = BoxFuture<'static, Answer>;

pub(super) type Gives<T> = Returns<Result<T, String>>;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Request {
    Probe(LinkSettings, Gives<Probed>),
    Logs(Vec<PartitionId>, Gives<LedLogs>),
    Progress(LogIndex, Gives<NodeProgress>),
    /// The link, and the number of the run.
    Verify((LogIndex, u64), Gives<Verdicts>),
    Coordinator(CoordinatorRequest),
    /// This and the last four of [`CoordinatorRequest`] are sent from metadata level 15 on.
    Ends(Vec<(PartitionId, LeaderEpoch)>, Gives<Ends>),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum CoordinatorRequest {
    Add {
        name: String,
        settings: LinkSettings,
        is_dry_run: bool,
        to: Gives<LinkPlan>,
    },
    Links(Gives<Vec<LinkStatus>>),
    Status(String, Gives<LinkStatus>),
    Promote(String, Gives<Vec<String>>),
    Resync {
        name: String,
        topic: String,
        partition: u32,
        to: Gives<Option<i64>>,
    },
    PromoteTopics(String, Vec<String>, Gives<Vec<String>>),
    FailOverAtCut(String, Gives<()>),
    Reopen {
        name: String,
        what: Reopening,
        is_dry_run: bool,
        to: Gives<LinkPlan>,
    },
    Cut(Gives<OfferedCut>),
}

/// The patterns of the topics whose promotion is called off, and of the groups that go back with them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Reopening {
    pub(super) topics: Vec<String>,
    pub(super) groups: Option<Vec<String>>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Probed {
    pub(super) source_cluster: String,
    pub(super) free_bytes: Option<u64>,
}

pub(super) type LedLogs = BTreeMap<PartitionId, Result<LedLog, String>>;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct LedLog {
    pub(super) leader_epoch: LeaderEpoch,
    pub(super) start: Offset,
    pub(super) stable: Offset,
    pub(super) end: Offset,
    pub(super) checkpoint: Bytes,
}

/// The progress of the partitions that a node leads.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct NodeProgress {
    pub(super) topics: BTreeMap<TopicId, TopicProgress>,
    /// The bytes that this process has fetched for the link.
    pub(super) fetched_bytes: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct TopicProgress {
    pub(super) copied: u64,
    /// The number of partitions whose lag in offsets is known, and its sum.
    pub(super) with_lag: u32,
    pub(super) lag: u64,
    /// The number of partitions whose lag in seconds is known, and its maximum.
    pub(super) with_age: u32,
    pub(super) age: u64,
    pub(super) open_transactions: Vec<u32>,
    /// The partitions that have each error.
    pub(super) errors: BTreeMap<String, Vec<u32>>,
}

pub(super) type Verdicts = BTreeMap<PartitionId, Verdict>;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Verdict {
    pub(super) compared: u64,
    pub(super) missing: u64,
    pub(super) complaint: Option<String>,
}

impl Errand for Request {
    const KIND: RpcKind = RpcKind::MIRROR;

    fn serve(self, node: crate::ClusterCoordinator) -> Serving {
        super::serve(node, self)
    }
}

pub(super) fn response<T: Message>(to: Gives<T>, result: Result<T, MirrorError>) -> Answer {
    errands::answer(to, &result.map_err(|e| e.to_string()))
}
