//! A transactional producer. Like Kafka's own, it has a thread and its own connection to each broker.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::{Duration, Instant};

use super::{Commit, Load};
use crate::cluster::{Cluster, KeyType};
use crate::connection::{Connection, Connector};
use crate::wire::{self, Api, Label, Origin, Reader, Writer};
use crate::{PATIENCE, Result, TIMEOUT_MS, pause};

/// Java's backoff when a transaction's first AddPartitionsToTxn gets CONCURRENT_TRANSACTIONS. After
/// other errors Java waits 100 ms, so using this one throughout favours the broker that refuses.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);

// These versions, and those of `Version`, have tagged fields.
const INIT_PRODUCER_ID: Api = (22, 5);
const ADD_PARTITIONS_TO_TXN: Api = (24, 3);

/// COORDINATOR_NOT_AVAILABLE and NOT_COORDINATOR.
const COORDINATOR_MOVED: [i16; 2] = [15, 16];
/// Those, COORDINATOR_LOAD_IN_PROGRESS, NOT_ENOUGH_REPLICAS and CONCURRENT_TRANSACTIONS.
const RETRIABLE: [i16; 5] = [15, 16, 14, 19, 51];

/// The transaction protocol.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Version {
    /// The client enlists the partitions.
    V1,
    /// KIP-890: the leaders enlist the partitions, and each commit raises the epoch.
    V2,
}

impl Version {
    fn produce(self) -> Api {
        (0, if self == Self::V1 { 11 } else { 12 })
    }

    fn end_txn(self) -> Api {
        (26, if self == Self::V1 { 4 } else { 5 })
    }
}

impl FromStr for Version {
    type Err = ();

    fn from_str(text: &str) -> std::result::Result<Self, ()> {
        match text {
            "1" => Ok(Self::V1),
            "2" => Ok(Self::V2),
            _ => Err(()),
        }
    }
}

#[derive(Default)]
struct Connections(BTreeMap<SocketAddr, Connection>);

impl Connections {
    fn to(&mut self, broker: SocketAddr, connector: &Connector) -> Result<&mut Connection> {
        Ok(match self.0.entry(broker) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(connector.open(broker)?),
        })
    }
}

pub(super) struct Producer<'a> {
    cluster: &'a Cluster,
    load: &'a Load<'a>,
    /// Each leader and its partitions.
    led: &'a [(SocketAddr, Vec<usize>)],
    index: usize,
    transactional_id: String,
    coordinator: SocketAddr,
    connections: Connections,
    /// Of the next batch, which is the same for all partitions.
    origin: Origin,
    batch: Vec<u8>,
    retries: u64,
}

impl<'a> Producer<'a> {
    pub(super) fn init(
        cluster: &'a Cluster,
        load: &'a Load<'a>,
        led: &'a [(SocketAddr, Vec<usize>)],
        index: usize,
    ) -> Result<Self> {
        if load.value_bytes < Label::BYTES {
            return Err(format!("value_bytes must be at least {}", Label::BYTES).into());
        }
        let transactional_id = format!("{}-{index}", load.topic);
        let mut producer = Self {
            cluster,
            load,
            led,
            index,
            coordinator: cluster.coordinator(KeyType::Transaction, &transactional_id)?,
            transactional_id,
            connections: Connections::default(),
            origin: Origin::default(),
            batch: wire::batch(load.batch_records, load.value_bytes)?,
            retries: 0,
        };
        producer.origin = producer.ask(
            INIT_PRODUCER_ID,
            |out| {
                out.i32(TIMEOUT_MS).i64(-1).i16(-1);
            },
            new_epoch,
        )?;
        Ok(producer)
    }

    pub(super) fn retries(&self) -> u64 {
        self.retries
    }

    /// Writes a batch to each partition, waits for the acknowledgements, and commits.
    pub(super) fn transact(&mut self, number: usize) -> Result<Commit> {
        let (begun, producer) = (Instant::now(), self.index);
        let partitions = self.led.iter().flat_map(|(_, led)| led).copied().collect();
        if self.load.version == Version::V1 {
            self.add_partitions(&partitions)?;
        }
        wire::make_transactional(&mut self.batch, self.origin, Label { producer, number });
        let mut missing = partitions;
        while let Some(code) = self.produce(&mut missing)? {
            self.back_off(self.load.version.produce(), code, begun)?;
        }
        self.origin.sequence += self.load.batch_records;
        let called = Instant::now();
        self.commit()?;
        Ok(Commit {
            begun,
            called,
            answered: Instant::now(),
        })
    }

    fn add_partitions(&mut self, partitions: &BTreeSet<usize>) -> Result<()> {
        let (origin, topic) = (self.origin, self.load.topic);
        let request = |out: &mut Writer<'_>| {
            out.i64(origin.producer_id).i16(origin.epoch);
            out.compact_size(1)
                .compact_string(topic)
                .compact_size(partitions.len());
            for partition in partitions {
                out.size(*partition);
            }
            out.no_tags();
        };
        self.ask(ADD_PARTITIONS_TO_TXN, request, |response| {
            response.only_compact_topic()?;
            for _ in 0..response.compact_size()? {
                response.i32()?;
                match response.i16()? {
                    0 => response.skip_tags()?,
                    code => return Ok((code, ())),
                }
            }
            Ok((0, ()))
        })
    }

    /// Sends the batch for the `missing` partitions to all their leaders at once, and removes those
    /// that acknowledge it. Returns an error code if some remain.
    fn produce(&mut self, missing: &mut BTreeSet<usize>) -> Result<Option<i16>> {
        let (api, connector) = (self.load.version.produce(), &self.cluster.connector);
        let mut asked = Vec::new();
        for (broker, led) in self.led {
            let partitions: Vec<_> = led.iter().filter(|p| missing.contains(p)).collect();
            if partitions.is_empty() {
                continue;
            }
            let connection = self.connections.to(*broker, connector)?;
            connection.push(api, |out| {
                out.no_tags().compact_string(&self.transactional_id);
                out.i16(-1).i32(TIMEOUT_MS);
                out.compact_size(1)
                    .compact_string(self.load.topic)
                    .compact_size(partitions.len());
                for partition in partitions {
                    out.size(*partition).compact_size(self.batch.len());
                    out.raw(&self.batch).no_tags();
                }
                out.no_tags().no_tags();
            });
            connection.flush()?;
            asked.push(*broker);
        }
        let mut refusal = None;
        for broker in asked {
            let mut response = self.connections.to(broker, connector)?.wait_for(api)?;
            response.skip_tags()?;
            response.only_compact_topic()?;
            for _ in 0..response.compact_size()? {
                match produced_partition(&mut response)? {
                    (partition, 0) => drop(missing.remove(&partition)),
                    (_, code) if RETRIABLE.contains(&code) => refusal = Some(code),
                    (_, fatal) => return Ok(Some(fatal)),
                }
            }
        }
        if refusal.is_none() && !missing.is_empty() {
            return Err("a response lacks a partition".into());
        }
        Ok(refusal)
    }

    fn commit(&mut self) -> Result<()> {
        let (origin, version) = (self.origin, self.load.version);
        let request = |out: &mut Writer<'_>| {
            out.i64(origin.producer_id).i16(origin.epoch).i8(1);
        };
        self.origin = self.ask(version.end_txn(), request, |response| match version {
            Version::V1 => Ok((response.i16()?, origin)),
            Version::V2 => new_epoch(response),
        })?;
        Ok(())
    }

    /// Asks the coordinator until it agrees. `request` writes the fields after the transactional id.
    /// `answer` reads those after the throttle time, and returns the error code with its result.
    fn ask<T>(
        &mut self,
        api: Api,
        request: impl Fn(&mut Writer<'_>),
        answer: impl Fn(&mut Reader<'_>) -> Result<(i16, T)>,
    ) -> Result<T> {
        let started = Instant::now();
        loop {
            let connection = self
                .connections
                .to(self.coordinator, &self.cluster.connector)?;
            let mut response = connection.call(api, |out| {
                request(out.no_tags().compact_string(&self.transactional_id));
                out.no_tags();
            })?;
            response.skip_tags()?;
            response.i32()?;
            match answer(&mut response)? {
                (0, result) => return Ok(result),
                (code, _) => self.back_off(api, code, started)?,
            }
        }
    }

    /// Prepares another attempt, or fails if the error is final.
    fn back_off(&mut self, (key, _): Api, code: i16, since: Instant) -> Result<()> {
        let id = &self.transactional_id;
        if !RETRIABLE.contains(&code) || since.elapsed() > PATIENCE {
            return Err(format!("{id}: API {key} gave error code {code}").into());
        }
        self.retries += 1;
        pause(RETRY_BACKOFF);
        if COORDINATOR_MOVED.contains(&code) {
            self.coordinator = self.cluster.coordinator(KeyType::Transaction, id)?;
        }
        Ok(())
    }
}

/// Reads an error code, a producer id and an epoch.
fn new_epoch(response: &mut Reader<'_>) -> Result<(i16, Origin)> {
    let code = response.i16()?;
    let origin = Origin {
        producer_id: response.i64()?,
        epoch: response.i16()?,
        sequence: 0,
    };
    Ok((code, origin))
}

/// Reads one partition of a Produce response, and returns its index and error code.
fn produced_partition(response: &mut Reader<'_>) -> Result<(usize, i16)> {
    let result = (response.size()?, response.i16()?);
    // The base offset, the append time, the log start offset, the records' errors and the message.
    response.take(24)?;
    for _ in 0..response.compact_size()? {
        response.i32()?;
        response.compact_string()?;
        response.skip_tags()?;
    }
    response.compact_string()?;
    response.skip_tags()?;
    Ok(result)
}
