//! Constructors for RPC messages, and the names of user-defined request kinds.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::network::rpc::{
    Lane, PeerIdentity, Reply, RpcHandler, RpcKind, RpcRequest, RpcResponse,
};

impl RpcRequest {
    /// The deadline that [`Self::new`] sets.
    pub const DEFAULT_DEADLINE: Duration = Duration::from_secs(10);

    /// A request with `body` and an empty `meta`, on [`Lane::Rpc`], with a deadline of 10 seconds.
    pub fn new(kind: RpcKind, body: impl Into<Bytes>) -> Self {
        Self {
            kind,
            lane: Lane::Rpc,
            meta: Bytes::new(),
            body: body.into(),
            deadline: Self::DEFAULT_DEADLINE,
        }
    }

    /// Sets the lane that carries the request and its response.
    #[must_use]
    pub const fn with_lane(mut self, lane: Lane) -> Self {
        self.lane = lane;
        self
    }

    /// Sets how long the caller waits for the response, including the time to connect.
    #[must_use]
    pub const fn with_deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// Sets the message that is sent in addition to the body, such as an encoded header.
    #[must_use]
    pub fn with_meta(mut self, meta: impl Into<Bytes>) -> Self {
        self.meta = meta.into();
        self
    }
}

impl RpcResponse {
    /// A response with `body` and an empty `meta`.
    pub fn new(body: impl Into<Bytes>) -> Self {
        Self {
            meta: Bytes::new(),
            body: body.into(),
        }
    }

    /// Sets the message that is sent in addition to the body, such as an encoded header.
    #[must_use]
    pub fn with_meta(mut self, meta: impl Into<Bytes>) -> Self {
        self.meta = meta.into();
        self
    }
}

impl<T: RpcHandler + ?Sized> RpcHandler for Arc<T> {
    fn handle(&self, peer: &PeerIdentity, request: RpcRequest) -> Reply {
        T::handle(self, peer, request)
    }
}

/// `user_000` to `user_255`. Metric labels need names with a static lifetime.
static USER_NAMES: [[u8; 8]; 256] = {
    let mut names = [*b"user_000"; 256];
    let mut number = u8::MAX;
    while number > 0 {
        let name = &mut names[number as usize];
        name[5] += number / 100;
        name[6] += number / 10 % 10;
        name[7] += number % 10;
        number -= 1;
    }
    names
};

/// The name of a kind that is not built in.
pub(crate) const fn other_kind_name(kind: RpcKind) -> &'static str {
    let [_, number] = kind.0.to_be_bytes();
    match std::str::from_utf8(&USER_NAMES[number as usize]) {
        Ok(name) if kind.0 == RpcKind::user(number).0 => name,
        _ => "unknown",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_user_kind_has_its_own_name() {
        for number in 0..=u8::MAX {
            assert_eq!(RpcKind::user(number).name(), format!("user_{number:03}"));
        }
        assert_eq!(RpcKind(0x7fff).name(), "unknown");
        assert_eq!(RpcKind(0x8100).name(), "unknown");
    }
}
