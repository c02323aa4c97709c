//! Drives `rivven-kafka-client` for the tests and the demo. Unlike the commands, it keeps five
//! requests in flight, records when and by which broker each record was acknowledged, and fails on a
//! response that breaks the protocol.

mod client;
mod committed;
mod connection;
mod consumer;
mod deletions;
mod error;
mod offsets;
mod producer;
mod replicas;
mod share;
mod tail;
mod transactions;
mod writer;

pub use client::{KafkaClient, PartitionInfo, TOPIC_ALREADY_EXISTS, TopicInfo};
pub use committed::read_committed;
pub use consumer::{ReadPartition, read_all};
pub use error::{ClientError, describe};
pub use producer::{Producer, ProducerOptions};
pub use replicas::Reassigning;
pub use share::{ShareMember, SharedRecord};
pub use tail::{Polled, ReadRecord, Tail};
pub use transactions::TransactionalProducer;
pub use writer::{Ack, Progress};
