#[cfg(feature = "raft")]
mod groups;
mod network;
mod snippets;
