//! Why a command failed, and its exit status.

/// Why a command failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The input is wrong, and nothing was changed. Exit status 2.
    BadInput(String),
    /// The command could not do its work. Exit status 1.
    Failed(String),
    /// The command has printed its result, which calls for this exit status.
    Status(u8),
}
