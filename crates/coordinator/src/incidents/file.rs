//! The file `INCIDENTS`: a wire record with a list of wire records, followed by a little-endian
//! CRC-32C. Each incident is a record of its own, so that a build can skip the kinds of a later one.

use std::io;
use std::path::Path;

use rivven_core_types::wire::{self, WireError};
use rivven_core_types::{Shortage, Vfs};

use super::incident::IncidentRecord;

pub(super) const NAME: &str = "INCIDENTS";
const VERSION: u8 = 1;
/// Maximum size of the file. It is above what a full history takes.
const MAX_BYTES: usize = 4 << 20;
const CHECKSUM_BYTES: usize = 4;

/// The saved incidents, oldest first. Only a shortage is an error: a node starts without the file.
pub(super) fn read(vfs: &dyn Vfs, path: &Path) -> io::Result<Vec<IncidentRecord>> {
    let bytes = vfs.read_file(path, MAX_BYTES);
    match bytes.and_then(|bytes| decode(&bytes).map_err(io::Error::other)) {
        Ok(records) => Ok(records),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) if Shortage::of(&error).is_some() => Err(error),
        Err(error) => {
            tracing::warn!(%error, path = %path.display(), "ignoring the saved incidents");
            Ok(Vec::new())
        }
    }
}

/// Replaces the file atomically and durably.
pub(super) fn write(vfs: &dyn Vfs, path: &Path, records: &[IncidentRecord]) -> io::Result<()> {
    vfs.write_file_atomically(path, &encode(records).map_err(io::Error::other)?)
}

fn encode(records: &[IncidentRecord]) -> Result<Vec<u8>, WireError> {
    let mut entries: Vec<Vec<u8>> = Vec::new();
    for record in records {
        entries.push(wire::encode_into(VERSION, record, Vec::new())?);
    }
    seal(&entries)
}

fn seal(entries: &[Vec<u8>]) -> Result<Vec<u8>, WireError> {
    let mut bytes = wire::encode(VERSION, &entries, MAX_BYTES - CHECKSUM_BYTES)?.to_vec();
    let checksum = crc32c::crc32c(&bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
    Ok(bytes)
}

fn decode(bytes: &[u8]) -> Result<Vec<IncidentRecord>, WireError> {
    let (body, _) = bytes
        .split_last_chunk::<CHECKSUM_BYTES>()
        .filter(|(body, checksum)| crc32c::crc32c(body) == u32::from_le_bytes(**checksum))
        .ok_or_else(|| WireError::Malformed("wrong checksum".to_owned()))?;
    let entries: Vec<Vec<u8>> = wire::decode(VERSION, body, MAX_BYTES)?;
    let records: Vec<IncidentRecord> = entries
        .iter()
        .filter_map(|entry| wire::decode(VERSION, entry, MAX_BYTES).ok())
        .collect();
    if !records.is_sorted_by(|a, b| a.number < b.number) {
        return Err(WireError::Malformed("the numbers do not ascend".to_owned()));
    }
    Ok(records)
}

#[cfg(test)]
mod tests {
    use rivven_core_types::{NodeName, RaftGroupId, UnixMillis};

    use super::super::incident::Incident;
    use super::*;

    /// The version, the number, the time, the count, the tag, the name and the group.
    const ENTRY: [u8; 8] = [1, 7, 10, 3, 2, 1, b'a', 1];

    fn record() -> IncidentRecord {
        IncidentRecord {
            number: 7,
            at: UnixMillis(5),
            count: 3,
            incident: Incident::HistoryDiffers {
                node: NodeName::new("a").unwrap(),
                group: RaftGroupId::GROUPS,
            },
        }
    }

    #[test]
    fn the_encoding_is_stable_and_any_damage_is_noticed() {
        let bytes = encode(&[record()]).unwrap();
        assert_eq!(bytes[..3], [1, 1, 8]);
        assert_eq!(bytes[3..bytes.len() - CHECKSUM_BYTES], ENTRY);
        assert_eq!(decode(&bytes).unwrap(), [record()]);
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            assert!(decode(&flipped).is_err() && decode(&bytes[..at]).is_err());
        }
    }

    #[test]
    fn a_kind_of_a_later_build_is_skipped() {
        let bytes = seal(&[vec![1, 6, 10, 1, 99], ENTRY.to_vec()]).unwrap();
        assert_eq!(decode(&bytes).unwrap(), [record()]);
    }
}
