//! Admits the offsets of a transaction, which the transaction coordinator then proposes.

use super::budget::Reservation;
use super::{GroupCoordinator, View};
use crate::command::{OffsetToCommit, OpResult};
use crate::error::GroupError;
use crate::state::MAX_OFFSET_METADATA_BYTES;
use crate::transaction::{GroupOffsets, PreparedOffsets, encode_payload};

fn check_offset(view: View<'_>, offset: &OffsetToCommit) -> OpResult {
    let topic = view.topics.by_id(offset.partition.topic);
    if topic.is_none_or(|topic| offset.partition.index.get() >= topic.partitions) {
        return Err(GroupError::UnknownPartition);
    }
    if offset.metadata.len() > MAX_OFFSET_METADATA_BYTES {
        return Err(GroupError::MetadataTooLarge(MAX_OFFSET_METADATA_BYTES));
    }
    Ok(())
}

impl GroupCoordinator {
    /// Validates offsets that a transaction wants to commit, and reserves their memory.
    ///
    /// An offset of an unknown partition, or with too much metadata, is left out and gets its error
    /// from [`PreparedOffsets::results`]. The member is checked again when the offsets are staged.
    ///
    /// # Errors
    /// The error of all offsets: this node does not lead, the member is fenced, the request is too
    /// large, or the state has no room.
    pub fn prepare_offsets(
        &mut self,
        view: View<'_>,
        request: GroupOffsets,
    ) -> Result<PreparedOffsets, GroupError> {
        if !self.leading {
            return Err(GroupError::NotCoordinator);
        }
        let GroupOffsets { group, by, offsets } = request;
        self.admit_id(view, Some(&group))?;
        let checked: Vec<OpResult> = offsets.iter().map(|o| check_offset(view, o)).collect();
        let valid = offsets.into_iter().zip(&checked);
        let valid: Vec<_> = valid.filter_map(|(o, c)| c.is_ok().then_some(o)).collect();
        view.state.check_stager(&group, &by, &valid)?;
        if let Some(member) = &by.member {
            self.touch(view, &group, member);
        }
        let (payload, reservation) = if valid.is_empty() {
            (None, Reservation::default())
        } else {
            let payload = encode_payload(&by, &valid)?;
            let reservation = self.budget.admit_staged(view.state, &group, &valid)?;
            (Some(payload), reservation)
        };
        Ok(PreparedOffsets {
            group,
            payload,
            checked,
            _reservation: reservation,
        })
    }
}
