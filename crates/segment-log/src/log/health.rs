//! Fail-stop. A failed write or sync poisons the log: every later change fails, and only the
//! records known to be intact stay readable.

use std::io;

use rivven_core_types::{LogError, Offset};

use crate::disk::errors::{classify, corrupt, is_missing_data};

/// Whether a log is poisoned, and why.
#[derive(Debug, Default)]
pub(super) struct Health(Option<Poison>);

#[derive(Debug)]
struct Poison {
    reason: String,
    /// A file was truncated or deleted. The disk itself has not failed.
    is_corrupt: bool,
    /// Records below this offset are known to be intact.
    readable_end: Offset,
}

impl Health {
    pub(super) const fn is_poisoned(&self) -> bool {
        self.0.is_some()
    }

    /// Fails if the log is poisoned.
    pub(super) fn check(&self) -> Result<(), LogError> {
        let Some(poison) = &self.0 else {
            return Ok(());
        };
        let text = format!("the log stopped after a failure: {}", poison.reason);
        Err(if poison.is_corrupt {
            corrupt(poison.readable_end, &text)
        } else {
            LogError::Io(io::Error::other(text))
        })
    }

    /// The exclusive end of the readable offsets below `end`.
    pub(super) fn readable_end(&self, end: Offset) -> Offset {
        self.0
            .as_ref()
            .map_or(end, |poison| poison.readable_end.min(end))
    }

    /// Poisons the log, and returns the error for the caller. Records below `readable_end` stay
    /// readable, unless an earlier failure has affected them.
    pub(super) fn poison(&mut self, error: io::Error, readable_end: Offset) -> LogError {
        let readable_end = self.readable_end(readable_end);
        self.0 = Some(Poison {
            reason: error.to_string(),
            is_corrupt: is_missing_data(&error),
            readable_end,
        });
        classify(error, readable_end)
    }
}
