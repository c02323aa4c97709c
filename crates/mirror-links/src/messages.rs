//! The bodies of `MIRROR`. Topics and partitions have their local ids.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use rivven_core_types::{
    Bytes, LeaderEpoch, LogIndex, Offset, PartitionId, RpcError, TopicId, limits, wire,
};
use rivven_mirror::MirrorError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::cuts::{Ends, OfferedCut};
use crate::settings::LinkSettings;
use crate::status::{LinkPlan, LinkStatus};

const VERSION: u8 = 1;
const MAX_BYTES: usize = limits::MAX_RPC_FRAME_BYTES - limits::MAX_RPC_META_BYTES;

/// A field that names the type of a request's response. It takes no bytes.
pub(crate) type Gives<T> = PhantomData<fn() -> T>;

/// A response.
pub(crate) trait Message: Serialize + DeserializeOwned + Send {}

impl<T: Serialize + DeserializeOwned + Send> Message for T {}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Request {
    Probe(LinkSettings, Gives<Probed>),
    Logs(Vec<PartitionId>, Gives<LedLogs>),
    Progress(LogIndex, Gives<NodeProgress>),
    /// The link, and the number of the run.
    Verify((LogIndex, u64), Gives<Verdicts>),
    Coordinator(CoordinatorRequest),
    /// This and the last four of [`CoordinatorRequest`] are sent from metadata level 15 on.
    Ends(Vec<(PartitionId, LeaderEpoch)>, Gives<Ends>),
    /// From metadata level 15 on.
    Gaps(Vec<PartitionId>, Gives<FirstGaps>),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum CoordinatorRequest {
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
pub(crate) struct Reopening {
    pub(crate) topics: Vec<String>,
    pub(crate) groups: Option<Vec<String>>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Probed {
    pub(crate) source_cluster: String,
    pub(crate) free_bytes: Option<u64>,
}

/// The first offset that a tiered log cannot serve, for those that have one.
pub(crate) type FirstGaps = BTreeMap<PartitionId, Offset>;

pub(crate) type LedLogs = BTreeMap<PartitionId, Result<LedLog, String>>;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LedLog {
    pub(crate) leader_epoch: LeaderEpoch,
    pub(crate) start: Offset,
    pub(crate) stable: Offset,
    pub(crate) end: Offset,
    pub(crate) checkpoint: Bytes,
}

/// The progress of the partitions that a node leads.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct NodeProgress {
    pub(crate) topics: BTreeMap<TopicId, TopicProgress>,
    /// The bytes that this process has fetched for the link.
    pub(crate) fetched_bytes: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct TopicProgress {
    pub(crate) copied: u64,
    /// The number of partitions whose lag in offsets is known, and its sum.
    pub(crate) with_lag: u32,
    pub(crate) lag: u64,
    /// The number of partitions whose lag in seconds is known, and its maximum.
    pub(crate) with_age: u32,
    pub(crate) age: u64,
    pub(crate) open_transactions: Vec<u32>,
    /// The partitions that have each error.
    pub(crate) errors: BTreeMap<String, Vec<u32>>,
}

pub(crate) type Verdicts = BTreeMap<PartitionId, Verdict>;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Verdict {
    pub(crate) compared: u64,
    pub(crate) missing: u64,
    pub(crate) complaint: Option<String>,
}

pub(crate) fn encode(message: &impl Serialize) -> Result<Bytes, RpcError> {
    wire::encode(VERSION, message, MAX_BYTES).map_err(|it| RpcError::Malformed(it.to_string()))
}

pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, RpcError> {
    wire::decode(VERSION, body, MAX_BYTES).map_err(|it| RpcError::Malformed(it.to_string()))
}

pub(crate) fn response<T: Message>(
    _: Gives<T>,
    result: Result<T, MirrorError>,
) -> Result<Bytes, RpcError> {
    encode(&result.map_err(|error| error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_are_those_that_releases_read() {
        let status = CoordinatorRequest::Status("a".to_owned(), Gives::default());
        let request = encode(&Request::Coordinator(status)).unwrap();
        assert_eq!(request[..], [1, 4, 2, 1, b'a']);
        let resynced = response(Gives::default(), Ok(Some(3_i64))).unwrap();
        assert_eq!(resynced[..], [1, 0, 1, 6]);
        let failed = response(Gives::<()>::default(), Err(MirrorError::new("b"))).unwrap();
        assert_eq!(failed[..], [1, 1, 1, b'b']);
    }
}
