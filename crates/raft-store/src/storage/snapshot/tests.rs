//! Fixtures for tests of snapshot files.

mod format;

use rivven_core_types::test_util::MemVfs;

use super::frames::{PLAIN, ZSTD};
use super::*;

const MAX: u64 = 4 << 20;

/// A codec that this build does not have.
const UNKNOWN: u8 = if cfg!(feature = "compression") {
    2
} else {
    ZSTD
};

/// Overwrites a snapshot with one that has the same header and an image of an unknown codec.
pub(crate) fn store_with_an_unknown_codec(vfs: &MemVfs, path: &Path) {
    let vfs: Arc<dyn Vfs> = Arc::new(vfs.clone());
    let dir = SnapshotDir::existing(vfs, Path::new("/data"), RaftGroupId::METADATA, MAX);
    let header = dir.open_snapshot(path).unwrap().header;
    let mut output = Output::new(dir.create(path).unwrap(), MAX);
    begin(&mut output, &header).unwrap();
    output.frame(UNKNOWN, 100, b"short").unwrap();
    output.frame(PLAIN, 0, &100u64.to_le_bytes()).unwrap();
    output.file.sync_data().unwrap();
}
