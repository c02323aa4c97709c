//! The admin APIs: topics, their configs and records, reassignments and elections.

pub(super) mod alter_configs;
pub(super) mod create_partitions;
pub(super) mod create_topics;
pub(super) mod delete_records;
pub(super) mod delete_topics;
pub(super) mod describe_configs;
pub(super) mod elect_leaders;
pub(super) mod reassignments;
