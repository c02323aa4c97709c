//! Recovery from lost data: a partition without an electable replica (`unclean`), a data directory
//! that is an older copy (`generation`), and a lost majority of the voters (`lost_quorum`, with its
//! file in `quorum_record`).

pub(crate) mod generation;
pub mod lost_quorum;
pub(crate) mod quorum_record;
pub(crate) mod unclean;
