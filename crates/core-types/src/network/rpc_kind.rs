//! The kinds of requests between peers, with their numbers and names.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The method that a request calls. The numbers are part of the wire protocol and must never
/// change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RpcKind(pub u16);

/// The high byte of the kinds of [`RpcKind::replayable`].
const REPLAYABLE: u8 = 0xE7;
/// The high byte of the kinds of [`RpcKind::streamed`].
const STREAMED: u8 = 0xE8;

macro_rules! rpc_kinds {
    ($($(#[$doc:meta])* $name:ident = $number:literal, $label:literal;)*) => {
        impl RpcKind {
            $($(#[$doc])* pub const $name: Self = Self($number);)*

            /// A stable lower-case name, for metrics and logs.
            pub const fn name(self) -> &'static str {
                match self.0 {
                    $($number => $label,)*
                    _ => other_kind_name(self),
                }
            }
        }
    };
}

rpc_kinds! {
    /// Raft AppendEntries.
    RAFT_APPEND = 0x0101, "raft_append";
    /// Raft RequestVote.
    RAFT_VOTE = 0x0102, "raft_vote";
    /// Raft pre-vote (Ongaro's thesis, section 9.6).
    RAFT_PRE_VOTE = 0x0103, "raft_pre_vote";
    /// Raft InstallSnapshot.
    RAFT_SNAPSHOT = 0x0104, "raft_snapshot";
    /// Raft leadership transfer.
    RAFT_TRANSFER = 0x0105, "raft_transfer";
    /// A follower asks the leader for the index that it must have applied before it serves a
    /// linearizable read (Ongaro's thesis, section 6.4).
    RAFT_READ_INDEX = 0x0106, "raft_read_index";
    /// A follower keeps a call to its leader open, to detect immediately when the leader's process
    /// exits.
    RAFT_WATCH_LEADER = 0x0107, "raft_watch_leader";
    /// A member of a Raft group forwards a proposal to the group's leader.
    RAFT_PROPOSE = 0x0108, "raft_propose";
    /// The initial members of a Raft group exchange their identities to form the group.
    RAFT_BOOTSTRAP = 0x0109, "raft_bootstrap";
    /// A member of a Raft group compares the digest of its history with another member's.
    RAFT_HISTORY = 0x010A, "raft_history";
    /// A node renews the leadership of all its idle Raft groups at one peer, in place of their
    /// heartbeats.
    RAFT_REST = 0x010B, "raft_rest";
    /// A follower with a higher election priority asks its leader for the leadership.
    RAFT_CLAIM = 0x010C, "raft_claim";
    /// The leader of a Raft group compares the digests of the members' states.
    RAFT_STATE = 0x010D, "raft_state";
    /// A host of many Raft groups asks another about its replicas.
    RAFT_HOST = 0x010E, "raft_host";
    /// A follower's fetch of records from a partition leader.
    REPLICA_FETCH = 0x0201, "replica_fetch";
    /// In replication with a fixed leader and no controller, a follower reports its replica state
    /// to the leader and learns the leader epoch.
    REPLICA_STATE = 0x0202, "replica_state";
    /// A replica registers with the static controller (a single process with fixed assignments),
    /// polls it, or proposes an ISR change.
    REPLICA_CONTROL = 0x0203, "replica_control";
    /// A proposal forwarded to the Raft leader.
    PROPOSE = 0x0301, "propose";
    /// A broker's heartbeat to the controller, which renews its session.
    BROKER_HEARTBEAT = 0x0302, "broker_heartbeat";
    /// A node that is forming a cluster asks whether a peer is still uninitialized, like itself.
    BOOTSTRAP_PROBE = 0x0303, "bootstrap_probe";
    /// The node that forms a cluster announces the cluster id and the first voters.
    BOOTSTRAP_COMMIT = 0x0304, "bootstrap_commit";
    /// The controller asks a broker for its log end offsets, to recover a partition that has no
    /// electable replica.
    LOG_CLAIMS = 0x0305, "log_claims";
    /// A node asks to join a cluster.
    CLUSTER_JOIN = 0x0306, "cluster_join";
    /// An operator requests the removal of a node from the cluster.
    CLUSTER_REMOVE = 0x0307, "cluster_remove";
    /// A liveness probe over a connection, for a member whose datagrams do not arrive.
    MEMBER_PROBE = 0x0308, "member_probe";
    /// A node announces its generation, a counter in its data directory, and learns which value the
    /// peer has recorded for it. A higher recorded value reveals that the directory was restored
    /// from a backup.
    GENERATION = 0x0309, "generation";
    /// A node asks a peer about its build, its disk and the logs that it leads, for monitoring.
    NODE_REPORT = 0x030A, "node_report";
    /// A node asks the controller how far each member of the metadata Raft group has replicated.
    QUORUM_STATUS = 0x030B, "quorum_status";
    /// A node forwards an operator's request for another controller to the current one.
    CLUSTER_TRANSFER = 0x030C, "cluster_transfer";
    /// A node that was restored from a backup asks which other nodes were.
    RESTORE = 0x030D, "restore";
    /// A node that is about to stop asks whether a peer is about to stop too.
    STOP_INTENT = 0x030E, "stop_intent";
    /// A node reports its load to the controller, or asks for the balancer's status or for the
    /// sizes of logs that it is to copy.
    BALANCER = 0x030F, "balancer";
    /// A node measures the round trip to a peer.
    PEER_PING = 0x0310, "peer_ping";
    /// A node asks about a mirror link or its logs, or passes on an operator's request.
    MIRROR = 0x0311, "mirror";
    /// A node asks for a part of a backup or for the state of uploads, or passes on an operator's request.
    BUCKET = 0x0312, "bucket";
    /// After a restore, the controller asks a former replica for the ends of the logs that it still has.
    FORMER_LOGS = 0x0313, "former_logs";
    /// Before it elects the longest log, the controller asks for the epochs and high watermarks of logs.
    LOG_HISTORIES = 0x0314, "log_histories";
    /// A node that does not replicate Raft group 1 (consumer groups and offsets) asks for that
    /// group's leader.
    GROUP_LEADER = 0x0401, "group_leader";
    /// Calls to the transaction coordinator, or its markers for a partition leader.
    TRANSACTIONS = 0x0402, "transactions";
    /// A partition leader loads or stores the delivery state of share groups, or a node reads it.
    SHARE_GROUPS = 0x0403, "share_groups";
    /// An in-process client calls the group coordinator on another node.
    CLIENT_GROUP = 0x0501, "client_group";
    /// An in-process client appends to a partition that another node leads.
    CLIENT_PRODUCE = 0x0502, "client_produce";
    /// An in-process client reads from a partition that another node leads.
    CLIENT_FETCH = 0x0503, "client_fetch";
    /// An in-process client appends a transactional batch to a partition that another node leads.
    CLIENT_TRANSACTIONAL_PRODUCE = 0x0504, "client_transactional_produce";
    /// An in-process share consumer calls the group coordinator or a partition leader on another node.
    CLIENT_SHARE = 0x0505, "client_share";
}

impl RpcKind {
    /// A kind for an application's own requests. These 256 kinds never collide with a built-in one.
    pub const fn user(number: u8) -> Self {
        Self(0x8000 + number as u16)
    }

    /// A kind for an application's requests that are safe to replay, such as reads. These 256 kinds
    /// differ from those of [`Self::user`], so the caller and the handler must both choose one.
    ///
    /// Over QUIC with early data, the first such request of a reconnection travels in the first
    /// packet (0-RTT). Its handler may run more than once, and before the handshake has shown that
    /// the caller is still there.
    pub const fn replayable(number: u8) -> Self {
        Self(u16::from_be_bytes([REPLAYABLE, number]))
    }

    /// The kind of the calls that carry an application's streamed reply. The transport counts them
    /// apart from other calls, and does not wait for them when it shuts down.
    pub const fn streamed(number: u8) -> Self {
        Self(u16::from_be_bytes([STREAMED, number]))
    }

    /// Whether this is one of the kinds of [`Self::streamed`].
    pub const fn is_streamed(self) -> bool {
        self.0.to_be_bytes()[0] == STREAMED
    }

    /// Whether this is a request between the members of a Raft group.
    pub const fn is_raft(self) -> bool {
        self.0 >> 8 == 0x01
    }

    /// Whether this is a request between the replicas of a partition.
    pub const fn is_replication(self) -> bool {
        self.0 >> 8 == 0x02
    }

    /// Whether a peer that belongs to no cluster yet may send this request to a cluster member.
    pub const fn is_bootstrap(self) -> bool {
        matches!(
            self,
            Self::BOOTSTRAP_PROBE | Self::BOOTSTRAP_COMMIT | Self::RAFT_BOOTSTRAP
        )
    }

    /// Whether a request of this kind is safe to replay at any later time, even by an attacker who
    /// has recorded it: a built-in read-only kind, or one of [`Self::replayable`]. Only such
    /// requests may be sent before the handshake completes (QUIC 0-RTT; RFC 9001, section 9.2).
    ///
    /// A heartbeat is not idempotent, because it extends a session. Neither is a fetch, because it
    /// reports the follower's position.
    pub const fn is_idempotent(self) -> bool {
        matches!(
            self,
            Self::RAFT_PRE_VOTE
                | Self::RAFT_READ_INDEX
                | Self::BOOTSTRAP_PROBE
                | Self::LOG_CLAIMS
                | Self::MEMBER_PROBE
                | Self::GROUP_LEADER
        ) || self.0.to_be_bytes()[0] == REPLAYABLE
    }
}

impl fmt::Debug for RpcKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}({:#06x})", self.name(), self.0)
    }
}

// Metric labels need names with a static lifetime.
static USER_NAMES: [[u8; 8]; 256] = numbered(*b"user_000");
static REPLAYABLE_NAMES: [[u8; 14]; 256] = numbered(*b"replayable_000");
static STREAMED_NAMES: [[u8; 12]; 256] = numbered(*b"streamed_000");

/// Returns `first`, which ends in `000`, with each number from 0 to 255 in place of the zeros.
const fn numbered<const N: usize>(first: [u8; N]) -> [[u8; N]; 256] {
    let mut names = [first; 256];
    let mut number = u8::MAX;
    while number > 0 {
        let name = &mut names[number as usize];
        name[N - 3] += number / 100;
        name[N - 2] += number / 10 % 10;
        name[N - 1] += number % 10;
        number -= 1;
    }
    names
}

/// The name of a kind that is not built in.
const fn other_kind_name(kind: RpcKind) -> &'static str {
    let name: &[u8] = match kind.0.to_be_bytes() {
        [REPLAYABLE, number] => &REPLAYABLE_NAMES[number as usize],
        [STREAMED, number] => &STREAMED_NAMES[number as usize],
        [_, number] if kind.0 == RpcKind::user(number).0 => &USER_NAMES[number as usize],
        _ => return "unknown",
    };
    match std::str::from_utf8(name) {
        Ok(name) => name,
        Err(_) => "unknown",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_user_kind_has_its_own_name() {
        for number in 0..=u8::MAX {
            assert_eq!(RpcKind::user(number).name(), format!("user_{number:03}"));
            let replayable = RpcKind::replayable(number);
            assert_eq!(replayable.name(), format!("replayable_{number:03}"));
            assert!(replayable.is_idempotent() && !RpcKind::user(number).is_idempotent());
        }
        assert_eq!(RpcKind(0x7fff).name(), "unknown");
        assert_eq!(RpcKind(0x8100).name(), "unknown");
    }
}
