//! Reads a whole topic with `read_committed`, from each of its replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use kafka_protocol::messages::fetch_request::FetchTopic;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::protocol::StrBytes;
use rivven_core_types::transaction::Marker;
use rivven_kafka_client::{next_batch, requests};

use super::client::{KafkaClient, topic_name};
use super::consumer::ReadPartition;
use super::error::ClientError;
use super::tail::{FETCH_VERSION, MAX_WAIT_MS, ReadRecord};
use crate::failure::{Doing, Failure};
use crate::wait;

const READ_COMMITTED: i8 = 1;
/// Small, so that fetches begin and end inside transactions.
const MAX_BYTES: i32 = 8 << 10;

/// The committed records of a topic that has a replica on each of `brokers`, and that nobody writes.
///
/// Waits until each replica's last stable offset has reached the high watermark. Fails unless all
/// replicas serve the same records, and the aborted transactions in each fetch match the markers.
pub async fn read_committed(
    brokers: &[SocketAddr],
    topic: &str,
    limit: Duration,
) -> Result<Vec<ReadPartition>, Failure> {
    let client = KafkaClient::new(brokers.to_vec());
    let mut all = Vec::new();
    for partition in client.led_topic(topic, limit).await?.partitions {
        let (id, index) = (partition.id, partition.id.index.get().cast_signed());
        let (_, leader) = partition.leader.ok_or_else(|| Failure::new("no leader"))?;
        let Reading { next, records, .. } = read(leader, (topic, index), 0, limit).await?;
        for follower in brokers.iter().filter(|broker| **broker != leader) {
            if read(*follower, (topic, index), next, limit).await?.records != records {
                let text =
                    format!("{follower} and {leader} serve other records of {topic}-{index}");
                return Err(Failure::new(text));
            }
        }
        all.push(ReadPartition {
            id,
            end: next,
            records,
        });
    }
    Ok(all)
}

/// Reads one replica up to its high watermark, which must reach `least_end`.
async fn read(
    broker: SocketAddr,
    (topic, index): (&str, i32),
    least_end: i64,
    limit: Duration,
) -> Result<Reading, Failure> {
    let what = format!("reading {topic}-{index} at {broker} with read_committed");
    let mut reading = Reading::default();
    let read = wait::until(&what, limit, async || {
        let rack = rack_of(broker).await?;
        loop {
            let from = reading.next;
            let fetched = fetch(broker, &rack, (topic, index), from).await?;
            let (stable, end) = (fetched.last_stable_offset, fetched.high_watermark);
            if let Err(violation) = reading.take(fetched) {
                return Ok(Err(violation));
            } else if reading.next >= end.max(least_end) {
                return Ok(reading.check_all_ended());
            } else if reading.next == from {
                let text = format!("at {from}: last stable offset {stable}, high watermark {end}");
                return Err(Failure::new(text));
            }
        }
    });
    read.await?.doing(|| what.clone())?;
    Ok(reading)
}

/// A follower serves only consumers that name its rack.
async fn rack_of(broker: SocketAddr) -> Result<StrBytes, Failure> {
    let request = requests::metadata([]);
    let metadata = KafkaClient::call(broker, &request, requests::METADATA_VERSION).await?;
    let mut brokers = metadata.brokers.into_iter();
    let found = brokers.find(|each| format!("{}:{}", each.host, each.port) == broker.to_string());
    let rack = found.and_then(|found| found.rack);
    rack.ok_or_else(|| Failure::new("the broker has no rack"))
}

async fn fetch(
    broker: SocketAddr,
    rack: &StrBytes,
    (topic, index): (&str, i32),
    offset: i64,
) -> Result<PartitionData, Failure> {
    let topic = FetchTopic::default().with_topic(topic_name(topic));
    let request = requests::fetch(
        topic,
        &[(index, offset)],
        MAX_WAIT_MS,
        (MAX_BYTES, MAX_BYTES),
    )
    .with_rack_id(rack.clone())
    .with_isolation_level(READ_COMMITTED);
    let response = KafkaClient::call(broker, &request, FETCH_VERSION).await?;
    let mut partitions = response.responses.into_iter().flat_map(|t| t.partitions);
    let fetched = partitions
        .next()
        .ok_or_else(|| Failure::new("no partition"))?;
    ClientError::check(fetched.error_code, || "fetch".to_owned())
        .doing(|| format!("at {offset}"))?;
    Ok(fetched)
}

#[derive(Debug, Default)]
struct Reading {
    next: i64,
    records: Vec<ReadRecord>,
    /// The producers whose marker is still to come, and whether their records were shown.
    open: BTreeMap<i64, bool>,
}

impl Reading {
    /// Drops aborted records as Kafka's consumer does, by the list in the response.
    fn take(&mut self, fetched: PartitionData) -> Result<(), String> {
        let mut listed = fetched.aborted_transactions.unwrap_or_default();
        let (mut bytes, mut aborting) = (fetched.records.unwrap_or_default(), BTreeSet::new());
        while let Some(batch) = next_batch(&mut bytes)? {
            let header = batch.header();
            let (base, producer) = (header.base_offset, header.producer_id);
            if base != self.next {
                return Err(format!("offset {base} instead of {}", self.next));
            }
            self.next += i64::from(header.last_offset_delta) + 1;
            if self.next > fetched.last_stable_offset {
                return Err(format!("{base} was served beyond the last stable offset"));
            }
            let begun = listed.extract_if(.., |aborted| aborted.first_offset < self.next);
            aborting.extend(begun.map(|aborted| aborted.producer_id.0));
            let contradiction = || Err(format!("the aborted list contradicts the log at {base}"));
            if let Some(marker) = Marker::from_batch(&batch).map_err(|e| e.to_string())? {
                let is_commit = marker.outcome.is_commit();
                if self.open.remove(&producer) == Some(!is_commit) {
                    return contradiction();
                } else if !is_commit {
                    aborting.remove(&producer);
                }
                continue;
            }
            let is_shown = !(header.is_transactional() && aborting.contains(&producer));
            if header.is_transactional() && self.open.insert(producer, is_shown) == Some(!is_shown)
            {
                return contradiction();
            }
            for record in batch.records().filter(|_| is_shown) {
                self.records.push(record.map_err(|e| e.to_string())?.into());
            }
        }
        Ok(())
    }

    fn check_all_ended(&self) -> Result<(), String> {
        match self.open.keys().next() {
            Some(producer) => Err(format!("the open transaction of {producer} was served")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::fetch_response::AbortedTransaction;
    use rivven_core_types::transaction::{Outcome, Producer, TransactionNumber};
    use rivven_core_types::{
        BatchBuilder, LeaderEpoch, Offset, ProducerEpoch, ProducerId, UnixMillis,
    };

    use super::*;

    /// Reads one producer's log, in which `C` and `A` are markers and other letters are records.
    fn read(log: &str, aborted_from: &[i64], stable: i64) -> Result<String, String> {
        let (id, epoch) = (ProducerId::new(7), ProducerEpoch::new(0));
        let marker = |outcome| {
            Marker::new(Producer::new(id, epoch), TransactionNumber::new(1), outcome)
                .to_batch(UnixMillis(0))
        };
        let mut bytes = Vec::new();
        for (letter, offset) in log.bytes().zip(0..) {
            let data = BatchBuilder::new(0).producer(id, epoch, 0).transactional();
            let batch = match letter {
                b'C' => marker(Outcome::Commit),
                b'A' => marker(Outcome::Abort),
                value => data.record(0, None, Some(&[value])).build(),
            };
            let (batch, offset) = (batch.unwrap(), Offset::new(offset).unwrap());
            bytes.extend_from_slice(batch.restamped(offset, LeaderEpoch::new(0)).bytes());
        }
        let listed = |first: &i64| {
            AbortedTransaction::default()
                .with_producer_id(7.into())
                .with_first_offset(*first)
        };
        let fetched = PartitionData::default()
            .with_last_stable_offset(stable)
            .with_aborted_transactions(Some(aborted_from.iter().map(listed).collect()))
            .with_records(Some(bytes.into()));
        let mut reading = Reading::default();
        reading.take(fetched)?;
        reading.check_all_ended()?;
        Ok(reading.records.into_iter().map(|r| r.value).collect())
    }

    #[test]
    fn only_committed_records_are_shown() {
        assert_eq!(read("wCxyAzC", &[2], 7).unwrap(), "wz");
    }

    #[test]
    fn an_aborted_list_that_contradicts_the_markers_is_found() {
        let (missing, late, of_a_commit) = (vec![], vec![3], vec![2, 5]);
        for list in [missing, late, of_a_commit] {
            let error = read("wCxyAzC", &list, 7).unwrap_err();
            assert!(error.contains("contradicts"), "{list:?}: {error}");
        }
    }

    #[test]
    fn an_open_transaction_must_not_be_served() {
        for (stable, reason) in [(2, "beyond the last stable"), (3, "open transaction")] {
            assert!(read("wCx", &[], stable).unwrap_err().contains(reason));
        }
    }
}
