//! Recovery from lost data: a partition without an electable replica (`unclean`), a data directory
//! that is an older copy (`generation`), a lost majority of the voters (`lost_quorum`, with its
//! file in `quorum_record`), and a restore from backups (`restore`), which leads to one of the last two.
//! `forks` recognizes the backups of a history that a restore has abandoned. `boots` counts the starts.

pub(crate) mod boots;
pub(crate) mod forks;
pub(crate) mod generation;
pub mod lost_quorum;
pub(crate) mod quorum_record;
mod record_file;
pub mod restore;
pub(crate) mod unclean;
