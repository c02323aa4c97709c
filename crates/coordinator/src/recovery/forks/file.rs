//! The file `FORKS` and its copy. A node that has lost its forks would take an abandoned backup for
//! newer data, and its peers may be those very backups. So it cannot rely on them for a repair.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use rivven_core_types::Vfs;

use super::{Fork, Forks, History, LogEnds, MAX_FORKS, Survivor, before_forcing, era_of};
use crate::error::CoordinatorError;
use crate::recovery::record_file;
use crate::sync::lock;

/// They are written in this order, so the first one that can be read is the newest.
const FILE_NAMES: [&str; 2] = ["FORKS", "FORKS.copy"];

struct State {
    forks: Forks,
    /// What both files have. It is `None` if one needs a repair.
    stored: Option<Forks>,
}

/// The forks in memory, and their files. `load` and `save` block.
pub(crate) struct ForkFile {
    vfs: Arc<dyn Vfs>,
    paths: [PathBuf; 2],
    state: Mutex<State>,
    /// Held while the files are written.
    writing: Mutex<()>,
}

impl ForkFile {
    /// Reads the files. Fails if one is corrupt and the other cannot replace it.
    pub(crate) fn load(vfs: Arc<dyn Vfs>, data_dir: &Path) -> Result<Self, CoordinatorError> {
        let paths = FILE_NAMES.map(|name| data_dir.join(name));
        let mut intact: Vec<Forks> = Vec::new();
        let mut corruption = None;
        for path in &paths {
            match record_file::load(&*vfs, path) {
                Err(CoordinatorError::DataDir(error)) if error.kind() == ErrorKind::InvalidData => {
                    corruption.get_or_insert(error);
                }
                loaded => intact.extend(loaded?),
            }
        }
        if let Some(error) = corruption {
            if intact.is_empty() {
                // Another node's file, or none, would let an abandoned backup pass as present data.
                let text = format!(
                    "{error}, and it has no intact copy. Replace the node, or restore it from another backup. \
                     On a standalone node or the only survivor of a lost quorum, delete FORKS and FORKS.copy instead"
                );
                let advised = io::Error::new(ErrorKind::InvalidData, text);
                return Err(CoordinatorError::DataDir(advised));
            }
            tracing::warn!(%error, "using the copy of a corrupt file");
        }
        let forks = intact.first().cloned().unwrap_or_default();
        let is_whole = match &intact[..] {
            [] => true,
            [first, second] => first == second,
            _ => false,
        };
        let stored = is_whole.then(|| forks.clone());
        Ok(Self {
            vfs,
            paths,
            state: Mutex::new(State { forks, stored }),
            writing: Mutex::default(),
        })
    }

    /// The history of this directory, whose logs have these `ends`.
    pub(crate) fn history(&self, ends: LogEnds) -> History {
        History::new(lock(&self.state).forks.clone(), ends)
    }

    /// Adds a fork from the logs that the `survivors` had before their voters were replaced.
    pub(crate) fn add_unforced(&self, survivors: &[Survivor]) {
        self.add(Fork::new(survivors));
    }

    /// Adds the fork of a recovery, unless it is known. The voters of all `survivors` are replaced
    /// already, and this node comes first.
    pub(crate) fn add_forced(&self, mut survivors: Vec<Survivor>) {
        let own_era = survivors.first().and_then(|own| era_of(&own.ends));
        for survivor in &mut survivors {
            survivor.ends = before_forcing(&survivor.ends);
        }
        // The peers would not see the fork of an era that this log has not reached, and make a second one.
        let fork = Fork::new(&survivors).filter(|(era, _)| Some(*era) == own_era);
        let fork = fork.filter(|(era, _)| !lock(&self.state).forks.contains_key(era));
        self.add(fork);
    }

    /// Forgets the fork of an unfinished recovery that another one replaces.
    pub(crate) fn forget(&self, era: u64) {
        lock(&self.state).forks.remove(&era);
    }

    /// Copies the forks that only a peer has stored.
    pub(crate) fn learn(&self, own: &History, peer: &History) {
        self.add(own.unknown_forks(peer));
    }

    fn add(&self, added: impl IntoIterator<Item = (u64, Fork)>) {
        let forks = &mut lock(&self.state).forks;
        forks.extend(added);
        while forks.len() > MAX_FORKS {
            forks.pop_first();
        }
    }

    /// Forgets the fork of an era that has not begun, because its recovery has replaced an unfinished one.
    pub(crate) fn forget_unreached(&self, ends: &LogEnds) {
        // The era is unknown while the metadata group does not run.
        if let Some(own_era) = era_of(ends) {
            lock(&self.state).forks.retain(|era, _| *era <= own_era);
        }
    }

    pub(crate) fn is_saved(&self) -> bool {
        let state = lock(&self.state);
        state.stored.as_ref() == Some(&state.forks)
    }

    pub(crate) fn save(&self) -> Result<(), CoordinatorError> {
        let _writing = lock(&self.writing);
        let forks = lock(&self.state).forks.clone();
        for path in &self.paths {
            let stored = record_file::store(&*self.vfs, path, &forks);
            if let Err(CoordinatorError::DataDir(error)) = &stored {
                let text = format!("cannot write {}: {error}", path.display());
                let named = io::Error::new(error.kind(), text);
                return Err(CoordinatorError::DataDir(named));
            }
            stored?;
        }
        lock(&self.state).stored = Some(forks);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::test_util::MemVfs;

    use super::super::tests::{ends, survivors};
    use super::*;

    fn load(vfs: &MemVfs) -> ForkFile {
        let dir = Path::new("/data");
        vfs.create_dir_all(dir).unwrap();
        ForkFile::load(Arc::new(vfs.clone()), dir).unwrap()
    }

    #[test]
    fn the_format_is_stable() {
        let vfs = MemVfs::new();
        let file = load(&vfs);
        file.add_unforced(&survivors([7, 8]));
        assert!(!file.is_saved());
        file.save().unwrap();
        assert!(file.is_saved());
        for path in &file.paths {
            let bytes = vfs.read_file(path, 100).unwrap();
            let expected = [1, 1, 1, 2, 7, 8, 2, 1, 2, 20, 1, 2, 30];
            assert_eq!(bytes[..bytes.len() - 4], expected);
        }
    }

    /// Stores one fork, and returns the paths of the files.
    fn store_a_fork(vfs: &MemVfs) -> [PathBuf; 2] {
        let file = load(vfs);
        file.add_unforced(&survivors([7, 8]));
        file.save().unwrap();
        file.paths
    }

    fn assert_repaired(vfs: &MemVfs) {
        let file = load(vfs);
        assert_eq!(file.history(ends((2_000_000, 1), (1, 1))).forks.len(), 1);
        assert!(!file.is_saved());
        file.save().unwrap();
        assert!(load(vfs).is_saved());
    }

    #[test]
    fn each_file_replaces_the_other() {
        let vfs = MemVfs::new();
        for path in store_a_fork(&vfs) {
            vfs.flip_bit(&path, 4, 1).unwrap();
            assert_repaired(&vfs);
            vfs.remove_file(&path).unwrap();
            assert_repaired(&vfs);
        }
    }

    #[test]
    fn two_corrupt_files_are_an_error_until_they_are_deleted() {
        let vfs = MemVfs::new();
        let paths = store_a_fork(&vfs);
        for path in &paths {
            vfs.flip_bit(path, 4, 1).unwrap();
        }
        let loaded = ForkFile::load(Arc::new(vfs.clone()), Path::new("/data"));
        let error = loaded.err().unwrap().to_string();
        assert!(error.contains("no intact copy"), "{error}");
        for path in &paths {
            vfs.remove_file(path).unwrap();
        }
        assert!(load(&vfs).is_saved());
    }

    #[test]
    fn a_fork_counts_only_once_the_log_has_reached_its_era() {
        let file = load(&MemVfs::new());
        file.add_unforced(&survivors([7, 8]));
        let before = ends((2, 20), (1, 5));
        let after = ends((1_000_002, 21), (1, 5));
        assert!(file.history(before.clone()).forks.is_empty());
        file.forget_unreached(&vec![None, None]);
        assert_eq!(file.history(after.clone()).forks.len(), 1);
        file.forget_unreached(&before);
        assert!(file.history(after).forks.is_empty());
    }
}
