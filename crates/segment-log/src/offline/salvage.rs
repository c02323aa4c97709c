//! Salvage: makes a corrupt log usable again by giving up its damaged batches.
//!
//! Gaps, the empty batches of compaction, take the place of the lost offsets. Every other record
//! keeps its offset and leader epoch.

mod boundaries;
mod rewrite;
mod survey;

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use rivven_core_types::{LogError, Offset, PartitionId, UnixMillis, Vfs};

use self::survey::Survey;
use crate::disk::errors::corrupt;
use crate::disk::layout::{make_directory, partition_dir};
use crate::journal;
use crate::log::checkpoint;
use crate::segment::swap;
use crate::state_files::loss_record;

/// The folder of the store that keeps the damaged files. The store never reads or deletes it.
const SALVAGED: &str = "salvaged";

/// One damaged part of a segment file.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Damage {
    /// The base offset in the file name.
    pub segment: Offset,
    /// The bytes that are replaced. Empty if the file ends too early.
    pub bytes: Range<u64>,
    /// The offsets that are given up. Empty if the damage costs no record.
    pub lost: Range<Offset>,
    /// How many batches in `bytes` have a valid CRC, but could be the content of a record.
    pub doubtful_batches: u64,
}

/// The plan to salvage one log. No store may use the directory from [`Salvage::plan`] until
/// [`Salvage::apply`] returns.
///
/// Replication cannot tell a salvaged log from an intact one, so salvage only the last copy.
#[derive(Debug)]
#[non_exhaustive]
pub struct Salvage {
    dir: PathBuf,
    partition: PartitionId,
    survey: Survey,
}

impl Salvage {
    /// Reads the whole log of `partition`, and changes nothing. `dir` is as for
    /// [`inspect`](crate::inspect).
    ///
    /// # Errors
    /// [`LogError::Corrupt`] if the log cannot be salvaged safely, with the reason.
    /// [`LogError::Io`] if a file cannot be read, or the journal must be replayed first.
    pub fn plan(vfs: &dyn Vfs, dir: &Path, partition: PartitionId) -> Result<Self, LogError> {
        // A replay writes at byte positions, which a salvage changes. It may also heal the damage.
        let needs_replay = match journal::incomplete(vfs, dir) {
            Err(LogError::Corrupt { .. }) => true,
            logs => logs?.contains(&partition),
        };
        if needs_replay {
            let text = "the journal may hold records of this log; start the node, stop it, and \
                        try again";
            return Err(io::Error::other(text).into());
        }
        let log = partition_dir(dir, partition);
        if !vfs.exists(&log)? {
            return Err(corrupt(Offset::ZERO, "its directory is missing"));
        }
        Ok(Self {
            dir: dir.to_owned(),
            partition,
            survey: Survey::of(vfs, &log, partition)?,
        })
    }

    /// The damage in offset order. A torn tail is none, because recovery truncates it.
    pub fn damage(&self) -> impl Iterator<Item = &Damage> {
        let patches = self.survey.segments.iter().flat_map(|s| &s.patches);
        patches.map(|patch| &patch.damage)
    }

    /// Copies the damaged segments to a new directory, and replaces each atomically. Returns that
    /// directory, or `None` if nothing is damaged. The log then reports a loss when it is opened.
    ///
    /// # Errors
    /// [`LogError::Io`]. After an error or a crash, a new plan covers what is left to do.
    pub fn apply(self, vfs: &dyn Vfs, now: UnixMillis) -> Result<Option<PathBuf>, LogError> {
        if self.survey.segments.is_empty() {
            return Ok(None);
        }
        let log = partition_dir(&self.dir, self.partition);
        swap::recover(vfs, &log)?;
        let folder = self.dir.join(SALVAGED);
        let kept = folder.join(format!("{}.{}", self.partition, now.0));
        make_directory(vfs, &folder)?;
        make_directory(vfs, &kept)?;
        for segment in &self.survey.segments {
            rewrite::keep(vfs, &log, segment, &kept)?;
        }
        // The broker reports the loss, which takes the replica out of the ISR and the ELR.
        let bytes = self.damage().map(|d| d.bytes.end - d.bytes.start).sum();
        let _sum = loss_record::add(vfs, &log, bytes)?;
        // An earlier snapshot may wait for a lost marker. The survey cannot see that if the transaction's
        // records are gone too, whether by this salvage, an earlier one or a deletion.
        if let Some(end) = self.survey.lost_markers_to {
            checkpoint::remove_producers_below(vfs, &log, end)?;
        }
        for segment in &self.survey.segments {
            rewrite::replace(vfs, &log, segment)?;
        }
        Ok(Some(kept))
    }
}
