//! The supported APIs, their advertised version ranges, and the request header.

use std::ops::RangeInclusive;

use bytes::{Buf, Bytes};

use crate::protocol::reader::{DecodeError, Reader};

/// Size of the header fields that all versions share: API key, version and correlation id.
pub(crate) const FIXED_HEADER_BYTES: usize = 8;

/// The first flexible version of an API that has none.
const NEVER: i16 = i16::MAX;

/// Defines [`ApiKey`] from a table.
macro_rules! apis {
    ($($api:ident = $key:literal, $name:literal, $versions:expr, $flexible:expr;)*) => {
        /// A supported API. Nothing else is advertised.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum ApiKey {
            $($api = $key,)*
        }

        impl ApiKey {
            pub(crate) const ALL: [Self; [$($key),*].len()] = [$(Self::$api),*];

            pub(crate) const fn from_key(key: i16) -> Option<Self> {
                match key {
                    $($key => Some(Self::$api),)*
                    _ => None,
                }
            }

            /// The name as a metric label.
            pub(crate) const fn name(self) -> &'static str {
                match self {
                    $(Self::$api => $name,)*
                }
            }

            /// The versions that are advertised.
            pub(crate) const fn versions(self) -> RangeInclusive<i16> {
                match self {
                    $(Self::$api => $versions,)*
                }
            }

            /// Whether `version` uses compact lengths and tagged fields (KIP-482).
            pub(crate) const fn is_flexible(self, version: i16) -> bool {
                let first = match self {
                    $(Self::$api => $flexible,)*
                };
                version >= first
            }
        }
    };
}

// Columns: key, metric label, advertised versions, first flexible version. Each range starts at the
// lowest version that Kafka 4 advertises, and ends at the highest that the tests encode and decode.
apis! {
    Produce = 0, "produce", 3..=13, 9;
    Fetch = 1, "fetch", 4..=18, 12;
    ListOffsets = 2, "list_offsets", 1..=11, 6;
    Metadata = 3, "metadata", 0..=13, 9;
    OffsetCommit = 8, "offset_commit", 2..=10, 8;
    OffsetFetch = 9, "offset_fetch", 1..=10, 6;
    FindCoordinator = 10, "find_coordinator", 0..=6, 3;
    JoinGroup = 11, "join_group", 0..=9, 6;
    Heartbeat = 12, "heartbeat", 0..=4, 4;
    LeaveGroup = 13, "leave_group", 0..=5, 4;
    SyncGroup = 14, "sync_group", 0..=5, 4;
    DescribeGroups = 15, "describe_groups", 0..=6, 5;
    ListGroups = 16, "list_groups", 0..=5, 3;
    SaslHandshake = 17, "sasl_handshake", 0..=1, NEVER;
    ApiVersions = 18, "api_versions", 0..=4, 3;
    CreateTopics = 19, "create_topics", 2..=7, 5;
    DeleteTopics = 20, "delete_topics", 1..=6, 4;
    DeleteRecords = 21, "delete_records", 0..=2, 2;
    InitProducerId = 22, "init_producer_id", 0..=5, 2;
    OffsetForLeaderEpoch = 23, "offset_for_leader_epoch", 2..=4, 4;
    DescribeAcls = 29, "describe_acls", 1..=3, 2;
    CreateAcls = 30, "create_acls", 1..=3, 2;
    DeleteAcls = 31, "delete_acls", 1..=3, 2;
    DescribeConfigs = 32, "describe_configs", 1..=4, 4;
    AlterConfigs = 33, "alter_configs", 0..=2, 2;
    AlterReplicaLogDirs = 34, "alter_replica_log_dirs", 1..=2, 2;
    DescribeLogDirs = 35, "describe_log_dirs", 1..=5, 2;
    SaslAuthenticate = 36, "sasl_authenticate", 0..=2, 2;
    CreatePartitions = 37, "create_partitions", 0..=3, 2;
    CreateDelegationToken = 38, "create_delegation_token", 1..=3, 2;
    RenewDelegationToken = 39, "renew_delegation_token", 1..=2, 2;
    ExpireDelegationToken = 40, "expire_delegation_token", 1..=2, 2;
    DescribeDelegationToken = 41, "describe_delegation_token", 1..=3, 2;
    DeleteGroups = 42, "delete_groups", 0..=2, 2;
    ElectLeaders = 43, "elect_leaders", 0..=2, 2;
    IncrementalAlterConfigs = 44, "incremental_alter_configs", 0..=1, 1;
    AlterPartitionReassignments = 45, "alter_partition_reassignments", 0..=1, 0;
    ListPartitionReassignments = 46, "list_partition_reassignments", 0..=0, 0;
    OffsetDelete = 47, "offset_delete", 0..=0, NEVER;
    DescribeClientQuotas = 48, "describe_client_quotas", 0..=1, 1;
    AlterClientQuotas = 49, "alter_client_quotas", 0..=1, 1;
    DescribeUserScramCredentials = 50, "describe_user_scram_credentials", 0..=0, 0;
    AlterUserScramCredentials = 51, "alter_user_scram_credentials", 0..=0, 0;
    DescribeQuorum = 55, "describe_quorum", 0..=2, 0;
    UpdateFeatures = 57, "update_features", 0..=2, 0;
    DescribeCluster = 60, "describe_cluster", 0..=2, 0;
    DescribeProducers = 61, "describe_producers", 0..=0, 0;
    UnregisterBroker = 64, "unregister_broker", 0..=0, 0;
    DescribeTransactions = 65, "describe_transactions", 0..=0, 0;
    ListTransactions = 66, "list_transactions", 0..=2, 0;
    ConsumerGroupHeartbeat = 68, "consumer_group_heartbeat", 0..=1, 0;
    ConsumerGroupDescribe = 69, "consumer_group_describe", 0..=1, 0;
    ListConfigResources = 74, "list_config_resources", 0..=1, 0;
    DescribeTopicPartitions = 75, "describe_topic_partitions", 0..=0, 0;
}

impl ApiKey {
    pub(crate) const fn key(self) -> i16 {
        self as i16
    }

    /// Whether the response header has tagged fields. An ApiVersions response never does, because
    /// the client does not yet know which versions the broker supports (KIP-511).
    pub(crate) const fn has_flexible_response_header(self, version: i16) -> bool {
        !matches!(self, Self::ApiVersions) && self.is_flexible(version)
    }
}

/// The header fields that can be read without knowing the API or its version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FixedHeader {
    pub(crate) key: i16,
    pub(crate) version: i16,
    pub(crate) correlation: i32,
}

impl FixedHeader {
    /// Removes the header from the front of `frame`.
    pub(crate) fn split_from(frame: &mut Bytes) -> Result<Self, DecodeError> {
        if frame.len() < FIXED_HEADER_BYTES {
            return Err(DecodeError::Truncated {
                what: "request header",
                needed: FIXED_HEADER_BYTES,
                remaining: frame.len(),
            });
        }
        Ok(Self {
            key: frame.get_i16(),
            version: frame.get_i16(),
            correlation: frame.get_i32(),
        })
    }
}

/// Identifies the request that is being handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Call {
    pub(crate) api: ApiKey,
    pub(crate) version: i16,
    pub(crate) correlation: i32,
}

impl Call {
    /// Reads the rest of the header: the client id and, from header version 2, tagged fields.
    /// Returns a reader positioned at the body.
    pub(crate) fn open(self, rest: Bytes) -> Result<Reader, DecodeError> {
        // The client id keeps its two-byte length in header version 2, so that old brokers can read it.
        let mut reader = Reader::new(rest, false);
        reader.read_client_id()?;
        reader.set_flexible(self.api.is_flexible(self.version));
        reader.skip_tags()?;
        Ok(reader)
    }
}
