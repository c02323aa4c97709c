//! A link's cut, which the metadata holds.

use std::collections::BTreeMap;

use rivven_core_types::Offset;
use rivven_metadata::{CutLog, CutOffset, LinkAction, LinkCut};
use rivven_mirror::{Cut, CutPoint, CutState, Group, GroupKind, MirrorError, Offsets};

use super::NodeSink;
use crate::cuts::{LedEnds, ends_of_cluster, logs_of, offsets_at_cut};
use crate::shared::{Result, act, is_upgraded, name_of};

pub(super) fn load(sink: &NodeSink) -> CutState {
    let state = sink.node.cluster_state();
    let mut cut = Cut::default();
    cut.at = match state.mirrors().cut(sink.link) {
        Some(LinkCut::Stored(at)) => at,
        Some(_) => return CutState::Awaited,
        None => return CutState::Unavailable,
    };
    for (local, log) in logs_of(&state, sink.link) {
        let Some(id) = sink.source_id(&state, local) else {
            continue;
        };
        cut.logs
            .insert(id, CutPoint::new(log.start, log.stable, log.end));
    }
    let mut groups = BTreeMap::new();
    for (topic, _) in state.mirrors().topics_of(sink.link) {
        for ((local, name), stored) in offsets_at_cut(&state, topic) {
            let Some(id) = sink.source_id(&state, local) else {
                continue;
            };
            let kind = if stored.is_share {
                GroupKind::Share
            } else {
                GroupKind::Consumer
            };
            let group = groups
                .entry(name)
                .or_insert_with(|| Group::new(name, kind, Offsets::new()));
            group.offsets.insert(id, stored.offset);
            if !stored.metadata.is_empty() {
                group.metadata.insert(id, stored.metadata);
            }
        }
    }
    cut.groups.extend(groups.into_values());
    CutState::Stored(cut)
}

pub(super) async fn save(sink: &NodeSink, new: CutState) -> Result<bool> {
    let state = sink.node.cluster_state();
    if !is_upgraded(&state) {
        return Err(MirrorError::new(
            "this needs metadata level 15; upgrade all nodes first",
        ));
    }
    let CutState::Stored(cut) = new else {
        let awaits_another = new == CutState::Awaited;
        act(
            &sink.node,
            sink.link,
            LinkAction::DropCut { awaits_another },
        )
        .await?;
        return Ok(true);
    };
    let mut points = BTreeMap::new();
    for (id, point) in &cut.logs {
        points.insert(sink.local_id(&state, *id)?, point);
    }
    let committed = ends_of_cluster(&sink.node, &state, points.keys().copied()).await;
    let mut logs = Vec::new();
    for (id, point) in points {
        let has_all = |own: &&LedEnds| {
            own.start <= point.start && point.end <= own.end && !is_compacted(own, point.stable)
        };
        let Some(own) = committed.get(&id).filter(has_all) else {
            return Ok(false);
        };
        let mut log = CutLog::default();
        log.start = point.start;
        log.stable = point.stable;
        log.end = point.end;
        logs.push((id, own.leader_epoch, log));
    }
    let mut offsets = Vec::new();
    for group in &cut.groups {
        for (id, offset) in &group.offsets {
            let end = cut.logs.get(id).map_or(Offset::ZERO, |point| point.end);
            let mut stored = CutOffset::default();
            stored.is_share = group.kind == GroupKind::Share;
            stored.offset = end.min(*offset);
            stored.metadata = group.metadata.get(id).cloned().unwrap_or_default();
            offsets.push((sink.local_id(&state, *id)?, group.name.clone(), stored));
        }
    }
    let at = cut.at;
    act(
        &sink.node,
        sink.link,
        LinkAction::SaveCut { at, logs, offsets },
    )
    .await?;
    Ok(true)
}

/// The command that fails over to the stored cut, if that has these ends and each log can go back to it.
pub(super) async fn promotion(sink: &NodeSink, ends: &Offsets) -> Result<LinkAction> {
    sink.confirm().await?;
    let state = sink.node.cluster_state();
    let logs = Vec::from_iter(logs_of(&state, sink.link));
    let stored = logs
        .iter()
        .filter_map(|(id, log)| Some((sink.source_id(&state, *id)?, log.end)));
    let (Some(LinkCut::Stored(cut_at)), true) = (
        state.mirrors().cut(sink.link),
        Offsets::from_iter(stored) == *ends,
    ) else {
        return Err(MirrorError::new("the link's cut has changed; try again"));
    };
    let now = ends_of_cluster(&sink.node, &state, logs.iter().map(|(id, _)| *id)).await;
    for (id, log) in logs {
        let is_tiered_beyond = state.bucket().tiers_beyond(id, log.end);
        if let Some(reason) = obstacle(log, now.get(&id), is_tiered_beyond) {
            return Err(MirrorError::new(format!(
                "the link cannot go back to its whole transactions, because {} {reason}",
                name_of(&state, id)
            )));
        }
    }
    let at = sink.node.clock().wall();
    Ok(LinkAction::PromoteAtCut { at, cut_at })
}

/// Why a log cannot go back to its part of a cut. `own` is what its leader has answered.
fn obstacle(cut: CutLog, own: Option<&LedEnds>, is_tiered_beyond: bool) -> Option<&'static str> {
    let Some(own) = own else {
        return Some("has no leader that answers; try again once it has one");
    };
    if own.end < cut.end {
        return Some("has lost records of that point");
    }
    // A full disk lets deletions go ahead, and one can be on its way while the cut is stored. A job's output for
    // those records would be set aside, and the job could not read them again.
    if cut.start < own.start.min(cut.end) {
        return Some("has deleted records of that point");
    }
    if is_compacted(own, cut.stable) {
        return Some("is compacted beyond that point");
    }
    is_tiered_beyond.then_some("is tiered beyond that point")
}

/// The cleaner settles transactions. So beyond a cut's last stable offset, it commits those that were open at the cut.
fn is_compacted(own: &LedEnds, stable: Offset) -> bool {
    own.cleaned_to > stable.max(own.start)
}

#[cfg(test)]
mod tests {
    use rivven_core_types::LeaderEpoch;

    use super::*;

    /// Each log is given by its start and its end. A transaction is open in the last two offsets of the cut.
    fn check_cleaned(cut: [i64; 2], own: [i64; 2], cleaned_to: i64) -> Option<&'static str> {
        let offset = |value| Offset::new(value).unwrap();
        let mut log = CutLog::default();
        log.start = offset(cut[0]);
        log.stable = offset(cut[0].max(cut[1] - 2));
        log.end = offset(cut[1]);
        let own = LedEnds {
            leader_epoch: LeaderEpoch::default(),
            start: offset(own[0]),
            stable: offset(own[1]),
            end: offset(own[1]),
            cleaned_to: offset(cleaned_to),
        };
        obstacle(log, Some(&own), false)
    }

    fn check(cut: [i64; 2], own: [i64; 2]) -> Option<&'static str> {
        check_cleaned(cut, own, 0)
    }

    #[test]
    fn a_log_cannot_go_back_once_an_open_transaction_is_compacted() {
        assert_eq!(check_cleaned([10, 20], [10, 30], 18), None);
        let compacted = Some("is compacted beyond that point");
        assert_eq!(check_cleaned([10, 20], [10, 30], 19), compacted);
    }

    #[test]
    fn a_log_goes_back_only_with_all_records_of_the_cut() {
        assert_eq!(check([10, 20], [10, 20]), None);
        assert_eq!(check([10, 20], [0, 30]), None);
        let lost = Some("has lost records of that point");
        assert_eq!(check([10, 20], [10, 19]), lost);
        let deleted = Some("has deleted records of that point");
        assert_eq!(check([10, 20], [11, 30]), deleted);
        assert_eq!(check([10, 20], [25, 30]), deleted);
    }

    #[test]
    fn a_log_that_was_empty_at_the_cut_may_start_later() {
        assert_eq!(check([10, 10], [25, 30]), None);
    }
}
