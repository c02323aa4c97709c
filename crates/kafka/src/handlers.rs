//! The request handlers, one per API. Each turns a request into a response frame.
//!
//! Handlers are started in the order of a connection's requests, and return a future. Work that
//! must keep that order, such as an append, happens before the handler returns. The remaining work
//! happens when the connection polls the future to write the response.

mod absent;
mod acls;
mod addresses;
mod admin;
mod api_versions;
mod authorized;
mod cluster;
mod credentials;
mod declined;
mod fetch;
mod groups;
mod init_producer_id;
mod list_offsets;
mod metadata;
mod offset_for_leader_epoch;
mod outcome;
pub(crate) mod produce;
mod quotas;
mod sasl;
mod security_change;
mod share;
pub(crate) mod throttle;
mod transactions;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use kafka_protocol::protocol::Encodable;
use rivven_coordinator::reports::Service;
use rivven_core_types::transaction::IsolationLevel;
use rivven_core_types::{BoxFuture, PartitionId, TopicId};

use crate::access::AccessControl;
use crate::apis::for_all_apis;
use crate::broker::Broker;
use crate::broker::snapshot::ClusterSnapshot;
use crate::config::KafkaConfig;
use crate::protocol::api::{ApiKey, Call};
use crate::protocol::frame::{EncodeError, Frame};
use crate::protocol::reader::{DecodeError, Reader};
use crate::protocol::requests::{self, *};
use crate::resources::admission::Admission;
use crate::resources::client::Client;

pub(crate) use api_versions::unsupported_version;
pub(crate) use outcome::Outcome;

/// Maximum timeout of a request, regardless of the client's value.
const MAX_REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
/// The timeout of requests that do not specify one.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long after a request's timeout the server still waits for the `Broker` implementation,
/// before it responds with an error itself.
const BROKER_GRACE: Duration = Duration::from_secs(5);
/// A response up to this size is built without waiting for memory.
const SMALL_RESPONSE_BYTES: usize = 64 * 1024;

/// The result of handling a request.
#[derive(Debug)]
pub(crate) struct Reply {
    /// The response to write, or `None` for `acks=0`.
    pub(crate) frame: Option<Frame>,
    pub(crate) outcome: Outcome,
    /// Whether to close the connection. That is the only way to report a failed `acks=0` produce,
    /// as in Kafka, and to make every client look up a group coordinator that has moved.
    pub(crate) close: bool,
}

impl Reply {
    pub(crate) const fn write(frame: Frame, outcome: Outcome) -> Self {
        Self {
            frame: Some(frame),
            outcome,
            close: false,
        }
    }

    /// Encodes `response` as the reply to `call`.
    fn encode(
        call: Call,
        response: &impl Encodable,
        outcome: Outcome,
    ) -> Result<Self, EncodeError> {
        Ok(Self::write(Frame::encode(call, response)?, outcome))
    }

    /// Closes the connection without a response.
    pub(crate) const fn close_connection() -> Self {
        Self {
            frame: None,
            outcome: Outcome::Error,
            close: true,
        }
    }
}

/// The reply to a request, unless it could not be encoded.
pub(crate) type Handled = Result<Reply, EncodeError>;

/// The future result of a request.
pub(crate) type Pending = BoxFuture<'static, Handled>;

/// The state that handlers use.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) broker: Arc<dyn Broker>,
    pub(crate) config: Arc<KafkaConfig>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) client: Arc<Client>,
    pub(crate) access: AccessControl,
}

impl Context {
    /// Runs `build`, which produces a response of about `bytes` bytes. A large response waits for
    /// memory and is built on another thread, one at a time, so that it does not delay other
    /// connections.
    fn respond(
        &self,
        bytes: usize,
        build: impl FnOnce() -> Handled + Send + 'static,
    ) -> impl Future<Output = Handled> {
        // Boxed, so that tokio's blocking task is compiled once and not for each API.
        self.respond_boxed(bytes, Box::new(build))
    }

    async fn respond_boxed(
        &self,
        bytes: usize,
        build: Box<dyn FnOnce() -> Handled + Send>,
    ) -> Handled {
        if bytes <= SMALL_RESPONSE_BYTES {
            return build();
        }
        let client = Arc::clone(&self.client);
        let permit = self.admission.builder().await;
        // Hold the permit until the response is returned, so that its memory is charged to the
        // response budget before the next large response is built.
        let built =
            tokio::task::spawn_blocking(move || (client.throttles.timed(build), permit)).await;
        built
            .map_err(|error| EncodeError::Message(error.to_string()))?
            .0
    }

    /// Tells the observer that the client was served on a topic or group.
    fn served(&self, service: Service, subject: &str) {
        let client = self.client.identity();
        self.admission.observer.served(client, service, subject);
    }

    /// Closes the connection, which sends the client to another broker, if this broker leads one of
    /// `partitions` but has lost the controller and cannot commit records.
    fn redirect_if_isolated(&self, mut partitions: impl Iterator<Item = PartitionId>) {
        if partitions.any(|partition| self.broker.is_isolated_leader(partition)) {
            self.client.redirect();
        }
    }
}

/// Starts a handler of each kind that [`for_all_apis`] describes.
macro_rules! start_handler {
    (deferred $handler:path, $context:ident, $call:ident, $request:expr) => {{
        let request = $request;
        Box::pin($handler($context.clone(), $call, request))
    }};
    (immediate $handler:path, $context:ident, $call:ident, $request:expr) => {
        $handler($context, $call, $request)
    };
    (waiting $handler:path, $context:ident, $call:ident, $request:expr) => {{
        let request = $request;
        $handler($context, $call, request).await
    }};
}

/// Defines the dispatch from the table.
macro_rules! dispatch {
    ($($api:ident = $key:literal, $name:literal, $versions:expr, $flexible:expr,
        $decoder:path => $kind:ident $handler:path;)*) => {
        /// Decodes the request in `reader` and starts its handler. Only Produce may wait before it
        /// returns its future, for a quota, decompression or backpressure.
        pub(crate) async fn start(
            context: &Context,
            call: Call,
            reader: &mut Reader,
        ) -> Result<Pending, DecodeError> {
            let version = call.version;
            let pending: Pending = match call.api {
                $(ApiKey::$api => {
                    start_handler!($kind $handler, context, call, $decoder(reader, version)?)
                })*
            };
            Ok(pending)
        }

        /// Only decodes the request in `reader`.
        #[cfg(feature = "fuzzing")]
        pub(crate) fn decode(call: Call, reader: &mut Reader) -> Result<(), DecodeError> {
            match call.api {
                $(ApiKey::$api => $decoder(reader, call.version).map(drop),)*
            }
        }
    };
}

for_all_apis!(dispatch);

/// The name of a topic that a request has named, or else identified by `id`.
fn topic_name<'a>(cluster: &'a ClusterSnapshot, name: &'a str, id: [u8; 16]) -> &'a str {
    let by_id = cluster.topic_by_id(&TopicId::from_bytes(id));
    by_id.map_or(name, |topic| topic.name.as_str())
}

/// Converts the isolation level of a Fetch or ListOffsets request.
const fn isolation(level: i8) -> IsolationLevel {
    match level {
        1 => IsolationLevel::ReadCommitted,
        _ => IsolationLevel::ReadUncommitted,
    }
}

/// Converts a client's timeout in milliseconds, clamped to the allowed range.
fn bounded_timeout(millis: i32) -> Duration {
    Duration::from_millis(u64::try_from(millis).unwrap_or(0)).min(MAX_REQUEST_TIMEOUT)
}

/// Waits for the broker for up to `limit` plus [`BROKER_GRACE`]. Returns `None` on timeout.
async fn within<T>(limit: Duration, future: impl Future<Output = T>) -> Option<T> {
    tokio::time::timeout(limit + BROKER_GRACE, future)
        .await
        .ok()
}

/// Waits for all `futures` concurrently, and returns their results in order. A future that is not
/// ready after `limit` plus [`BROKER_GRACE`] yields `late`.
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
    // After a timeout, the slots that still hold futures become `late` below.
    if within(limit, all).await.is_none() {
        tracing::warn!(?limit, "the broker did not respond in time");
    }
    slots
        .into_iter()
        .map(|slot| slot.unwrap_or_else(|_| late.clone()))
        .collect()
}
