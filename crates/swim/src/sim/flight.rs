//! Datagrams in flight, ordered by arrival time.

use bytes::Bytes;

/// What the network did to a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// The datagram arrives at most once.
    Only,
    /// The datagram is duplicated. All copies have the same `sent` number.
    OneOfSeveral,
    /// The datagram is corrupted.
    Corrupt,
}

/// A datagram in flight.
pub(super) struct Flight {
    pub(super) at: u64,
    /// Breaks ties between equal arrival times.
    pub(super) number: u64,
    /// Identifies the original datagram.
    pub(super) sent: u64,
    pub(super) from: u32,
    pub(super) to: u32,
    pub(super) payload: Bytes,
    pub(super) kind: Kind,
}

impl PartialEq for Flight {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.number) == (other.at, other.number)
    }
}

impl Eq for Flight {}

impl PartialOrd for Flight {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Flight {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}
