//! Makes the calls of one stream for its reader.

use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{
    BoxFuture, Entropy as _, NodeName, OsEntropy, PeerRpc, RpcError, RpcKind, RpcRequest,
};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::messages::{Batch, LANE, PULL_WAIT, Step, StreamCall, StreamId, encode};

/// The longest deadline that a frame can carry: 49 days.
const RUN_DEADLINE: Duration = Duration::from_millis(u32::MAX as u64);
/// Leaves a batch 90 seconds to arrive after the longest wait for it.
const PULL_DEADLINE: Duration = PULL_WAIT.saturating_add(Duration::from_secs(90));
/// The pause before a pull that found a full queue is repeated.
const OVERLOAD_PAUSE: Duration = Duration::from_millis(100);

/// The run call, which ends only if the stream breaks.
type Run = BoxFuture<'static, RpcError>;

pub(super) struct Puller {
    transport: Box<dyn PeerRpc>,
    peer: NodeName,
    kind: RpcKind,
    stream: StreamId,
}

impl Puller {
    pub(super) fn new(transport: Box<dyn PeerRpc>, peer: NodeName, kind: RpcKind) -> Self {
        let mut stream = StreamId::default();
        OsEntropy.fill(&mut stream);
        Self {
            transport,
            peer,
            kind,
            stream,
        }
    }

    /// Starts the producer, waits for the first batch, and leaves the others to a task.
    pub(super) async fn open(self, request: Bytes, wait: Duration) -> Result<Batches, RpcError> {
        let peer = self.peer.clone();
        let mut run = self.run(request)?;
        let Ok(first) = timeout(wait, self.first_batch(&mut run)).await else {
            return Err(RpcError::Timeout { peer, waited: wait });
        };
        let first = first?;
        let (sender, queue) = mpsc::channel(1);
        let mut task = JoinSet::new();
        task.spawn(async move {
            let outcome = tokio::select! {
                biased;
                outcome = self.forward(first, sender) => outcome,
                error = run => Err(error),
            };
            outcome.map_err(|error| self.executed(error))
        });
        Ok(Batches { peer, queue, task })
    }

    fn request(&self, step: Step, body: Bytes) -> Result<RpcRequest, RpcError> {
        let stream = self.stream;
        let request = RpcRequest::new(self.kind, body).with_lane(LANE);
        Ok(request.with_meta(encode(&StreamCall { stream, step })?))
    }

    fn run(&self, body: Bytes) -> Result<Run, RpcError> {
        let request = self.request(Step::Run, body)?.with_deadline(RUN_DEADLINE);
        let call = self.transport.call(&self.peer, request);
        let answered = || RpcError::Malformed("the response is not a stream".to_owned());
        Ok(Box::pin(async move {
            call.await.err().unwrap_or_else(answered)
        }))
    }

    async fn first_batch(&self, run: &mut Run) -> Result<Batch, RpcError> {
        let pulled = tokio::select! {
            biased;
            error = &mut *run => return Err(error),
            pulled = self.pull(0) => pulled,
        };
        match pulled {
            // Only the run call can tell that the producer has not started.
            Err(error) if !error.maybe_executed() => Err(run.await),
            pulled => pulled,
        }
    }

    async fn pull(&self, number: u64) -> Result<Batch, RpcError> {
        let request = self.request(Step::Pull(number), Bytes::new())?;
        let request = request.with_deadline(PULL_DEADLINE);
        let began = Instant::now();
        loop {
            match self.transport.call(&self.peer, request.clone()).await {
                Err(RpcError::Overloaded { .. }) if began.elapsed() < PULL_DEADLINE => {
                    sleep(OVERLOAD_PAUSE).await;
                }
                response => return Batch::from_response(response?),
            }
        }
    }

    /// Passes all batches to the reader. Pulls one only when the reader has begun the previous one.
    async fn forward(&self, first: Batch, queue: mpsc::Sender<Bytes>) -> Result<(), RpcError> {
        let mut first = Some(first);
        let mut number = 0;
        loop {
            let room = queue.reserve().await.map_err(|_| RpcError::Shutdown)?;
            let batch = match first.take() {
                Some(first) => first,
                None => self.pull(number).await?,
            };
            room.send(batch.items);
            if batch.is_last {
                return Ok(());
            }
            number += 1;
        }
    }

    /// Keeps the error of an open stream from saying that its producer has not run.
    fn executed(&self, error: RpcError) -> RpcError {
        if error.maybe_executed() {
            return error;
        }
        let peer = self.peer.clone();
        let reason = error.to_string();
        RpcError::AnswerFailed { peer, reason }
    }
}

/// The batches of an open stream. Dropping this cancels its calls.
pub(super) struct Batches {
    peer: NodeName,
    queue: mpsc::Receiver<Bytes>,
    task: JoinSet<Result<(), RpcError>>,
}

impl Batches {
    /// The items of the next batch, or `None` after the last one.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, RpcError>> {
        if let Some(items) = ready!(self.queue.poll_recv(cx)) {
            return Poll::Ready(Ok(Some(items)));
        }
        Poll::Ready(match ready!(self.task.poll_join_next(cx)) {
            Some(Ok(outcome)) => outcome.map(|()| None),
            Some(Err(_)) | None => Err(RpcError::ConnectionLost {
                peer: self.peer.clone(),
            }),
        })
    }
}
