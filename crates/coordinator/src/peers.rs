//! Typed calls to peers. A [`Method`] ties a request to its response, for the caller and the handler.

use std::marker::PhantomData;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{
    Lane, NodeName, PeerRpc, Reply, RpcError, RpcKind, RpcRequest, RpcResponse, limits, wire,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The version of every message that a [`Codec`] of this file encodes.
const VERSION: u8 = 1;
/// How often a call checks whether its receiver was replaced.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

type Result<T> = std::result::Result<T, RpcError>;

/// A field that names the type of the response, where it differs between the variants of a request.
/// It takes no bytes.
pub(crate) type Returns<A> = PhantomData<fn() -> A>;

pub(crate) fn malformed(reason: impl ToString) -> RpcError {
    RpcError::Malformed(reason.to_string())
}

/// Encodes a message that fits into the header of a frame.
pub(crate) fn encode<T: Serialize>(message: &T) -> Result<Bytes> {
    wire::encode(VERSION, message, limits::MAX_RPC_META_BYTES).map_err(malformed)
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    wire::decode(VERSION, bytes, limits::MAX_RPC_META_BYTES).map_err(malformed)
}

pub(crate) const fn frame(meta: Bytes, body: Bytes) -> Result<RpcResponse> {
    Ok(RpcResponse { meta, body })
}

/// Where a request or a response lies in the two parts of a frame.
pub(crate) struct Codec<T> {
    pub(crate) encode: fn(&T) -> Result<RpcResponse>,
    pub(crate) decode: fn(&RpcResponse) -> Result<T>,
}

impl<T> Clone for Codec<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Codec<T> {}

impl<T: Serialize + DeserializeOwned> Codec<T> {
    /// In the header.
    pub(crate) const META: Self = Self {
        encode: |message| frame(encode(message)?, Bytes::new()),
        decode: |frame| decode(&frame.meta),
    };

    /// In the body, of at most `MAX` bytes.
    pub(crate) const fn body<const MAX: usize>() -> Self {
        Self {
            encode: |message| {
                let body = wire::encode(VERSION, message, MAX).map_err(malformed)?;
                frame(Bytes::new(), body)
            },
            decode: |frame| wire::decode(VERSION, &frame.body, MAX).map_err(malformed),
        }
    }
}

impl<T: Serialize + DeserializeOwned> Codec<(T, Bytes)> {
    /// In the header, with raw bytes in the body.
    pub(crate) const WITH_BODY: Self = Self {
        encode: |(message, body)| frame(encode(message)?, body.clone()),
        decode: |frame| Ok((decode(&frame.meta)?, frame.body.clone())),
    };
}

impl Codec<Bytes> {
    /// In the body, as another crate has encoded it.
    pub(crate) const RAW: Self = Self {
        encode: |body| frame(Bytes::new(), body.clone()),
        decode: |frame| Ok(frame.body.clone()),
    };
}

impl Codec<()> {
    /// Both parts are empty.
    pub(crate) const EMPTY: Self = Self {
        encode: |()| frame(Bytes::new(), Bytes::new()),
        decode: |_| Ok(()),
    };
}

/// A kind of call, with the request `Q` and the response `A`.
pub(crate) struct Method<Q, A> {
    kind: RpcKind,
    lane: Lane,
    request: Codec<Q>,
    response: Codec<A>,
}

impl<Q, A> Method<Q, A> {
    /// A method on [`Lane::Rpc`].
    pub(crate) const fn new(kind: RpcKind, request: Codec<Q>, response: Codec<A>) -> Self {
        Self {
            kind,
            lane: Lane::Rpc,
            request,
            response,
        }
    }

    pub(crate) const fn on(self, lane: Lane) -> Self {
        Self { lane, ..self }
    }

    /// Encodes a request. [`Self::call`] does that too.
    pub(crate) fn request(&self, request: &Q, deadline: Duration) -> Result<RpcRequest> {
        let RpcResponse { meta, body } = (self.request.encode)(request)?;
        let request = RpcRequest::new(self.kind, body).with_meta(meta);
        Ok(request.with_lane(self.lane).with_deadline(deadline))
    }

    /// Decodes a response. [`Self::call`] does that too.
    pub(crate) fn result(&self, response: &RpcResponse) -> Result<A> {
        (self.response.decode)(response)
    }

    pub(crate) fn call(
        self,
        rpc: &dyn PeerRpc,
        peer: &NodeName,
        request: &Q,
        deadline: Duration,
    ) -> impl Future<Output = Result<A>> + use<Q, A> {
        let sent = self.request(request, deadline);
        let response = sent.map(|request| rpc.call(peer, request));
        async move { self.result(&response?.await?) }
    }

    /// Decodes a peer's request.
    pub(crate) fn read(&self, request: &RpcRequest) -> Result<Q> {
        (self.request.decode)(&frame(request.meta.clone(), request.body.clone())?)
    }

    /// Encodes a response.
    pub(crate) fn response(&self, response: &A) -> Result<RpcResponse> {
        (self.response.encode)(response)
    }

    /// Responds at once.
    pub(crate) fn reply(&self, response: &A) -> Reply {
        Reply::Now(self.response(response))
    }

    /// Responds when `response` is ready.
    pub(crate) fn reply_later(
        self,
        response: impl Future<Output = Result<A>> + Send + 'static,
    ) -> Reply
    where
        Self: 'static,
    {
        Reply::Later(Box::pin(async move { self.response(&response.await?) }))
    }
}

/// Completes when `locate` no longer finds `peer`. A call to a host that has crashed ends only at
/// its deadline, so the caller races it against this.
pub(crate) async fn replaced<F: Future<Output = Option<NodeName>>>(
    peer: &NodeName,
    locate: impl Fn() -> F,
) {
    tokio::time::sleep(RECHECK_INTERVAL).await;
    while locate().await.as_ref() == Some(peer) {
        tokio::time::sleep(RECHECK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes_of<T>(codec: Codec<T>, request: &T) -> [Vec<u8>; 2] {
        let method = Method::new(RpcKind::BALANCER, codec, Codec::EMPTY);
        let sent = method.request(request, Duration::ZERO).unwrap();
        [sent.meta.to_vec(), sent.body.to_vec()]
    }

    #[test]
    fn each_codec_writes_the_bytes_that_releases_read() {
        let raw = Bytes::from_static(&[9]);
        let typed: (u8, Returns<u64>) = (7, PhantomData);
        assert_eq!(bytes_of(Codec::META, &typed), [vec![1, 7], vec![]]);
        assert_eq!(bytes_of(Codec::body::<2>(), &7_u8), [vec![], vec![1, 7]]);
        assert_eq!(bytes_of(Codec::RAW, &raw), [vec![], vec![9]]);
        assert_eq!(
            bytes_of(Codec::WITH_BODY, &(7_u8, raw)),
            [vec![1, 7], vec![9]]
        );
        assert_eq!(bytes_of(Codec::EMPTY, &()), [[0_u8; 0]; 2]);
    }
}
