//! Decoded requests: one structure per API with the fields of all advertised versions. A
//! decoder takes the reader and the version.

mod absent;
mod acls;
mod api_versions;
pub(crate) mod cluster;
mod configs;
mod create_partitions;
mod create_topics;
mod credentials;
pub(crate) mod declined;
mod delete_records;
mod delete_topics;
mod elect_leaders;
mod fetch;
mod groups;
mod init_producer_id;
mod list_offsets;
mod metadata;
mod offset_for_leader_epoch;
mod produce;
mod quotas;
mod reassignments;
mod sasl;
pub(crate) mod share;
mod transactions;

pub(crate) use absent::AbsentRequest;
pub(crate) use acls::AclFields;
pub(crate) use api_versions::ApiVersionsRequest;
pub(crate) use cluster::{
    BROKER_ENDPOINT, DescribeClusterRequest, DescribeTopicPartitionsRequest, NODE_NAMES_TAG,
    TopicPartitions,
};
pub(crate) use configs::{
    AlterConfigsRequest, AlterResource, DescribeConfigsRequest, DescribeResource,
    ListConfigResourcesRequest,
};
pub(crate) use create_partitions::{CreatePartitionsRequest, PartitionsRequest};
pub(crate) use create_topics::{CreateTopicsRequest, TopicRequest};
pub(crate) use credentials::{
    AlterCredentialsRequest, CredentialChange, DescribeCredentialsRequest, Upsertion,
};
pub(crate) use delete_records::DeleteRecordsRequest;
pub(crate) use delete_topics::{DeleteTopic, DeleteTopicsRequest};
pub(crate) use elect_leaders::ElectLeadersRequest;
pub(crate) use fetch::{FetchPartitionRequest, FetchRequest, FetchTopicRequest};
pub(crate) use groups::{
    CommitPartition, ConsumerHeartbeatRequest, FindCoordinatorRequest, GroupIdsRequest,
    HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest, ListGroupsRequest, NamedPartitions,
    OffsetCommitRequest, OffsetDeleteRequest, OffsetFetchRequest, OffsetTopic, SyncGroupRequest,
};
pub(crate) use init_producer_id::InitProducerIdRequest;
pub(crate) use list_offsets::{ListOffsetsPartitionRequest, ListOffsetsRequest};
pub(crate) use metadata::{MetadataRequest, MetadataTopicRequest};
pub(crate) use offset_for_leader_epoch::{EpochPartition, OffsetForLeaderEpochRequest};
pub(crate) use produce::{FIRST_PRODUCE_WITH_IDS, ProducePartition, ProduceRequest, ProduceTopic};
pub(crate) use quotas::{AlterQuotasRequest, DescribeQuotasRequest, QuotaEntry};
pub(crate) use reassignments::{
    AlterPartitionReassignmentsRequest, ListPartitionReassignmentsRequest,
};
pub(crate) use sasl::SaslRequest;
pub(crate) use transactions::{
    AddOffsetsRequest, AddPartitionsRequest, EndTxnRequest, ListTransactionsRequest, MarkerRequest,
    TxnOffsetCommitRequest, transactional_ids,
};

/// The limit of an array that only the request's budget of items bounds. A decoder's error ends the
/// connection, so a narrower limit belongs in the handler, which can answer with a code.
pub(crate) const ANY_COUNT: usize = usize::MAX;
