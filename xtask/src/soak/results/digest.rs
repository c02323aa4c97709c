//! Identifies the files of a checkout that a part reads.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::Path;
use std::process::Command as Process;

use super::readers::reads;
use super::record;
use crate::Failure;
use crate::process::output;

/// The files of a checkout at one moment, committed or not: each path, and git's hash of its contents.
pub(super) struct Files(Vec<(String, String)>);

impl Files {
    pub(super) fn of(root: &Path) -> Result<Self, Failure> {
        let mut list = Process::new("git");
        list.current_dir(root).args(["ls-files", "-z", "--cached"]);
        let listed = output(list.args(["--others", "--exclude-standard"]))?;
        let mut paths = Vec::from_iter(listed.split('\0'));
        paths.retain(|path| *path != record::FILE && root.join(path).is_file());
        paths.sort_unstable();
        let mut hash = Process::new("git");
        hash.current_dir(root).args(["hash-object", "--"]);
        let hashes = output(hash.args(&paths))?;
        let paths = paths.into_iter().map(str::to_owned);
        Ok(Self(paths.zip(hashes.lines().map(str::to_owned)).collect()))
    }

    /// It is stable for one toolchain. With another one, a part at worst runs again.
    pub(super) fn digest(&self, part: &str) -> String {
        let mut hasher = DefaultHasher::new();
        for file in self.0.iter().filter(|(path, _)| reads(part, path)) {
            file.hash(&mut hasher);
        }
        format!("{:016x}", hasher.finish())
    }
}
