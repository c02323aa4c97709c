//! Compares a restored cluster with the history. Its offsets say which transactions it must have.

use std::collections::BTreeMap;
use std::time::Duration;

use rivven_coordinator::{ClusterCoordinator, IsolationLevel};
use rivven_core_types::{Offset, PartitionId, UnixMillis};
use rivven_isr::{OffsetRequest, OffsetTarget};
use rivven_metadata::ClusterState;

use crate::compacted::Broken;
use crate::sim::checks::final_logs::values;
use crate::sim::checks::isolation::CommittedRead;
use crate::sim::checks::transactions::stable_position;
use crate::sim::state::context::RunContext;
use crate::sim::state::marks::Mark;
use crate::sim::state::transaction_history::{Output, table_of};
use crate::sim::world::cluster::SimCluster;

pub(super) const WHOLE: &str = "a backup has all that existed at its cut";
const COMPLETE: &str = "a backup has all that was committed before it";

pub(super) struct Expected<'a> {
    pub(super) ctx: &'a RunContext,
    /// The last metadata of the destroyed cluster. The partitions below have its ids.
    pub(super) state: &'a ClusterState,
    /// How far each input must reach.
    pub(super) inputs: BTreeMap<PartitionId, Offset>,
    pub(super) outputs: &'a BTreeMap<PartitionId, Output>,
}

/// Tries each node in turn, until one answers.
pub(super) async fn on_any<T>(
    cluster: &SimCluster,
    ask: impl AsyncFn(&ClusterCoordinator) -> Option<T>,
) -> T {
    loop {
        for node in cluster.running() {
            if let Some(answer) = ask(node).await {
                return answer;
            }
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Reads a whole partition on its leader. That succeeds only once no transaction is open.
pub(super) async fn read(node: &ClusterCoordinator, id: PartitionId) -> Option<CommittedRead> {
    let earliest =
        OffsetRequest::new(OffsetTarget::Earliest).with_isolation(IsolationLevel::ReadCommitted);
    let start = node
        .replication()?
        .find_offset(id, earliest)
        .await
        .ok()??
        .offset;
    CommittedRead::from_offset(node, id, Some(start)).await.ok()
}

impl Expected<'_> {
    /// `cut_at` is the backup's point in time.
    pub(super) async fn check(
        &self,
        cluster: &SimCluster,
        cut_at: UnixMillis,
    ) -> Result<(), Broken> {
        let (groups, node) = on_any(cluster, async |node| {
            Some((node.read_groups().await.ok()?, node.clone()))
        })
        .await;
        node.wait_for_metadata().await;
        let state = node.cluster_state();
        let restored = |id: &PartitionId| {
            Some(PartitionId::new(
                state.topic(&self.state.topic_by_id(&id.topic)?.name)?.id,
                id.index.get(),
            ))
        };
        let mut positions = Vec::new();
        for (input, committed) in &self.inputs {
            let id = restored(input).ok_or_else(|| (COMPLETE, format!("{input} is missing")))?;
            let (found, position) = (
                on_any(cluster, async |node| read(node, id).await).await,
                stable_position(&groups, id).unwrap_or_default(),
            );
            if (found.records.len() as u64) < position.offset.max(*committed).since(Offset::ZERO) {
                return Err((
                    COMPLETE,
                    format!(
                        "{input} has {}..{} instead of {committed}, with {position:?}",
                        found.from, found.next
                    ),
                ));
            }
            for (offset, value) in values(&found)? {
                let acked_at = self.ctx.history().seen(*input).acked.get(&value).copied();
                if acked_at.is_some_and(|at| at != offset) {
                    return Err((WHOLE, format!("{input} has {value:?} at {offset}")));
                }
            }
            positions.push(position);
        }
        for (partition, output) in self
            .outputs
            .iter()
            .filter(|(_, output)| **output != Output::Expiring)
        {
            let mut expected = self
                .ctx
                .history()
                .transactions
                .records_up_to(&positions, *partition);
            let found = match restored(partition) {
                Some(id) => on_any(cluster, async |node| read(node, id).await).await,
                None => CommittedRead::at(Offset::ZERO),
            };
            let deletions = self.ctx.history().transactions.deletions.clone();
            let earlier = deletions.iter().filter(|(sent_at, _)| *sent_at <= cut_at);
            let deleted_to = earlier.map(|(_, start)| *start).max().unwrap_or_default();
            if found.from > deleted_to {
                let detail = format!(
                    "{output:?} starts at {} instead of {deleted_to}",
                    found.from
                );
                return Err((WHOLE, detail));
            }
            expected.retain(|offset, _| output.starts_at_zero() || *offset >= found.from.get());
            let is_same = match output {
                Output::Compacted => {
                    table_of(found.records.values().cloned())
                        == table_of(expected.values().cloned())
                }
                _ => found.records == expected,
            };
            if !is_same {
                let detail = format!(
                    "{output:?} has {:?} instead of {:?}",
                    found.records.keys(),
                    expected.keys()
                );
                return Err(("restored offsets agree with the restored output", detail));
            }
        }
        if state
            .bucket()
            .partitions()
            .flat_map(|(_, record)| record.chains())
            .any(|chain| Some(chain.cluster) == self.state.cluster_id())
        {
            self.ctx.mark(Mark::HistoryReadInPlace);
        }
        for topic in state
            .topics()
            .filter(|topic| topic.name.as_str() == "tiered")
        {
            let written = node
                .client()
                .produce(topic.name.as_str(), "after", "the restore")
                .await;
            written.map_err(|error| ("a restored topic takes writes", error.to_string()))?;
        }
        Ok(())
    }
}
