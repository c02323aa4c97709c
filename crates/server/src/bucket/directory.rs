//! What a bucket in a directory needs besides `object_store`. All calls block.

use std::fs::{DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::Duration;

use rivven_cluster::tiered_log::Layout;

/// From this age, the temporary file of an upload counts as left by a crash.
const STAGED_AGE: Duration = Duration::from_secs(100);
const GROUP_WRITES: u32 = 0o020;
const STICKY: u32 = 0o1000;

/// Gets the bucket ready for the object `name`, whose topmost folder only this user may enter.
pub(super) fn prepare(bucket: &Path, name: &str) -> io::Result<()> {
    let top = name.split('/').next().unwrap_or_default();
    // Nothing may be written in the place of a file system that is not mounted.
    if top != Layout::CLUSTERS && !bucket.join(Layout::CLUSTERS).is_dir() {
        return Err(io::Error::other(format!("{} is gone", bucket.display())));
    }
    let folder = bucket.join(top);
    let mode_of = |path: &Path| path.metadata().map(|found| found.permissions().mode());
    // Nodes that run as different users share the bucket through its group.
    let is_shared =
        mode_of(bucket).is_ok_and(|mode| mode & (GROUP_WRITES | STICKY) == GROUP_WRITES);
    let allowed = if is_shared { 0o7770 } else { 0o7700 };
    match mode_of(&folder) {
        Ok(mode) if mode & 0o7777 & !allowed != 0 => {
            let _only_its_owner_may =
                std::fs::set_permissions(&folder, Permissions::from_mode(mode & allowed));
        }
        Ok(_) => {}
        Err(_) if name == top => {}
        Err(_) => {
            let missing = folder.ancestors().take_while(|path| !path.exists()).count();
            DirBuilder::new()
                .recursive(true)
                .mode(allowed & 0o777)
                .create(&folder)?;
            for parent in folder.ancestors().skip(1).take(missing) {
                File::open(parent)?.sync_all()?;
            }
        }
    }
    Ok(())
}

/// Removes the files named `NAME#NUMBER` that interrupted uploads have left. No listing shows them.
pub(super) fn remove_staged(folder: &Path) {
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let is_staged = entry
            .file_name()
            .to_string_lossy()
            .split_once('#')
            .is_some_and(|(_, number)| number.parse::<u32>().is_ok());
        let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_staged(&entry.path());
        } else if is_staged && age() > Some(STAGED_AGE) {
            let _the_next_listing_tries_again = std::fs::remove_file(entry.path());
        }
    }
}
