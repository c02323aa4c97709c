//! The `meta` file of a partition directory. It holds the partition id, the log start offset, and
//! any operation that recovery must complete after a crash.

use std::io;
use std::path::{Path, PathBuf};

use rivven_core_types::{LogError, Offset, PartitionId, Vfs};

use crate::disk::frame::{self, Fields, FileKind};

pub(crate) const META: &str = "meta";

/// A multi-step operation. Once it is recorded in `meta`, it completes even if the process crashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pending {
    Nothing,
    /// All records are being deleted, and the log restarts at the log start offset.
    Reset,
    /// The partition is being removed.
    Remove,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Meta {
    pub(crate) partition: PartitionId,
    pub(crate) log_start: Offset,
    pub(crate) pending: Pending,
    /// Whether records may be acknowledged before they are durable (`durability=replicated`). An
    /// unclean shutdown may then lose some without leaving a trace.
    pub(crate) lazy: bool,
}

impl Meta {
    pub(crate) fn is_meta_file(path: &Path) -> bool {
        path.file_name().is_some_and(|name| name == META)
    }

    /// Reads the file. Returns `None` if it does not exist.
    pub(crate) fn load(
        vfs: &dyn Vfs,
        dir: &Path,
        partition: PartitionId,
    ) -> Result<Option<Self>, LogError> {
        let (path, max) = (dir.join(META), frame::MAX_SMALL_FILE_BYTES);
        let Some(body) = frame::read(vfs, &path, FileKind::Meta, max)? else {
            return Ok(None);
        };
        let body = body.map_err(|what| corrupt(&what))?;
        let meta = Self::decode(&body).ok_or_else(|| corrupt("malformed"))?;
        if meta.partition != partition {
            let what = format!("the directory belongs to {}", meta.partition);
            return Err(corrupt(&what));
        }
        Ok(Some(meta))
    }

    fn decode(body: &[u8]) -> Option<Self> {
        let mut fields = Fields(body);
        let partition = fields.partition()?;
        let log_start = fields.offset()?;
        let pending = match fields.array()? {
            [0] => Pending::Nothing,
            [1] => Pending::Reset,
            [2] => Pending::Remove,
            _ => return None,
        };
        let lazy = match fields.array()? {
            [0] => false,
            [1] => true,
            _ => return None,
        };
        fields.0.is_empty().then_some(Self {
            partition,
            log_start,
            pending,
            lazy,
        })
    }

    /// Durably replaces the file.
    pub(crate) fn save(&self, vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
        vfs.write_file_atomically(&dir.join(META), &self.encode())
    }

    /// The file's path and contents.
    pub(crate) fn file(&self, dir: &Path) -> (PathBuf, Vec<u8>) {
        (dir.join(META), self.encode())
    }

    fn encode(&self) -> Vec<u8> {
        let mut body = Vec::with_capacity(30);
        frame::put_partition(&mut body, self.partition);
        body.extend_from_slice(&self.log_start.get().to_be_bytes());
        body.push(match self.pending {
            Pending::Nothing => 0,
            Pending::Reset => 1,
            Pending::Remove => 2,
        });
        body.push(u8::from(self.lazy));
        frame::encode(FileKind::Meta, &body)
    }
}

fn corrupt(what: &str) -> LogError {
    LogError::Corrupt {
        at: Offset::ZERO,
        what: format!("partition file `{META}`: {what}"),
    }
}
