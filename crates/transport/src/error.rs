//! Errors of setup, framing and the handshake. A single call fails with `RpcError` instead.

use std::net::SocketAddr;

use rivven_core_types::HandshakeRefusal;
use rivven_core_types::wire::WireError;

/// Why a transport could not be set up. The failed operation changed nothing.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransportError {
    /// Another socket is bound to the address. A retry can succeed once that socket is closed.
    #[error("cannot listen on {address}: the address is already in use")]
    AddressInUse {
        /// The requested address.
        address: SocketAddr,
    },
    /// The address cannot be bound, for example because it does not belong to this host or
    /// permission is denied.
    #[error("cannot listen on {address}: {source}")]
    Bind {
        /// The requested address.
        address: SocketAddr,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// A shared secret is too short to resist guessing, or too long. Not retriable.
    #[error("a shared secret must have {min}..={max} bytes; this one has {length}")]
    SecretLength {
        /// The secret's length, in bytes.
        length: usize,
        /// The minimum length, in bytes.
        min: usize,
        /// The maximum length, in bytes.
        max: usize,
    },
    /// A certificate, a private key or a deny list cannot be used. The text names the file and the
    /// reason. A retry can succeed once the file is fixed.
    #[error("{0}")]
    Certificate(String),
    /// A limit is outside its range. Not retriable.
    #[error("limit {name} is out of range: {requirement}")]
    Limit {
        /// The field of `TransportLimits` or `QuicConfig`.
        name: &'static str,
        /// The condition that the field must satisfy.
        requirement: &'static str,
    },
    /// A name, an address or another value given to a builder cannot be used.
    #[error("invalid {setting} {value:?}: {reason}")]
    #[non_exhaustive]
    InvalidSetting {
        /// Which builder argument is invalid, such as `listen address`.
        setting: &'static str,
        /// The value that was given.
        value: String,
        /// What is wrong with the value.
        reason: String,
    },
}

/// Why received bytes are not a valid frame. The receiver closes the connection, because it cannot
/// find the start of the next frame after a bad header.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[doc(hidden)]
pub enum FrameError {
    /// The first two bytes are not the protocol's magic number.
    #[error("not this protocol: the magic number is {0:#06x}")]
    Magic(u16),
    /// The version byte differs from the version negotiated in the handshake.
    #[error("frame of version {found} on a connection of version {expected}")]
    Version {
        /// The frame's version.
        found: u8,
        /// The negotiated version.
        expected: u8,
    },
    /// An unknown frame type.
    #[error("unknown frame type {0}")]
    Type(u8),
    /// The frame has undefined flag bits, or its authentication flag does not match the
    /// connection's security mode.
    #[error("unacceptable flags {0:#06x}")]
    Flags(u16),
    /// The frame declares a length above the limit.
    #[error("frame of {length} bytes exceeds the limit of {max}")]
    TooLong {
        /// The declared length, in bytes.
        length: usize,
        /// The maximum length, in bytes.
        max: usize,
    },
    /// The authentication tag is wrong: a frame was altered, replayed, dropped or reordered.
    #[error("the frame's authentication code is wrong: altered, replayed or out of order")]
    Seal,
    /// The frames that carry one large body are inconsistent with each other or with the frame that
    /// announced it.
    #[error("bodies in parts: {0}")]
    Parts(&'static str),
    /// A compressed body is corrupt or does not match its declared length.
    #[error("compressed body: {0}")]
    Compression(&'static str),
}

impl FrameError {
    /// A stable lower-case name, for metrics.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Magic(_) => "magic",
            Self::Version { .. } => "version",
            Self::Type(_) => "type",
            Self::Flags(_) => "flags",
            Self::TooLong { .. } => "too_long",
            Self::Seal => "seal",
            Self::Parts(_) => "parts",
            Self::Compression(_) => "compression",
        }
    }
}

/// Why a handshake failed. The connection is closed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[doc(hidden)]
pub enum HandshakeError {
    /// One side refused the other. An operator has to fix the configuration.
    #[error("{0}")]
    Refused(HandshakeRefusal),
    /// The message is not the one that the protocol expects next.
    #[error("unexpected handshake message")]
    Unexpected,
    /// The bytes do not decode as a handshake message.
    #[error("malformed handshake message: {0}")]
    Malformed(#[from] WireError),
    /// The bytes are not a valid frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The connection failed or was closed by the peer.
    #[error("connection lost during the handshake: {0}")]
    Io(String),
    /// The handshake did not finish within its timeout.
    #[error("handshake not finished in time")]
    Timeout,
}

impl HandshakeError {
    /// A stable lower-case name, for metrics.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Refused(HandshakeRefusal::Authentication) => "secret",
            Self::Refused(HandshakeRefusal::ForeignCluster { .. }) => "cluster",
            Self::Refused(HandshakeRefusal::WrongNode { .. }) => "node_name",
            Self::Refused(HandshakeRefusal::Version { .. }) => "version",
            Self::Refused(HandshakeRefusal::UntrustedPeer { .. }) => "tls",
            Self::Refused(_) => "refused",
            Self::Unexpected | Self::Malformed(_) => "malformed",
            Self::Frame(e) => e.name(),
            Self::Io(_) => "io",
            Self::Timeout => "timeout",
        }
    }
}
