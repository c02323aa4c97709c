//! QUIC settings, and the standalone [`QuicTransport`] API.

mod config;
mod reset;
mod transport;

pub use config::{Congestion, QuicConfig, QuicListen};
pub(crate) use reset::ResetSecret;
pub use transport::QuicTransport;
