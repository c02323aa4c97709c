//! What the client and the server side of a connection have in common: the handshake, reading and
//! writing frames, compression and memory budgets.

pub(super) mod compression;
pub(super) mod memory;
pub(super) mod reader;
pub(super) mod writer;
