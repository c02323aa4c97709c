//! ListTransactions and DescribeTransactions (KIP-664).

use std::sync::Arc;

use kafka_protocol::ResponseError as Kafka;
use kafka_protocol::protocol::StrBytes;
use regex_lite::{Regex, RegexBuilder};
use rivven_auth::Operation;
use rivven_coordinator::transactions::{DecidedTransaction, ProducerRecord, TransactionsState};
use rivven_core_types::transaction::TransactionError;
use rivven_core_types::{Clock as _, PartitionId, SystemClock};

use super::service;
use crate::access::{Denied, Resource, Rights};
use crate::broker::error::BrokerError;
use crate::broker::snapshot::ClusterSnapshot;
use crate::handlers::{Context, DEFAULT_TIMEOUT, Handled, Outcome, Reply, within};
use crate::protocol::api::Call;
use crate::protocol::requests::ListTransactionsRequest;
use crate::protocol::writer::Writer;

/// The states that a transaction can have in Kafka. The last two never occur here.
const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];
/// Maximum length of a pattern for transactional ids.
const MAX_PATTERN_BYTES: usize = 1_024;
/// Maximum size of such a pattern once it is compiled.
const MAX_COMPILED_PATTERN_BYTES: usize = 128 * 1024;

/// The coordinator's state. It is empty in a cluster that does not allow transactions.
async fn read(context: &Context) -> Result<Arc<TransactionsState>, TransactionError> {
    let Ok(service) = service(context) else {
        return Ok(Arc::default());
    };
    let state = within(DEFAULT_TIMEOUT, service.read()).await;
    state.unwrap_or(Err(TransactionError::Unavailable))
}

/// The current producer's last transaction, while its markers are being written.
fn completing(record: &ProducerRecord) -> Option<&DecidedTransaction> {
    record.last_outcome.and_then(|_| record.decided.last())
}

fn state_name(record: &ProducerRecord) -> &'static str {
    match (&record.open, completing(record), record.last_outcome) {
        (Some(_), ..) => "Ongoing",
        (_, Some(decided), _) if decided.marker.outcome.is_commit() => "PrepareCommit",
        (_, Some(_), _) => "PrepareAbort",
        (.., Some(outcome)) if outcome.is_commit() => "CompleteCommit",
        (.., Some(_)) => "CompleteAbort",
        (None, None, None) => "Empty",
    }
}

/// When the transaction in progress began, in Unix milliseconds.
fn started_at(record: &ProducerRecord) -> Option<i64> {
    let open = record.open.as_ref().map(|open| open.started_at.0);
    open.or_else(|| Some(completing(record)?.started_at.0))
}

/// Compiles a pattern that must match a whole id. The error is a code.
fn compile(pattern: &str) -> Result<Option<Regex>, i16> {
    let invalid = Kafka::InvalidRegularExpression.code();
    let build = |pattern: &str| {
        let built = RegexBuilder::new(pattern)
            .size_limit(MAX_COMPILED_PATTERN_BYTES)
            .build();
        built.map_err(|_| invalid)
    };
    match pattern.len() {
        0 => Ok(None),
        // The bare pattern comes first, because `a)|(b` would be valid between the parentheses.
        1..=MAX_PATTERN_BYTES => build(pattern)
            .and_then(|_| build(&format!("^(?:{pattern})$")))
            .map(Some),
        _ => Err(invalid),
    }
}

/// Whether a record passes the filters other than the pattern.
fn passes(request: &ListTransactionsRequest, record: &ProducerRecord, now: i64) -> bool {
    let (states, producers) = (&request.states, &request.producer_ids);
    // As in Kafka, an id whose transaction has ended keeps getting older.
    let age = now.saturating_sub(started_at(record).unwrap_or(record.updated_at.0));
    (states.is_empty() || states.binary_search(&state_name(record).into()).is_ok())
        && (producers.is_empty() || producers.binary_search(&record.producer.id.get()).is_ok())
        && (request.older_than_ms < 0 || age > request.older_than_ms)
}

pub(in crate::handlers) async fn list(
    context: Context,
    call: Call,
    request: ListTransactionsRequest,
) -> Handled {
    let found = async {
        let pattern = compile(&request.pattern)?;
        let state = read(&context).await;
        // Clients ask every broker and join the lists. Without a coordinator they must ask again.
        let is_elsewhere = matches!(state, Err(TransactionError::NotCoordinator))
            && context.broker.groups().coordinator().await.is_some();
        match state {
            Ok(state) => Ok((state, pattern)),
            Err(_) if is_elsewhere => Ok((Arc::default(), None)),
            Err(_) => Err(Kafka::CoordinatorLoadInProgress.code()),
        }
    };
    let found = found.await;
    let code = found.as_ref().err().copied().unwrap_or(0);
    let (state, pattern) = found.unwrap_or_default();
    // A pattern may be slow even on a few ids, so it always runs on another thread.
    let bytes = if pattern.is_some() {
        usize::MAX
    } else {
        state.size_bytes()
    };
    let rights = context.rights(call);
    let build = move || {
        let now = SystemClock::default().wall().0;
        let listed = state.records().filter(|record| {
            let id = record.id.as_str();
            passes(&request, record, now)
                && rights.allows(Operation::Describe, Resource::TransactionalId(id))
                && pattern.as_ref().is_none_or(|pattern| pattern.is_match(id))
        });
        let listed: Vec<_> = listed.collect();
        let unknown = (request.states.iter()).filter(|state| !STATES.contains(&state.as_str()));
        let mut out = Writer::new(call);
        out.not_throttled().i16(code).count(unknown.clone().count());
        for state in unknown {
            out.string(state);
        }
        out.structs(listed, |out, record| {
            out.string(record.id.as_str()).i64(record.producer.id.get());
            out.string(state_name(record));
        });
        Ok(Reply::write(out.finish()?, Outcome::of_codes([code])))
    };
    context.respond(bytes, build).await
}

pub(in crate::handlers) async fn describe(
    context: Context,
    call: Call,
    ids: Vec<StrBytes>,
) -> Handled {
    let rights = context.rights(call);
    let require =
        |id: &StrBytes| rights.require(Operation::Describe, Resource::TransactionalId(id));
    let allowed: Vec<_> = ids.iter().map(require).collect();
    let state = match allowed.iter().any(Result::is_ok) {
        true => read(&context).await,
        false => Ok(Arc::default()),
    };
    let bytes = state.as_ref().map_or(0, |state| state.size_bytes());
    let cluster = context.broker.latest_cluster();
    let build = move || {
        let find = |id: &str| match &state {
            _ if id.is_empty() => Err(Kafka::InvalidRequest.code()),
            Ok(state) => state.get(id).ok_or(Kafka::TransactionalIdNotFound.code()),
            Err(error) => Err(BrokerError::Transaction(*error).code()),
        };
        let (mut out, mut outcome) = (Writer::new(call), Outcome::Ok);
        out.not_throttled();
        out.structs(ids.iter().zip(allowed), |out, (id, allowed)| {
            match allowed.map_err(Denied::code).and_then(|()| find(id)) {
                Ok(record) => write_record(out.i16(0), record, &cluster, &rights),
                Err(code) => {
                    outcome.add(code, id, &"");
                    // No state, timeout, start time, producer or topics follow the id.
                    out.i16(code).string(id).string("").i32(0).i64(0);
                    out.i64(0).i16(0).count(0);
                }
            }
        });
        Ok(Reply::write(out.finish()?, outcome))
    };
    context.respond(bytes, build).await
}

/// Writes a record, without the topics that are deleted or that the client may not see.
fn write_record(
    out: &mut Writer,
    record: &ProducerRecord,
    cluster: &ClusterSnapshot,
    rights: &Rights,
) {
    out.string(record.id.as_str()).string(state_name(record));
    out.i32(i32::try_from(record.timeout().as_millis()).unwrap_or(i32::MAX));
    out.i64(started_at(record).unwrap_or(-1));
    out.i64(record.producer.id.get())
        .i16(record.producer.epoch.get());
    let partitions: Vec<PartitionId> = match (&record.open, completing(record)) {
        (Some(open), _) => open.partitions().collect(),
        (None, Some(decided)) => decided.partitions().collect(),
        (None, None) => Vec::new(),
    };
    let runs = partitions.chunk_by(|a, b| a.topic == b.topic);
    let topics = runs.filter_map(|run| {
        let name = cluster.topic_by_id(&run.first()?.topic)?.name.as_str();
        rights.sees_topic(name).then_some((name, run))
    });
    let topics: Vec<_> = topics.collect();
    out.structs(topics, |out, (name, run)| {
        out.string(name).count(run.len());
        for partition in run {
            out.i32(i32::try_from(partition.index.get()).unwrap_or(i32::MAX));
        }
    });
}
