//! AddPartitionsToTxn and AddOffsetsToTxn, with which a V1 producer announces its writes.

use std::collections::BTreeSet;

use kafka_protocol::ResponseError as Kafka;
use rivven_auth::Operation;
use rivven_coordinator::offsets_topic;
use rivven_coordinator::transactions::TransactionsState;
use rivven_core_types::transaction::TransactionError;
use rivven_core_types::{Gather as _, PartitionId};
use tokio::time::Instant;

use super::{ask, code_of, outcome, require_write, write_codes};
use crate::access::{Denied, Resource, Rights};
use crate::handlers::list_offsets::partition_id;
use crate::handlers::{Context, DEFAULT_TIMEOUT, Handled, Outcome, Reply};
use crate::protocol::api::Call;
use crate::protocol::requests::{AddOffsetsRequest, AddPartitionsRequest};
use crate::protocol::writer::Writer;
use crate::resources::wake_ups::{self, Cause};

pub(in crate::handlers) async fn partitions(
    context: Context,
    call: Call,
    requests: Vec<AddPartitionsRequest>,
) -> Handled {
    let rights = context.rights(call);
    let (mut out, mut outcome) = (Writer::new(call), Outcome::Ok);
    out.not_throttled();
    let is_batched = call.version >= AddPartitionsRequest::FIRST_BATCHED;
    if is_batched {
        if let Err(denied) = rights.require(Operation::ClusterAction, Resource::Cluster) {
            out.i16(denied.code()).count(0);
            return Ok(Reply::write(
                out.finish()?,
                Outcome::of_codes([denied.code()]),
            ));
        }
        out.i16(0).count(requests.len());
    }
    // As in Kafka, a broker needs no rights on the ids and topics.
    let rights = (!is_batched).then_some(&rights);
    let deadline = Instant::now() + DEFAULT_TIMEOUT;
    for request in &requests {
        let codes = match resolve(&context, rights, request, &mut outcome) {
            Ok(ids) if Instant::now() >= deadline => {
                vec![Kafka::CoordinatorNotAvailable.code(); ids.len()]
            }
            Ok(ids) => add(&context, call, request, ids, &mut outcome).await,
            Err(codes) => codes,
        };
        if is_batched {
            write_codes(out.string(&request.id), &request.topics, codes);
            out.end_struct();
        } else {
            write_codes(&mut out, &request.topics, codes);
        }
    }
    Ok(Reply::write(out.finish()?, outcome))
}

/// Returns all partitions of the request. If any is denied or unknown, none may be added, and the
/// error has a code for each.
fn resolve(
    context: &Context,
    rights: Option<&Rights>,
    request: &AddPartitionsRequest,
    outcome: &mut Outcome,
) -> Result<Vec<PartitionId>, Vec<i16>> {
    let cluster = context.broker.latest_cluster();
    let require = |resource| rights.map_or(Ok(()), |r| r.require(Operation::Write, resource));
    let may_use_id = require(Resource::TransactionalId(&request.id));
    let mut found = Vec::new();
    for (name, indexes) in &request.topics {
        let allowed = may_use_id.and_then(|()| require(Resource::Topic(name)));
        let subject = if may_use_id.is_ok() {
            name
        } else {
            &request.id
        };
        for index in indexes {
            let id = partition_id(&cluster, name, *index);
            let id = match id {
                None => Err(Kafka::UnknownTopicOrPartition.code()),
                Some(id) if id.topic == offsets_topic::ID => {
                    Err(Kafka::InvalidTopicException.code())
                }
                Some(id) => Ok(id),
            };
            let id = allowed.map_err(Denied::code).and(id);
            outcome.add(id.err().unwrap_or(0), subject, &"");
            found.push(id);
        }
    }
    let skipped = Kafka::OperationNotAttempted.code();
    let all: Result<_, i16> = found.iter().copied().collect();
    all.map_err(|_| found.iter().map(|id| id.err().unwrap_or(skipped)).collect())
}

/// Adds or verifies the partitions, and returns a code for each.
async fn add(
    context: &Context,
    call: Call,
    request: &AddPartitionsRequest,
    partitions: Vec<PartitionId>,
    outcome: &mut Outcome,
) -> Vec<i16> {
    let count = partitions.len();
    if count == 0 {
        // A request without partitions must not begin a transaction, because its response has no
        // place for a denial.
        return Vec::new();
    }
    let asked = ask(context, call, &request.id, |service, id| async move {
        if request.verify_only {
            return verify(&*service.read().await?, request, &partitions);
        }
        let endings = &context.admission.endings;
        endings.added(&request.id, request.producer, context.client.serial);
        service
            .add_partitions(&id, request.producer, partitions)
            .await?;
        Ok(vec![0; count])
    });
    asked.await.unwrap_or_else(|refused| {
        outcome.add(refused.code, &request.id, &refused.message);
        vec![refused.code; count]
    })
}

fn verify(
    state: &TransactionsState,
    request: &AddPartitionsRequest,
    partitions: &[PartitionId],
) -> Result<Vec<i16>, TransactionError> {
    let record = state.get(&request.id);
    let record = record.filter(|record| record.producer.id == request.producer.id);
    let record = record.ok_or(TransactionError::UnknownProducer)?;
    if record.producer != request.producer {
        return Err(TransactionError::Fenced);
    }
    let added: BTreeSet<_> = record.open.iter().flat_map(|o| o.partitions()).gather();
    let code = |partition| match added.contains(partition) {
        true => 0,
        false => Kafka::TransactionAbortable.code(),
    };
    Ok(partitions.iter().map(code).collect())
}

pub(in crate::handlers) async fn offsets(
    context: Context,
    call: Call,
    request: AddOffsetsRequest,
) -> Handled {
    let AddOffsetsRequest {
        id,
        producer,
        group,
    } = request;
    let added = async {
        let rights = context.rights(call);
        require_write(&rights, &id)?;
        rights.require(Operation::Read, Resource::Group(&group))?;
        let endings = &context.admission.endings;
        endings.added(&id, producer, context.client.serial);
        let asked = ask(&context, call, &id, |service, id| async move {
            service.add_group(&id, producer, &group).await
        });
        asked.await
    };
    let result = added.await;
    // librdkafka knows only version 0, and sends its offsets right after this response.
    if result.is_ok() && call.version == 0 {
        let is_late = Box::pin(async {
            tokio::time::sleep(wake_ups::DELAY).await;
            true
        });
        context.admission.wake_ups.schedule(
            Cause::Offsets(id.to_string()),
            &context.client,
            is_late,
        );
    }
    let mut out = Writer::new(call);
    out.not_throttled().i16(code_of(&result));
    Ok(Reply::write(out.finish()?, outcome(&context, &id, &result)))
}
