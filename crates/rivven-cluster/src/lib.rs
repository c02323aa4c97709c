#![cfg_attr(feature = "raft", doc = include_str!("../README.md"))]
#![cfg_attr(
    not(feature = "raft"),
    doc = "The Rivven cluster crates under one dependency. See the README."
)]
#![cfg_attr(docsrs, feature(doc_cfg))]
#![deny(clippy::print_stdout)]

pub use rivven_consumer_groups as consumer_groups;
#[cfg(feature = "coordinator")]
pub use rivven_coordinator as coordinator;
pub use rivven_core_types as types;
pub use rivven_isr as isr;
pub use rivven_metadata as metadata;
#[cfg(feature = "metrics-prometheus")]
pub use rivven_metrics as metrics;
#[cfg(feature = "mirror")]
pub use rivven_mirror as mirror;
pub use rivven_placement as placement;
#[cfg(feature = "raft")]
pub use rivven_raft_store as raft;
#[cfg(feature = "share-groups")]
pub use rivven_share_groups as share_groups;
#[cfg(feature = "swim")]
pub use rivven_swim as swim;
#[cfg(feature = "tiered-log")]
pub use rivven_tiered_log as tiered_log;
#[cfg(feature = "transactions")]
pub use rivven_transactions as transactions;
pub use rivven_transport as transport;

pub use rivven_consumer_groups::{
    ConsumerCoordinator, GroupConfig, GroupMember, StaticCatalog, TopicPartition,
};
pub use rivven_core_types::{
    BrokerId, Bytes, LeaderEpoch, NodeInfo, NodeName, Offset, PartitionId, TopicId, TopicName,
};
pub use rivven_isr::{
    FollowerFetcher, PartitionReplication, ReplicationConfig, ReplicationError, ReplicationManager,
    StaticController,
};
pub use rivven_metadata::{Command as MetadataCommand, CommandResult as MetadataResponse};
pub use rivven_placement::{PartitionPlacer, PlacementConfig, PlacementError, PlacementStrategy};
#[cfg(feature = "raft")]
pub use rivven_raft_store::{
    InitialMember, RaftNode, RaftNodeConfig, RaftNodeOptions, RaftStoreError, ReplicatedState,
    ThreadExecutor,
};
#[cfg(feature = "swim")]
pub use rivven_swim::{MemberEvent, Membership, SwimConfig, SwimEncryption, SwimError};
pub use rivven_transport::{Listener, Router, Security, Transport, TransportConfig};

#[cfg(feature = "coordinator")]
pub use rivven_coordinator::{
    ClusterConfig, ClusterCoordinator, ClusterHealth, ClusterMode, CoordinatorConfig,
    CoordinatorError, CoordinatorState, RaftConfig, TopicState, settings,
};

#[cfg(all(doctest, feature = "swim"))]
#[doc = concat!("```\n", include_str!("../examples/sharded_cache.rs"), "```")]
mod sharded_cache_example {}

/// RPC over QUIC, with mutual TLS 1.3, one connection per peer and one stream per lane.
#[cfg(feature = "quic")]
pub mod quic_transport {
    pub use rivven_transport::{Congestion, QuicConfig, QuicTransport, TlsConfig, TlsFiles};
}

/// The configuration types of a node and of its parts.
pub mod config {
    #[cfg(feature = "coordinator")]
    pub use rivven_coordinator::{ClusterConfig, ClusterMode, RaftConfig};
    pub use rivven_isr::ReplicationConfig;
    #[cfg(feature = "swim")]
    pub use rivven_swim::SwimConfig;
}

#[cfg(test)]
mod tests;
