//! Mirror topics in a backup. No pause holds back their markers, so their link's cut says where their transactions
//! are whole. That cut must also have all that the applications of this cluster have read.

use rivven_core_types::PartitionId;
use rivven_metadata::{ClusterState, LinkCut};
use rivven_mirror_links::Moves;

use super::cut::{Moment, collect};
use crate::ClusterCoordinator;
use crate::bucket::shared::{Result, current, failed, memory, named, wait_until};

/// How long one attempt waits for a later cut, in intervals.
const PATIENCE: u32 = 3;

/// A group that has run here, and has read beyond the link's cut in `state`.
fn reader_ahead<'a>(moment: &'a Moment, state: &ClusterState) -> Option<(&'a str, PartitionId)> {
    let is_ahead = |id: PartitionId, offset: i64| {
        let ends = state.mirrors().cut_log(id).zip(moment.cuts.get(&id));
        ends.is_some_and(|(whole, log)| whole.end.get() < offset.min(log.end.get()))
    };
    for group in moment.groups.groups() {
        let mut own = group.offsets().filter(|(_, it)| !it.is_marked());
        if let Some((id, _)) = own.find(|(id, it)| is_ahead(**id, it.offset)) {
            return Some((group.id().as_str(), *id));
        }
    }
    let moves = Moves::of(state);
    for (name, group) in moment.shares.groups() {
        for (id, progress) in group.partitions() {
            if is_ahead(id, progress.end()) && moves.has_moved(name, group, id.topic) {
                return Some((name, id));
            }
        }
    }
    None
}

/// Takes the mirror topics of a moment to their links' cuts.
pub(super) async fn go_to_cuts(node: &ClusterCoordinator, moment: &mut Moment) -> Result<()> {
    if reader_ahead(moment, &moment.state).is_some() {
        await_later_cuts(node, moment).await?;
    }
    let mirrors = &moment.mirrors;
    let is_awaited = |id| mirrors.cut(id) == Some(LinkCut::Awaited);
    if let Some(link) = mirrors.links().find(|link| is_awaited(link.id)) {
        return Err(failed(format!(
            "the mirror link {} has not reached a point at which its transactions are whole; wait until it has caught up",
            link.name
        )));
    }
    for (id, cut) in &mut moment.cuts {
        let Some(whole) = mirrors.cut_log(*id) else {
            continue;
        };
        // The groups get the offsets of the link's cut, so they may need all of its records.
        if whole.start < cut.start.min(whole.end) {
            return Err(failed(format!(
                "{} has deleted records of the cut of its mirror link; wait until the link has caught up",
                named(&moment.state, *id)
            )));
        }
        if cut.end < whole.end {
            return Err(failed(format!(
                "{} has lost records of the cut of its mirror link; wait until the link has caught up, or fail over",
                named(&moment.state, *id)
            )));
        }
        cut.end = whole.end;
        cut.stable = cut.stable.min(whole.stable);
        cut.start = cut.start.min(cut.end);
    }
    Ok(())
}

/// Input that is newer than the rest of the backup tears nothing, because no group in it has read that.
async fn await_later_cuts(node: &ClusterCoordinator, moment: &mut Moment) -> Result<()> {
    let interval = memory(node)
        .options()
        .map(|it| it.interval)
        .unwrap_or_default();
    let caught_up = wait_until(node, |state| reader_ahead(moment, &state).is_none());
    drop(tokio::time::timeout(interval * PATIENCE, caught_up).await);
    let state = current(node).await?;
    if let Some((group, id)) = reader_ahead(moment, &state) {
        return Err(failed(format!(
            "the group {group} has read {} beyond the cut of its mirror link; let the link catch up, or fail over",
            named(&state, id)
        )));
    }
    let mirrored = |state: &ClusterState| {
        let ids = state.partitions().map(|partition| partition.id);
        Vec::from_iter(ids.filter(|id| state.mirrors().is_read_only(id.topic)))
    };
    if mirrored(&state) != mirrored(&moment.state) {
        return Err(failed("the mirror topics have changed meanwhile"));
    }
    for (id, mut later) in collect(node, &state).await? {
        if let Some(cut) = moment.cuts.get_mut(&id)
            && state.mirrors().is_read_only(id.topic)
        {
            later.start = cut.start.min(later.end);
            *cut = later;
        }
    }
    moment.mirrors = state.mirrors().clone();
    Ok(())
}
