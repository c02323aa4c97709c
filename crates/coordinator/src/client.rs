//! The in-process client: produces, fetches and consumes through any node of a cluster.
//!
//! Every call looks up the partition leader or the group coordinator in this node's metadata. If
//! that is this node, the client calls the handler in `serve` directly. Otherwise it sends the same
//! request over the cluster transport. A retriable failure is retried until the call's deadline.

pub mod batch_rules;
mod consumer;
pub(crate) mod dead_letters;
mod error;
mod fetch;
mod group;
pub(crate) mod members;
pub(crate) mod messages;
mod produce;
mod record;
mod routing;
pub(crate) mod serve;
pub(crate) mod share;
mod shared_poll;
mod slots;
#[cfg(test)]
mod tests;
mod topic_reader;
mod transactional;

use std::time::Duration;

use rivven_core_types::transaction::IsolationLevel;
use rivven_core_types::{TopicId, TopicName};
use rivven_metadata::{Configs, Rejection};
use rivven_placement::PlacementError;

pub use consumer::Consumer;
pub use error::ClientError;
pub use fetch::FetchedRecords;
pub(crate) use fetch::await_remote_replicas;
pub use members::MemberDescription;
pub use messages::PartitionOffsets;
pub use record::{NewRecord, Record, RecordPosition};
pub use share::{ShareConsumer, ShareRecord};
pub use topic_reader::TopicReader;
pub use transactional::TransactionalProducer;

use crate::error::CoordinatorError;
use crate::node::ClusterCoordinator;
use crate::topics::NewTopic;
use routing::Deadline;

/// The default for [`Client::with_timeout`].
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// Longer timeouts are reduced to this, so that adding one to an instant cannot overflow.
const MAX_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3_600);

/// The producer and the long polls that all clients of one node share, and the limits on the
/// requests of clients on other nodes.
#[derive(Default)]
struct ClientState {
    producer: produce::Producer,
    polls: shared_poll::Polls,
    admission: serve::Admission,
}

/// A client that runs inside a node. Create one with [`ClusterCoordinator::client`].
///
/// It works on any node of the cluster. It routes each call to the partition leader or the group
/// coordinator, and retries across leader changes until its [timeout](Self::with_timeout).
/// Clones are cheap, and any number of tasks may use them concurrently.
#[derive(Debug, Clone)]
pub struct Client {
    node: ClusterCoordinator,
    timeout: Duration,
    isolation: IsolationLevel,
}

impl ClusterCoordinator {
    /// Returns a client that creates topics, produces and consumes through this node. This is cheap:
    /// all clients of a node share one producer and the node's connections.
    pub fn client(&self) -> Client {
        Client {
            node: self.clone(),
            timeout: DEFAULT_TIMEOUT,
            isolation: IsolationLevel::default(),
        }
    }

    fn client_state(&self) -> &ClientState {
        self.inner.extensions.get()
    }
}

impl Client {
    /// Sets how long a call may take, retries included. The default is 30 seconds.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout.min(MAX_TIMEOUT);
        self
    }

    /// Sets which records of transactions this client's fetches, consumers and topic readers return.
    /// The default is [`IsolationLevel::ReadUncommitted`], as in Kafka's Java client.
    #[must_use]
    pub const fn with_isolation(mut self, isolation: IsolationLevel) -> Self {
        self.isolation = isolation;
        self
    }

    /// Creates a topic with the node's default replication factor and settings. For other settings,
    /// use [`Self::create_topic_with`].
    ///
    /// # Errors
    /// [`ClientError::TopicExists`] if the name is taken; see [`Self::ensure_topic`].
    pub async fn create_topic(&self, name: &str, partitions: u32) -> Result<TopicId, ClientError> {
        let mut topic = NewTopic::new(topic_name(name)?);
        topic.partitions = Some(partitions);
        self.create_topic_with(&topic).await
    }

    /// Creates a topic unless it exists. An existing topic keeps its partition count. Every node of
    /// an application can call this at every start.
    pub async fn ensure_topic(&self, name: &str, partitions: u32) -> Result<TopicId, ClientError> {
        match self.create_topic(name, partitions).await {
            Err(ClientError::TopicExists { topic }) => {
                Ok(self.topic(&topic, 0, &self.deadline()).await?.id)
            }
            outcome => outcome,
        }
    }

    /// Creates a topic with the given settings. If fewer brokers are active than the topic has
    /// replicas, as just after a cluster has started, this waits for more.
    ///
    /// # Errors
    /// [`ClientError::TopicExists`] and [`ClientError::Rejected`] changed nothing. After
    /// [`ClientError::Timeout`] the topic may still be created.
    pub async fn create_topic_with(&self, topic: &NewTopic) -> Result<TopicId, ClientError> {
        let mut deadline = self.deadline();
        let operation = || format!("create topic {}", topic.name);
        loop {
            self.check_running()?;
            if self.node.cluster_state().topic(&topic.name).is_some() {
                // The topic may have been deleted without this node knowing yet.
                self.catch_up(&deadline).await;
                if self.node.cluster_state().topic(&topic.name).is_some() {
                    let topic = topic.name.clone();
                    return Err(ClientError::TopicExists { topic });
                }
            }
            let created =
                self.node
                    .create_topic_with_configs(topic, Configs::new(), deadline.left());
            match created.await {
                Ok(id) => return Ok(id),
                Err(CoordinatorError::Rejected(Rejection::TopicExists { name })) => {
                    return Err(ClientError::TopicExists { topic: name });
                }
                Err(CoordinatorError::Shutdown) => return Err(ClientError::Shutdown),
                Err(
                    error @ (CoordinatorError::Placement(PlacementError::NotEnoughNodes { .. })
                    | CoordinatorError::Propose(_)
                    | CoordinatorError::RaftStore(_)
                    | CoordinatorError::NotYet),
                ) => deadline.retry(error.to_string(), operation).await?,
                Err(error) => return Err(ClientError::rejected(operation(), error)),
            }
        }
    }

    /// The number of partitions of a topic, according to this node's metadata.
    pub async fn partition_count(&self, topic: &str) -> Result<u32, ClientError> {
        let name = topic_name(topic)?;
        Ok(self.topic(&name, 0, &self.deadline()).await?.partitions)
    }

    fn deadline(&self) -> Deadline {
        Deadline::after(self.timeout)
    }

    fn check_running(&self) -> Result<(), ClientError> {
        if self.node.lifecycle().is_stopped() {
            return Err(ClientError::Shutdown);
        }
        Ok(())
    }
}

fn topic_name(name: &str) -> Result<TopicName, ClientError> {
    TopicName::new(name).map_err(|e| ClientError::InvalidArgument(format!("{name:?}: {e}")))
}
