//! The request and the response of `GENERATION`.

use rivven_core_types::{Address, Incarnation, LogIndex, NodeName, RpcKind, Term};
use serde::{Deserialize, Serialize};

use crate::peers::{Codec, Method, decode, encode, frame};
use crate::recovery::quorum_record::Cohort;

pub(super) const GENERATION: Method<Announcement, Report> =
    Method::new(RpcKind::GENERATION, Codec::META, REPORT);
const REPORT: Codec<Report> = Codec {
    encode: |report| {
        let cohort = report.cohort.as_ref().map(encode).transpose()?;
        frame(encode(report)?, cohort.unwrap_or_default())
    },
    decode: |frame| {
        let mut report: Report = decode(&frame.meta)?;
        if !frame.body.is_empty() {
            report.cohort = Some(decode(&frame.body)?);
        }
        Ok(report)
    },
};

/// One process's view of its generation: a counter in the data directory that only grows, so that
/// peers can recognize an older copy of the directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Generation {
    /// Identifies the process. Drawn at random when it starts.
    pub(super) process: u64,
    /// The generation that the process read from disk at its start.
    pub(super) at_start: u64,
    /// The highest generation that the process has made durable.
    pub(super) current: u64,
}

impl Generation {
    /// Whether another process has advanced the data directory beyond the generation at which this
    /// one started.
    pub(super) const fn is_older_copy_than(self, seen: Self) -> bool {
        self.process != seen.process && self.at_start < seen.current
    }

    pub(super) const fn has_advanced(self) -> bool {
        self.current > self.at_start
    }
}

/// The `GENERATION` request: announces the sender's generation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Announcement {
    pub(super) generation: Generation,
    /// The sender's current address. The sender cannot register a new address until the leader
    /// reaches it there.
    pub(super) address: Address,
    /// Whether the sender must catch up before it may campaign (quarantine), and so asks for the
    /// state of the receiver's Raft groups.
    pub(super) is_stale: bool,
    /// Asks the receiver to advance its own generation before it responds. Set by a sender that is
    /// about to stop, or that was contacted by another process with the receiver's name.
    pub(super) asks_to_advance: bool,
}

/// The response to `GENERATION`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(super) incarnation: Incarnation,
    pub(super) generation: Generation,
    /// The highest generation that the responder has seen of the sender.
    pub(super) seen: Option<Generation>,
    /// One entry per Raft group, in the order of their ids. Empty unless the request set
    /// `is_stale`. It ends before the first group that does not run.
    pub(super) groups: Vec<GroupReport>,
    /// The responder's last recovery from a lost quorum. Set together with `groups`, and sent in
    /// the body of the response.
    #[serde(skip)]
    pub(super) cohort: Option<Cohort>,
}

/// The responder's view of one Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupReport {
    pub(super) term: Term,
    pub(super) last_log: Option<(Term, LogIndex)>,
    /// The Raft leader and its address, which the outdated membership of the requesting node may
    /// not contain.
    pub(super) leader: Option<(NodeName, Address)>,
    /// Set if the responder leads and a quorum has just acknowledged it.
    pub(super) leadership: Option<Leadership>,
}

/// What a Raft leader knows about the node that sent the `GENERATION` request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Leadership {
    pub(super) is_member: bool,
    /// The last log entry that the requesting node has acknowledged as durable.
    pub(super) matched: Option<LogIndex>,
}
