//! The format of `RECOVERY` and `RESTORE`: one encoded record, and its CRC-32C.

use std::io;
use std::path::Path;

use rivven_core_types::{Vfs, wire};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::CoordinatorError;

const VERSION: u8 = 1;
const MAX_FILE_BYTES: usize = 1 << 20;

/// Returns `None` if there is no such file, and an error if it is corrupt.
pub(super) fn load<T: DeserializeOwned>(
    vfs: &dyn Vfs,
    path: &Path,
) -> Result<Option<T>, CoordinatorError> {
    let read = || {
        if !vfs.exists(path)? {
            return Ok(None);
        }
        let bytes = vfs.read_file(path, MAX_FILE_BYTES)?;
        decode(&bytes).map(Some).map_err(|reason| {
            let text = format!("cannot read {}: {reason}", path.display());
            io::Error::new(io::ErrorKind::InvalidData, text)
        })
    };
    read().map_err(CoordinatorError::DataDir)
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    match bytes.split_last_chunk() {
        Some((body, crc)) if u32::from_le_bytes(*crc) == crc32c::crc32c(body) => {
            wire::decode(VERSION, body, MAX_FILE_BYTES).map_err(|e| e.to_string())
        }
        _ => Err("the checksum does not match".to_owned()),
    }
}

/// Durably replaces the file.
pub(super) fn store(
    vfs: &dyn Vfs,
    path: &Path,
    record: &impl Serialize,
) -> Result<(), CoordinatorError> {
    let write = || {
        let body = wire::encode(VERSION, record, MAX_FILE_BYTES).map_err(io::Error::other)?;
        let bytes = [&body[..], &crc32c::crc32c(&body).to_le_bytes()].concat();
        vfs.write_file_atomically(path, &bytes)
    };
    write().map_err(CoordinatorError::DataDir)
}
