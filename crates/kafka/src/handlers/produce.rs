//! Produce: validates each batch, and queues its append.

mod order;
mod refusal;
pub(crate) mod validation;

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::ResponseError as Kafka;
use kafka_protocol::messages::ProduceResponse;
use kafka_protocol::messages::produce_response::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse,
    TopicProduceResponse,
};
use kafka_protocol::protocol::StrBytes;
use rivven_auth::{Operation, QuotaKey};
use rivven_coordinator::replication::WriteTurn;
use rivven_core_types::transaction::TransactionalId;
use rivven_core_types::{BatchHeader, BoxFuture, BrokerId, PartitionId, RecordBatch, TopicId};
use uuid::Uuid;

use self::refusal::Refusal;
use self::validation::Validator;
use super::{Context, Outcome, Pending, Reply, all_within, bounded_timeout};
use super::{throttle, transactions};
use crate::access::{Resource, Rights};
use crate::broker::error::BrokerError;
use crate::broker::snapshot::{BrokerInfo, ClusterSnapshot, TopicInfo};
use crate::broker::transactions::TransactionalWrite;
use crate::broker::{Acks, Produced};
use crate::protocol::api::Call;
use crate::protocol::frame::{EncodeError, Frame};
use crate::protocol::requests::{FIRST_PRODUCE_WITH_IDS, ProduceRequest, ProduceTopic};
use crate::resources::sequences::{Place, Sent};

/// The first version that carries leader hints (KIP-951).
const FIRST_WITH_LEADER: i16 = 10;
/// Minimum timeout with `acks=0` and `acks=1`. In Kafka the timeout limits only the wait for the
/// followers, so such a client may send 0.
const MIN_LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of invalid records that one response names.
const MAX_RECORD_ERRORS: usize = 1_000;

/// A broker may start an append's timer only at its first poll, which must therefore not be much later.
const MAX_WAIT_IN_ORDER: Duration = Duration::from_millis(100);

type AppendResult = Result<Produced, Refusal>;

/// Starts a Produce request. The appends are queued before this returns, which keeps a connection's
/// records in order.
pub(crate) async fn queue(context: &Context, call: Call, request: ProduceRequest) -> Pending {
    let silent = request.acks == 0;
    let mut timeout = bounded_timeout(request.timeout_ms);
    let throttle_time_ms =
        match throttle::find(context, QuotaKey::ProducerByteRate, &request.client_id) {
            Some(quota) => {
                let timeout = (!silent).then_some(timeout);
                // Boxed, so that the future of every request does not grow.
                Box::pin(throttle::produce(
                    context,
                    &quota,
                    request.record_bytes(),
                    timeout,
                ))
                .await
            }
            None => 0,
        };
    let in_flight = linger(context, &request).await;
    let turn = context.client.order.next_turn();
    let rights = context.rights(call);
    let allowed = check_transactional_id(&rights, &request);
    let transaction = request.transactional_id.as_deref();
    let transaction = transaction.and_then(|id| TransactionalId::new(id).ok());
    let acks = check_acks(&request);
    if !matches!(acks, Ok(Acks::All)) {
        timeout = timeout.max(MIN_LEADER_TIMEOUT);
    }
    let cluster = context.broker.cluster();
    let mut validator = Validator::new(context, call.version);
    let mut record_errors = MAX_RECORD_ERRORS;
    let mut queued: Vec<BoxFuture<'static, AppendResult>> = Vec::new();
    let (mut written, mut pauses, mut idempotent) = (Vec::new(), Vec::new(), Vec::new());
    let mut shape = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let found = find_topic(&cluster, call.version, &topic);
        let allowed = allowed
            .clone()
            .and_then(|()| authorize(&rights, call.version, &topic, found));
        let mut indexes = Vec::with_capacity(topic.partitions.len());
        for partition in topic.partitions {
            indexes.push(partition.index);
            let header = BatchHeader::parse(partition.records.as_deref().unwrap_or_default());
            let sent = header.ok().and_then(|header| {
                let target = (&topic.name, topic.id, partition.index);
                context.client.sequences.sent(target, &header)
            });
            let has_moved = has_had_another_leader(found, partition.index);
            idempotent.extend(sent.map(|sent| (queued.len(), sent, has_moved)));
            let checked = async {
                allowed.clone()?;
                let acks = acks.clone()?;
                let (id, may_resume) = resolve(found, call, partition.index, sent)?;
                let options = cluster.topic_options(&id.topic);
                let batch = validator.check(partition, &options).await?;
                Ok::<_, Refusal>((id, batch, acks, may_resume))
            };
            queued.push(match checked.await {
                Ok((id, batch, acks, may_resume)) => {
                    let appended = append(
                        context,
                        (call, transaction.as_ref()),
                        (id, batch, acks, timeout),
                        (sent, may_resume),
                        &turn,
                    );
                    written.push(id);
                    pauses.extend(context.broker.produce_backpressure(id, timeout));
                    appended
                }
                Err(mut refusal) => {
                    if refusal.code == Kafka::RequestTimedOut.code() {
                        turn.refuse();
                    }
                    refusal.records.truncate(record_errors);
                    record_errors -= refusal.records.len();
                    Box::pin(async move { Err(refusal) })
                }
            });
        }
        let response = TopicProduceResponse::default().with_name(topic.name.into());
        shape.push((response.with_topic_id(Uuid::from_bytes(topic.id)), indexes));
    }
    for pause in pauses {
        pause.await;
    }
    let context = context.clone();
    Box::pin(async move {
        let mut results = await_appends(timeout, queued).await;
        drop(in_flight);
        for (index, sent, has_moved) in idempotent {
            order::settle(
                &context.client.sequences,
                sent,
                has_moved,
                &mut results[index],
            );
        }
        let outcome = outcome(&context, &cluster, &shape, &results);
        let has_failed = outcome != Outcome::Ok;
        if has_failed {
            context.redirect_if_isolated(written.into_iter());
            context.client.order.request_failed();
            if turn.was_stopped() {
                context.client.restart();
            }
        }
        if silent {
            return Ok(Reply {
                frame: None,
                outcome,
                close: has_failed,
            });
        }
        // After an error, use fresh metadata for the leader hints.
        let cluster = match has_failed {
            false => cluster,
            true => context.broker.cluster(),
        };
        let frame = respond(&context, call, &cluster, shape, results, throttle_time_ms)?;
        Ok(Reply::write(frame, outcome))
    })
}

/// Waits for the appends of a request. They are queued already, so it first awaits one after the other. That wakes the task
/// far less often, and polls most of them once.
async fn await_appends(
    timeout: Duration,
    mut queued: Vec<BoxFuture<'static, AppendResult>>,
) -> Vec<AppendResult> {
    let mut results = Vec::with_capacity(queued.len());
    let first_phase = MAX_WAIT_IN_ORDER.min(timeout);
    let in_order = async {
        for append in &mut queued {
            results.push(append.await);
        }
    };
    if tokio::time::timeout(first_phase, in_order).await.is_err() {
        let late = Err(Refusal::from(BrokerError::TimedOut));
        let rest = queued.split_off(results.len());
        results.extend(all_within(timeout.saturating_sub(first_phase), rest, late).await);
    }
    results
}

/// Delays a small request on a busy server. A transaction is never delayed, because its commit waits for it.
async fn linger(context: &Context, request: &ProduceRequest) -> Option<Arc<()>> {
    if request.transactional_id.is_some() {
        return None;
    }
    let partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    let headers = partitions.filter_map(|p| BatchHeader::parse(p.records.as_deref()?).ok());
    let records = headers
        .map(|h| u64::from(h.record_count.unsigned_abs()))
        .sum();
    let (linger, flow) = (&context.admission.linger, &context.client.flow);
    Some(linger.admit(flow, records, request.record_bytes()).await)
}

/// Finds the gravest error, and reports a sample of the topics that took records.
fn outcome(
    context: &Context,
    cluster: &ClusterSnapshot,
    shape: &[(TopicProduceResponse, Vec<i32>)],
    results: &[AppendResult],
) -> Outcome {
    let is_sample = context.client.takes_sample();
    let mut outcome = Outcome::Ok;
    if !is_sample && results.iter().all(Result::is_ok) {
        return outcome;
    }
    let mut results = results.iter();
    for (topic, indexes) in shape {
        let name = super::topic_name(cluster, &topic.name, topic.topic_id.into_bytes());
        let mut is_served = false;
        for result in results.by_ref().take(indexes.len()) {
            match result {
                Ok(_) => is_served = true,
                Err(refusal) => outcome.add(refusal.code, name, &refusal.message),
            }
        }
        if is_sample && is_served {
            context.served(super::Service::Write, name);
        }
    }
    outcome
}

pub(crate) fn find_topic<'a>(
    cluster: &'a ClusterSnapshot,
    version: i16,
    topic: &ProduceTopic,
) -> Option<&'a TopicInfo> {
    let found = if version >= FIRST_PRODUCE_WITH_IDS {
        cluster.topic_by_id(&TopicId::from_bytes(topic.id))
    } else {
        cluster.topic(&topic.name)
    };
    found.map(Arc::as_ref)
}

/// Whether the client may write to `topic`. It audits nothing.
pub(crate) fn may_write(context: &Context, call: Call, topic: &TopicInfo) -> bool {
    let resource = Resource::Topic(topic.name.as_str());
    context.rights(call).allows(Operation::Write, resource)
}

/// The name that ACLs know the topic by, or `None` for an unknown id.
fn topic_name<'a>(
    version: i16,
    topic: &'a ProduceTopic,
    found: Option<&'a TopicInfo>,
) -> Option<&'a str> {
    if version >= FIRST_PRODUCE_WITH_IDS {
        found.map(|found| found.name.as_str())
    } else {
        Some(&topic.name)
    }
}

/// Checks the right to write. The error is the same whether or not the topic exists, and does not
/// give away the name of a topic id.
fn authorize(
    rights: &Rights,
    version: i16,
    topic: &ProduceTopic,
    found: Option<&TopicInfo>,
) -> Result<(), Refusal> {
    let Some(name) = topic_name(version, topic, found) else {
        return Ok(());
    };
    let allowed = rights.require(Operation::Write, Resource::Topic(name));
    allowed.map_err(|_| {
        Refusal::new(
            Kafka::TopicAuthorizationFailed,
            "not authorized to write to the topic",
        )
    })
}

fn has_had_another_leader(topic: Option<&TopicInfo>, index: i32) -> bool {
    let partition = topic.and_then(|topic| topic.partitions.get(usize::try_from(index).ok()?));
    partition.is_some_and(|partition| partition.leader_epoch.get() > 0)
}

/// Returns the partition, and whether it may take the batch as the first of its producer whatever
/// its sequence number. The rule is explained in [`crate::resources::sequences`].
fn resolve(
    topic: Option<&TopicInfo>,
    call: Call,
    index: i32,
    sent: Option<Sent>,
) -> Result<(PartitionId, bool), Refusal> {
    if topic.is_none() && call.version >= FIRST_PRODUCE_WITH_IDS {
        return Err(Refusal::new(Kafka::UnknownTopicId, "unknown topic id"));
    }
    if topic.is_some_and(TopicInfo::is_internal) {
        return Err(Refusal::new(
            Kafka::InvalidTopicException,
            "the topic is internal and read-only",
        ));
    }
    let found = topic
        .zip(u32::try_from(index).ok())
        .and_then(|(topic, index)| {
            let partition = topic.partitions.get(index as usize)?;
            Some((PartitionId::new(topic.id, index), partition.leader_epoch))
        });
    let (id, leader_epoch) = found.ok_or(BrokerError::UnknownPartition)?;
    let may_resume = sent.is_some_and(|sent| match sent.place {
        Place::First => leader_epoch.get() == 0,
        Place::FirstAgain => true,
        Place::Later => false,
    });
    Ok((id, may_resume))
}

fn append(
    context: &Context,
    (call, transaction): (Call, Option<&TransactionalId>),
    (id, batch, acks, timeout): (PartitionId, RecordBatch, Acks, Duration),
    (sent, may_resume): (Option<Sent>, bool),
    turn: &WriteTurn,
) -> BoxFuture<'static, AppendResult> {
    let is_transactional = batch.header().is_transactional();
    let appended = if is_transactional {
        let refuse =
            |kind, message: &'static str| Box::pin(ready(Err(Refusal::new(kind, message))));
        let Some(transaction) = transaction else {
            let message = "a transactional batch needs a transactional id";
            return refuse(Kafka::TransactionalIdAuthorizationFailed, message);
        };
        let Some(broker) = context.broker.transactions() else {
            return refuse(Kafka::InvalidTxnState, "transactions are not supported");
        };
        broker.produce_transactional(TransactionalWrite {
            id: transaction,
            protocol: transactions::protocol(call),
            partition: id,
            batch,
            timeout,
            may_resume,
        })
    } else if may_resume {
        context.broker.produce_resuming(id, batch, acks, timeout)
    } else if sent.is_none() && acks != Acks::None {
        context
            .broker
            .produce_in_turn(id, batch, (acks, timeout), turn)
    } else {
        context.broker.produce(id, batch, acks, timeout)
    };
    Box::pin(async move {
        appended.await.map_err(|error| match error {
            BrokerError::Transaction(error) if is_transactional => {
                transactions::codes::refused(call, error).into()
            }
            error => error.into(),
        })
    })
}

fn check_transactional_id(rights: &Rights, request: &ProduceRequest) -> Result<(), Refusal> {
    let Some(id) = &request.transactional_id else {
        return Ok(());
    };
    let allowed = rights.require(Operation::Write, Resource::TransactionalId(id));
    allowed.map_err(|_| {
        Refusal::new(
            Kafka::TransactionalIdAuthorizationFailed,
            "not authorized to use the transactional id",
        )
    })
}

fn check_acks(request: &ProduceRequest) -> Result<Acks, Refusal> {
    match request.acks {
        0 => Ok(Acks::None),
        1 => Ok(Acks::Leader),
        -1 => Ok(Acks::All),
        _ => Err(Refusal::new(
            Kafka::InvalidRequiredAcks,
            "acks must be 0, 1 or -1",
        )),
    }
}

fn respond(
    context: &Context,
    call: Call,
    cluster: &ClusterSnapshot,
    shape: Vec<(TopicProduceResponse, Vec<i32>)>,
    results: Vec<AppendResult>,
    throttle_time_ms: i32,
) -> Result<Frame, EncodeError> {
    let mut results = results.into_iter();
    let mut leaders: BTreeMap<BrokerId, BrokerInfo> = BTreeMap::new();
    let mut topics = Vec::with_capacity(shape.len());
    for (topic, indexes) in shape {
        let mut partitions = Vec::with_capacity(indexes.len());
        for (index, result) in indexes.into_iter().zip(&mut results) {
            let mut response = partition_response(index, &result);
            let leader = result.err().and_then(|refusal| refusal.leader);
            let broker = leader.and_then(|leader| context.addresses().of(cluster, leader.broker));
            if let (Some(leader), Some(broker)) = (leader, broker)
                && call.version >= FIRST_WITH_LEADER
            {
                leaders.insert(leader.broker, broker);
                response.current_leader = LeaderIdAndEpoch::default()
                    .with_leader_id(leader.broker.get().into())
                    .with_leader_epoch(leader.epoch.get());
            }
            partitions.push(response);
        }
        topics.push(topic.with_partition_responses(partitions));
    }
    let response = ProduceResponse::default()
        .with_throttle_time_ms(throttle_time_ms)
        .with_responses(topics)
        .with_node_endpoints(leaders.values().map(endpoint).collect());
    Frame::encode(call, &response)
}

fn partition_response(index: i32, result: &AppendResult) -> PartitionProduceResponse {
    let response = PartitionProduceResponse::default().with_index(index);
    match result {
        Ok(produced) => response
            .with_base_offset(produced.base_offset.get())
            .with_log_append_time_ms(produced.log_append_time.unwrap_or(-1))
            .with_log_start_offset(produced.log_start.get()),
        Err(refusal) => response
            .with_error_code(refusal.code)
            .with_base_offset(-1)
            .with_record_errors(
                refusal
                    .records
                    .iter()
                    .map(|index| {
                        BatchIndexAndErrorMessage::default()
                            .with_batch_index(*index)
                            .with_batch_index_error_message(Some(refusal.message.clone()))
                    })
                    .collect(),
            )
            .with_error_message(Some(refusal.message.clone())),
    }
}

fn endpoint(broker: &BrokerInfo) -> NodeEndpoint {
    let text = |text: &str| StrBytes::from_string(text.to_owned());
    NodeEndpoint::default()
        .with_node_id(broker.id.get().into())
        .with_host(text(&broker.host))
        .with_port(i32::from(broker.port))
        .with_rack(broker.rack.as_ref().map(|rack| text(rack.as_str())))
}
