//! The manifest of a backup. It is written last, so a backup without one is incomplete.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Component, Path, PathBuf};
use std::time::SystemTime;

use bytesize::ByteSize;
use rivven_cluster::types::text::{self, TextError};
use serde::{Deserialize, Serialize};

use crate::failure::Failure;

pub(super) const MANIFEST: &str = "MANIFEST.json";
/// The folder of a backup that holds the copy of the data directory.
pub(super) const DATA: &str = "data";
pub(super) const IDENTITY: &str = "IDENTITY";
pub(super) const FORMAT: u32 = 1;
/// Maximum size of a manifest: more than ten million files need.
const MAX_MANIFEST_BYTES: u64 = 4 << 30;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) format: u32,
    pub(super) cluster_id: String,
    pub(super) node_id: String,
    pub(super) incarnation: String,
    /// When the copy began, in RFC 3339 and UTC.
    pub(super) created: String,
    /// The version of the build that made the copy.
    pub(super) version: String,
    /// The user id, group id and mode of the data directory.
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) mode: u32,
    /// The mode of each directory. A directory sorts before its contents.
    pub(super) directories: BTreeMap<PathBuf, u32>,
    pub(super) files: BTreeMap<PathBuf, FileEntry>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct FileEntry {
    pub(super) bytes: u64,
    pub(super) sha256: String,
    pub(super) mode: u32,
    /// Retention may depend on it, and a transfer of the backup may not keep it.
    pub(super) modified: SystemTime,
}

/// What the commands print about a backup.
#[derive(Debug, Serialize)]
pub(super) struct Summary {
    pub(super) cluster_id: String,
    pub(super) node_id: String,
    pub(super) created: String,
    files: usize,
    bytes: u64,
}

impl std::fmt::Display for Summary {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (node, cluster, created) = (&self.node_id, &self.cluster_id, &self.created);
        let (files, size) = (self.files, ByteSize(self.bytes));
        write!(
            f,
            "{node} of cluster {cluster} as of {created}, {files} files, {size}"
        )
    }
}

impl Manifest {
    /// Reads the manifest of `backup`. The inner error describes an incomplete or damaged backup.
    pub(super) fn read(backup: &Path) -> Result<Result<Self, String>, Failure> {
        #[derive(Deserialize)]
        struct Version {
            format: u32,
        }
        let path = backup.join(MANIFEST);
        let bad = |reason: String| Failure::BadInput(format!("{}: {reason}", backup.display()));
        let bytes = match text::read_bytes(&path, MAX_MANIFEST_BYTES) {
            Ok(bytes) => bytes,
            Err(TextError::Io(e))
                if e.kind() == ErrorKind::NotFound && backup.join(DATA).is_dir() =>
            {
                let reason = format!("{MANIFEST} is missing, so the backup did not finish");
                return Ok(Err(reason));
            }
            Err(e) => return Err(bad(format!("not a backup: cannot read {MANIFEST}: {e}"))),
        };
        let json = match text::decode(&bytes) {
            Ok(json) => json,
            Err(reason) => return Ok(Err(format!("{MANIFEST} is damaged: {reason}"))),
        };
        if let Ok(Version { format }) = serde_json::from_str(&json)
            && format > FORMAT
        {
            let reason = format!("the backup has format {format}; this build reads only {FORMAT}");
            return Err(bad(reason));
        }
        let parsed = serde_json::from_str(&json);
        let checked = parsed.map_err(|e| e.to_string()).and_then(Self::checked);
        Ok(checked.map_err(|reason| format!("{MANIFEST} is damaged: {reason}")))
    }

    fn checked(self) -> Result<Self, String> {
        let is_inside = |path: &Path| {
            let mut parts = path.components().peekable();
            parts.peek().is_some() && parts.all(|part| matches!(part, Component::Normal(_)))
        };
        let outside = self.paths().find(|path| !is_inside(path));
        if let Some(path) = outside {
            return Err(format!("{path:?} is outside the data directory"));
        }
        if !self.files.contains_key(Path::new(IDENTITY)) {
            return Err(format!("it does not list {IDENTITY}"));
        }
        Ok(self)
    }

    /// All directories and files, relative to the data directory.
    pub(super) fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.directories.keys().chain(self.files.keys())
    }

    pub(super) fn bytes(&self) -> u64 {
        let sizes = self.files.values().map(|file| file.bytes);
        sizes.fold(0, u64::saturating_add)
    }

    pub(super) fn summary(&self) -> Summary {
        Summary {
            cluster_id: self.cluster_id.clone(),
            node_id: self.node_id.clone(),
            created: self.created.clone(),
            files: self.files.len(),
            bytes: self.bytes(),
        }
    }
}
