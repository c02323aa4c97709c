//! The results of commands.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use rivven_core_types::wire::{self, WireError};
use rivven_core_types::{
    AlterPartitionOutcome, BrokerId, ClusterId, FencedState, NodeEpoch, PartitionState, ProducerId,
    TopicId,
};

use crate::levels::MetadataLevel;
use crate::rejection::Rejection;
use crate::security::SecurityResult;

/// Version of the encoding of [`CommandResult`].
const RESULT_VERSION: u8 = 1;

/// Maximum size of an encoded result, in bytes. It fits
/// [`rivven_core_types::limits::MAX_PARTITIONS_PER_REQUEST`] partition records at the maximum
/// replication factor.
#[doc(hidden)]
pub const MAX_RESULT_BYTES: usize = 8 * 1024 * 1024;

/// The number of producer ids that one [`crate::Command::AllocateProducerIds`] allocates.
pub const PRODUCER_ID_BLOCK: u32 = 1000;

/// The outcome of one command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum CommandResult {
    /// The cluster has this id.
    ClusterFormed {
        /// The cluster's id.
        cluster_id: ClusterId,
    },
    /// The broker is registered and fenced.
    Registered {
        /// The broker's id, which never changes for its name.
        broker: BrokerId,
        /// The new node epoch (Kafka's broker epoch): the log index of the registration.
        node_epoch: NodeEpoch,
    },
    /// The broker is now in this state, or already was.
    BrokerChanged {
        /// The broker.
        broker: BrokerId,
        /// The broker's state.
        state: FencedState,
        /// The number of partitions that changed as a result.
        partitions_changed: u32,
    },
    /// The topic was created.
    TopicCreated {
        /// The topic's id.
        id: TopicId,
    },
    /// The topic was deleted.
    TopicDeleted {
        /// The topic's id.
        id: TopicId,
    },
    /// The ISR proposals were processed.
    PartitionsAltered {
        /// One outcome per proposal, in order, with the partition's new record.
        outcomes: Vec<AlterPartitionOutcome>,
    },
    /// The ids `first .. first + len` belong to the requesting broker.
    ProducerIdBlock {
        /// The first id.
        first: ProducerId,
        /// The number of ids.
        len: u32,
    },
    /// A recovery or an unclean election chose a leader, or a leader resigned.
    PartitionElected {
        /// The partition's new record.
        partition: PartitionState,
    },
    /// The command was rejected, and the state is unchanged.
    Rejected(Rejection),
    /// The topic now has the requested settings, or already had them.
    TopicAltered {
        /// The topic's id.
        id: TopicId,
    },
    /// A [`crate::PlacementCommand`] was applied.
    Placed {
        /// The number of partitions that changed as a result.
        partitions_changed: u32,
    },
    /// This metadata level is now active, or already was.
    LevelActive {
        /// The level.
        level: MetadataLevel,
    },
    /// The resource now has the requested config overrides, or already had them.
    ConfigsAltered,
    /// A [`crate::security::SecurityCommand`] was applied.
    Security(SecurityResult),
    /// The counters are now at least those of the [`crate::Command::RaiseCounters`].
    CountersRaised,
    /// A [`crate::MirrorCommand`] was applied.
    MirrorChanged,
    /// A [`crate::BucketCommand`] was applied.
    BucketChanged,
}

impl CommandResult {
    /// Encodes the result.
    pub fn encode(&self) -> Result<Bytes, WireError> {
        wire::encode(RESULT_VERSION, self, MAX_RESULT_BYTES)
    }

    /// Decodes a result.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        wire::decode(RESULT_VERSION, bytes, MAX_RESULT_BYTES)
    }

    /// Converts a rejection to `Err`, and any other result to `Ok`.
    pub fn into_result(self) -> Result<Self, Rejection> {
        if let Self::Rejected(rejection) = self {
            return Err(rejection);
        }
        Ok(self)
    }
}
