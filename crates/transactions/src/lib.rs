#![cfg_attr(feature = "tokio", doc = include_str!("../README.md"))]
#![cfg_attr(
    not(feature = "tokio"),
    doc = "Kafka-style transactions as a state machine without I/O: see [`TransactionsState`]."
)]
#![cfg_attr(docsrs, feature(doc_cfg))]
#![deny(clippy::print_stdout)]

mod command;
#[cfg(feature = "tokio")]
mod coordinator;
#[cfg(feature = "tokio")]
mod driver;
#[cfg(feature = "tokio")]
mod metrics;
mod record;
mod snapshot;
mod state;
mod state_machine;
#[cfg(test)]
#[cfg(feature = "tokio")]
mod tests;

#[cfg(feature = "tokio")]
pub use coordinator::TransactionConfig;
#[cfg(feature = "tokio")]
pub use driver::{ProducerIds, TransactionCoordinator, TransactionPorts};
#[cfg(feature = "tokio")]
pub use metrics::METRICS;
pub use record::{DecidedTransaction, OpenTransaction, ProducerRecord};
pub use rivven_core_types::transaction::{
    Enlistment, Inquiry, LogPoint, Marker, MarkerWriter, Outcome, Participant, Producer, Protocol,
    Resolution, TransactionAuthority, TransactionError, TransactionNumber, TransactionalId,
};
pub use rivven_core_types::{BoxFuture, PartitionId, ProducerId, TopicId};
pub use state::TransactionsState;
pub use state_machine::{TransactionsStateMachine, TransactionsWatch};
