//! The transaction APIs. The request's version selects the protocol, as in Kafka (KIP-890), so one
//! transaction may mix both.

pub(super) mod add;
pub(super) mod codes;
pub(super) mod describe;
pub(super) mod end;
pub(super) mod markers;
pub(super) mod offsets;

use rivven_auth::Operation;
use rivven_coordinator::TransactionService;
use rivven_core_types::transaction::{Protocol, TransactionError, TransactionalId};

use super::authorized::Refused;
use super::{Context, DEFAULT_TIMEOUT, Outcome, Service, within};
use crate::access::{Denied, Resource, Rights};
use crate::protocol::api::{ApiKey, Call};
use crate::protocol::requests::TopicPartitions;
use crate::protocol::writer::Writer;

/// The protocol that a request follows.
pub(super) const fn protocol(call: Call) -> Protocol {
    match (call.api, call.version) {
        (ApiKey::Produce, 12..) | (ApiKey::EndTxn | ApiKey::TxnOffsetCommit, 5..) => Protocol::V2,
        _ => Protocol::V1,
    }
}

/// The coordinator, if the broker has one and the cluster's metadata level allows transactions.
pub(super) fn service(context: &Context) -> Result<TransactionService, TransactionError> {
    let service = context.broker.transactions().map(|broker| broker.service());
    service
        .filter(TransactionService::is_enabled)
        .ok_or(TransactionError::NotEnabled)
}

/// Makes a request to the coordinator for a transactional id, and waits for a bounded time.
pub(super) async fn ask<T, F: Future<Output = Result<T, TransactionError>>>(
    context: &Context,
    call: Call,
    id: &str,
    request: impl FnOnce(TransactionService, TransactionalId) -> F,
) -> Result<T, Refused> {
    let refused = |error| codes::refused(call, error);
    let service = service(context).map_err(refused)?;
    let asked = request(service, TransactionalId::new(id).map_err(refused)?);
    let result = within(DEFAULT_TIMEOUT, asked).await;
    result
        .unwrap_or(Err(TransactionError::Unavailable))
        .map_err(refused)
}

/// The outcome of a producer's request. A sample of the successes is reported too.
pub(super) fn outcome<T>(context: &Context, id: &str, result: &Result<T, Refused>) -> Outcome {
    if let Err(refused) = result {
        return Outcome::of_code(refused.code, id, &refused.message);
    }
    if context.client.takes_sample() {
        context.served(Service::Other, id);
    }
    Outcome::Ok
}

fn require_write(rights: &Rights, id: &str) -> Result<(), Denied> {
    rights.require(Operation::Write, Resource::TransactionalId(id))
}

fn code_of<T>(result: &Result<T, Refused>) -> i16 {
    result.as_ref().err().map_or(0, |refused| refused.code)
}

/// Writes the topics of a request with `codes`, which has one error code per partition.
fn write_codes(out: &mut Writer, topics: &TopicPartitions, codes: Vec<i16>) {
    let mut codes = codes.into_iter();
    out.structs(topics, |out, (name, indexes)| {
        out.string(name);
        out.structs(indexes.iter().zip(&mut codes), |out, (index, code)| {
            out.i32(*index).i16(code);
        });
    });
}
