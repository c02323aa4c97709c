//! Checks the history that a restored partition reads in place, and gives up tiered records that cannot be read.

use std::ops::Range;

use crate::ledger::LastRestore;
use crate::obstacle::{lasting, passing};
use crate::service::ports::{ExportRequest, Metadata, RemoteChange};
use crate::service::{BackupCheck, Bucket, Result, Service, ownership, watching};
use crate::{BlobError, Chain, Offset, PartitionId, TopicId};

const CHANGED: &str = "the damaged objects have changed while they were read; try again";

fn chain_with(state: &dyn Metadata, id: PartitionId, offset: Offset) -> Option<Chain> {
    let mut chains = state.remote(id).chains.into_iter();
    chains.find(|chain| (chain.start..chain.end).contains(&offset))
}

/// Whether a topic may be one of that restore's.
fn is_meant(last: &LastRestore, state: &dyn Metadata, topic: TopicId) -> bool {
    last.topic.is_none() || last.topic.as_ref() == state.name(topic)
}

impl Service<'_> {
    /// The id of the last restore and the number of its topics, as this node knows them.
    pub fn last_restore(self) -> Option<(u64, usize)> {
        let ledger = self.ledger().ok()?;
        ledger.last_restore().map(|last| (last.id, last.topics))
    }

    /// Lets the last restore skip damaged records from now on.
    pub async fn accept_loss(self) -> Result<()> {
        self.node.metadata().require_upgrade()?;
        self.update(&mut |ledger, _| ledger.accept_loss()).await?;
        Ok(())
    }

    /// A sentence for each range of offsets that the last restore has skipped.
    pub async fn losses(self) -> Result<Vec<String>> {
        let state = self.node.current().await?;
        let ledger = self.read(&*state)?;
        let mut lines = Vec::new();
        if let Some(last) = ledger.last_restore() {
            // An earlier restore may still be skipping records of its own topic.
            let is_own = |id: &PartitionId| is_meant(last, &*state, id.topic);
            for (id, offsets) in last.losses.iter().filter(|(id, _)| is_own(id)) {
                let last = offsets.end.get() - 1;
                lines.push(format!(
                    "{}, offsets {} to {last}",
                    state.named(*id),
                    offsets.start
                ));
            }
            if last.has_further_losses {
                lines.push("further offsets, which the nodes' logs name".to_owned());
            }
        }
        Ok(lines)
    }

    /// Fails unless the restore `id` is still the last one, and the cluster has this many of its topics.
    pub async fn confirm_restore(self, id: u64, topics: usize) -> Result<()> {
        let state = self.node.current().await?;
        let ledger = self.read(&*state)?;
        let last = ledger.last_restore().filter(|last| last.id == id).ok_or_else(|| {
        passing("another restore has begun, so this one's losses are unknown; check its backup with `backup verify`")
    })?;
        let is_restored = |topic: &TopicId| {
            let first = state.record(PartitionId::new(*topic, 0));
            is_meant(last, &*state, *topic)
                && first.is_some_and(|record| record.restored_in.is_some())
        };
        if state.topics().filter(is_restored).count() < topics {
            return Err(passing("a topic was deleted while it was being restored"));
        }
        Ok(())
    }
}

pub(super) async fn note_loss(
    bucket: Bucket<'_>,
    id: PartitionId,
    offsets: Range<Offset>,
) -> Result<()> {
    let partition = bucket.node.metadata().named(id);
    tracing::warn!(partition, from = %offsets.start, before = %offsets.end, "a restore skips records");
    bucket
        .service()
        .apply(|ledger, _| ledger.note_loss(id, offsets.clone()))
        .await?;
    Ok(())
}

impl Bucket<'_> {
    /// Checks, as [`Self::verify`] does, the history that the last restore reads in place. If the restore accepts a
    /// loss, this skips what is damaged.
    pub async fn check_restore(self, position: (usize, i64)) -> Result<BackupCheck> {
        let state = self.node.current().await?;
        let ledger = self.service().read(&*state)?;
        let last = ledger.last_restore();
        let mut ids = Vec::new();
        let mut logs = Vec::<&[Chain]>::new();
        for (id, record) in state.records() {
            let is_own = last.is_none_or(|last| is_meant(last, &*state, id.topic));
            if is_own && record.restored_in.is_some() {
                let chains = &record.remote.chains;
                ids.push(id);
                logs.push(&chains[..chains.partition_point(|chain| chain.partition != id)]);
            }
        }
        let checked = self.check(&logs, position).await?;
        watching::store_damage(self).await?;
        let mut problems = Vec::new();
        for (index, hole) in &checked.holes {
            let id = ids[*index];
            let start = self.node.metadata().remote(id).start;
            if hole.offsets.end <= start {
                // It has expired meanwhile.
            } else if let BlobError::Unavailable(_) = hole.error {
                // The object may be intact, so it is never skipped.
                problems.push(format!(
                    "{}, {hole}; {}",
                    state.named(id),
                    super::REFUSAL_ADVICE
                ));
            } else if ledger.last_restore().is_some_and(|last| last.accepts_loss) {
                self.skip_in_restore(id, hole.offsets.start.max(start)..hole.offsets.end)
                    .await?;
            } else {
                problems.push(format!("{}, {hole}", state.named(id)));
            }
        }
        Ok(BackupCheck::of(&checked, problems))
    }

    /// The loss is recorded first, so that a crash cannot hide it.
    async fn skip_in_restore(self, id: PartitionId, found: Range<Offset>) -> Result<()> {
        let chain = chain_with(&*self.node.current().await?, id, found.start);
        // It may have been given up together with the hole before it.
        let Some(chain) = chain.filter(|chain| !chain.is_hollow()) else {
            return Ok(());
        };
        let confirmed = self.confirmed_hole(&chain, found.start).await?;
        // Otherwise the check has passed over objects that it has yet to read.
        let confirmed = confirmed
            .filter(|hole| hole.end >= found.end.min(chain.end))
            .ok_or_else(|| passing(CHANGED))?;
        note_loss(self, id, confirmed).await?;
        if let Some(skipped) = ask_leader(self, id, found.start, true).await? {
            note_loss(self, id, skipped).await?;
        }
        Ok(())
    }

    async fn hole(self, chain: &Chain, offset: Offset) -> Result<Option<Range<Offset>>> {
        let inspected = self.local.reader.inspect(chain, offset).await;
        let advise = |error| passing(format!("{error}; {}", super::REFUSAL_ADVICE));
        Ok(inspected.map_err(advise)?.err().map(|hole| hole.offsets))
    }

    /// The hole that two new downloads find, in the right bucket. The operator may just have put objects back, and all
    /// are missing from a directory that has lost its mount.
    pub(in crate::service) async fn confirmed_hole(
        self,
        chain: &Chain,
        offset: Offset,
    ) -> Result<Option<Range<Offset>>> {
        let look = async || {
            self.local.reader.forget_failures(&[*chain]);
            let hole = self.hole(chain, offset).await?;
            ownership::read_marker(self).await.map(|()| hole)
        };
        let first = look().await?;
        if look().await? != first {
            return Err(passing(CHANGED));
        }
        Ok(first)
    }

    /// Gives up the tiered records at `offset` that cannot be read. Returns the first and the last of their offsets.
    pub async fn skip(self, id: PartitionId, offset: i64) -> Result<(i64, i64)> {
        self.node.metadata().require_upgrade()?;
        let skipped = ask_leader(self, id, Offset::new(offset).map_err(lasting)?, true).await?;
        let skipped =
            skipped.ok_or_else(|| lasting(format!("no damaged object has offset {offset}")))?;
        Ok((skipped.start.get(), skipped.end.get() - 1))
    }

    /// Checks the object at `offset` on the partition's leader, and returns the offsets that are damaged there. With
    /// `skips`, it gives those up.
    pub async fn inspect(
        self,
        id: PartitionId,
        offset: Offset,
        skips: bool,
    ) -> Result<Option<Range<Offset>>> {
        let state = self.node.current().await?;
        let Some(chain) = chain_with(&*state, id, offset) else {
            return Ok(None);
        };
        if !skips {
            return self.hole(&chain, offset).await;
        }
        let Some(mut offsets) = self.confirmed_hole(&chain, offset).await? else {
            return Ok(None);
        };
        let mut request = ExportRequest::default();
        request.leader_epoch = self
            .leads(&*state, id)
            .ok_or_else(|| passing("its leader has changed"))?;
        offsets.end = offsets.end.min(self.export(id, request).await?.local_start);
        if offset >= offsets.end {
            return Err(lasting(
                "the leader still has these records, and uploads them again",
            ));
        }
        let change = (
            id,
            request.leader_epoch,
            RemoteChange::Skip(offsets.start, offsets.end),
        );
        self.node.change(vec![change]).await?;
        if chain_with(&*self.node.metadata(), id, offset).is_some_and(|chain| !chain.is_hollow()) {
            return Err(passing(
                "its leader has changed, or it has too many gaps; then give up all earlier records with `topic delete-records`, which mirrors follow",
            ));
        }
        Ok(Some(offsets))
    }
}

/// Has the leader check the object at `offset`. Returns the offsets that are damaged there.
pub(in crate::service) async fn ask_leader(
    bucket: Bucket<'_>,
    id: PartitionId,
    offset: Offset,
    skips: bool,
) -> Result<Option<Range<Offset>>> {
    let leadership = bucket.node.metadata().leadership(id);
    let (leader, _) = leadership.ok_or_else(|| lasting("there is no such partition"))?;
    let leader = leader.ok_or_else(|| passing("the partition has no leader"))?;
    bucket.node.inspect_on(leader, id, offset, skips).await
}
