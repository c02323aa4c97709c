//! Older forms of calls, as adapters.

use rivven_core_types::{LogError, Offset, PartitionId};

use crate::SegmentLogStore;

impl SegmentLogStore {
    /// The high watermarks that are saved in the parent of the store's directory.
    #[deprecated(note = "use `committed_offsets` and `is_older_copy`")]
    pub fn checkpoint_copy(&self) -> Result<Vec<(PartitionId, Offset)>, LogError> {
        let offsets = self.positions().offsets().into_iter().flatten();
        Ok(offsets.filter(|(_, at)| *at < Offset::MAX).collect())
    }
}
