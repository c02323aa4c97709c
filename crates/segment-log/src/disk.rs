//! File access that all other modules share: the pool of open files, the tracking of syncs, the
//! checksummed frame of small files, directory names and error classification.

pub(crate) mod errors;
pub(crate) mod frame;
pub(crate) mod headroom;
pub(crate) mod layout;
mod loan;
pub(crate) mod open_files;
pub(crate) mod overlay;
pub(crate) mod sync_gate;
pub(crate) mod tail;
#[cfg(test)]
mod tests;
