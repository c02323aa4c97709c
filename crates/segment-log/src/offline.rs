//! Tools for the files of a stopped node.

pub(crate) mod dump;
pub(crate) mod inspect;
pub(crate) mod rollbacks;
pub(crate) mod salvage;
#[cfg(test)]
mod tests;
