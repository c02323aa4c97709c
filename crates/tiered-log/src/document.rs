//! A value with a checksum: a little-endian CRC-32C, followed by the versioned `wire` encoding.

use std::ops::Range;

use rivven_core_types::wire::{self, WireError};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{BlobError, BlobStore, Bytes};

const VERSION: u8 = 1;
const MAX_BYTES: usize = 1 << 31;

pub(crate) fn encode(value: &impl Serialize) -> Result<Bytes, BlobError> {
    let body = wire::encode(VERSION, value, MAX_BYTES)
        .map_err(|error| BlobError::Unavailable(error.to_string()))?;
    Ok([&crc32c::crc32c(&body).to_le_bytes()[..], &body]
        .concat()
        .into())
}

pub(crate) fn decode<T: DeserializeOwned>(name: &str, bytes: &[u8]) -> Result<T, BlobError> {
    let damaged = || BlobError::Damaged(name.to_owned());
    let (crc, body) = bytes.split_first_chunk().ok_or_else(damaged)?;
    if crc32c::crc32c(body) != u32::from_le_bytes(*crc) {
        return Err(damaged());
    }
    wire::decode(VERSION, body, MAX_BYTES).map_err(|error| match error {
        WireError::Version { .. } => BlobError::Unavailable(format!("{name}: {error}")),
        _ => damaged(),
    })
}

/// Creates an object and reads it back, because a store may confirm what it has not stored.
pub(crate) async fn create_verified(
    store: &dyn BlobStore,
    name: &str,
    parts: &[Bytes],
) -> Result<(), BlobError> {
    store.create(name, parts.to_vec()).await?;
    let stored = store.read(name, None).await?;
    match parts
        .iter()
        .try_fold(&stored[..], |rest, part| rest.strip_prefix(&part[..]))
    {
        Some([]) => Ok(()),
        _ => Err(BlobError::Damaged(name.to_owned())),
    }
}

/// Stores a value with a checksum as a new object, and verifies that.
pub async fn save(
    store: &dyn BlobStore,
    name: &str,
    value: &(impl Serialize + Sync),
) -> Result<(), BlobError> {
    create_verified(store, name, &[encode(value)?]).await
}

/// Reads bytes, and lets `check` decode them. They count as damaged only if a second read returns the same ones,
/// so that a fault on the way never leads to a repair or a loss.
pub(crate) async fn read_checked<T>(
    store: &dyn BlobStore,
    name: &str,
    range: Option<Range<u64>>,
    check: impl Fn(&Bytes) -> Result<T, BlobError> + Send,
) -> Result<T, BlobError> {
    let first = store.read(name, range.clone()).await?;
    match check(&first) {
        Err(BlobError::Damaged(_)) => {}
        checked => return checked,
    }
    let second = store.read(name, range).await?;
    match check(&second) {
        Err(BlobError::Damaged(_)) if second != first => Err(BlobError::Unavailable(format!(
            "two reads of {name} have returned different bytes"
        ))),
        checked => checked,
    }
}

/// Reads what [`save`] has stored.
pub async fn load<T: DeserializeOwned>(store: &dyn BlobStore, name: &str) -> Result<T, BlobError> {
    read_checked(store, name, None, |bytes| decode(name, bytes)).await
}
