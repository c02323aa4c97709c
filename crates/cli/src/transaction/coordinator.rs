//! The requests to the transaction coordinator, which is also the coordinator of all groups.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_transactions_response::TransactionState;
use kafka_protocol::messages::{
    DescribeTransactionsRequest, EndTxnRequest, ListTransactionsRequest,
};
use rivven_cluster::types::Gather as _;
use rivven_kafka_client::is_retriable;
use rivven_kafka_client::requests::{INIT_PRODUCER_ID_VERSION, init_producer_id};
use serde::Serialize;

use crate::console::{or_dash, some_of, table};
use crate::group::output::duration;
use crate::kafka_client::{Client, ClientError, Operation, Resource, Result, check, text};
use crate::spelling::closest;
use crate::time;

const LIST_VERSION: i16 = 0;
const DESCRIBE_VERSION: i16 = 0;
const END_VERSION: i16 = 3;
/// The tagged field of EndTxn that asks to delete the id.
const DELETE_TAG: i32 = 10_000;
/// Maximum number of transactional ids in one request.
const IDS_AT_ONCE: usize = 500;
pub(super) const ONGOING: &str = "Ongoing";

/// A transactional id, with its transaction in progress if it has one.
#[derive(Debug, Serialize)]
pub(super) struct Described {
    pub(super) transactional_id: String,
    pub(super) state: String,
    pub(super) producer_id: i64,
    pub(super) producer_epoch: i16,
    timeout_ms: i32,
    started_ms: Option<i64>,
    pub(super) age_ms: Option<i64>,
    /// The partitions of each topic that the client may describe.
    pub(super) topics: BTreeMap<String, Vec<i32>>,
}

impl Described {
    fn new(found: TransactionState) -> Self {
        let started_ms = Some(found.transaction_start_time_ms).filter(|at| *at >= 0);
        let topics = found.topics.into_iter();
        Self {
            transactional_id: found.transactional_id.to_string(),
            state: found.transaction_state.to_string(),
            producer_id: found.producer_id.0,
            producer_epoch: found.producer_epoch,
            timeout_ms: found.transaction_timeout_ms,
            started_ms,
            age_ms: started_ms.map(|at| time::ago(Duration::ZERO).saturating_sub(at).max(0)),
            topics: topics.map(|t| (t.topic.to_string(), t.partitions)).gather(),
        }
    }

    /// Whether the transaction that `earlier` describes is still open.
    pub(super) fn continues(&self, earlier: &Self) -> bool {
        let key = |of: &Self| (of.producer_id, of.producer_epoch, of.started_ms);
        self.state == ONGOING && key(self) == key(earlier)
    }
}

pub(super) fn render<'a>(rows: impl IntoIterator<Item = &'a Described>) -> String {
    let cells = |row: &Described| {
        vec![
            or_dash(&row.transactional_id),
            or_dash(&row.state),
            row.producer_id.to_string(),
            row.producer_epoch.to_string(),
            duration(row.age_ms),
            duration(Some(row.timeout_ms.into())),
            row.topics.values().map(Vec::len).sum::<usize>().to_string(),
            or_dash(&some_of(&Vec::from_iter(row.topics.keys()))),
        ]
    };
    let header = [
        "TRANSACTIONAL-ID",
        "STATE",
        "PRODUCER",
        "EPOCH",
        "AGE",
        "TIMEOUT",
        "PARTITIONS",
        "TOPICS",
    ];
    table(&header, rows.into_iter().map(cells))
}

/// Says what it means that no node serves as the coordinator.
fn explained(error: ClientError) -> ClientError {
    match error {
        ClientError::Refused { code, .. } if is_retriable(code) => ClientError::Failed(
            "no transaction coordinator is available; `rivven-node status` says why".to_owned(),
        ),
        other => other,
    }
}

/// The transactional ids that the client may describe, by producer id. An empty filter keeps all.
pub(super) fn ids(
    client: &mut Client,
    states: &[&str],
    producers: &[i64],
) -> Result<BTreeMap<i64, String>> {
    let request = ListTransactionsRequest::default()
        .with_state_filters(states.iter().copied().map(text).collect())
        .with_producer_id_filters(producers.iter().map(|id| (*id).into()).collect());
    let found = client.at_coordinator_of(None, LIST_VERSION, &request, |a| a.error_code);
    let found = found.map_err(explained)?;
    check(found.error_code, || {
        "cannot list the transactions".to_owned()
    })
    .map_err(explained)?;
    let listed = found.transaction_states.into_iter();
    Ok(listed
        .map(|t| (t.producer_id.0, t.transactional_id.to_string()))
        .gather())
}

/// Describes those of `ids` that exist.
pub(super) fn describe_all(client: &mut Client, ids: &[String]) -> Result<Vec<Described>> {
    let mut all = Vec::new();
    for some in ids.chunks(IDS_AT_ONCE) {
        let request = DescribeTransactionsRequest::default()
            .with_transactional_ids(some.iter().map(|id| text(id).into()).collect());
        let found = client.at_coordinator_of(None, DESCRIBE_VERSION, &request, |a| {
            a.transaction_states.first().map_or(0, |t| t.error_code)
        });
        for found in found.map_err(explained)?.transaction_states {
            let (code, id) = (
                found.error_code,
                Resource::TransactionalId(&found.transactional_id),
            );
            if code != ResponseError::TransactionalIdNotFound.code() {
                client.require(code, Operation::Describe, id)?;
                check(code, || id.to_string()).map_err(explained)?;
                all.push(Described::new(found));
            }
        }
    }
    Ok(all)
}

/// Describes an id that must exist.
pub(super) fn describe(client: &mut Client, id: &str) -> Result<Described> {
    if let Some(found) = describe_all(client, &[id.to_owned()])?.pop() {
        return Ok(found);
    }
    let known = ids(client, &[], &[])?;
    let hint = match closest(id, known.values().map(String::as_str)) {
        Some(similar) => format!("did you mean {similar:?}?"),
        None => "`rivven-node transaction list` shows them".to_owned(),
    };
    Err(ClientError::BadInput(format!(
        "there is no transactional id {id:?}; {hint}"
    )))
}

/// Takes the id over as a new producer would, which aborts its open transaction.
pub(super) fn fence(client: &mut Client, open: &Described) -> Result<()> {
    let request = init_producer_id()
        .with_transactional_id(Some(text(&open.transactional_id).into()))
        .with_transaction_timeout_ms(open.timeout_ms);
    let found =
        client.at_coordinator_of(None, INIT_PRODUCER_ID_VERSION, &request, |a| a.error_code);
    let code = found.map_err(explained)?.error_code;
    // The coordinator still waits for markers. The caller looks up whether it has aborted.
    if code == ResponseError::ConcurrentTransactions.code() {
        return Ok(());
    }
    let id = Resource::TransactionalId(&open.transactional_id);
    client.require(code, Operation::Write, id)?;
    check(code, || id.to_string()).map_err(explained)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Deletion {
    Done,
    InProgress,
}

/// Deletes an id. The request names no producer, so a broker that ignores the tagged field refuses it.
pub(super) fn delete(client: &mut Client, id: &str) -> Result<Deletion> {
    let request = EndTxnRequest::default()
        .with_transactional_id(text(id).into())
        .with_producer_id((-1).into())
        .with_producer_epoch(-1)
        .with_unknown_tagged_field(DELETE_TAG, bytes::Bytes::new());
    let found = client.at_coordinator_of(None, END_VERSION, &request, |a| a.error_code);
    let (code, resource) = (
        found.map_err(explained)?.error_code,
        Resource::TransactionalId(id),
    );
    client.require(code, Operation::Write, resource)?;
    match ResponseError::try_from_code(code) {
        None => Ok(Deletion::Done),
        Some(ResponseError::ConcurrentTransactions) => Ok(Deletion::InProgress),
        Some(_) if is_retriable(code) => {
            let failed = check(code, || resource.to_string()).map_err(explained);
            failed.map(|()| Deletion::Done)
        }
        // It has expired, or an earlier attempt has deleted it.
        Some(_) if describe_all(client, &[id.to_owned()])?.is_empty() => Ok(Deletion::Done),
        Some(_) => Err(ClientError::Failed(format!(
            "{resource} is not deleted; that needs version 0.1.5 or later on all nodes"
        ))),
    }
}
