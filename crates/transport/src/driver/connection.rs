//! What the client and the server side of a connection have in common: the handshake, reading and
//! writing frames, compression and memory budgets.

pub(super) mod compression;
#[cfg(feature = "quic")]
pub(super) mod early_data;
pub(super) mod handshake;
pub(super) mod memory;
pub(super) mod reader;
pub(super) mod writer;

use rivven_core_types::{RpcError, RpcResponse};

/// The outcome of a call.
pub(super) type CallResult = Result<RpcResponse, RpcError>;
