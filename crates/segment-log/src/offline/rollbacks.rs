//! Finds the logs of a stopped node that were deleted or replaced by an older copy.

use std::collections::BTreeSet;
use std::path::Path;

use rivven_core_types::{Gather as _, LogError, Offset, PartitionId, Vfs};

use super::inspect::PartitionReport;
use crate::rollback::{self, Position};
use crate::state_files::shutdown;
use crate::state_files::stored_logs::{STORED_LOGS, StoredLogs};

const OLDER_COPY: &str =
    "`logs` is an older copy or has a corrupt `stamp`, so it may lack its last records";

/// A log that lacks records which its store once had, or that is part of an older copy of the store.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rollback {
    /// The partition.
    pub partition: PartitionId,
    /// What is wrong with the log.
    pub problem: String,
    /// Whether a crash would explain it, provided that the records had not been synced.
    pub follows_crash: bool,
}

/// Compares `logs`, which are the result of [`inspect`](crate::inspect) for `dir`, with the files
/// beside that directory. Changes nothing. A log whose removal was interrupted may count as missing.
///
/// # Errors
/// [`LogError::Corrupt`] if `STORED-LOGS` has another format version, so that the store would not open.
/// [`LogError::Io`] if a file cannot be read.
pub fn find_rollbacks(
    vfs: &dyn Vfs,
    dir: &Path,
    logs: &[PartitionReport],
) -> Result<Vec<Rollback>, LogError> {
    let positions = rollback::saved_positions(vfs, dir)?;
    let listed = StoredLogs::load(vfs, &dir.with_file_name(STORED_LOGS))?;
    let mut missing: BTreeSet<PartitionId> = listed.unwrap_or_else(|| {
        let written = positions.iter().filter(|(_, at)| at.offset > Offset::ZERO);
        written.map(|(partition, _)| *partition).gather()
    });
    let was_clean = shutdown::was_clean(vfs, dir)?;
    // An older copy of the directory says nothing about the last shutdown.
    let is_current = !rollback::is_older_directory(vfs, dir)?;
    let mut rollbacks = Vec::new();
    for log in logs {
        missing.remove(&log.partition);
        let position = positions.get(&log.partition);
        let mut problem = position.and_then(|position| compare(log, *position));
        // The saved position can be five seconds old, so reaching it proves nothing here.
        if problem.is_none() && !is_current {
            problem = Some(OLDER_COPY.to_owned());
        }
        if let Some(problem) = problem {
            rollbacks.push(Rollback {
                partition: log.partition,
                problem,
                follows_crash: is_current && (!was_clean || log.cut_bytes > 0),
            });
        }
    }
    rollbacks.extend(missing.into_iter().map(|partition| Rollback {
        partition,
        problem: "its directory is missing".to_owned(),
        follows_crash: false,
    }));
    Ok(rollbacks)
}

/// Says how `log` fails to reach `position`.
fn compare(log: &PartitionReport, position: Position) -> Option<String> {
    // The inspection stops at corruption, and does not read a log whose reset or removal was interrupted.
    if log.problem.is_some() || log.segments.is_empty() && log.remark.is_some() {
        return None;
    }
    let committed = position.offset;
    // Version 0.1.4 counted the truncations, and saved no epochs.
    if committed == Offset::MAX {
        return Some("it is a copy from before one of its truncations".to_owned());
    }
    if log.end < committed {
        return Some(format!(
            "it ends at offset {}, but had committed records up to {committed}",
            log.end
        ));
    }
    let expected = position.epoch?;
    let (found, _) = log.epochs.iter().rfind(|(_, start)| *start < committed)?;
    (*found != expected)
        .then(|| format!("it has other records before offset {committed} than were committed"))
}

#[cfg(test)]
mod tests {
    use rivven_core_types::LogStore as _;

    use crate::tests::*;

    /// A store whose log has one record of each epoch in `epochs`, all committed.
    fn stopped_store(epochs: &[i32]) -> MemVfs {
        let vfs = MemVfs::new();
        let store = store(&vfs);
        store.remember_stored().unwrap();
        let mut log = store.open(partition()).unwrap().log;
        for epoch in epochs {
            log.assign_epoch(e(*epoch), log.log_end()).unwrap();
            log.append_as_leader(e(*epoch), &batch(1, b"x", 0)).unwrap();
        }
        flush(log.as_mut());
        let committed = [(partition(), log.log_end())];
        store.save_checkpoint(&committed).unwrap();
        vfs
    }

    #[test]
    fn a_log_must_reach_its_position_in_the_same_epoch() {
        let positions = Path::new(DIR).with_file_name("POSITIONS");
        let saved = stopped_store(&[0, 2]).read_file(&positions, 4096).unwrap();
        let problems = |epochs: &[i32]| {
            let vfs = stopped_store(epochs);
            vfs.write_file_atomically(&positions, &saved).unwrap();
            let logs = crate::inspect(&vfs, Path::new(DIR), true).unwrap();
            let found = crate::find_rollbacks(&vfs, Path::new(DIR), &logs).unwrap();
            String::from_iter(found.into_iter().map(|rollback| rollback.problem))
        };
        assert_eq!(problems(&[0, 2]), "");
        assert_eq!(problems(&[0, 2, 3]), "");
        assert!(problems(&[0]).contains("ends at offset 1"));
        assert!(problems(&[0, 1, 1]).contains("other records"));
    }

    #[test]
    fn a_crash_does_not_explain_an_older_directory() {
        let positions = Path::new(DIR).with_file_name("POSITIONS");
        let later = stopped_store(&[0, 0]);
        let vfs = stopped_store(&[0]);
        let follows_crash = || {
            let saved = later.read_file(&positions, 4096).unwrap();
            vfs.write_file_atomically(&positions, &saved).unwrap();
            let logs = crate::inspect(&vfs, Path::new(DIR), true).unwrap();
            crate::find_rollbacks(&vfs, Path::new(DIR), &logs).unwrap()[0].follows_crash
        };
        assert!(follows_crash());
        store(&later).remember_stored().unwrap();
        assert!(!follows_crash());
    }

    #[test]
    fn a_log_that_reaches_its_position_is_reported_in_an_older_directory() {
        let positions = Path::new(DIR).with_file_name("POSITIONS");
        let later = stopped_store(&[0]);
        store(&later).remember_stored().unwrap();
        let saved = later.read_file(&positions, 4096).unwrap();
        let vfs = stopped_store(&[0]);
        vfs.write_file_atomically(&positions, &saved).unwrap();
        let logs = crate::inspect(&vfs, Path::new(DIR), true).unwrap();
        let found = crate::find_rollbacks(&vfs, Path::new(DIR), &logs).unwrap();
        assert_eq!(found[0].problem, super::OLDER_COPY);
        assert!(!found[0].follows_crash);
    }
}
