mod browsing;
mod cluster;
mod consuming;
mod decoding;
mod jobs;
mod old_levels;
mod own_log;
mod producing;
mod quorum;
mod reporting;
mod security;
mod share_failures;
mod sharing;
mod stop_turns;
mod streams;
mod topic_configs;
mod transactions;

use rivven_core_types::{BatchBuilder, PartitionId, RecordBatch, TopicName};
use rivven_isr::{Acks, Produce, Produced, ReplicationError};

use crate::{ClusterCoordinator, Consumer, Record};
use cluster::DEADLINE;

fn orders() -> TopicName {
    TopicName::new("orders").unwrap()
}

fn values(records: &[Record]) -> Vec<String> {
    records.iter().map(|r| r.value_text().into()).collect()
}

fn numbers(range: std::ops::Range<usize>) -> Vec<String> {
    range.map(|n| n.to_string()).collect()
}

async fn read(consumer: &mut Consumer, count: usize) -> Vec<String> {
    let mut records = Vec::new();
    for _ in 0..count {
        let next = tokio::time::timeout(DEADLINE, consumer.next()).await;
        records.push(next.unwrap().unwrap());
    }
    values(&records)
}

fn plain_batch(value: &str) -> RecordBatch {
    let batch = BatchBuilder::new(0).record(0, None, Some(value.as_bytes()));
    batch.build().unwrap()
}

/// The batch with other attributes and another payload, and a valid length and CRC.
fn rewritten(batch: &RecordBatch, attributes: u16, payload: &[u8]) -> RecordBatch {
    let mut bytes = [&batch.bytes()[..61], payload].concat();
    let length = u32::try_from(bytes.len() - 12).unwrap();
    bytes[8..12].copy_from_slice(&length.to_be_bytes());
    bytes[21..23].copy_from_slice(&attributes.to_be_bytes());
    let crc = crc32c::crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    RecordBatch::split_from(&mut bytes.into()).unwrap()
}

/// Writes to the leader's replication manager, without the client and its retries.
async fn append(
    leader: &ClusterCoordinator,
    partition: PartitionId,
    batch: RecordBatch,
) -> Result<Produced, ReplicationError> {
    let produced = leader.replication().unwrap().produce(Produce {
        partition,
        batch,
        acks: Acks::All,
        timeout: DEADLINE,
    });
    produced.await
}
