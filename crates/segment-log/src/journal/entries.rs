//! The entries in a journal frame. An entry holds either log data with its file position, or a
//! *departure*, which cancels all earlier entries of one log.

use std::collections::BTreeMap;

use rivven_core_types::{Offset, PartitionId};

use crate::disk::frame::{Fields, put_partition};

const RECORDS: u8 = 1;
const DEPARTURE: u8 = 2;

/// The length of an entry without its log data.
pub(crate) const ENTRY_HEADER_BYTES: usize = 41;

/// A position in a segment file, and the bytes that belong there.
pub(super) type Piece = (u64, Vec<u8>);
/// The data to replay, by partition and segment.
pub(super) type Pieces = BTreeMap<PartitionId, BTreeMap<Offset, Vec<Piece>>>;

/// Appends an entry for `length` bytes at `position` of a segment. `read` supplies the bytes.
pub(crate) fn put_records<E>(
    out: &mut Vec<u8>,
    partition: PartitionId,
    segment: Offset,
    (position, length): (u64, u32),
    read: impl FnOnce(&mut [u8]) -> Result<(), E>,
) -> Result<(), E> {
    out.push(RECORDS);
    put_partition(out, partition);
    out.extend_from_slice(&segment.get().to_be_bytes());
    out.extend_from_slice(&position.to_be_bytes());
    out.extend_from_slice(&length.to_be_bytes());
    let begin = out.len();
    out.resize(begin + length as usize, 0);
    read(out.get_mut(begin..).unwrap_or_default())
}

/// Appends a departure entry, which cancels all earlier entries of the log.
pub(super) fn put_departure(out: &mut Vec<u8>, partition: PartitionId) {
    out.push(DEPARTURE);
    put_partition(out, partition);
}

/// Applies the entries of a frame to `pieces`. Returns `None` if the frame is malformed.
pub(super) fn apply_frame(frame: &[u8], pieces: &mut Pieces) -> Option<()> {
    let mut fields = Fields(frame);
    while !fields.0.is_empty() {
        let [kind] = fields.array()?;
        let partition = fields.partition()?;
        match kind {
            RECORDS => {
                let segment = fields.offset()?;
                let position = u64::from_be_bytes(fields.array()?);
                let length = usize::try_from(u32::from_be_bytes(fields.array()?)).ok()?;
                let bytes = fields.take(length)?.to_vec();
                let segments = pieces.entry(partition).or_default();
                segments.entry(segment).or_default().push((position, bytes));
            }
            DEPARTURE => {
                let _gone = pieces.remove(&partition);
            }
            _ => return None,
        }
    }
    Some(())
}
