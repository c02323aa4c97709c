//! The phases of a restore in the ledger. It first stores all but the records, and the partitions then download those.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::Ledger;
use crate::obstacle::lasting;
use crate::restore::RestoreOptions;
use crate::schedule::{BackupSchedule, Time};
use crate::{ClusterId, Obstacle, Offset, PartitionId, TopicName};

const MAX_LOSSES: usize = 200;
/// Release 0.1.7 has kept no notes on its restores, so the losses of one could not be listed.
const NO_LAST_RESTORE: &str = "no restore has begun since the last upgrade; if an earlier one is stuck, run \
     `rivven-node backup cancel-restore`, and then repeat that restore with --accept-loss";

/// A restore that has yet to store all but the records. Its partitions stay closed meanwhile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Restore {
    /// A random number.
    pub id: u64,
    /// The cluster that has taken the backup.
    pub cluster: ClusterId,
    /// The backup's id.
    pub backup: u64,
    /// What to restore.
    pub options: RestoreOptions,
}

/// What is remembered of the last restore, also after its end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastRestore {
    /// [`Restore::id`].
    pub(crate) id: u64,
    /// The topic that it has added, or `None` for a whole cluster.
    pub(crate) topic: Option<TopicName>,
    /// [`RestoreOptions::accepts_loss`].
    pub(crate) accepts_loss: bool,
    /// [`RestoreOptions::is_drill`].
    pub(crate) is_drill: bool,
    /// The offsets that it has skipped.
    pub(crate) losses: Vec<(PartitionId, Range<Offset>)>,
    /// Whether it has skipped more than `losses` has room for.
    pub(crate) has_further_losses: bool,
    /// The number of topics that it creates.
    pub(crate) topics: usize,
}

impl Restore {
    /// A value with these fields.
    pub(crate) const fn new(
        id: u64,
        cluster: ClusterId,
        backup: u64,
        options: RestoreOptions,
    ) -> Self {
        Self {
            id,
            cluster,
            backup,
            options,
        }
    }
}

impl Ledger {
    /// The restore that has yet to store all but the records.
    pub(crate) const fn restore(&self) -> Option<&Restore> {
        self.restore.as_ref()
    }

    /// The last restore that has begun.
    pub(crate) const fn last_restore(&self) -> Option<&LastRestore> {
        self.added.last_restore.as_ref()
    }

    /// The id of the last restore that was cancelled.
    pub(crate) const fn cancelled_restore(&self) -> Option<u64> {
        self.cancelled_restore
    }

    pub(super) fn restores_from(&self, backup: u64) -> bool {
        self.restore().is_some_and(|own| own.backup == backup)
    }

    /// Begins a restore of so many `topics` in the cluster `own`.
    pub(crate) fn begin_restore(
        &mut self,
        restore: &Restore,
        topics: usize,
        own: ClusterId,
    ) -> Result<(), Obstacle> {
        match &self.restore {
            Some(running) if running.id == restore.id => return Ok(()),
            Some(_) => return Err(lasting("a restore is running; `bucket status` shows it")),
            None if self
                .last_restore()
                .is_some_and(|last| last.id == restore.id) =>
            {
                return Ok(());
            }
            None => {}
        }
        if restore.cluster == own && !self.keeps(restore.backup) {
            return Err(lasting("the backup was just pruned"));
        }
        let options = &restore.options;
        self.added.last_restore = Some(LastRestore {
            id: restore.id,
            topic: options.new_name.clone().or_else(|| options.topic.clone()),
            accepts_loss: options.accepts_loss,
            is_drill: options.is_drill,
            losses: Vec::new(),
            has_further_losses: false,
            topics,
        });
        self.restore = Some(restore.clone());
        Ok(())
    }

    /// Cancels a restore, in either of its phases.
    pub(crate) const fn cancel_restore(&mut self, id: u64) {
        self.cancelled_restore = Some(id);
    }

    /// Opens the downloads of the restore `id`, unless it was cancelled meanwhile. `schedule` is the backup's.
    pub(crate) fn complete_restore(
        &mut self,
        id: u64,
        schedule: Option<BackupSchedule>,
        now: Time,
    ) {
        if self.cancelled_restore == Some(id) {
            return;
        }
        let has_ended = self.restore.take_if(|own| own.id == id).is_some();
        let is_drill = self.last_restore().is_some_and(|last| last.is_drill);
        if let Some(schedule) = schedule
            && has_ended
            && !is_drill
        {
            self.inherit_schedule(schedule, now);
        }
    }

    /// Ends a cancelled restore whose topics are deleted.
    pub(crate) fn drop_restore(&mut self, id: u64) {
        self.restore.take_if(|own| own.id == id);
    }

    /// Lets the last restore skip what is damaged.
    pub(crate) fn accept_loss(&mut self) -> Result<(), Obstacle> {
        let last = self.added.last_restore.as_mut();
        let last = last.ok_or_else(|| lasting(NO_LAST_RESTORE))?;
        last.accepts_loss = true;
        // The downloads of a topic that is partly open go on after a cancellation.
        if self.restore.is_none() {
            self.cancelled_restore.take_if(|id| *id == last.id);
        }
        Ok(())
    }

    /// Records offsets before the last restore skips them.
    pub(crate) fn note_loss(&mut self, id: PartitionId, offsets: Range<Offset>) {
        let Some(last) = &mut self.added.last_restore else {
            return;
        };
        let touches = |(its, known): &&mut (PartitionId, Range<Offset>)| {
            *its == id && known.start <= offsets.end && offsets.start <= known.end
        };
        if let Some((_, known)) = last.losses.iter_mut().find(touches) {
            *known = known.start.min(offsets.start)..known.end.max(offsets.end);
        } else if last.losses.len() < MAX_LOSSES {
            last.losses.push((id, offsets));
        } else {
            last.has_further_losses = true;
        }
    }
}
