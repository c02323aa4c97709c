//! Serves the run calls and pulls of one stream method.

use std::collections::BTreeMap;
use std::future::{pending, ready};
use std::sync::{Arc, Mutex, Weak};

use bytes::Bytes;
use rivven_core_types::{
    BoxFuture, NodeName, PeerIdentity, Reply, RpcError, RpcHandler, RpcRequest, RpcResponse,
    Unpoisoned,
};
use tokio::time::timeout;

use super::messages::{PULL_WAIT, Step, StreamCall, StreamId, decode};
use super::outbox::{Outbox, broken};
use super::pipe::Pipe;

/// Creates a producer from the caller and its encoded request.
type Start = dyn Fn(PeerIdentity, Bytes, Arc<Pipe>) -> BoxFuture<'static, Result<(), RpcError>>
    + Send
    + Sync;

pub(super) struct StreamHandler {
    start: Arc<Start>,
    window: usize,
    max_streams: usize,
    /// A stream lives as long as one of its calls or its sender does. Each new stream removes the
    /// entries of the others.
    streams: Mutex<BTreeMap<(NodeName, StreamId), Weak<Pipe>>>,
}

impl StreamHandler {
    pub(super) fn new(start: Arc<Start>, window: usize, max_streams: usize) -> Self {
        Self {
            start,
            window,
            max_streams,
            streams: Mutex::default(),
        }
    }

    /// Finds or creates a stream. Its run call and its first pull may arrive in either order.
    fn pipe(&self, peer: &NodeName, call: StreamCall) -> Result<Arc<Pipe>, RpcError> {
        let key = (peer.clone(), call.stream);
        let max = self.max_streams;
        let mut streams = self.streams.lock().unpoisoned();
        if let Some(pipe) = streams.get(&key).and_then(Weak::upgrade) {
            return Ok(pipe);
        }
        if matches!(call.step, Step::Pull(1..)) {
            return Err(broken("its producer is gone"));
        }
        streams.retain(|_, pipe| pipe.strong_count() > 0);
        if streams.len() >= max {
            let reason = format!("this method is at its limit of {max} open streams");
            return Err(RpcError::Refused(reason));
        }
        let pipe = Arc::new(Pipe::new(self.window));
        streams.insert(key, Arc::downgrade(&pipe));
        Ok(pipe)
    }

    fn accept(&self, peer: &PeerIdentity, request: RpcRequest) -> Result<Reply, RpcError> {
        let call: StreamCall = decode(&request.meta)?;
        let pipe = self.pipe(&peer.name, call)?;
        pipe.change(|outbox| outbox.admit(call.step))?;
        Ok(Reply::Later(match call.step {
            Step::Run => {
                let start = Arc::clone(&self.start);
                Box::pin(Running(pipe).run(start, peer.clone(), request.body))
            }
            Step::Pull(_) => Box::pin(pull(pipe)),
        }))
    }
}

impl RpcHandler for StreamHandler {
    fn handle(&self, peer: &PeerIdentity, request: RpcRequest) -> Reply {
        self.accept(peer, request)
            .unwrap_or_else(|error| Reply::Now(Err(error)))
    }
}

async fn pull(pipe: Arc<Pipe>) -> Result<RpcResponse, RpcError> {
    let news = pipe.until(|outbox| outbox.is_ready().then_some(()));
    let _is_idle = timeout(PULL_WAIT, news).await.is_err();
    pipe.change(Outbox::take)?.into_response()
}

/// A run call. Dropping it fails the stream, unless the producer has returned.
struct Running(Arc<Pipe>);

impl Running {
    async fn run(
        self,
        start: Arc<Start>,
        peer: PeerIdentity,
        request: Bytes,
    ) -> Result<RpcResponse, RpcError> {
        let mut producer = start(peer, request, Arc::clone(&self.0));
        let outcome = tokio::select! {
            biased;
            outcome = &mut producer => outcome,
            () = ready(()) => {
                self.0.change(Outbox::started);
                producer.as_mut().await
            }
        };
        drop(producer);
        self.0.change(|outbox| outbox.end(outcome));
        // The call keeps the remaining items until the reader cancels it.
        pending().await
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let error = broken("its producer was cancelled or has panicked");
        self.0.change(|outbox| outbox.end(Err(error)));
    }
}
