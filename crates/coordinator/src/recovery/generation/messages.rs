//! The request and the response of `GENERATION`.

use rivven_core_types::{Address, Bytes, Incarnation, LogIndex, NodeName, RpcKind, Term};
use serde::{Deserialize, Serialize};

use crate::peers::{Codec, Method, decode, encode, frame};
use crate::recovery::forks::History;
use crate::recovery::quorum_record::Cohort;

pub(super) const GENERATION: Method<Announcement, Report> =
    Method::new(RpcKind::GENERATION, ANNOUNCEMENT, REPORT);
/// Earlier releases ignore the body of the request.
const ANNOUNCEMENT: Codec<Announcement> = Codec {
    encode: |sent| {
        let body = sent.history.as_ref().map(encode).transpose()?;
        frame(encode(sent)?, body.unwrap_or_default())
    },
    decode: |frame| {
        let mut sent: Announcement = decode(&frame.meta)?;
        if !frame.body.is_empty() {
            sent.history = Some(decode(&frame.body)?);
        }
        Ok(sent)
    },
};
/// The body is empty, the cohort, or [`Extended`]. Trailing bytes are an error, so no body can be
/// read in two ways.
const REPORT: Codec<Report> = Codec {
    encode: |report| {
        let voters = Vec::from_iter(report.groups.iter().map(|group| &group.voters));
        let body = match (&report.cohort, &report.history) {
            (None, None) => Bytes::new(),
            (Some(cohort), None) => encode(cohort)?,
            (cohort, Some(history)) => {
                encode(&(cohort.clone().unwrap_or_default(), voters, history))?
            }
        };
        frame(encode(report)?, body)
    },
    decode: |frame| {
        let mut report: Report = decode(&frame.meta)?;
        if frame.body.is_empty() {
            return Ok(report);
        }
        let Ok((cohort, voters, history)) = decode::<Extended>(&frame.body) else {
            report.cohort = Some(decode(&frame.body)?);
            return Ok(report);
        };
        report.cohort = Some(cohort);
        report.history = Some(history);
        for (group, voters) in report.groups.iter_mut().zip(voters) {
            group.voters = voters;
        }
        Ok(report)
    },
};

/// The body of the response to a request that has a body. The names are each Raft group's voters.
type Extended = (Cohort, Vec<Vec<NodeName>>, History);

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
    /// Sent in the body of the request, and `None` from an earlier release.
    #[serde(skip)]
    pub(super) history: Option<History>,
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
    /// Set if the request has one, and sent in the body of the response.
    #[serde(skip)]
    pub(super) history: Option<History>,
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
    /// The voters according to the responder's log. Sent in the body of the response, and empty
    /// between nodes of which one runs an earlier release.
    #[serde(skip)]
    pub(super) voters: Vec<NodeName>,
}

/// What a Raft leader knows about the node that sent the `GENERATION` request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Leadership {
    pub(super) is_member: bool,
    /// The last log entry that the requesting node has acknowledged as durable.
    pub(super) matched: Option<LogIndex>,
}

#[cfg(test)]
mod tests {
    use super::*;

    const GENERATION_ONE: Generation = Generation {
        process: 1,
        at_start: 1,
        current: 1,
    };

    #[test]
    fn an_earlier_release_reads_the_request_and_sends_no_history() {
        let sent = Announcement {
            generation: GENERATION_ONE,
            address: "host:1".parse().unwrap(),
            is_stale: true,
            asks_to_advance: false,
            history: Some(History::default()),
        };
        let frame = (ANNOUNCEMENT.encode)(&sent).unwrap();
        assert_eq!((ANNOUNCEMENT.decode)(&frame).unwrap(), sent);

        let earlier = Codec::<Announcement>::META;
        let frame = (earlier.encode)(&(earlier.decode)(&frame).unwrap()).unwrap();
        assert_eq!((ANNOUNCEMENT.decode)(&frame).unwrap().history, None);
    }

    #[test]
    fn without_a_history_the_body_is_that_of_earlier_releases() {
        for voters in [vec![], vec![NodeName::new("a").unwrap()]] {
            let is_extended = !voters.is_empty();
            let report = Report {
                incarnation: Incarnation::from_bytes([1; 16]),
                generation: GENERATION_ONE,
                seen: None,
                groups: vec![GroupReport {
                    term: Term::new(1),
                    last_log: None,
                    leader: None,
                    leadership: None,
                    voters,
                }],
                cohort: Some(Cohort::default()),
                history: is_extended.then(History::default),
            };
            let frame = (REPORT.encode)(&report).unwrap();
            assert_eq!((REPORT.decode)(&frame).unwrap(), report);
            assert_eq!(decode::<Cohort>(&frame.body).is_err(), is_extended);
        }
    }
}
