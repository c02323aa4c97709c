//! The handshake messages. They are encoded with postcard, so add fields and variants only at the
//! end.

use bytes::Bytes;
use rivven_core_types::{Address, ClusterId, Incarnation, Lane, NodeName, limits, wire};
use serde::{Deserialize, Serialize};

use crate::config::SecurityMode;
use crate::error::HandshakeError;

/// The format version of these messages. It is independent of the protocol version that they
/// negotiate.
pub(super) const HANDSHAKE_VERSION: u8 = 1;

/// The initiator's first message. It does not reveal the initiator's identity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hello {
    /// The lowest supported protocol version.
    pub(super) min_version: u8,
    /// The highest supported protocol version.
    pub(super) max_version: u8,
    /// Security mode.
    pub(super) mode: SecurityMode,
    /// The class of traffic that the connection will carry.
    pub(super) lane: Lane,
    /// Fresh random bytes.
    pub(super) nonce: [u8; 32],
}

/// The identity that one side claims.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claim {
    /// The node's name.
    pub(super) name: NodeName,
    /// The incarnation, which identifies the node's data directory.
    pub(super) incarnation: Incarnation,
    /// The node's cluster, if it has joined one.
    pub(super) cluster: Option<ClusterId>,
    /// The name that the responder must have. Only the initiator sets it.
    pub(super) expected: Option<NodeName>,
    /// The bit set of `Abilities`. Unknown bits are ignored.
    pub(super) abilities: u32,
    /// The node's QUIC address. Only the responder sets it.
    pub(super) quic: Option<Address>,
}

/// The responder's last message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Welcome {
    /// The responder's identity.
    pub(super) claim: Claim,
    /// The proof that the responder knows the secret. Only the shared-secret mode has one.
    pub(super) proof: Option<[u8; 32]>,
}

/// The only handshake message on a stream that carries a single 0-RTT request. It is valid only on
/// QUIC, where TLS has authenticated the initiator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Early {
    /// Protocol version of the request and its response.
    pub(super) version: u8,
    /// The traffic class of the request.
    pub(super) lane: Lane,
    /// The initiator's identity.
    pub(super) claim: Claim,
}

/// The reason for a refusal, as the responder sends it to the initiator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum RefusalReply {
    /// The secret is wrong or the security modes differ.
    Authentication,
    /// There is no common protocol version. Holds the responder's range.
    Version {
        /// The lowest version.
        min: u8,
        /// The highest version.
        max: u8,
    },
    /// The responder belongs to another cluster. Sent only to an authenticated initiator that has a
    /// cluster id.
    ForeignCluster {
        /// The responder's cluster.
        theirs: ClusterId,
    },
    /// The responder is not the expected node. Sent only to an authenticated initiator.
    WrongNode {
        /// The responder's name.
        found: NodeName,
    },
    /// The initiator's certificate does not match the identity that it claims.
    UntrustedPeer {
        /// What is wrong.
        reason: String,
    },
}

/// A message of the handshake.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum HandshakeMessage {
    /// The first message, from the initiator.
    Hello(Hello),
    /// The second message, from the responder.
    Challenge {
        /// The version chosen.
        version: u8,
        /// Security mode.
        mode: SecurityMode,
        /// Fresh random bytes.
        nonce: [u8; 32],
    },
    /// The third message, from the initiator.
    Claim {
        /// The initiator's identity.
        claim: Claim,
        /// One HMAC of the handshake transcript for each secret that the initiator knows, the
        /// primary one first. Empty unless the mode is shared secret.
        proofs: Vec<[u8; 32]>,
    },
    /// The last message, from the responder.
    Welcome(Welcome),
    /// Sent instead of `Challenge` or `Welcome`.
    Refusal(RefusalReply),
    /// Sent instead of `Hello`, and followed by one request.
    Early(Early),
}

pub(super) fn encode<T: Serialize>(message: &T) -> Result<Bytes, HandshakeError> {
    let max = limits::MAX_UNAUTHENTICATED_FRAME_BYTES;
    Ok(wire::encode(HANDSHAKE_VERSION, message, max)?)
}

pub(super) fn decode(bytes: &[u8]) -> Result<HandshakeMessage, HandshakeError> {
    let max = limits::MAX_UNAUTHENTICATED_FRAME_BYTES;
    Ok(wire::decode(HANDSHAKE_VERSION, bytes, max)?)
}
