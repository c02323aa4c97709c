//! The admin APIs: topics, their configs and records, reassignments and elections.

pub(super) mod alter_configs;
mod compat;
mod config_entries;
pub(super) mod config_resources;
pub(super) mod create_partitions;
pub(super) mod create_topics;
pub(super) mod delete_records;
pub(super) mod delete_topics;
pub(super) mod describe_configs;
pub(super) mod elect_leaders;
pub(super) mod reassignments;

use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;

use super::authorized::Refused;
use super::bounded_timeout;
use crate::broker::TopicFailure;
use crate::broker::error::BrokerError;
use crate::broker::snapshot::TopicInfo;

/// Maximum number of topics or resources that one request changes.
const MAX_TOPICS: usize = 10_000;

/// How long a request without a timeout is worked on before it is answered.
const UNSPECIFIED_TIMEOUT: Duration = Duration::from_secs(20);

/// Refuses a request that would change more than [`MAX_TOPICS`] things, as Kafka does.
fn too_many(count: usize, what: &str) -> Result<(), TopicFailure> {
    if count <= MAX_TOPICS {
        return Ok(());
    }
    let message = format!("{count} {what} in one request; at most {MAX_TOPICS} are allowed");
    Err(TopicFailure::new(BrokerError::PolicyViolation, message))
}

/// The timeout for creating or deleting topics. A client that sends 0 expects the work to continue
/// after the response. The server finishes the work before it responds instead, within a default
/// timeout.
fn topic_timeout(timeout_ms: i32) -> Duration {
    if timeout_ms <= 0 {
        return UNSPECIFIED_TIMEOUT;
    }
    bounded_timeout(timeout_ms)
}

/// The error code of a failed creation. With a timeout of 0, librdkafka reports REQUEST_TIMED_OUT
/// as success, so such a client gets another retriable code.
fn creation_code(code: i16, timeout_ms: i32) -> i16 {
    if timeout_ms <= 0 && code == ResponseError::RequestTimedOut.code() {
        return ResponseError::ThrottlingQuotaExceeded.code();
    }
    code
}

/// The error message of one item of a response.
fn message(refused: Refused) -> Option<StrBytes> {
    Some(StrBytes::from_string(refused.message))
}

/// Refuses any change of the internal topic.
fn changeable(topic: &TopicInfo) -> Result<(), TopicFailure> {
    if !topic.is_internal() {
        return Ok(());
    }
    let message = format!("{} is internal and read-only", topic.name);
    Err(TopicFailure::new(BrokerError::InvalidTopic, message))
}
