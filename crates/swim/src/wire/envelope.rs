//! The envelope of every datagram: the header and authentication tag around its body.
//!
//! ```text
//! version 1 | flags 1 | key 1 | cluster 4 | sender 8 | sender boot v | sequence v | receiver boot v | body | tag
//! ```
//!
//! Numbers are sizes in bytes, `v` is a varint, and fixed-size integers are big-endian. The tag
//! covers all preceding bytes and the receiver's id, which is not sent. It is 16 bytes of
//! HMAC-SHA256. Without authentication it is a 4-byte checksum, which detects only accidents.
//! In an encrypted datagram the body is ciphertext and the tag is the cipher's, of the same size.

use std::borrow::Cow;

use bytes::Bytes;

use crate::config::SwimConfig;
use crate::encryption::SwimEncryption;
use crate::error::SwimError;
use crate::event::DropReason;
use crate::wire::codec::{Reader, put_varint};
use crate::wire::keyring::{KeyIds, Keyring};
use crate::wire::mac::TAG_BYTES;
use crate::wire::profile::{Endpoint, MemberId};

/// Maximum size of a datagram, in bytes. It fits the minimum IPv6 MTU of 1,280 bytes with the IPv6
/// and UDP headers.
pub const MAX_SWIM_DATAGRAM_BYTES: usize = 1_200;

const VERSION: u8 = 2;
const FLAG_AUTHENTICATED: u8 = 1;
/// Marks a join request, which is sent before the receiver's identity is known.
const FLAG_UNBOUND: u8 = 2;
const FLAG_ENCRYPTED: u8 = 4;
/// Size of the fixed part of the header, in bytes.
const PREFIX_BYTES: usize = 15;
const CHECKSUM_BYTES: usize = 4;
const NO_RECEIVER: MemberId = MemberId(0);

/// A datagram whose tag has been verified.
#[derive(Debug)]
pub(crate) struct Opened<'a> {
    pub(crate) sender: Endpoint,
    pub(crate) sequence: u64,
    /// The boot id that the sender expects the receiver to have. `None` only in a join request.
    pub(crate) receiver_boot: Option<u64>,
    /// The id of the key that the sender used, and can therefore verify replies with.
    pub(crate) key: u8,
    pub(crate) encrypted: bool,
    pub(crate) body: Cow<'a, [u8]>,
}

/// The receiver and the key of an outgoing datagram.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Binding {
    pub(crate) receiver: Option<Endpoint>,
    pub(crate) key: u8,
    pub(crate) encrypted: bool,
}

impl Binding {
    const fn receiver_id(&self) -> MemberId {
        match self.receiver {
            Some(receiver) => receiver.id,
            None => NO_RECEIVER,
        }
    }
}

/// Frames and tags one node's outgoing datagrams, and verifies its incoming ones.
#[derive(Debug)]
pub(crate) struct Envelope {
    pub(crate) ring: Option<Keyring>,
    cluster: u32,
    local: Endpoint,
    next_sequence: u64,
    /// A reused buffer, so that only the finished datagram is allocated.
    scratch: Vec<u8>,
}

impl Envelope {
    pub(crate) fn new(config: &SwimConfig, local: Endpoint) -> Result<Self, SwimError> {
        let (secret, encryption) = (config.security.secret(), config.security.encryption());
        let ring = secret.map(|secret| Keyring::new(secret, config.cluster, encryption));
        Ok(Self {
            ring: ring.transpose()?,
            cluster: config.cluster.short(),
            local,
            next_sequence: 1,
            scratch: Vec::new(),
        })
    }

    /// Sets the sender of the following datagrams. The sequence numbers continue.
    pub(crate) const fn set_local(&mut self, local: Endpoint) {
        self.local = local;
    }

    #[cfg(test)]
    pub(crate) const fn skip_sequence(&mut self, count: u64) {
        self.next_sequence += count;
    }

    /// Returns the ids of the keys that peers may use.
    pub(crate) fn keys(&self) -> KeyIds {
        self.ring.as_ref().map(Keyring::ids).unwrap_or_default()
    }

    /// Returns the key to use with a peer that has the keys `theirs`.
    pub(crate) fn key_for(&self, theirs: KeyIds) -> u8 {
        self.ring.as_ref().map_or(0, |ring| ring.common(theirs))
    }

    pub(crate) fn encryption(&self) -> SwimEncryption {
        self.ring
            .as_ref()
            .map_or(SwimEncryption::Off, Keyring::encryption)
    }

    /// Returns whether to encrypt for a peer that has or has not `asked` for it.
    pub(crate) fn encrypts(&self, asked: bool) -> bool {
        let ring = self.ring.as_ref();
        ring.is_some_and(|ring| asked || ring.encryption() == SwimEncryption::Required)
    }

    /// Returns the maximum size of a datagram without its tag.
    pub(crate) const fn body_end(&self) -> usize {
        MAX_SWIM_DATAGRAM_BYTES - TAG_BYTES
    }

    /// Writes the header. The caller appends the body, up to [`Envelope::body_end`] bytes in total,
    /// and passes the buffer to [`Envelope::finish`].
    pub(crate) fn begin(&mut self, binding: &Binding) -> Vec<u8> {
        let mut out = std::mem::take(&mut self.scratch);
        out.clear();
        let mut flags = 0;
        if self.ring.is_some() {
            flags |= FLAG_AUTHENTICATED;
        }
        if binding.receiver.is_none() {
            flags |= FLAG_UNBOUND;
        }
        if binding.encrypted {
            flags |= FLAG_ENCRYPTED;
        }
        out.extend_from_slice(&[VERSION, flags, binding.key]);
        out.extend_from_slice(&self.cluster.to_be_bytes());
        out.extend_from_slice(&self.local.id.0.to_be_bytes());
        put_varint(&mut out, self.local.boot_id);
        put_varint(&mut out, self.next_sequence);
        self.next_sequence += 1;
        put_varint(&mut out, binding.receiver.map_or(0, |r| r.boot_id));
        out
    }

    pub(crate) fn finish(&mut self, mut out: Vec<u8>, binding: &Binding) -> Bytes {
        let receiver = binding.receiver_id();
        match &self.ring {
            Some(ring) if binding.encrypted => {
                if encrypt(ring, binding.key, receiver, &mut out).is_none() {
                    // The key has expired, so send only the prefix. Receivers drop it, and no
                    // cleartext is sent.
                    out.truncate(PREFIX_BYTES);
                }
            }
            Some(ring) => {
                // Callers always name an installed key. If one did not, the datagram would have no
                // tag and receivers would drop it.
                let tag = ring.tag(binding.key, &out, receiver);
                out.extend_from_slice(tag.as_ref().map_or(&[], <[u8; TAG_BYTES]>::as_slice));
            }
            None => {
                let sum = checksum(&out, receiver);
                out.extend_from_slice(&sum.to_be_bytes());
            }
        }
        let finished = Bytes::copy_from_slice(&out);
        self.scratch = out;
        finished
    }

    /// Checks length, version, cluster and tag, in that order, before parsing the rest of the
    /// header. An encrypted datagram's header is measured first, to find where the body starts.
    pub(crate) fn open<'a>(&self, datagram: &'a [u8]) -> Result<Opened<'a>, DropReason> {
        self.open_as(self.local.id, datagram)
    }

    /// Like [`Self::open`], for a datagram to the member `local`.
    pub(crate) fn open_as<'a>(
        &self,
        local: MemberId,
        datagram: &'a [u8],
    ) -> Result<Opened<'a>, DropReason> {
        if datagram.len() > MAX_SWIM_DATAGRAM_BYTES || datagram.len() < PREFIX_BYTES {
            return Err(DropReason::Malformed);
        }
        let mut reader = Reader(datagram);
        if reader.u8()? != VERSION {
            return Err(DropReason::Malformed);
        }
        let flags = reader.u8()?;
        let key = reader.u8()?;
        if reader.u32()? != self.cluster {
            return Err(DropReason::ForeignCluster);
        }
        let bound = flags & FLAG_UNBOUND == 0;
        let receiver = if bound { local } else { NO_RECEIVER };
        let authenticated = flags & FLAG_AUTHENTICATED != 0;
        let encrypted = flags & FLAG_ENCRYPTED != 0;
        let mut decrypted = None;
        let signed = match &self.ring {
            Some(ring) if authenticated && encrypted => {
                let (signed, tag) = split_tag::<TAG_BYTES>(datagram)?;
                let (header, body) = signed.split_at(header_length(signed)?);
                // The buffer is on the stack, so that a forged datagram allocates nothing.
                let mut buffer = [0; MAX_SWIM_DATAGRAM_BYTES];
                let buffer = buffer.get_mut(..body.len()).ok_or(DropReason::Malformed)?;
                buffer.copy_from_slice(body);
                if !ring.decrypt(key, header, receiver, buffer, tag) {
                    return Err(DropReason::Unauthenticated);
                }
                decrypted = Some(buffer.to_vec());
                header
            }
            Some(ring) if authenticated => {
                let (signed, tag) = split_tag::<TAG_BYTES>(datagram)?;
                let holds = ring.verify(key, signed, receiver, tag);
                if !holds {
                    return Err(DropReason::Unauthenticated);
                }
                signed
            }
            None if !authenticated && !encrypted => {
                let (signed, sum) = split_tag::<CHECKSUM_BYTES>(datagram)?;
                if checksum(signed, receiver).to_be_bytes() != *sum {
                    return Err(DropReason::NotForThisNode);
                }
                signed
            }
            _ => return Err(DropReason::Unauthenticated),
        };
        if flags & !(FLAG_AUTHENTICATED | FLAG_UNBOUND | FLAG_ENCRYPTED) != 0 {
            return Err(DropReason::Malformed);
        }
        let mut reader = Reader(signed.get(PREFIX_BYTES - 8..).unwrap_or_default());
        let id = MemberId(reader.u64()?);
        let boot_id = reader.varint()?;
        let sequence = reader.varint()?;
        let receiver_boot = reader.varint()?;
        if boot_id == 0 || (receiver_boot == 0) == bound {
            return Err(DropReason::Malformed);
        }
        Ok(Opened {
            sender: Endpoint { id, boot_id },
            sequence,
            receiver_boot: bound.then_some(receiver_boot),
            key,
            encrypted,
            body: decrypted.map_or(Cow::Borrowed(reader.0), Cow::Owned),
        })
    }

    /// Encrypts an unauthenticated datagram for this node, so that a fuzzer reaches the decoder
    /// behind the cipher.
    #[cfg(feature = "fuzzing")]
    pub(crate) fn encrypt_for_self(&self, datagram: &[u8]) -> Option<Vec<u8>> {
        let ring = self.ring.as_ref()?;
        let mut out = split_tag::<CHECKSUM_BYTES>(datagram).ok()?.0.to_vec();
        let [_, flags, key] = out.first_chunk_mut()?;
        *flags |= FLAG_AUTHENTICATED | FLAG_ENCRYPTED;
        *key = ring.primary();
        let bound = *flags & FLAG_UNBOUND == 0;
        let receiver = if bound { self.local.id } else { NO_RECEIVER };
        encrypt(ring, ring.primary(), receiver, &mut out)?;
        Some(out)
    }
}

/// Encrypts the body of `datagram` and appends the tag. Returns `None` if `key` is not installed or
/// the header is malformed.
fn encrypt(ring: &Keyring, key: u8, receiver: MemberId, datagram: &mut Vec<u8>) -> Option<()> {
    let length = header_length(datagram).ok()?;
    let (header, body) = datagram.split_at_mut(length);
    let tag = ring.encrypt(key, header, receiver, body)?;
    datagram.extend_from_slice(&tag);
    Some(())
}

fn header_length(datagram: &[u8]) -> Result<usize, DropReason> {
    let mut reader = Reader(datagram);
    reader.take(PREFIX_BYTES)?;
    for _ in 0..3 {
        reader.varint()?;
    }
    Ok(datagram.len() - reader.0.len())
}

fn split_tag<const N: usize>(datagram: &[u8]) -> Result<(&[u8], &[u8; N]), DropReason> {
    datagram.split_last_chunk().ok_or(DropReason::Malformed)
}

/// Recomputes the checksum of a mutated, unauthenticated datagram, so that a fuzzer reaches the
/// decoder behind it.
#[cfg(feature = "fuzzing")]
pub(crate) fn reseal(receiver: MemberId, datagram: &mut [u8]) {
    let bound = datagram
        .get(1)
        .is_some_and(|flags| flags & FLAG_UNBOUND == 0);
    let Some(end) = datagram.len().checked_sub(CHECKSUM_BYTES) else {
        return;
    };
    let (signed, sum) = datagram.split_at_mut(end);
    let receiver = if bound { receiver } else { NO_RECEIVER };
    sum.copy_from_slice(&checksum(signed, receiver).to_be_bytes());
}

/// Returns the body of an unauthenticated datagram without checking its header or checksum.
#[cfg(feature = "fuzzing")]
pub(crate) fn unverified_body(datagram: &[u8]) -> Option<&[u8]> {
    let (signed, _) = split_tag::<CHECKSUM_BYTES>(datagram).ok()?;
    signed.get(header_length(signed).ok()?..)
}

/// Computes FNV-1a over the bytes and the receiver's id, folded to 32 bits. It detects a datagram
/// that reached the wrong node after addresses changed. It does not protect against an attacker.
fn checksum(signed: &[u8], receiver: MemberId) -> u32 {
    let hash = crate::config::fnv1a_from(crate::config::fnv1a(signed), &receiver.0.to_be_bytes());
    let [a, b, c, d, e, f, g, h] = hash.to_be_bytes();
    u32::from_be_bytes([a ^ e, b ^ f, c ^ g, d ^ h])
}
