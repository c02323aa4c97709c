//! Checks the history that a restored partition reads in place, and gives up tiered records that cannot be read.

use std::ops::Range;

use rivven_core_types::{Offset, PartitionId};
use rivven_isr::ExportRequest;
use rivven_metadata::{BucketCommand, RemoteChange, TopicRecord};
use rivven_tiered_log::{BlobError, Chain};

use crate::broker::remote_tier::remote_log;
use crate::bucket::messages::Request;
use crate::bucket::shared::{
    Attached, Result, commit, current, failed, named, refused, require_upgrade,
};
use crate::bucket::{BackupCheck, catalog, ledger, ownership, watching};
use crate::errands::OPERATOR_DEADLINE;
use crate::{ClusterCoordinator, errands};

pub(in crate::bucket) async fn accept_loss(node: &ClusterCoordinator) -> Result<()> {
    require_upgrade(&node.cluster_state())?;
    ledger::update(node, &mut |ledger, _| Ok(ledger.accept_loss()?)).await?;
    Ok(())
}

pub(super) async fn note_loss(
    bucket: Attached<'_>,
    id: PartitionId,
    offsets: Range<Offset>,
) -> Result<()> {
    let partition = named(&bucket.node.cluster_state(), id);
    tracing::warn!(partition, from = %offsets.start, before = %offsets.end, "a restore skips records");
    ledger::apply(bucket.node, |ledger, _| {
        ledger.note_loss(id, offsets.clone())
    })
    .await?;
    Ok(())
}

pub(in crate::bucket) async fn losses(node: &ClusterCoordinator) -> Result<Vec<String>> {
    let state = current(node).await?;
    let ledger = ledger::read(&state)?;
    let mut lines = Vec::new();
    if let Some(last) = ledger.last_restore() {
        // An earlier restore may still be skipping records of its own topic.
        let only = last.topic.as_ref().and_then(|name| state.topic(name));
        let is_own = |id: &PartitionId| only.is_none_or(|topic| topic.id == id.topic);
        for (id, offsets) in last.losses.iter().filter(|(id, _)| is_own(id)) {
            let last = offsets.end.get() - 1;
            lines.push(format!(
                "{}, offsets {} to {last}",
                named(&state, *id),
                offsets.start
            ));
        }
        if last.has_further_losses {
            lines.push("further offsets, which the nodes' logs name".to_owned());
        }
    }
    Ok(lines)
}

pub(in crate::bucket) async fn confirm(
    node: &ClusterCoordinator,
    id: u64,
    topics: usize,
) -> Result<()> {
    let state = current(node).await?;
    let ledger = ledger::read(&state)?;
    let last = ledger.last_restore().filter(|last| last.id == id).ok_or_else(|| {
        failed("another restore has begun, so this one's losses are unknown; check its backup with `bucket verify`")
    })?;
    let is_restored = |topic: &&TopicRecord| {
        let first = state.bucket().partition(PartitionId::new(topic.id, 0));
        let is_meant = last.topic.as_ref().is_none_or(|name| *name == topic.name);
        is_meant && first.is_some_and(|record| record.restored_in.is_some())
    };
    if state.topics().filter(is_restored).count() < topics {
        return Err(failed("a topic was deleted while it was being restored"));
    }
    Ok(())
}

pub(in crate::bucket) async fn check(
    bucket: Attached<'_>,
    position: (usize, i64),
) -> Result<BackupCheck> {
    let state = current(bucket.node).await?;
    let ledger = ledger::read(&state)?;
    let only = ledger.last_restore().and_then(|last| last.topic.as_ref());
    let mut ids = Vec::new();
    let mut logs = Vec::<&[Chain]>::new();
    for (id, record) in state.bucket().partitions() {
        let is_meant =
            only.is_none_or(|name| state.topic(name).is_some_and(|it| it.id == id.topic));
        if is_meant && record.restored_in.is_some() {
            let chains = &record.remote.chains;
            ids.push(id);
            logs.push(&chains[..chains.partition_point(|chain| chain.partition != id)]);
        }
    }
    let checked = catalog::check(bucket, &logs, position).await?;
    watching::store_damage(bucket).await?;
    let mut problems = Vec::new();
    for (index, hole) in &checked.holes {
        let id = ids[*index];
        let start = remote_log(&bucket.node.cluster_state(), id).start;
        if hole.offsets.end <= start {
            // It has expired meanwhile.
        } else if let BlobError::Unavailable(_) = hole.error {
            // The object may be intact, so it is never skipped.
            problems.push(format!("{}, {hole}", named(&state, id)));
        } else if ledger.last_restore().is_some_and(|last| last.accepts_loss) {
            note_loss(bucket, id, hole.offsets.clone()).await?;
            if let Some(skipped) =
                ask_leader(bucket, id, hole.offsets.start.max(start), true).await?
            {
                note_loss(bucket, id, skipped).await?;
            }
        } else {
            problems.push(format!("{}, {hole}", named(&state, id)));
        }
    }
    Ok(BackupCheck::of(&checked, problems))
}

pub(in crate::bucket) async fn skip(
    bucket: Attached<'_>,
    id: PartitionId,
    offset: i64,
) -> Result<(i64, i64)> {
    require_upgrade(&bucket.node.cluster_state())?;
    let skipped = ask_leader(bucket, id, Offset::new(offset).map_err(refused)?, true).await?;
    let skipped =
        skipped.ok_or_else(|| refused(format!("no damaged object has offset {offset}")))?;
    Ok((skipped.start.get(), skipped.end.get() - 1))
}

/// Has the leader check the object at `offset`. Returns the offsets that are damaged there.
pub(in crate::bucket) async fn ask_leader(
    bucket: Attached<'_>,
    id: PartitionId,
    offset: Offset,
    skips: bool,
) -> Result<Option<Range<Offset>>> {
    let partition = bucket.node.cluster_state().partition(&id).cloned();
    let partition = partition.ok_or_else(|| refused("there is no such partition"))?;
    let leader = partition
        .leader
        .ok_or_else(|| failed("the partition has no leader"))?;
    let request = |to| Request::Inspect(id, offset, skips, to);
    errands::send(bucket.node, leader, request, OPERATOR_DEADLINE).await?
}

pub(in crate::bucket) async fn on_leader(
    bucket: Attached<'_>,
    id: PartitionId,
    offset: Offset,
    skips: bool,
) -> Result<Option<Range<Offset>>> {
    let has_offset = |chain: &Chain| (chain.start..chain.end).contains(&offset);
    let state = current(bucket.node).await?;
    let Some(chain) = remote_log(&state, id).chains.into_iter().find(has_offset) else {
        return Ok(None);
    };
    let Err(hole) = bucket.local.reader.inspect(&chain, offset).await? else {
        return Ok(None);
    };
    let mut offsets = hole.offsets;
    if !skips {
        return Ok(Some(offsets));
    }
    // In another bucket, all objects are missing.
    ownership::read_marker(bucket).await?;
    let mut request = ExportRequest::default();
    request.leader_epoch = bucket
        .leads(&state, id)
        .ok_or_else(|| failed("its leader has changed"))?;
    offsets.end = offsets
        .end
        .min(bucket.logs.export(id, request).await?.local_start);
    if offset >= offsets.end {
        return Err(refused(
            "the leader still has these records, and uploads them again",
        ));
    }
    let change = (
        id,
        request.leader_epoch,
        RemoteChange::Skip(offsets.start, offsets.end),
    );
    commit(bucket.node, BucketCommand::Change(vec![change])).await?;
    let after = remote_log(&bucket.node.cluster_state(), id);
    if after
        .chains
        .iter()
        .any(|chain| has_offset(chain) && !chain.is_hollow())
    {
        return Err(failed(
            "its leader has changed, or it has too many gaps; then give up all earlier records with `topic delete-records`",
        ));
    }
    Ok(Some(offsets))
}
