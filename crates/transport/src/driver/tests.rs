//! Tests over real loopback sockets. Every wait has a deadline, and the kernel chooses the ports.

mod builder;
mod calls;
#[cfg(feature = "quic")]
mod early;
mod hostile;
mod lifecycle;
mod logs;
mod memory;
pub(super) mod names;
mod order;
mod parts;
#[cfg(feature = "quic")]
mod quic;
mod support;
#[cfg(feature = "tls")]
mod tls;
