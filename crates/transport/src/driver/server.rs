//! The serving side: accepting connections, running requests and sending their responses.

#[cfg(feature = "quic")]
pub(super) mod accept_quic;
pub(super) mod accept_tcp;
pub(super) mod in_flight;
pub(super) mod replies;
pub(super) mod requests;
