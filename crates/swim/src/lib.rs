#![cfg_attr(feature = "tokio", doc = include_str!("../README.md"))]
#![cfg_attr(
    not(feature = "tokio"),
    doc = "SWIM membership and failure detection as a state machine without I/O: see [`Detector`]."
)]
#![cfg_attr(docsrs, feature(doc_cfg))]
#![deny(clippy::print_stdout)]

mod config;
mod destination;
mod detector;
mod encryption;
mod error;
mod event;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod gossip;
mod members;
#[cfg(feature = "tokio")]
mod metrics;
mod micros;
mod node_state;
mod protocol;
#[cfg(feature = "tokio")]
mod runtime;
mod state_limits;
mod table;
mod view;
mod wire;

#[cfg(any(test, feature = "sim"))]
#[expect(
    clippy::expect_used,
    clippy::as_conversions,
    reason = "a simulation may panic on its own bugs"
)]
#[doc(hidden)]
pub mod sim;

#[cfg(test)]
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "a test looks for one kind of output and ignores the others"
)]
mod tests;

#[cfg(feature = "tokio")]
pub use self::metrics::METRICS;
pub use config::{ClusterTag, MIN_SECRET_BYTES, SharedSecret, SwimConfig, SwimSecurity};
pub use destination::Destination;
pub use detector::{Detector, Input};
pub use encryption::SwimEncryption;
pub use error::SwimError;
pub use event::{DropReason, Event, Output, ProbeOutcome};
pub use node_state::NodeState;
pub use protocol::join::MAX_SEEDS;
pub use state_limits::MAX_STATE_BYTES;
#[doc(hidden)]
pub use table::registry::Registry;
pub use view::{Change, Member, MemberState, MembershipView};
pub use wire::envelope::MAX_SWIM_DATAGRAM_BYTES;
pub use wire::message::{MAX_EVENT_BYTES, MAX_MESSAGE_BYTES};
pub use wire::profile::MAX_METADATA_BYTES;

pub use bytes::Bytes;
pub use rivven_core_types::{
    Address, BoxFuture, Clock, ClusterId, Datagram, Entropy, InvalidId, MonoTime, NodeInfo,
    NodeName, OsEntropy, RackId, SystemClock,
};

#[cfg(feature = "tokio")]
pub use runtime::builder::MembershipBuilder;
#[cfg(feature = "tokio")]
pub use runtime::event_log::{Delivery, EventStream};
#[cfg(feature = "tokio")]
pub use runtime::member_events::{MemberEvent, MemberEvents};
#[cfg(feature = "tokio")]
pub use runtime::membership::{Membership, StreamProbe, SwimPorts};
#[cfg(feature = "tokio")]
pub use runtime::state_changes::{StateChange, StateChanges};
#[cfg(feature = "tokio")]
pub use runtime::udp::UdpDatagram;
#[cfg(feature = "tokio")]
pub use runtime::views::MembershipViews;
