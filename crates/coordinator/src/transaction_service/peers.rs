//! Sends and serves `TRANSACTIONS`.

use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use rivven_core_types::{BoxFuture, FencedState, NodeName, Reply, RpcError, RpcRequest};
use rivven_transactions::{Protocol, TransactionAuthority as _};
use tokio::time::{Instant, timeout};

use super::TransactionService;
use super::messages::{Answer, Answers, Call, CallResult, MAX_CALLS, TRANSACTIONS};
use super::outbox::{Delivery, Target};
use crate::peers::replaced;

/// How long a node works on a request in which no call ends.
const MAX_WAIT: Duration = Duration::from_secs(4);
/// After the first call has ended, the others get as long as that one took, and at least this.
const MIN_GRACE: Duration = Duration::from_millis(100);
const RPC_DEADLINE: Duration = Duration::from_secs(6);

impl TransactionService {
    /// Calls the coordinator, on this node or another.
    pub(crate) fn call(&self, call: Call) -> BoxFuture<'static, CallResult> {
        if self.is_coordinator() {
            let this = self.clone();
            return Box::pin(async move { this.serve(call).await });
        }
        Box::pin(self.0.outbox.send(Target::Coordinator, call))
    }

    /// Handles `TRANSACTIONS`.
    pub(crate) fn handle(&self, request: &RpcRequest) -> Result<Reply, RpcError> {
        let calls = TRANSACTIONS.read(request)?;
        if calls.len() > MAX_CALLS {
            let text = format!("a request may have {MAX_CALLS} calls, not {}", calls.len());
            return Err(RpcError::Malformed(text));
        }
        let this = self.clone();
        Ok(TRANSACTIONS.reply_later(async move { Ok(this.serve_all(calls).await) }))
    }

    async fn serve_all(&self, calls: Vec<Call>) -> Answers {
        let (started, mut answers) = (Instant::now(), vec![None; calls.len()]);
        let serve = |(index, call)| self.serve(call).map(move |result| (index, result));
        let mut running: FuturesUnordered<_> = calls.into_iter().enumerate().map(serve).collect();
        let mut finish_one = async || {
            let (index, result): (usize, _) = running.next().await?;
            answers[index] = Some(result);
            Some(())
        };
        if timeout(MAX_WAIT, finish_one()).await.is_ok() {
            let taken = started.elapsed();
            let grace = taken.min(MAX_WAIT.saturating_sub(taken)).max(MIN_GRACE);
            let others = async { while finish_one().await.is_some() {} };
            let _late_calls_stay_unanswered = timeout(grace, others).await;
        }
        answers
    }

    async fn serve(&self, call: Call) -> CallResult {
        Ok(match call {
            Call::WriteMarker(marker, partitions) => {
                Answer::Missing(self.0.markers.write_here(marker, partitions).await)
            }
            Call::Enlist(asked) => Answer::Enlisted(self.enlist_here(asked).await?),
            Call::Resolve(asked) => self.resolve_here(asked).await?,
            Call::EnlistAt(mut asked, log_ends) => {
                asked.log_ends = log_ends;
                Answer::Enlisted(self.enlist_here(asked).await?)
            }
            Call::ResolveFrom(mut asked, first_record) => {
                asked.first_record = Some(first_record);
                self.resolve_here(asked).await?
            }
            Call::ResolveAt {
                mut inquiry,
                first_record,
                log_end,
                whole_from,
            } => {
                inquiry.first_record = first_record;
                inquiry.log_end = log_end;
                inquiry.whole_from = whole_from;
                self.resolve_here(inquiry).await?
            }
            Call::Abort(id) => Answer::Aborted(self.coordinator().await?.abort(&id).await?),
            Call::Init(id, timeout) => {
                Answer::Producer(self.init_producer(&id, timeout, None).await?)
            }
            Call::Stage(id, producer, offsets) => {
                let staged = self.stage_offsets(&id, producer, Protocol::V2, offsets);
                Answer::Staged(staged.await?.into_iter().collect())
            }
            Call::End(id, producer, outcome) => {
                Answer::Producer(self.end(&id, producer, Protocol::V2, outcome).await?)
            }
        })
    }

    async fn resolve_here(&self, inquiry: rivven_core_types::transaction::Inquiry) -> CallResult {
        let resolution = self.coordinator().await?.resolve(inquiry).await?;
        // The leader may write the marker itself.
        drop(self.0.markers.gate.read().await);
        Ok(Answer::Resolved(resolution))
    }

    async fn locate(&self, target: Target) -> Option<NodeName> {
        let inner = &self.0;
        match target {
            Target::Coordinator => {
                let metadata = inner.metadata.status();
                inner.groups.find_coordinator(&metadata, &inner.rpc).await
            }
            Target::Broker(id) => {
                let cluster = inner.cluster.current();
                let broker = cluster.broker(id)?;
                let may_lead = [FencedState::Active, FencedState::ShuttingDown];
                (may_lead.contains(&broker.state)).then(|| broker.info.name.clone())
            }
        }
    }
}

impl Delivery for TransactionService {
    async fn deliver(&self, target: Target, calls: &[Call]) -> Answers {
        let Some(peer) = self.locate(target).await else {
            return Answers::new();
        };
        if peer == self.0.markers.own_name {
            return self.serve_all(calls.to_vec()).await;
        }
        let call = TRANSACTIONS.call(&*self.0.rpc, &peer, &calls.to_vec(), RPC_DEADLINE);
        tokio::select! {
            biased;
            answers = call => answers.unwrap_or_else(|error| {
                tracing::debug!(%peer, %error, "a request for transactions has failed");
                Answers::new()
            }),
            () = replaced(&peer, || self.locate(target)) => Answers::new(),
        }
    }
}
