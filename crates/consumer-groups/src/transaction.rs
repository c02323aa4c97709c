//! Offsets as part of a transaction: the payload that a transaction stages, and its result.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use rivven_core_types::limits;
use rivven_core_types::wire::{self, WireError};

use crate::command::{Committer, OffsetToCommit, OpResult};
use crate::coordinator::Reservation;
use crate::error::GroupError;
use crate::ids::GroupId;

/// Version of the encoding of payloads and results.
const VERSION: u8 = 1;
/// Maximum size of a payload, in bytes. The rest of a Raft command is left for the transactional id
/// and the group id.
const MAX_PAYLOAD_BYTES: usize = limits::MAX_COMMAND_BYTES - 128 * 1024;

/// Offsets that a transaction commits for a group: the content of Kafka's TxnOffsetCommit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupOffsets {
    /// The group.
    pub group: GroupId,
    /// The member that consumed the records. With no member, no instance and a negative epoch, the
    /// offsets are accepted whoever owns their partitions.
    pub by: Committer,
    /// The offsets.
    pub offsets: Vec<OffsetToCommit>,
}

impl GroupOffsets {
    /// Creates a request.
    pub const fn new(group: GroupId, by: Committer, offsets: Vec<OffsetToCommit>) -> Self {
        Self { group, by, offsets }
    }
}

/// [`GroupOffsets`] that the coordinator has admitted.
///
/// Stage [`payload`](Self::payload) under the key [`group`](Self::group). Keep this value until that
/// has been applied or has failed, because it reserves the offsets' memory.
#[derive(Debug)]
pub struct PreparedOffsets {
    pub(crate) group: GroupId,
    pub(crate) payload: Option<Bytes>,
    /// For each offset of the request, whether it is in the payload.
    pub(crate) checked: Vec<OpResult>,
    pub(crate) _reservation: Reservation,
}

impl PreparedOffsets {
    /// Returns the group, whose id is the key to stage the payload under.
    pub const fn group(&self) -> &GroupId {
        &self.group
    }

    /// Returns the data for `Participant::stage`, or `None` if the request has no valid offset.
    pub fn payload(&self) -> Option<Bytes> {
        self.payload.clone()
    }

    /// Returns one result for each offset of the request, in order. `staged` is what
    /// `Participant::stage` returned. It is ignored if there was no payload.
    pub fn results(self, staged: &[u8]) -> Vec<OpResult> {
        let staged = wire::decode(VERSION, staged, MAX_PAYLOAD_BYTES);
        // Staging the same offsets again is harmless.
        let staged: OpResult = staged.unwrap_or(Err(GroupError::LoadInProgress));
        let checked = self.checked.into_iter();
        checked
            .map(|own| own.and_then(|()| staged.clone()))
            .collect()
    }
}

pub(crate) fn encode_payload(
    by: &Committer,
    offsets: &[OffsetToCommit],
) -> Result<Bytes, GroupError> {
    wire::encode(VERSION, &(by, offsets), MAX_PAYLOAD_BYTES).map_err(|error| match error {
        WireError::TooLong { length, max } => GroupError::TooLarge { length, max },
        error => GroupError::InvalidRequest(error.to_string()),
    })
}

/// The error has a fixed text, because it is part of a result that all replicas must agree on.
pub(crate) fn decode_payload(data: &[u8]) -> Result<(Committer, Vec<OffsetToCommit>), GroupError> {
    wire::decode(VERSION, data, MAX_PAYLOAD_BYTES)
        .map_err(|_| GroupError::InvalidRequest("the staged offsets are malformed".to_owned()))
}

pub(crate) fn encode_result(result: &OpResult) -> Bytes {
    wire::encode(VERSION, result, MAX_PAYLOAD_BYTES).unwrap_or_default()
}
