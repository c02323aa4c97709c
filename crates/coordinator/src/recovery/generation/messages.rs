//! The request and the response of `GENERATION`.

use rivven_core_types::{Address, Incarnation, LogIndex, NodeName, Term};
use serde::{Deserialize, Serialize};

use crate::recovery::quorum_record::Cohort;

/// The generation of one process's data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Generation {
    /// Drawn at random when the process starts.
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

/// The request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Announcement {
    pub(super) generation: Generation,
    /// The sender's current address. The sender cannot register a new address until the leader
    /// reaches it there.
    pub(super) address: Address,
    /// The sender is in quarantine and asks for the state of the receiver's Raft groups.
    pub(super) is_stale: bool,
    /// Asks the receiver to advance its own generation before it responds. Set by a sender that is
    /// about to stop, or that was contacted by another process with the receiver's name.
    pub(super) asks_to_advance: bool,
}

/// The response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(super) incarnation: Incarnation,
    pub(super) generation: Generation,
    /// The highest generation that the responder has seen of the sender.
    pub(super) seen: Option<Generation>,
    /// For a stale sender, one entry per Raft group in the order of their ids.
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
    /// The leader, which the sender's old membership may not contain.
    pub(super) leader: Option<(NodeName, Address)>,
    /// Set if the responder leads and a quorum has just acknowledged it.
    pub(super) leadership: Option<Leadership>,
}

/// What a leader knows about the sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Leadership {
    pub(super) is_member: bool,
    /// The last entry that the sender has acknowledged as durable.
    pub(super) matched: Option<LogIndex>,
}
