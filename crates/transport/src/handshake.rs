//! The handshake as pure state machines, without sockets or clocks.
//!
//! ```text
//! initiator                                   responder
//! Hello      versions, mode, lane, nonce  ->
//!            <-  Challenge  version, mode, nonce      | Refusal(version, authentication)
//! Claim      identity, expected name, proofs ->
//!            <-  Welcome    identity, proof           | Refusal(authentication, cluster, name)
//! ```
//!
//! The mode is the security mode, and the lane is the class of traffic that the connection carries.
//!
//! A proof shows knowledge of the shared secret. It is an HMAC over a direction label and the
//! transcript so far, including the prover's claimed identity. It therefore covers both nonces,
//! both names, the clusters, the lane, the version and the mode. The nonces prevent replay, the
//! labels prevent reflection, and the expected name prevents relaying to another member. The
//! responder reveals its identity only after the initiator has proved membership.
//!
//! On QUIC, TLS has already authenticated the initiator. It may then send an `Early` message with
//! one 0-RTT request instead of this exchange. The responder applies the same identity checks. It
//! sends no refusal in that case: the initiator learns the reason from the full handshake.

mod messages;
mod session;

pub use session::SessionKeys;

use std::sync::Arc;

use bytes::Bytes;
use rivven_core_types::{
    Address, ClusterId, Entropy, HandshakeRefusal, Incarnation, Lane, NodeName, PeerIdentity,
};

use self::messages::{
    Claim, Early, HandshakeMessage, Hello, RefusalReply, Welcome, decode, encode,
};
use self::session::{Transcript, prove, verify};
use crate::config::{Security, SecurityMode};
use crate::error::HandshakeError;
use crate::secret::SecretValue;

/// The lowest protocol version that this build supports.
pub const MIN_VERSION: u8 = 2;
/// The highest protocol version that this build supports.
pub const MAX_VERSION: u8 = 2;

const INITIATOR: &[u8] = b"rivven transport 1 initiator";
const RESPONDER: &[u8] = b"rivven transport 1 responder";

/// The identity that this node presents to a peer.
#[derive(Debug, Clone)]
#[doc(hidden)]
pub struct LocalIdentity {
    /// The node's name.
    pub name: NodeName,
    /// The incarnation, which identifies the node's data directory.
    pub incarnation: Incarnation,
    /// The node's cluster, or `None` if it has not joined one.
    pub cluster: Option<ClusterId>,
    /// The QUIC address to advertise, if any.
    pub quic: Option<Address>,
}

/// The optional features that a build supports, exchanged as a bit set in the handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[doc(hidden)]
pub struct Abilities(u32);

impl Abilities {
    const ZSTD: u32 = 1;
    const AEGIS: u32 = 2;

    /// The features of this build.
    pub const fn of_this_build() -> Self {
        let zstd = cfg!(feature = "compression") as u32 * Self::ZSTD;
        let aegis = cfg!(feature = "aegis") as u32 * Self::AEGIS;
        Self(zstd | aegis)
    }

    /// Whether the build can decompress zstd bodies.
    pub const fn reads_zstd(self) -> bool {
        self.0 & Self::ZSTD != 0
    }
}

/// The peer identity that TLS verified from the certificate before the first handshake message.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(hidden)]
pub struct ProvenPeer {
    /// The node name in the certificate.
    pub name: NodeName,
    /// The cluster id in the certificate, if it has one.
    pub cluster: Option<ClusterId>,
}

/// The result of a successful handshake.
#[derive(Debug)]
#[doc(hidden)]
pub struct Established {
    /// The peer's identity.
    pub peer: PeerIdentity,
    /// The class of traffic that the connection carries.
    pub lane: Lane,
    /// The negotiated protocol version.
    pub version: u8,
    /// The keys that authenticate frames. Only the shared-secret mode has them.
    pub keys: Option<SessionKeys>,
    /// The peer's optional features.
    pub abilities: Abilities,
    /// The QUIC address that the peer advertised. Only a responder advertises one.
    pub quic: Option<Address>,
}

/// What the initiator does next.
#[derive(Debug)]
#[doc(hidden)]
pub enum InitiatorStep {
    /// Send these bytes as a handshake frame and wait for the next one.
    Send(Bytes),
    /// The handshake is complete.
    Done(Box<Established>),
}

/// Encodes the message that precedes a 0-RTT request and states the sender's identity; see the
/// module documentation.
#[doc(hidden)]
pub fn early_claim(
    local: &LocalIdentity,
    expected: &NodeName,
    lane: Lane,
) -> Result<Bytes, HandshakeError> {
    let claim = claim_of(local, Some(expected.clone()));
    let version = MAX_VERSION;
    encode(&HandshakeMessage::Early(Early {
        version,
        lane,
        claim,
    }))
}

/// Builds the claim that states this node's identity.
fn claim_of(local: &LocalIdentity, expected: Option<NodeName>) -> Claim {
    Claim {
        name: local.name.clone(),
        incarnation: local.incarnation,
        cluster: local.cluster,
        expected,
        abilities: Abilities::of_this_build().0,
        quic: None,
    }
}

/// What the responder does next.
#[derive(Debug)]
#[doc(hidden)]
pub enum ResponderStep {
    /// Send these bytes as a handshake frame and wait for the next one.
    Send(Bytes),
    /// Send these bytes. The handshake is then complete.
    Done(Bytes, Box<Established>),
    /// Send these bytes and close the connection.
    Refuse(Bytes, HandshakeRefusal),
    /// Send nothing. One request follows, and its response ends the stream.
    Early(Box<Established>),
}

fn nonce(entropy: &dyn Entropy) -> [u8; 32] {
    let mut nonce = [0; 32];
    entropy.fill(&mut nonce);
    nonce
}

const AUTHENTICATION: HandshakeError = HandshakeError::Refused(HandshakeRefusal::Authentication);

/// The handshake state of the side that opened the connection.
#[derive(Debug)]
#[doc(hidden)]
pub struct Initiator {
    local: LocalIdentity,
    security: Security,
    proven: Option<ProvenPeer>,
    expected: Option<NodeName>,
    lane: Lane,
    transcript: Transcript,
    /// The negotiated version, set once the `Claim` message has been sent.
    challenged_version: Option<u8>,
}

impl Initiator {
    /// Starts a handshake for `lane`, and returns the first message. `expected` is the name that
    /// the peer must have, if known. `proven` is the identity that TLS verified.
    pub fn start(
        local: LocalIdentity,
        security: Security,
        proven: Option<ProvenPeer>,
        expected: Option<NodeName>,
        lane: Lane,
        entropy: &dyn Entropy,
    ) -> Result<(Self, Bytes), HandshakeError> {
        let hello = encode(&HandshakeMessage::Hello(Hello {
            min_version: MIN_VERSION,
            max_version: MAX_VERSION,
            mode: security.mode(),
            lane,
            nonce: nonce(entropy),
        }))?;
        let mut transcript = Transcript::default();
        transcript.add(&hello);
        let initiator = Self {
            local,
            security,
            proven,
            expected,
            lane,
            transcript,
            challenged_version: None,
        };
        Ok((initiator, hello))
    }

    /// Processes the responder's next message.
    pub fn receive(&mut self, bytes: &[u8]) -> Result<InitiatorStep, HandshakeError> {
        match (decode(bytes)?, self.challenged_version) {
            (HandshakeMessage::Challenge { version, mode, .. }, None) => {
                self.transcript.add(bytes);
                self.claim(version, mode).map(InitiatorStep::Send)
            }
            (HandshakeMessage::Welcome(welcome), Some(version)) => self.finish(&welcome, version),
            (HandshakeMessage::Refusal(refusal), _) => Err(self.refused(refusal)),
            (
                HandshakeMessage::Hello(_)
                | HandshakeMessage::Claim { .. }
                | HandshakeMessage::Challenge { .. }
                | HandshakeMessage::Welcome(_)
                | HandshakeMessage::Early(_),
                _,
            ) => Err(HandshakeError::Unexpected),
        }
    }

    fn claim(&mut self, version: u8, mode: SecurityMode) -> Result<Bytes, HandshakeError> {
        // Prevents a downgrade: a listener in insecure mode must not make this node skip
        // authentication.
        if mode != self.security.mode() {
            return Err(AUTHENTICATION);
        }
        if !(MIN_VERSION..=MAX_VERSION).contains(&version) {
            return Err(HandshakeError::Refused(HandshakeRefusal::Version {
                our_min: MIN_VERSION,
                our_max: MAX_VERSION,
                peer_min: version,
                peer_max: version,
            }));
        }
        let claim = claim_of(&self.local, self.expected.clone());
        self.transcript.add_message(&claim)?;
        let proofs = secret(&self.security).map_or_else(Vec::new, |held| {
            let candidates = held.candidates();
            candidates
                .map(|secret| prove(secret, INITIATOR, &self.transcript))
                .collect()
        });
        self.challenged_version = Some(version);
        encode(&HandshakeMessage::Claim { claim, proofs })
    }

    fn finish(&mut self, welcome: &Welcome, version: u8) -> Result<InitiatorStep, HandshakeError> {
        self.transcript.add_message(&welcome.claim)?;
        let keys = match (secret(&self.security), &welcome.proof) {
            (None, None) => None,
            (Some(held), Some(proof)) => {
                let known = held
                    .candidates()
                    .find(|secret| verify(secret, RESPONDER, &self.transcript, proof))
                    .ok_or(AUTHENTICATION)?;
                Some(SessionKeys::derive(
                    known,
                    &self.transcript,
                    Abilities(welcome.claim.abilities),
                ))
            }
            (None, Some(_)) | (Some(_), None) => return Err(AUTHENTICATION),
        };
        let peer = identity(&welcome.claim);
        check_proven(&self.security, self.proven.as_ref(), &peer)?;
        check_cluster(self.local.cluster, peer.cluster)?;
        check_name(self.expected.as_ref(), &peer.name)?;
        Ok(InitiatorStep::Done(Box::new(Established {
            peer,
            lane: self.lane,
            version,
            keys,
            abilities: Abilities(welcome.claim.abilities),
            quic: welcome.claim.quic.clone(),
        })))
    }

    /// Converts the responder's refusal to an error from the initiator's point of view.
    fn refused(&self, refusal: RefusalReply) -> HandshakeError {
        HandshakeError::Refused(match refusal {
            RefusalReply::Authentication => HandshakeRefusal::Authentication,
            RefusalReply::Version { min, max } => HandshakeRefusal::Version {
                our_min: MIN_VERSION,
                our_max: MAX_VERSION,
                peer_min: min,
                peer_max: max,
            },
            RefusalReply::ForeignCluster { theirs } => match self.local.cluster {
                Some(ours) => HandshakeRefusal::ForeignCluster { ours, theirs },
                None => return HandshakeError::Unexpected,
            },
            RefusalReply::UntrustedPeer { reason } => HandshakeRefusal::UntrustedPeer { reason },
            RefusalReply::WrongNode { found } => match self.expected.clone() {
                Some(expected) => HandshakeRefusal::WrongNode { expected, found },
                None => return HandshakeError::Unexpected,
            },
        })
    }
}

/// The handshake state of the side that accepted the connection.
#[derive(Debug)]
#[doc(hidden)]
pub struct Responder {
    local: LocalIdentity,
    security: Security,
    proven: Option<ProvenPeer>,
    transcript: Transcript,
    /// The negotiated version and the lane, set once the challenge has been sent.
    challenged: Option<(u8, Lane)>,
}

impl Responder {
    /// Creates a responder that awaits the initiator's first message. `proven` is the identity that
    /// TLS verified.
    pub fn new(local: LocalIdentity, security: Security, proven: Option<ProvenPeer>) -> Self {
        Self {
            local,
            security,
            proven,
            transcript: Transcript::default(),
            challenged: None,
        }
    }

    /// Processes the initiator's next message.
    pub fn receive(
        &mut self,
        bytes: &[u8],
        entropy: &dyn Entropy,
    ) -> Result<ResponderStep, HandshakeError> {
        match (decode(bytes)?, self.challenged) {
            (HandshakeMessage::Hello(hello), None) => {
                self.transcript.add(bytes);
                self.challenge(&hello, entropy)
            }
            (HandshakeMessage::Claim { claim, proofs }, Some((version, lane))) => {
                self.verify_claim(&claim, &proofs, version, lane)
            }
            (HandshakeMessage::Early(early), None) => self.verify_early(early),
            (
                HandshakeMessage::Hello(_)
                | HandshakeMessage::Early(_)
                | HandshakeMessage::Claim { .. }
                | HandshakeMessage::Challenge { .. }
                | HandshakeMessage::Welcome(_)
                | HandshakeMessage::Refusal(_),
                _,
            ) => Err(HandshakeError::Unexpected),
        }
    }

    /// Checks the identity that precedes a 0-RTT request. The message carries no proof, so it is
    /// accepted only if TLS has verified the peer.
    fn verify_early(&self, early: Early) -> Result<ResponderStep, HandshakeError> {
        let Early {
            version,
            lane,
            claim,
        } = early;
        if self.proven.is_none() || !(MIN_VERSION..=MAX_VERSION).contains(&version) {
            return Err(HandshakeError::Unexpected);
        }
        let peer = identity(&claim);
        check_proven(&self.security, self.proven.as_ref(), &peer)?;
        check_cluster(self.local.cluster, peer.cluster)?;
        check_name(claim.expected.as_ref(), &self.local.name)?;
        Ok(ResponderStep::Early(Box::new(Established {
            peer,
            lane,
            version,
            keys: None,
            abilities: Abilities(claim.abilities),
            quic: None,
        })))
    }

    fn challenge(
        &mut self,
        hello: &Hello,
        entropy: &dyn Entropy,
    ) -> Result<ResponderStep, HandshakeError> {
        let version = MAX_VERSION.min(hello.max_version);
        if version < MIN_VERSION.max(hello.min_version) {
            let reply = RefusalReply::Version {
                min: MIN_VERSION,
                max: MAX_VERSION,
            };
            return refuse(
                reply,
                HandshakeRefusal::Version {
                    our_min: MIN_VERSION,
                    our_max: MAX_VERSION,
                    peer_min: hello.min_version,
                    peer_max: hello.max_version,
                },
            );
        }
        if hello.mode != self.security.mode() {
            return refuse(
                RefusalReply::Authentication,
                HandshakeRefusal::Authentication,
            );
        }
        let challenge = encode(&HandshakeMessage::Challenge {
            version,
            mode: self.security.mode(),
            nonce: nonce(entropy),
        })?;
        self.transcript.add(&challenge);
        self.challenged = Some((version, hello.lane));
        Ok(ResponderStep::Send(challenge))
    }

    fn verify_claim(
        &mut self,
        claim: &Claim,
        proofs: &[[u8; 32]],
        version: u8,
        lane: Lane,
    ) -> Result<ResponderStep, HandshakeError> {
        self.transcript.add_message(claim)?;
        let held = secret(&self.security);
        let known = match &held {
            None => None,
            Some(held) => {
                let known = held.candidates().find(|secret| {
                    let proofs = proofs.iter().take(MAX_PROOFS);
                    proofs
                        .into_iter()
                        .any(|proof| verify(secret, INITIATOR, &self.transcript, proof))
                });
                if known.is_none() {
                    return refuse(
                        RefusalReply::Authentication,
                        HandshakeRefusal::Authentication,
                    );
                }
                known
            }
        };
        let peer = identity(claim);
        if let Err(HandshakeError::Refused(refusal)) =
            check_proven(&self.security, self.proven.as_ref(), &peer)
        {
            let reply = match &refusal {
                HandshakeRefusal::UntrustedPeer { reason } => RefusalReply::UntrustedPeer {
                    reason: reason.clone(),
                },
                _ => RefusalReply::Authentication,
            };
            return refuse(reply, refusal);
        }
        if let Err(HandshakeError::Refused(refusal)) =
            check_cluster(self.local.cluster, peer.cluster)
            && let HandshakeRefusal::ForeignCluster { ours, .. } = refusal
        {
            return refuse(RefusalReply::ForeignCluster { theirs: ours }, refusal);
        }
        if let Some(expected) = claim.expected.clone().filter(|n| *n != self.local.name) {
            let found = self.local.name.clone();
            let reply = RefusalReply::WrongNode {
                found: found.clone(),
            };
            return refuse(reply, HandshakeRefusal::WrongNode { expected, found });
        }
        let ours = Claim {
            quic: self.local.quic.clone(),
            ..claim_of(&self.local, None)
        };
        self.transcript.add_message(&ours)?;
        let proof = known.map(|secret| prove(secret, RESPONDER, &self.transcript));
        let keys = known.map(|secret| {
            SessionKeys::derive(secret, &self.transcript, Abilities(claim.abilities)).swapped()
        });
        let welcome = encode(&HandshakeMessage::Welcome(Welcome { claim: ours, proof }))?;
        let established = Established {
            peer,
            lane,
            version,
            keys,
            abilities: Abilities(claim.abilities),
            quic: None,
        };
        Ok(ResponderStep::Done(welcome, Box::new(established)))
    }
}

/// Maximum number of HMAC proofs in a `Claim` message: one for the primary secret and one for the
/// previous secret.
const MAX_PROOFS: usize = 2;

fn refuse(reply: RefusalReply, refusal: HandshakeRefusal) -> Result<ResponderStep, HandshakeError> {
    let bytes = encode(&HandshakeMessage::Refusal(reply))?;
    Ok(ResponderStep::Refuse(bytes, refusal))
}

/// The current secrets, in the shared-secret mode.
fn secret(security: &Security) -> Option<Arc<SecretValue>> {
    match security {
        Security::SharedSecret(secret) => Some(secret.held()),
        #[cfg(feature = "tls")]
        Security::MutualTls(_) => None,
        Security::InsecureDev => None,
    }
}

/// Checks that the identity that a peer claims matches its certificate.
fn check_proven(
    security: &Security,
    proven: Option<&ProvenPeer>,
    peer: &PeerIdentity,
) -> Result<(), HandshakeError> {
    let Some(proven) = proven else {
        return match security.mode() {
            SecurityMode::MutualTls => Err(AUTHENTICATION),
            SecurityMode::InsecureDev | SecurityMode::SharedSecret => Ok(()),
        };
    };
    let reason = if proven.name != peer.name {
        format!(
            "its certificate is for node {}, it says that it is {}",
            proven.name, peer.name
        )
    } else if let (Some(certified), Some(claimed)) = (proven.cluster, peer.cluster)
        && certified != claimed
    {
        format!("its certificate is for cluster {certified}, it says that it belongs to {claimed}")
    } else {
        return Ok(());
    };
    Err(HandshakeError::Refused(HandshakeRefusal::UntrustedPeer {
        reason,
    }))
}

fn identity(claim: &Claim) -> PeerIdentity {
    PeerIdentity {
        name: claim.name.clone(),
        incarnation: claim.incarnation,
        cluster: claim.cluster,
    }
}

fn check_cluster(ours: Option<ClusterId>, theirs: Option<ClusterId>) -> Result<(), HandshakeError> {
    match (ours, theirs) {
        (Some(ours), Some(theirs)) if ours != theirs => {
            let refusal = HandshakeRefusal::ForeignCluster { ours, theirs };
            Err(HandshakeError::Refused(refusal))
        }
        _ => Ok(()),
    }
}

fn check_name(expected: Option<&NodeName>, found: &NodeName) -> Result<(), HandshakeError> {
    match expected {
        Some(expected) if expected != found => {
            let refusal = HandshakeRefusal::WrongNode {
                expected: expected.clone(),
                found: found.clone(),
            };
            Err(HandshakeError::Refused(refusal))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
