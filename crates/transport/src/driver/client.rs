//! The calling side: the connection pool, dialling, sending calls and receiving their responses.

pub(super) mod calls;
pub(super) mod dial;
#[cfg(feature = "quic")]
pub(super) mod early_data;
pub(super) mod pool;
mod responses;
