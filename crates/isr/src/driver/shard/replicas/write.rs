//! A write on its way into a leader's log.

use rivven_core_types::{MonoTime, Offset, PartitionId, RecordBatch, ReplicaLog};

use crate::core::transactions::WriteKind;
use crate::core::{AckId, Acks, PartitionReplica};
use crate::driver::command::WriteOptions;

/// A client's write that is not appended yet.
pub(crate) struct Write {
    pub(crate) id: AckId,
    pub(crate) partition: PartitionId,
    pub(crate) batch: RecordBatch,
    pub(crate) acks: Acks,
    pub(crate) deadline: MonoTime,
    pub(crate) options: WriteOptions,
}

impl Write {
    pub(crate) fn bytes(&self) -> u64 {
        self.batch.bytes().len() as u64
    }

    /// Whether an earlier write of its caller was refused, so that this one must be refused too.
    pub(crate) fn overtakes(&self) -> bool {
        self.options.turn.as_ref().is_some_and(|turn| !turn.admit())
    }

    /// Tells the caller the `LogAppendTime` with which the log holds this batch.
    pub(super) fn report_time(&self, core: &PartitionReplica, log: &dyn ReplicaLog) {
        if let Some(original) = &self.options.original_time
            && let Some(time) = core.stored_append_time(self.batch.header(), log)
        {
            let _first = original.set(time);
        }
    }
}

/// Counts the markers among `kinds` that were appended at `base` or later.
pub(super) fn count_markers(core: &PartitionReplica, kinds: &[WriteKind], base: Offset) {
    for kind in kinds {
        if let WriteKind::Marker { marker, .. } = kind
            && core.has_marker_from(marker, base)
        {
            let is_commit = marker.outcome.is_commit();
            let outcome = if is_commit { "commit" } else { "abort" };
            crate::metrics::MARKERS.with([outcome]).increment(1);
        }
    }
}
