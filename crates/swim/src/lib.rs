#![cfg_attr(feature = "tokio", doc = include_str!("../README.md"))]
#![cfg_attr(
    not(feature = "tokio"),
    doc = "SWIM membership and failure detection as a state machine without I/O: see [`Detector`]."
)]
#![cfg_attr(docsrs, feature(doc_cfg))]
#![deny(clippy::print_stdout)]

mod check;
mod codec;
mod config;
mod contact;
mod detector;
mod envelope;
mod error;
mod event;
mod evidence;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod keyring;
mod letter;
mod mac;
mod member;
mod message;
mod micros;
mod outbox;
mod probe;
mod profile;
mod registry;
mod replay;
mod ring;
mod round;
mod suspicion;
mod sync;
mod table;
mod user_event;

#[cfg(feature = "tokio")]
mod builder;
#[cfg(feature = "tokio")]
mod driver;
#[cfg(feature = "tokio")]
mod event_log;
#[cfg(feature = "tokio")]
mod member_events;
#[cfg(feature = "tokio")]
mod membership;
#[cfg(feature = "tokio")]
mod resolver;
#[cfg(feature = "tokio")]
mod state_file;
#[cfg(feature = "tokio")]
mod telemetry;
#[cfg(feature = "tokio")]
mod udp;

#[cfg(any(test, feature = "sim"))]
#[expect(
    clippy::expect_used,
    clippy::as_conversions,
    reason = "a simulation stops at its own mistakes"
)]
#[doc(hidden)]
pub mod sim;

#[cfg(test)]
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "a test looks for one kind of output and passes over the rest"
)]
mod tests;

pub use config::{ClusterTag, MIN_SECRET_BYTES, SharedSecret, SwimConfig, SwimSecurity};
pub use contact::MAX_SEEDS;
pub use detector::{Detector, Input};
pub use envelope::MAX_SWIM_DATAGRAM_BYTES;
pub use error::SwimError;
pub use event::{DropReason, Event, Output, ProbeOutcome};
pub use member::{Change, Member, MemberState, MembershipView};
pub use message::MAX_EVENT_BYTES;
pub use profile::{Destination, MAX_METADATA_BYTES};
#[doc(hidden)]
pub use registry::Registry;

pub use bytes::Bytes;
pub use rivven_core_types::{
    Address, BoxFuture, Clock, ClusterId, Datagram, Entropy, InvalidId, MonoTime, NodeInfo,
    NodeName, OsEntropy, RackId, SystemClock,
};

#[cfg(feature = "tokio")]
pub use builder::MembershipBuilder;
#[cfg(feature = "tokio")]
pub use event_log::{Delivery, EventStream};
#[cfg(feature = "tokio")]
pub use member_events::{MemberEvent, MemberEvents};
#[cfg(feature = "tokio")]
pub use membership::{Membership, StreamProbe, SwimPorts};
#[cfg(feature = "tokio")]
pub use udp::UdpDatagram;
