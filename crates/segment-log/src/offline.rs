//! Read-only tools for the files of a stopped node.

pub(crate) mod dump;
pub(crate) mod inspect;
#[cfg(test)]
mod tests;
