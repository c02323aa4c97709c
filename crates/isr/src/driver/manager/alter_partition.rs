//! Sends queued ISR proposals to the controller in batches.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{AlterPartitionProposal, Gather as _, PartitionId};
use tokio::sync::mpsc;

use crate::driver::api::PartitionController;
use crate::driver::command::{Command, shard_of};

/// Maximum proposals in one request.
const MAX_GROUP: usize = 1_000;
/// Deadline of a request. After it, the proposals are sent again.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs until its queue closes.
pub(super) async fn run(
    mut queue: mpsc::Receiver<AlterPartitionProposal>,
    controller: Arc<dyn PartitionController>,
    shards: Vec<mpsc::WeakSender<Command>>,
) {
    let mut group = Vec::new();
    while queue.recv_many(&mut group, MAX_GROUP).await > 0 {
        // A proposal supersedes an older one of the same partition.
        let proposals: BTreeMap<PartitionId, AlterPartitionProposal> =
            group.drain(..).map(|p| (p.partition, p)).gather();
        let call = controller.alter_partitions(proposals.values().cloned().collect());
        let outcomes = match tokio::time::timeout(CALL_TIMEOUT, call).await {
            Ok(Ok(outcomes)) => outcomes,
            Ok(Err(error)) => {
                tracing::debug!(%error, "the controller did not respond to ISR proposals");
                Vec::new()
            }
            Err(_elapsed) => Vec::new(),
        };
        let mut results: BTreeMap<_, _> = outcomes
            .into_iter()
            .map(|outcome| (outcome.partition, outcome.result))
            .gather();
        let mut by_shard: Vec<Vec<_>> = shards.iter().map(|_| Vec::new()).collect();
        for (partition, proposal) in proposals {
            let response = results.remove(&partition);
            if let Some(responses) = by_shard.get_mut(shard_of(partition, shards.len())) {
                responses.push((proposal, response));
            }
        }
        for (shard, responses) in shards.iter().zip(by_shard) {
            let Some(shard) = shard.upgrade().filter(|_| !responses.is_empty()) else {
                continue;
            };
            if shard.send(Command::AlterResults(responses)).await.is_err() {
                return;
            }
        }
    }
}
