//! The interface between the server and the node's transactions.

use std::time::Duration;

use rivven_coordinator::TransactionService;
use rivven_core_types::transaction::{Protocol, TransactionalId};
use rivven_core_types::{BoxFuture, PartitionId, RecordBatch};

use super::Produced;
use super::error::BrokerError;

/// The part of a [`Broker`](crate::Broker) that serves transactional producers. The broker's rules
/// apply to it.
pub trait TransactionBroker: Send + Sync {
    /// The transaction coordinator. It runs on the broker that coordinates the groups.
    fn service(&self) -> TransactionService;

    /// Like [`Broker::produce`](crate::Broker::produce) with `acks=all`, for a transactional batch.
    fn produce_transactional(
        &self,
        write: TransactionalWrite<'_>,
    ) -> BoxFuture<'static, Result<Produced, BrokerError>>;
}

/// A validated batch of a transaction.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct TransactionalWrite<'a> {
    /// The producer's transactional id.
    pub id: &'a TransactionalId,
    /// Whether the producer must have added the partition to its transaction, or the write adds it.
    pub protocol: Protocol,
    /// The partition.
    pub partition: PartitionId,
    /// The batch.
    pub batch: RecordBatch,
    /// How long to wait for the coordinator and the replicas.
    pub timeout: Duration,
    /// Whether the rule of [`Broker::produce_resuming`](crate::Broker::produce_resuming) applies.
    pub may_resume: bool,
}
