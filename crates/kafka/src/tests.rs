//! Tests of the server as a whole, mostly against the in-memory broker in `fake`.

mod absent;
mod cluster;
mod compression;
mod configs;
mod embedded;
mod error_mapping;
mod fake;
mod fetch_response;
mod fetch_sessions;
mod frame_reader;
mod groups;
mod handlers;
mod large_requests;
mod malformed;
mod overload;
mod reassignments;
mod records;
mod requests;
mod server;
mod timestamps;
mod topic_changes;
mod topic_creation;
