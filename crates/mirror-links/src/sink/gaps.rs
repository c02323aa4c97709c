//! The records that mirror topics have lost in the bucket.

use std::collections::BTreeMap;

use rivven_core_types::{BrokerId, Bytes, Gather as _, Offset, PartitionId};
use rivven_mirror::{Answers, MirrorError};
use rivven_tiered_log::Gaps;

use super::logs::ASK_DEADLINE;
use crate::host::Node;
use crate::messages::{FirstGaps, Request};
use crate::peers::ask_each;
use crate::shared::{Result, is_upgraded, leader};

/// The first gap that this node knows in each of these logs.
pub(crate) fn of_node(node: &Node, partitions: &[PartitionId]) -> Result<FirstGaps> {
    let state = node.cluster_state();
    let ledger = state.bucket().ledger().map(Bytes::as_ref);
    let gaps = Gaps::of(ledger, node.bucket_reader()).map_err(MirrorError::new)?;
    let first = |id: &PartitionId| {
        let tiered = state.bucket().partition(*id)?;
        Some((*id, gaps.first_in(&tiered.remote)?))
    };
    Ok(partitions.iter().filter_map(first).gather())
}

/// The first gap that this node or the leader knows, for those of the logs that are tiered.
pub(super) async fn of_cluster(
    node: &Node,
    mut partitions: Vec<PartitionId>,
) -> Answers<Option<Offset>> {
    let state = node.cluster_state();
    partitions.retain(|id| state.bucket().partition(*id).is_some());
    if partitions.is_empty() {
        return Answers::new();
    }
    let own = of_node(node, &partitions);
    let mut by_leader = BTreeMap::<BrokerId, Vec<PartitionId>>::new();
    // Below metadata level 15, the leaders cannot be asked.
    if is_upgraded(&state) {
        for id in &partitions {
            if let Some(broker) = leader(&state, *id) {
                by_leader.entry(broker).or_default().push(*id);
            }
        }
    }
    let of_leaders = ask_each(node, Request::Gaps, by_leader, ASK_DEADLINE).await;
    let first = |id: PartitionId| {
        let of_leader = leader(&state, id).and_then(|broker| of_leaders.get(&broker));
        let mut found = Vec::new();
        for known in [&own].into_iter().chain(of_leader) {
            let known = known.as_ref().map_err(MirrorError::clone)?;
            found.extend(known.get(&id).copied());
        }
        Ok(found.into_iter().min())
    };
    partitions.iter().map(|id| (*id, first(*id))).gather()
}
