use kafka_protocol::ResponseError;
use kafka_protocol::messages::FindCoordinatorResponse;
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::protocol::StrBytes;
use rivven_core_types::BrokerId;

use super::text;
use crate::handlers::{Context, Outcome, Pending, Reply};
use crate::protocol::api::Call;
use crate::protocol::reader::{DecodeError, Reader};
use crate::protocol::requests::FindCoordinatorRequest;

const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;
const SHARE: i8 = 2;
const NO_BROKER: BrokerId = BrokerId::new(-1);

pub(in crate::handlers) fn start(
    context: &Context,
    call: Call,
    reader: &mut Reader,
) -> Result<Pending, DecodeError> {
    let request = FindCoordinatorRequest::decode(reader, call.version)?;
    let context = context.clone();
    Ok(Box::pin(async move {
        let refusal = refusal(request.key_type, call.version);
        // One node coordinates all groups.
        let found = match refusal {
            None => context.broker.groups().coordinator().await,
            Some(_) => None,
        };
        let cluster = context.broker.cluster();
        let broker = found.and_then(|id| cluster.broker(id));
        let (id, host, port) = match broker {
            Some(b) => (b.id, text(&b.host), i32::from(b.port)),
            None => (NO_BROKER, StrBytes::default(), -1),
        };
        let (code, message) = match (refusal, broker) {
            (Some((error, message)), _) => (error.code(), Some(text(&message))),
            (None, Some(_)) => (0, None),
            (None, None) => (ResponseError::CoordinatorNotAvailable.code(), None),
        };
        let response = FindCoordinatorResponse::default();
        let response = if call.version >= 4 {
            let coordinator = |key: StrBytes| {
                Coordinator::default()
                    .with_key(key)
                    .with_node_id(id.get().into())
                    .with_host(host.clone())
                    .with_port(port)
                    .with_error_code(code)
                    .with_error_message(message.clone())
            };
            response.with_coordinators(request.keys.into_iter().map(coordinator).collect())
        } else {
            response
                .with_node_id(id.get().into())
                .with_host(host)
                .with_port(port)
                .with_error_code(code)
                .with_error_message(message)
        };
        Reply::encode(call, &response, Outcome::of(code != 0))
    }))
}

/// Returns the error for a kind of coordinator that does not exist here. Each version gets the answer
/// on which the clients that send it stop at once and show the reason.
fn refusal(key_type: i8, version: i16) -> Option<(ResponseError, String)> {
    let transactions = "transactions are not supported by this broker; remove transactional.id";
    let (error, message) = match (key_type, version) {
        // sarama retries every error here, but fails at once on the refusal of InitProducerId.
        (GROUP, _) | (TRANSACTION, 3) => return None,
        // librdkafka retries every other code until its timeout.
        (TRANSACTION, ..3) => (
            ResponseError::TransactionalIdAuthorizationFailed,
            transactions,
        ),
        // The Java client would blame an ACL for that code, and drop the message.
        (TRANSACTION, _) => (ResponseError::UnsupportedVersion, transactions),
        (SHARE, _) => (
            ResponseError::UnsupportedVersion,
            "share groups are not supported by this broker",
        ),
        _ => {
            return Some((
                ResponseError::InvalidRequest,
                format!("unknown coordinator key type {key_type}"),
            ));
        }
    };
    Some((error, message.to_owned()))
}
