//! The member updates and user events that wait to be piggybacked on datagrams.

pub(crate) mod outbox;
pub(crate) mod user_events;
