use std::sync::{Arc, Weak};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::FindCoordinatorResponse;
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::protocol::StrBytes;
use rivven_auth::Operation;
use rivven_core_types::BrokerId;

use super::text;
use crate::access::{Denied, Resource, Rights};
use crate::broker::Broker;
use crate::handlers::{Context, Handled, Outcome, Reply, transactions};
use crate::protocol::api::Call;
use crate::protocol::requests::FindCoordinatorRequest;
use crate::resources::wake_ups::{self, Cause};

const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;
const SHARE: i8 = 2;
/// The version that librdkafka sends.
const LIBRDKAFKA: i16 = 2;
/// How often its answer is checked again. That covers the election of a coordinator.
const RECHECKS: u32 = 4;
const NO_BROKER: BrokerId = BrokerId::new(-1);

pub(in crate::handlers) async fn start(
    context: Context,
    call: Call,
    request: FindCoordinatorRequest,
) -> Handled {
    let rights = context.rights(call);
    let keys = request.keys.iter();
    let allowed: Vec<_> = keys
        .map(|key| authorize(&rights, request.key_type, key))
        .collect();
    let refusal = refusal(&context, request.key_type, call.version);
    // One node coordinates all groups and transactions.
    let found = match refusal {
        None if allowed.iter().any(Result::is_ok) => context.broker.groups().coordinator().await,
        _ => None,
    };
    if let Some(named) = found
        && request.key_type == GROUP
        && call.version == LIBRDKAFKA
    {
        let is_due = Box::pin(is_replaced_soon(Arc::downgrade(&context.broker), named));
        context.admission.wake_ups.schedule(
            Cause::Lookup(context.client.serial),
            &context.client,
            is_due,
        );
    }
    let cluster = context.broker.cluster();
    let broker = found.and_then(|id| context.addresses().of(&cluster, id));
    let nowhere = Coordinator::default()
        .with_node_id(NO_BROKER.get().into())
        .with_port(-1)
        .with_error_message(None);
    let failure = |code, message: &str| {
        let failed = nowhere.clone().with_error_code(code);
        failed.with_error_message(Some(text(message)))
    };
    let found = match (refusal, broker) {
        (Some((error, message)), _) => failure(error.code(), &message),
        (None, Some(broker)) => (nowhere.clone())
            .with_node_id(broker.id.get().into())
            .with_host(text(&broker.host))
            .with_port(broker.port.into()),
        (None, None) => {
            (nowhere.clone()).with_error_code(ResponseError::CoordinatorNotAvailable.code())
        }
    };
    let one = |(key, allowed): (StrBytes, Result<(), Denied>)| match allowed {
        Ok(()) => found.clone().with_key(key),
        Err(denied) => failure(denied.code(), &denied.message()).with_key(key),
    };
    let mut coordinators: Vec<_> = request.keys.into_iter().zip(allowed).map(one).collect();
    let mut outcome = Outcome::Ok;
    for found in &coordinators {
        let message = found.error_message.as_deref().unwrap_or_default();
        outcome.add(found.error_code, &found.key, &message);
    }
    let response = FindCoordinatorResponse::default();
    let response = match coordinators.pop_if(|_| call.version < 4) {
        None => response.with_coordinators(coordinators),
        Some(only) => response
            .with_node_id(only.node_id)
            .with_host(only.host)
            .with_port(only.port)
            .with_error_code(only.error_code)
            .with_error_message(only.error_message),
    };
    Reply::encode(call, &response, outcome)
}

async fn is_replaced_soon(broker: Weak<dyn Broker>, named: BrokerId) -> bool {
    for _ in 0..RECHECKS {
        tokio::time::sleep(wake_ups::DELAY).await;
        let Some(broker) = broker.upgrade() else {
            break;
        };
        if broker
            .groups()
            .coordinator()
            .await
            .is_some_and(|now| now != named)
        {
            return true;
        }
    }
    false
}

fn authorize(rights: &Rights, key_type: i8, key: &str) -> Result<(), Denied> {
    match key_type {
        GROUP => rights.require(Operation::Describe, Resource::Group(key)),
        TRANSACTION => rights.require(Operation::Describe, Resource::TransactionalId(key)),
        SHARE => rights.require(Operation::ClusterAction, Resource::Cluster),
        _ => Ok(()),
    }
}

/// Returns the error for a kind of coordinator that does not exist here. Each version gets the answer
/// on which the clients that send it stop at once and show the reason.
fn refusal(context: &Context, key_type: i8, version: i16) -> Option<(ResponseError, String)> {
    let transactions = match context.broker.transactions() {
        Some(_) => "transactions are not enabled until all nodes are upgraded to metadata level 8",
        None => "transactions are not supported by this broker; remove transactional.id",
    };
    let (error, message) = match (key_type, version) {
        (TRANSACTION, _) if transactions::service(context).is_ok() => return None,
        // Version 3 gets no error here. sarama would retry every error of this request, but fails
        // at once when InitProducerId is refused.
        (GROUP | SHARE, _) | (TRANSACTION, 3) => return None,
        // librdkafka retries every other code until its timeout.
        (TRANSACTION, ..3) => (
            ResponseError::TransactionalIdAuthorizationFailed,
            transactions,
        ),
        // Newer versions get another code, because the Java client would blame an ACL for the one
        // above, and drop the message.
        (TRANSACTION, _) => (ResponseError::UnsupportedVersion, transactions),
        _ => {
            return Some((
                ResponseError::InvalidRequest,
                format!("unknown coordinator key type {key_type}"),
            ));
        }
    };
    Some((error, message.to_owned()))
}
