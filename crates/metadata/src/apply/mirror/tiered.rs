//! Shortens the remote log of a mirror that is being truncated.

use rivven_core_types::PartitionId;
use rivven_core_types::remote::{Chain, RemoteLog};

use super::{change, require};
use crate::rejection::Rejection;
use crate::state::ClusterState;

pub(super) fn untier(
    state: &mut ClusterState,
    id: PartitionId,
    chains: Vec<Chain>,
) -> Result<(), Rejection> {
    let mut record = state.bucket().partition(id).cloned().unwrap_or_default();
    let end = chains.last().map(|last| last.end).unwrap_or_default();
    let ordered = state
        .mirrors()
        .partition(id)
        .and_then(|mirror| mirror.rewind_to);
    let fits = ordered >= Some(end) && chains.len() <= record.remote.chains.len();
    require(fits, "the partition has changed meanwhile; try again")?;
    if chains.is_empty() {
        record.remote = RemoteLog::default();
    } else {
        record.remote.chains = chains;
    }
    // Neither a repair nor an election may bring the removed records or their markers back.
    record.superseded.clear();
    state.set_late_markers(id, Vec::new());
    state.set_bucket_partition(id, record);
    change(state, id, |mirror| mirror.rewind_to = Some(end));
    Ok(())
}
