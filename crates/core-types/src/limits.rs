//! The limits that several crates must agree on. Exceeding a limit produces a typed error.

/// Maximum length of a [`crate::NodeName`], in bytes.
pub const MAX_NODE_NAME_BYTES: usize = 128;
/// Maximum length of a [`crate::TopicName`], in bytes. This is Kafka's limit, chosen so that the
/// name fits in a file name.
pub const MAX_TOPIC_NAME_BYTES: usize = 249;
/// Maximum length of a [`crate::RackId`], in bytes.
pub const MAX_RACK_BYTES: usize = 128;
/// Maximum length of an advertised `host:port`, in bytes. A DNS name has at most 253.
pub const MAX_ADDRESS_BYTES: usize = 260;

/// Default maximum size of a record batch, in bytes: 1 MiB plus the header (Kafka's
/// `message.max.bytes`).
pub const MAX_RECORD_BATCH_BYTES: usize = 1024 * 1024 + 61;
/// Maximum size of a record batch in a topic that raises `max.message.bytes`, in bytes. Logs and
/// replication accept any batch up to this size.
pub const MAX_LARGE_BATCH_BYTES: usize = 64 * 1024 * 1024;
/// Maximum number of records in one batch.
pub const MAX_RECORDS_PER_BATCH: usize = 1_000_000;

/// Maximum size of an RPC's `meta`, the encoded message that accompanies its raw body, in bytes.
pub const MAX_RPC_META_BYTES: usize = 64 * 1024;
/// Maximum size of a frame on the connection for Raft messages and heartbeats (`Lane::Control`), in
/// bytes.
pub const MAX_CONTROL_FRAME_BYTES: usize = 8 * 1024 * 1024;
/// Maximum size of a frame on the connection for metadata calls (`Lane::Rpc`), in bytes.
pub const MAX_RPC_FRAME_BYTES: usize = 8 * 1024 * 1024;
/// Maximum size of a frame on the connection for records and snapshots (`Lane::Bulk`), in bytes.
pub const MAX_BULK_FRAME_BYTES: usize = 16 * 1024 * 1024;
/// Maximum size of a frame before authentication, in bytes.
pub const MAX_UNAUTHENTICATED_FRAME_BYTES: usize = 1024;

/// Maximum size of a command proposed to Raft, in bytes.
pub const MAX_COMMAND_BYTES: usize = 4 * 1024 * 1024;

/// Maximum number of replicas of a partition.
pub const MAX_REPLICATION_FACTOR: usize = 15;
/// Maximum number of partitions in one topic.
pub const MAX_PARTITIONS_PER_TOPIC: u32 = 100_000;
/// Maximum number of partitions in one batched request between nodes.
pub const MAX_PARTITIONS_PER_REQUEST: usize = 10_000;
/// Maximum number of brokers in a cluster.
pub const MAX_BROKERS: usize = 1_000;
/// Maximum size of a UDP payload, in bytes. It leaves space for IPv6 and tunnel headers within a
/// 1,500-byte MTU.
pub const MAX_DATAGRAM_BYTES: usize = 1_400;
