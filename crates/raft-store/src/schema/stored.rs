//! The file `raft/schema-<group>`: the shapes of the state and command types with which the data
//! directory was last used. It lets a start fail where stored bytes would decode as something else.

use std::path::{Path, PathBuf};

use rivven_core_types::{RaftGroupId, Vfs, wire};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::shape::Shapes;
use crate::error::RaftStoreError;

const FORMAT: u8 = 1;
/// Maximum size of the file, in bytes.
const MAX_FILE_BYTES: usize = 64 * 1024 * 1024;

/// The version and the shape of a state type and of its command type.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Schema {
    pub(crate) state: (u32, Shapes),
    pub(crate) command: (u32, Shapes),
}

pub(crate) fn path(data_dir: &Path, group: RaftGroupId) -> PathBuf {
    data_dir.join("raft").join(format!("schema-{group}"))
}

/// Warns that a change of these places would go unnoticed.
fn traced<T: DeserializeOwned>() -> Shapes {
    let (shapes, missed) = Shapes::trace::<T>();
    if !missed.is_empty() {
        tracing::warn!(
            places = %missed.join(", "),
            "a change of these types is not detected, and would misread stored data. Each follows a \
             field that rejects all placeholder values, or is in a type too large to trace. In a \
             struct with named fields, which encodes as a tuple does, every field is checked"
        );
    }
    shapes
}

impl Schema {
    pub(crate) fn of<S: DeserializeOwned, C: DeserializeOwned>(state: u32, command: u32) -> Self {
        Self {
            state: (state, traced::<S>()),
            command: (command, traced::<C>()),
        }
    }

    /// Compares this schema with the stored one, and returns that. Blocks.
    pub(crate) fn check(&self, vfs: &dyn Vfs, path: &Path) -> Result<Option<Self>, RaftStoreError> {
        let remedy = "remove the file to start without comparing the types";
        let Some(stored) = read::<Self>(vfs, path, ("schema", remedy))? else {
            return Ok(None);
        };
        let pairs = [
            (&self.state, &stored.state, "STATE_VERSION", "migrate_state"),
            (
                &self.command,
                &stored.command,
                "COMMAND_VERSION",
                "migrate_command",
            ),
        ];
        for (now, before, constant, hook) in pairs {
            if now.0 != before.0 {
                continue;
            }
            if let Some(conflict) = now.1.conflict(&before.1) {
                return Err(RaftStoreError::SchemaChanged {
                    path: path.to_owned(),
                    reason: format!(
                        "{conflict}; undo that, or raise `{constant}` above {} and implement \
                         `{hook}`",
                        now.0
                    ),
                });
            }
            let unrecorded = now.1.unrecorded(&before.1);
            if !unrecorded.is_empty() {
                tracing::warn!(
                    places = %unrecorded.join(", "),
                    "the previous build did not record these types, so this start cannot tell \
                     whether they have changed"
                );
            }
        }
        Ok(Some(stored))
    }
}

/// Reads a file that [`write`] wrote, if it exists. `what` and `remedy` describe a corrupt one.
/// Blocks.
pub(super) fn read<T: DeserializeOwned>(
    vfs: &dyn Vfs,
    path: &Path,
    (what, remedy): (&str, &str),
) -> Result<Option<T>, RaftStoreError> {
    let exists = vfs.exists(path);
    if !exists.map_err(RaftStoreError::io("look for", path))? {
        return Ok(None);
    }
    let bytes = vfs.read_file(path, MAX_FILE_BYTES);
    let bytes = bytes.map_err(RaftStoreError::io("read", path))?;
    let corrupt = |reason: &str| RaftStoreError::corrupt(path, what, format!("{reason}; {remedy}"));
    let parts = bytes.split_last_chunk();
    let parts = parts.filter(|(body, crc)| crc32c::crc32c(body).to_le_bytes() == **crc);
    let (body, _) = parts.ok_or_else(|| corrupt("the checksum does not match"))?;
    let decoded = wire::decode(FORMAT, body, MAX_FILE_BYTES);
    decoded.map(Some).map_err(|e| corrupt(&e.to_string()))
}

/// Replaces a file durably with `value` and its checksum. Blocks.
pub(crate) fn write<T: Serialize>(
    vfs: &dyn Vfs,
    path: &Path,
    value: &T,
) -> Result<(), RaftStoreError> {
    let body = wire::encode(FORMAT, value, MAX_FILE_BYTES - 4).map_err(std::io::Error::other);
    body.map(|body| [&body[..], &crc32c::crc32c(&body).to_le_bytes()].concat())
        .and_then(|bytes| vfs.write_file_atomically(path, &bytes))
        .map_err(RaftStoreError::io("write", path))
}
