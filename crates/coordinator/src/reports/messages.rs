//! The messages of `NODE_REPORT`.

use bytes::Bytes;
use rivven_core_types::{PartitionId, RpcError, wire};
use serde::{Deserialize, Serialize};

use super::{AccessReport, GroupsReport, LogReport, NodeReport};
use crate::messages;

/// Maximum number of logs in one response.
pub(super) const MAX_LOGS: usize = 5_000;
/// Maximum size of the groups in one response, in bytes.
pub(super) const MAX_GROUP_BYTES: usize = 4 << 20;
/// Maximum size of a response's body, in bytes.
const MAX_BODY_BYTES: usize = MAX_GROUP_BYTES + (1 << 20);
const BODY_VERSION: u8 = 1;
/// The body of a request whose sender can read an [`AccessReport`]. Older builds ignore the body.
pub(super) const WANTS_ACCESS: &[u8] = &[1];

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

impl ReportReply {
    /// With `wants_access`, the access report follows the other fields. Older builds would refuse
    /// those bytes.
    pub(super) fn encode(&self, wants_access: bool) -> Result<Bytes, RpcError> {
        match &self.node.access {
            Some(access) if wants_access => messages::encode(&(self, access)),
            _ => messages::encode(self),
        }
    }

    pub(crate) fn decode(meta: &[u8]) -> Result<Self, RpcError> {
        let Ok((mut reply, access)) = messages::decode::<(Self, AccessReport)>(meta) else {
            return messages::decode(meta);
        };
        reply.node.access = Some(access);
        Ok(reply)
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_access_report_reaches_only_callers_that_ask_for_it() {
        let without = ReportReply {
            node: NodeReport::default(),
            seen: Cursor::default(),
            has_more: false,
        };
        let mut with = without.clone();
        with.node.access = Some(AccessReport {
            open_listeners: vec!["default (0.0.0.0:9092)".to_owned()],
            ..AccessReport::default()
        });
        let older = messages::encode(&without).unwrap();
        assert_eq!(with.encode(false).unwrap(), older);
        assert_eq!(ReportReply::decode(&older).unwrap(), without);
        let newer = with.encode(true).unwrap();
        assert_eq!(ReportReply::decode(&newer).unwrap(), with);
    }
}
