//! The messages of `NODE_REPORT`.

use bytes::Bytes;
use rivven_core_types::{PartitionId, RpcError, RpcKind, wire};
use serde::{Deserialize, Serialize};

use super::{
    AccessReport, Evidence, GroupActivity, GroupsReport, LogReport, NodeReport, TransactionsReport,
};
use crate::peers;
use crate::peers::{Codec, Method};

/// Maximum number of logs in one response.
pub(super) const MAX_LOGS: usize = 5_000;
/// Maximum size of the groups in one response, in bytes.
pub(super) const MAX_GROUP_BYTES: usize = 4 << 20;
/// Maximum size of the locks in one response, in bytes.
pub(super) const MAX_LOCK_BYTES: usize = 256 << 10;
/// Maximum size of a response's body, in bytes.
const MAX_BODY_BYTES: usize = MAX_GROUP_BYTES + MAX_LOCK_BYTES + (1 << 20);
const BODY_VERSION: u8 = 1;
/// The version of a body in which a [`TransactionsReport`] follows the changes.
const WITH_TRANSACTIONS: u8 = 2;
/// The version of a body in which [`Details`] follow those two.
const WITH_DETAILS: u8 = 3;
/// The trailing markers of each log in the changes, the activity of each group, and the locks.
type Details = (Vec<u8>, Vec<Option<GroupActivity>>, Vec<(String, u64)>);
/// The body of a request says which later parts of a report its sender can read: the first byte
/// stands for the [`AccessReport`], the second for the [`LogRemarks`](super::LogRemarks), the
/// third for the [`Evidence`]. The hash of the sender's settings may follow, and then a byte for the
/// [`TransactionsReport`] and one for the [`Details`]. A build ignores the bytes that it does not know.
const WANTS_ALL: &[u8] = &[1, 1, 1];
/// The byte that announces the remarks where an access report could stand. No access report starts
/// with this byte, which would be its number of open listeners.
const REMARKS_FOLLOW: u8 = 127;

/// The body of a request for all parts. The response leaves out settings that have this hash.
pub(super) fn wants_all(settings: [u8; 8]) -> Bytes {
    [WANTS_ALL, &settings, &[1, 1]].concat().into()
}

pub(super) fn wants_transactions(wants: &[u8]) -> bool {
    wants.get(WANTS_ALL.len() + size_of::<u64>()) == Some(&1)
}

pub(super) fn wants_details(wants: &[u8]) -> bool {
    wants.get(WANTS_ALL.len() + size_of::<u64>() + 1) == Some(&1)
}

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

/// The handler encodes the response itself, with the parts that the request's body names.
pub(super) const NODE_REPORT: Method<(ReportRequest, Bytes), (ReportReply, Bytes)> = Method::new(
    RpcKind::NODE_REPORT,
    Codec::WITH_BODY,
    Codec {
        decode: |frame| Ok((ReportReply::decode(&frame.meta)?, frame.body.clone())),
        ..Codec::WITH_BODY
    },
);

impl ReportReply {
    /// The parts that `wants` names follow the other fields. Older builds would refuse those bytes.
    pub(super) fn encode(&self, wants: &[u8]) -> Result<Bytes, RpcError> {
        match (wants, &self.node.access) {
            ([1, 1, more @ ..], access) => {
                let remarks = self.node.logs.clone().fields().map(Option::take);
                let older = (self, REMARKS_FOLLOW, access, remarks.as_slice());
                let ([1, hash @ ..], Some(mut evidence)) = (more, self.node.evidence.clone())
                else {
                    return peers::encode(&older);
                };
                if hash.starts_with(&evidence.settings_hash()) {
                    evidence.settings.clear();
                }
                // Leave the evidence out if the report is too long with it. A failed response would
                // make the node look like another build.
                peers::encode(&(older, evidence)).or_else(|_| peers::encode(&older))
            }
            ([1, ..], Some(access)) => peers::encode(&(self, access)),
            _ => peers::encode(self),
        }
    }

    pub(crate) fn decode(meta: &[u8]) -> Result<Self, RpcError> {
        type Remarked = (ReportReply, u8, Option<AccessReport>, Vec<Option<String>>);
        let decoded = match peers::decode::<(Remarked, Evidence)>(meta) {
            Ok((older, evidence)) => Ok((older, Some(evidence))),
            Err(_) => peers::decode::<Remarked>(meta).map(|older| (older, None)),
        };
        if let Ok(((mut reply, REMARKS_FOLLOW, access, remarks), evidence)) = decoded {
            (reply.node.access, reply.node.evidence) = (access, evidence);
            for (field, remark) in reply.node.logs.fields().into_iter().zip(remarks) {
                *field = remark;
            }
            return Ok(reply);
        }
        let Ok((mut reply, access)) = peers::decode::<(Self, AccessReport)>(meta) else {
            return peers::decode(meta);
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
    /// How many records each share group has locked at this node.
    #[serde(skip)]
    pub(crate) locked: Vec<(String, u64)>,
}

impl Changes {
    pub(crate) fn encode(&self) -> Result<Bytes, RpcError> {
        if *self == Self::default() {
            return Ok(Bytes::new());
        }
        wire::encode(BODY_VERSION, self, MAX_BODY_BYTES)
            .map_err(|e| RpcError::Malformed(e.to_string()))
    }

    /// Without transactions, the body is the one that older builds read.
    pub(super) fn encode_with(&self, transactions: &TransactionsReport) -> Result<Bytes, RpcError> {
        if *transactions == TransactionsReport::default() {
            return self.encode();
        }
        wire::encode(WITH_TRANSACTIONS, &(self, transactions), MAX_BODY_BYTES)
            .map_err(|e| RpcError::Malformed(e.to_string()))
    }

    pub(super) fn encode_with_details(
        &self,
        transactions: &TransactionsReport,
    ) -> Result<Bytes, RpcError> {
        if *self == Self::default() {
            return self.encode_with(transactions);
        }
        let groups = self.groups.iter().flat_map(|(_, report)| &report.groups);
        let details: Details = (
            self.logs.iter().map(|(_, l)| l.trailing_markers).collect(),
            groups.map(|group| group.activity).collect(),
            self.locked.clone(),
        );
        wire::encode(WITH_DETAILS, &(self, transactions, details), MAX_BODY_BYTES)
            .map_err(|e| RpcError::Malformed(e.to_string()))
    }

    fn with_details(mut self, (markers, activities, locked): Details) -> Self {
        self.locked = locked;
        for ((_, log), markers) in self.logs.iter_mut().zip(markers) {
            log.trailing_markers = markers;
        }
        let groups = self.groups.iter_mut().flat_map(|(_, all)| &mut all.groups);
        for (group, activity) in groups.zip(activities) {
            group.activity = activity;
        }
        self
    }

    pub(crate) fn decode(body: &[u8]) -> Result<(Self, TransactionsReport), RpcError> {
        let alone = |changes| (changes, TransactionsReport::default());
        let decoded = match body.first() {
            None => Ok(alone(Self::default())),
            Some(&WITH_TRANSACTIONS) => wire::decode(WITH_TRANSACTIONS, body, MAX_BODY_BYTES),
            Some(&WITH_DETAILS) => wire::decode(WITH_DETAILS, body, MAX_BODY_BYTES).map(
                |(changes, transactions, details)| {
                    (Self::with_details(changes, details), transactions)
                },
            ),
            Some(_) => wire::decode(BODY_VERSION, body, MAX_BODY_BYTES).map(alone),
        };
        decoded.map_err(|e| RpcError::Malformed(e.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_request_of_an_older_build_asks_for_transactions() {
        let wants = wants_all([1; 8]);
        assert!(wants_transactions(&wants) && wants_details(&wants));
        let third = &wants[..wants.len() - 1];
        assert!(wants_transactions(third) && !wants_details(third));
        assert!((0..third.len()).all(|length| !wants_transactions(&wants[..length])));
    }

    #[test]
    fn the_activity_of_a_group_reaches_only_callers_that_ask_for_it() {
        let report = |activity| {
            let group = super::super::GroupReport {
                id: "g".to_owned(),
                state: "Empty".to_owned(),
                members: 0,
                offsets: Vec::new(),
                is_share_group: false,
                activity,
            };
            let (groups, count) = (vec![group], 1);
            Changes {
                groups: Some((7, GroupsReport { groups, count })),
                ..Changes::default()
            }
        };
        let (with, none) = (report(Some(Default::default())), Default::default());
        let received = |body: Result<Bytes, _>| Changes::decode(&body.unwrap()).unwrap().0;
        assert_eq!(received(with.encode_with_details(&none)), with);
        assert_eq!(received(with.encode_with(&none)), report(None));
    }

    #[test]
    fn the_later_parts_of_a_report_reach_only_callers_that_ask_for_them() {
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
        let mut all = with.clone();
        all.node.logs.set_aside = Some("t-0".to_owned());
        let older = peers::encode(&without).unwrap();
        assert_eq!(all.encode(&[]).unwrap(), older);
        let access = peers::encode(&(&with, with.node.access.as_ref().unwrap()));
        assert_eq!(all.encode(&[1]).unwrap(), access.unwrap());
        for (wants, expected) in [(&[][..], &without), (&[1], &with), (WANTS_ALL, &all)] {
            let decoded = ReportReply::decode(&all.encode(wants).unwrap());
            assert_eq!(&decoded.unwrap(), expected);
        }
    }

    #[test]
    fn evidence_reaches_only_callers_that_ask_and_equal_settings_stay_at_home() {
        let mut reply = ReportReply {
            node: NodeReport::default(),
            seen: Cursor::default(),
            has_more: false,
        };
        let older = reply.encode(&[1, 1]).unwrap();
        let evidence = Evidence {
            settings: vec![("raft.voters".to_owned(), "3".to_owned())],
            ..Evidence::default()
        };
        reply.node.evidence = Some(evidence.clone());
        assert_eq!(reply.encode(&[1, 1]).unwrap(), older);
        let received = |hash: [u8; 8]| {
            let encoded = reply.encode(&wants_all(hash)).unwrap();
            ReportReply::decode(&encoded).unwrap().node.evidence
        };
        assert_eq!(
            received(evidence.settings_hash()),
            Some(Evidence::default())
        );
        assert_eq!(received([0; 8]), Some(evidence));
    }
}
