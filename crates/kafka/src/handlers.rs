//! One handler per API: from a decoded request to a response frame.
//!
//! A handler is started in the order of a connection's requests and answers with a future. What must
//! happen in that order (appends) happens before it returns; the rest when its turn to answer comes.

mod api_versions;
mod configs;
mod create_partitions;
mod create_topics;
mod delete_records;
mod delete_topics;
mod describe_configs;
mod elect_leaders;
mod fetch;
mod groups;
mod init_producer_id;
mod list_offsets;
mod metadata;
mod offset_for_leader_epoch;
mod produce;
mod reassignments;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use rivven_core_types::{BoxFuture, PartitionId};

use crate::admission::Admission;
use crate::api::{ApiKey, Call};
use crate::broker::Broker;
use crate::client::Client;
use crate::config::KafkaConfig;
use crate::frame::{EncodeError, Frame};
use crate::wire::{DecodeError, Reader};

pub(crate) use api_versions::unsupported_version;

/// Longest time-out of a request, whatever the client asks for.
const MAX_REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
/// Time-out of requests that name none.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// How much longer than its time-out a request waits for the broker before the port answers for it.
const BROKER_GRACE: Duration = Duration::from_secs(5);
/// A response up to this size is built without waiting for memory.
const SMALL_RESPONSE_BYTES: usize = 64 * 1024;

/// How a request ended, as a metric label.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// No error code in the response.
    Ok,
    /// Some error code in the response.
    Error,
}

impl Outcome {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Error => "error",
        }
    }

    pub(crate) const fn of(failed: bool) -> Self {
        if failed { Self::Error } else { Self::Ok }
    }
}

/// What follows from a request.
#[derive(Debug)]
pub(crate) struct Answer {
    /// What to write; `None` for `acks=0`.
    pub(crate) frame: Option<Frame>,
    pub(crate) outcome: Outcome,
    /// Close the connection: the only way to tell of a failed `acks=0`, as Kafka does, and of a coordinator that
    /// is another node now.
    pub(crate) close: bool,
}

impl Answer {
    pub(crate) const fn write(frame: Frame, outcome: Outcome) -> Self {
        Self {
            frame: Some(frame),
            outcome,
            close: false,
        }
    }

    /// No answer but the end of the connection.
    pub(crate) const fn hang_up() -> Self {
        Self {
            frame: None,
            outcome: Outcome::Error,
            close: true,
        }
    }
}

/// A request's answer, in time.
pub(crate) type Pending = BoxFuture<'static, Result<Answer, EncodeError>>;

/// What a handler works with.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) broker: Arc<dyn Broker>,
    pub(crate) config: Arc<KafkaConfig>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) client: Arc<Client>,
}

impl Context {
    /// Runs `build`, which makes a response of about `bytes`. A large one waits for memory and is built on
    /// another thread, one at a time, so that it does not delay the other connections.
    async fn respond(
        &self,
        bytes: usize,
        build: impl FnOnce() -> Result<Answer, EncodeError> + Send + 'static,
    ) -> Result<Answer, EncodeError> {
        if bytes <= SMALL_RESPONSE_BYTES {
            return build();
        }
        let turn = self.admission.builder().await;
        // The turn comes back with the response, so that the next builder sees its memory charged.
        let built = tokio::task::spawn_blocking(move || (build(), turn)).await;
        built
            .map_err(|error| EncodeError::Message(error.to_string()))?
            .0
    }

    /// Sends the client to another broker if this one is the isolated leader of one of `partitions`.
    fn redirect_if_isolated(&self, mut partitions: impl Iterator<Item = PartitionId>) {
        if partitions.any(|partition| self.broker.is_isolated_leader(partition)) {
            self.client.redirect();
        }
    }
}

/// Decodes the request in `reader` and starts its handler. Only a Produce may wait here.
pub(crate) async fn start(
    context: &Context,
    call: Call,
    reader: &mut Reader,
) -> Result<Pending, DecodeError> {
    match call.api {
        ApiKey::Produce => produce::start(context, call, reader).await,
        ApiKey::Fetch => fetch::start(context, call, reader),
        ApiKey::ListOffsets => list_offsets::start(context, call, reader),
        ApiKey::Metadata => metadata::start(context, call, reader),
        ApiKey::ApiVersions => api_versions::start(call, reader),
        ApiKey::CreateTopics => create_topics::start(context, call, reader),
        ApiKey::InitProducerId => init_producer_id::start(context, call, reader),
        ApiKey::DeleteTopics => delete_topics::start(context, call, reader),
        ApiKey::DeleteRecords => delete_records::start(context, call, reader),
        ApiKey::DescribeConfigs => describe_configs::start(context, call, reader),
        ApiKey::CreatePartitions => create_partitions::start(context, call, reader),
        ApiKey::ElectLeaders => elect_leaders::start(context, call, reader),
        ApiKey::AlterPartitionReassignments => reassignments::alter(context, call, reader),
        ApiKey::ListPartitionReassignments => reassignments::list(context, call, reader),
        ApiKey::IncrementalAlterConfigs => configs::start(context, call, reader),
        ApiKey::FindCoordinator => groups::find_coordinator(context, call, reader),
        ApiKey::JoinGroup => groups::join(context, call, reader),
        ApiKey::SyncGroup => groups::sync(context, call, reader),
        ApiKey::Heartbeat => groups::heartbeat(context, call, reader),
        ApiKey::LeaveGroup => groups::leave(context, call, reader),
        ApiKey::OffsetCommit => groups::commit(context, call, reader),
        ApiKey::OffsetFetch => groups::offset_fetch(context, call, reader),
        ApiKey::OffsetDelete => groups::offset_delete(context, call, reader),
        ApiKey::OffsetForLeaderEpoch => offset_for_leader_epoch::start(context, call, reader),
        ApiKey::ListGroups => groups::list(context, call, reader),
        ApiKey::DescribeGroups => groups::describe(context, call, reader),
        ApiKey::DeleteGroups => groups::delete(context, call, reader),
        ApiKey::ConsumerGroupHeartbeat => groups::consumer_heartbeat(context, call, reader),
        ApiKey::ConsumerGroupDescribe => groups::consumer_describe(context, call, reader),
    }
}

/// A client's time-out in milliseconds, kept within bounds.
fn bounded_timeout(millis: i32) -> Duration {
    Duration::from_millis(u64::try_from(millis).unwrap_or(0)).min(MAX_REQUEST_TIMEOUT)
}

/// Waits for the broker, but no longer than `limit` and a grace; `None` when it is late.
async fn within<T>(limit: Duration, future: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(limit + BROKER_GRACE, future)
        .await
        .ok()
}

/// Waits for all of `futures` at once; the results are in their order. One that is not ready when
/// `limit` and a grace have passed gives `late`.
async fn all_within<T: Clone + Send + 'static>(
    limit: Duration,
    futures: Vec<BoxFuture<'static, T>>,
    late: T,
) -> Vec<T> {
    let mut slots: Vec<Result<T, BoxFuture<'static, T>>> = futures.into_iter().map(Err).collect();
    let all = poll_fn(|context| {
        let mut pending = false;
        for slot in &mut slots {
            if let Err(future) = slot {
                match future.as_mut().poll(context) {
                    Poll::Ready(value) => *slot = Ok(value),
                    Poll::Pending => pending = true,
                }
            }
        }
        if pending {
            Poll::Pending
        } else {
            Poll::Ready(())
        }
    });
    // When it is late the slots that are still futures tell so below.
    if within(limit, all).await.is_none() {
        tracing::warn!(?limit, "the broker did not answer in time");
    }
    slots
        .into_iter()
        .map(|slot| slot.unwrap_or_else(|_| late.clone()))
        .collect()
}
