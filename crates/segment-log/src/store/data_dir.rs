//! Opens a store in a data directory of its own, with production defaults.

use std::path::Path;
use std::sync::Arc;

use rivven_core_types::{OpenMode, OsVfs, Vfs};

use crate::config::{SegmentLogConfig, SegmentLogError};
use crate::store::{SegmentLogStore, make_directory};

const LOCK: &str = "logs.lock";
/// The store keeps one file beside its directory. Using a subdirectory keeps that file inside the
/// data directory. A node's data directory has the same layout.
const LOGS: &str = "logs";

impl SegmentLogStore {
    /// Opens the store in the data directory `path`, with the operating system's file system and
    /// the default [`SegmentLogConfig`]. Creates the directory if it does not exist.
    ///
    /// The logs are stored in `path/logs`, and nothing is written outside `path`. The directory
    /// stays locked until the store, its clones and all of its logs have been dropped. This call
    /// blocks.
    ///
    /// # Errors
    /// [`SegmentLogError::Locked`] if another store was opened this way and still uses the
    /// directory. [`SegmentLogError::DataDir`] if the directory cannot be created or locked.
    pub fn open_dir(path: impl AsRef<Path>) -> Result<Self, SegmentLogError> {
        Self::open_dir_with(path, SegmentLogConfig::default())
    }

    /// Like [`SegmentLogStore::open_dir`], with the given settings.
    pub fn open_dir_with(
        path: impl AsRef<Path>,
        config: SegmentLogConfig,
    ) -> Result<Self, SegmentLogError> {
        config.validate()?;
        let dir = path.as_ref();
        let unusable = |source| SegmentLogError::DataDir {
            dir: dir.to_owned(),
            source,
        };
        // An absolute path stays valid if the process changes its working directory.
        let absolute = std::path::absolute(dir).map_err(unusable)?;
        make_directory(&OsVfs, &absolute).map_err(unusable)?;
        let lock = OsVfs.open(&absolute.join(LOCK), OpenMode::Create);
        let lock = lock.map_err(unusable)?;
        if !lock.try_lock().map_err(unusable)? {
            let dir = dir.to_owned();
            return Err(SegmentLogError::Locked { dir });
        }
        let logs = absolute.join(LOGS).into();
        Self::open_validated(logs, Arc::new(OsVfs), config, Some(lock))
    }
}
