//! The layout of a store's directory: one subdirectory for each partition.

use std::io;
use std::path::{Path, PathBuf};

use rivven_core_types::{PartitionId, Vfs};

/// Durably creates a store's directory.
pub(crate) fn make_directory(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    vfs.create_dir_all(dir)?;
    let parent = dir.parent().filter(|p| !p.as_os_str().is_empty());
    parent.map_or(Ok(()), |parent| vfs.sync_dir(parent))
}

/// The partitions that have a directory.
pub(crate) fn partitions(vfs: &dyn Vfs, dir: &Path) -> io::Result<Vec<PartitionId>> {
    let paths = vfs.read_dir(dir)?;
    let mut found: Vec<_> = paths.iter().filter_map(|path| parse_dir(path)).collect();
    found.sort_unstable();
    Ok(found)
}

/// The directory of a partition's log.
pub(crate) fn partition_dir(dir: &Path, partition: PartitionId) -> PathBuf {
    dir.join(partition.to_string())
}

pub(crate) fn parse_dir(path: &Path) -> Option<PartitionId> {
    let (topic, index) = path.file_name()?.to_str()?.rsplit_once('-')?;
    let partition = PartitionId::new(topic.parse().ok()?, index.parse().ok()?);
    // Accept only the exact spelling that this store writes.
    (path.file_name()?.to_str()? == partition.to_string()).then_some(partition)
}
