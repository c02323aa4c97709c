//! The read path: finding batches by offset or timestamp, checking them, and reading ahead.

pub(super) mod batches;
mod checked;
pub(super) mod hints;
pub(super) mod read_ahead;
pub(super) mod reader;
