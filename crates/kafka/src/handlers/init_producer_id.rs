//! InitProducerId, for idempotent and for transactional producers.

use std::time::Duration;

use kafka_protocol::messages::InitProducerIdResponse;
use rivven_auth::Operation;
use rivven_core_types::transaction::Producer;
use rivven_core_types::{ProducerEpoch, ProducerId};

use super::authorized::Refused;
use super::{Context, DEFAULT_TIMEOUT, Handled, Outcome, Reply, transactions, within};
use crate::access::{Denied, Resource};
use crate::broker::TopicFailure;
use crate::broker::error::BrokerError;
use crate::protocol::api::Call;
use crate::protocol::requests::InitProducerIdRequest;

/// The producer id and the epoch that mean "none".
const NO_ID: i64 = -1;
const NO_EPOCH: i16 = -1;

pub(super) async fn start(context: Context, call: Call, request: InitProducerIdRequest) -> Handled {
    let (outcome, result) = if let Some(id) = &request.transactional_id {
        let result = transactional(&context, call, id, &request).await;
        let outcome = transactions::outcome(&context, id, &result);
        (outcome, result.map_err(|refused| refused.code))
    } else {
        let result = idempotent(&context, call).await;
        (Outcome::of_codes(result.err()), result)
    };
    let response = InitProducerIdResponse::default();
    let response = match result {
        Ok(producer) => response
            .with_producer_id(producer.id.get().into())
            .with_producer_epoch(producer.epoch.get()),
        Err(code) => response
            .with_error_code(code)
            .with_producer_id(NO_ID.into())
            .with_producer_epoch(NO_EPOCH),
    };
    Reply::encode(call, &response, outcome)
}

async fn idempotent(context: &Context, call: Call) -> Result<Producer, i16> {
    let rights = context.rights(call);
    // A client that may write to some topic may do so idempotently (KIP-679).
    if !rights.has_on_any_topic(Operation::Write) {
        let allowed = rights.require(Operation::IdempotentWrite, Resource::Cluster);
        allowed.map_err(Denied::code)?;
    }
    // Never reuse the client's previous id. A new id has the same effect as an epoch bump, and
    // KIP-360 leaves the choice to the broker.
    match within(DEFAULT_TIMEOUT, context.broker.init_producer_id()).await {
        Some(Ok((id, epoch))) => Ok(Producer::new(id, epoch)),
        _ => Err(BrokerError::INIT_PRODUCER_ID_CODE),
    }
}

async fn transactional(
    context: &Context,
    call: Call,
    id: &str,
    request: &InitProducerIdRequest,
) -> Result<Producer, Refused> {
    let rights = context.rights(call);
    rights.require(Operation::Write, Resource::TransactionalId(id))?;
    let current = match (request.producer_id, request.producer_epoch) {
        (NO_ID, NO_EPOCH) => None,
        (NO_ID, _) | (_, NO_EPOCH) => {
            let message = "a producer id and its epoch must be given together";
            return Err(TopicFailure::new(BrokerError::InvalidRequest, message).into());
        }
        (id, epoch) => Some(Producer::new(
            ProducerId::new(id),
            ProducerEpoch::new(epoch),
        )),
    };
    let timeout = Duration::from_millis(request.transaction_timeout_ms.try_into().unwrap_or(0));
    let asked = transactions::ask(context, call, id, |service, id| async move {
        service.init_producer(&id, timeout, current).await
    });
    asked.await
}
