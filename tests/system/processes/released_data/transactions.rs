//! Compares the outcomes of a release's transactions with `contents.json`.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_transactions_response::TransactionState;
use kafka_protocol::messages::{DescribeTransactionsRequest, TransactionalId};
use kafka_protocol::protocol::StrBytes;
use rivven_core_types::transaction::Outcome;
use rivven_tests::kafka::{
    KafkaClient, ReadPartition, ReadRecord, TransactionalProducer, read_committed,
};
use rivven_tests::process::ProcessCluster;
use rivven_tests::{Failure, wait};
use serde_json::Value;

use crate::processes::LIMIT;

fn texts(list: &Value) -> Vec<&str> {
    let list = list.as_array().unwrap().iter();
    list.map(|text| text.as_str().unwrap()).collect()
}

/// The records of a partition in `contents.json` that have one of these offsets.
fn select(partition: &Value, offsets: &Value) -> Vec<ReadRecord> {
    let offsets = offsets.as_array().unwrap();
    let records = partition["records"].as_array().unwrap().iter();
    let selected = records.filter(|record| offsets.contains(&record["offset"]));
    let convert = |record: &Value| ReadRecord {
        offset: record["offset"].as_i64().unwrap(),
        key: record["key"].as_str().map(str::to_owned),
        value: record["value"].as_str().unwrap().to_owned(),
    };
    selected.map(convert).collect()
}

/// Waits until the coordinator's description of an id satisfies `holds`.
async fn is_described(
    client: &KafkaClient,
    id: &str,
    what: &str,
    holds: impl Fn(&TransactionState) -> bool,
) -> Result<(), Failure> {
    let id = TransactionalId(StrBytes::from_string(id.to_owned()));
    let request = DescribeTransactionsRequest::default().with_transactional_ids(vec![id]);
    let described = wait::until(what, LIMIT, async || {
        let (_, coordinator) = client.group_coordinator(LIMIT).await?;
        let described = KafkaClient::call(coordinator, &request, 0).await?;
        let found = &described.transaction_states[0];
        if holds(found) {
            return Ok(());
        }
        Err(Failure::new(format!("{found:?}")))
    });
    described.await
}

async fn is_unknown(client: &KafkaClient, id: &str) -> Result<(), Failure> {
    let what = format!("{id} is unknown");
    let code = ResponseError::TransactionalIdNotFound.code();
    is_described(client, id, &what, |found| found.error_code == code).await
}

/// Waits until the coordinator has aborted a transaction, whose timeout has long passed. A leader
/// would also abort it as an orphan, so the records alone do not show that the coordinator knows it.
async fn is_aborted(client: &KafkaClient, id: &str) -> Result<(), Failure> {
    let what = format!("the transaction of {id} is aborted");
    let aborted = |found: &TransactionState| found.transaction_state.as_str() == "CompleteAbort";
    is_described(client, id, &what, aborted).await
}

/// The open transactions end as aborted, and every replica serves exactly the committed records.
/// Each id then commits one more record to each partition. Returns the partitions as they are
/// afterwards.
pub(super) async fn check(
    cluster: &ProcessCluster,
    contents: &Value,
) -> Result<Vec<ReadPartition>, Failure> {
    let stored = &contents["transactions"];
    let topic = stored["topic"].as_str().unwrap();
    let brokers = cluster.bootstrap();
    let client = KafkaClient::new(brokers.clone());
    for id in texts(&stored["open"]) {
        is_aborted(&client, id).await?;
    }
    for id in stored.get("deleted").map(texts).unwrap_or_default() {
        is_unknown(&client, id).await?;
    }
    let old = read_committed(&brokers, topic, LIMIT).await?;
    for (index, read) in old.iter().enumerate() {
        let written = &contents["topics"][topic]["partitions"][index];
        let committed = select(written, &stored["committed"][index]);
        assert_eq!(read.records, committed, "{topic}-{index}");
    }

    // A new commit of an id must not take along what the id had aborted or left open.
    let ids = texts(&stored["ids"]);
    for id in &ids {
        let mut producer = TransactionalProducer::init(&client, id, LIMIT).await?;
        for partition in &old {
            let index = partition.id.index.get().cast_signed();
            producer.send((topic, index), id).await?;
        }
        producer.end(Outcome::Commit).await?;
    }
    let new = read_committed(&brokers, topic, LIMIT).await?;
    for (new, old) in new.iter().zip(&old) {
        let added = new.records.strip_prefix(&old.records[..]);
        let added = added.unwrap_or_else(|| panic!("the old records of {} differ", old.id));
        assert_eq!(Vec::from_iter(added.iter().map(|r| &*r.value)), ids);
    }
    Ok(new)
}
