//! The messages of `NODE_REPORT`.

use bytes::Bytes;
use rivven_core_types::{PartitionId, RpcError, wire};
use serde::{Deserialize, Serialize};

use super::{GroupsReport, LogReport, NodeReport};

/// Maximum number of logs in one response.
pub(super) const MAX_LOGS: usize = 5_000;
/// Maximum size of the groups in one response, in bytes.
pub(super) const MAX_GROUP_BYTES: usize = 4 << 20;
/// Maximum size of a response's body, in bytes.
const MAX_BODY_BYTES: usize = MAX_GROUP_BYTES + (1 << 20);
const BODY_VERSION: u8 = 1;

/// How much of a node's sequence of log changes the caller has seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// Identifies the start of the process that numbered the changes.
    pub(crate) boot_id: u64,
    pub(crate) change: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReportRequest {
    pub(crate) seen: Cursor,
    /// Asks for the groups, unless their state still has this hash.
    pub(crate) groups_unless: Option<u64>,
}

/// The message of a response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReportReply {
    pub(crate) node: NodeReport,
    /// The cursor for the next request.
    pub(crate) seen: Cursor,
    /// Whether more logs have changed than the body holds.
    pub(crate) has_more: bool,
}

/// The body of a response. It takes no bytes if nothing has changed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Changes {
    pub(crate) logs: Vec<(PartitionId, LogReport)>,
    /// The groups, with the hash of their state.
    pub(crate) groups: Option<(u64, GroupsReport)>,
}

impl Changes {
    pub(crate) fn encode(&self) -> Result<Bytes, RpcError> {
        if *self == Self::default() {
            return Ok(Bytes::new());
        }
        wire::encode(BODY_VERSION, self, MAX_BODY_BYTES)
            .map_err(|e| RpcError::Malformed(e.to_string()))
    }

    pub(crate) fn decode(body: &[u8]) -> Result<Self, RpcError> {
        if body.is_empty() {
            return Ok(Self::default());
        }
        wire::decode(BODY_VERSION, body, MAX_BODY_BYTES)
            .map_err(|e| RpcError::Malformed(e.to_string()))
    }
}
