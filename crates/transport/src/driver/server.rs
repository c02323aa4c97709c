//! The serving side: accepting connections, running requests and sending their responses.

#[cfg(feature = "quic")]
pub(super) mod accept_quic;
pub(super) mod accept_tcp;
mod backlog;
#[cfg(feature = "quic")]
mod early_data;
mod in_flight;
mod intake;
mod pause;
#[cfg(feature = "tls")]
mod peer_trust;
mod replies;
mod request;
mod requests;
