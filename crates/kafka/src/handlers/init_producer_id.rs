use kafka_protocol::ResponseError;
use kafka_protocol::messages::InitProducerIdResponse;
use rivven_auth::Operation;

use super::{Context, DEFAULT_TIMEOUT, Handled, Outcome, Reply, within};
use crate::access::Resource;
use crate::broker::error::BrokerError;
use crate::protocol::api::Call;
use crate::protocol::requests::InitProducerIdRequest;

/// The producer id in an error response.
const NO_ID: i64 = -1;

pub(super) async fn start(context: Context, call: Call, request: InitProducerIdRequest) -> Handled {
    let rights = context.rights(call);
    let allowed = match &request.transactional_id {
        Some(id) => rights.require(Operation::Write, Resource::TransactionalId(id)),
        // A client that may write to some topic may do so idempotently (KIP-679).
        None if rights.has_on_any_topic(Operation::Write) => Ok(()),
        None => rights.require(Operation::IdempotentWrite, Resource::Cluster),
    };
    // Transactions are not supported. FindCoordinator refuses them first, except to the clients
    // that would retry that refusal. For those this code is fatal.
    let result = if let Err(denied) = allowed {
        Err(denied.code())
    } else if request.transactional_id.is_some() {
        Err(ResponseError::UnsupportedVersion.code())
    } else {
        // Never reuse the client's previous id. A new id has the same effect as an epoch bump,
        // and KIP-360 leaves the choice to the broker.
        within(DEFAULT_TIMEOUT, context.broker.init_producer_id())
            .await
            .and_then(Result::ok)
            .ok_or(BrokerError::INIT_PRODUCER_ID_CODE)
    };
    let response = InitProducerIdResponse::default();
    let response = match result {
        Ok((id, epoch)) => response
            .with_producer_id(id.get().into())
            .with_producer_epoch(epoch.get()),
        Err(code) => response
            .with_error_code(code)
            .with_producer_id(NO_ID.into())
            .with_producer_epoch(-1),
    };
    let outcome = Outcome::of_codes([response.error_code]);
    Reply::encode(call, &response, outcome)
}
