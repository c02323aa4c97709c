//! The network interfaces: requests between peers, the endpoint that carries them, and datagrams.

pub(crate) mod datagram;
pub(crate) mod endpoint;
pub(crate) mod rpc;
pub(crate) mod rpc_kind;
