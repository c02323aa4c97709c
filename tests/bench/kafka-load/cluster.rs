//! Topics, with their creation, their leaders and their end offsets, and coordinators.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::time::{Duration, Instant};

use crate::connection::{Connection, Connector};
use crate::wire::{CREATE_TOPICS, DELETE_TOPICS, FIND_COORDINATOR, LIST_OFFSETS, METADATA, Reader};
use crate::{PATIENCE, Result, TIMEOUT_MS, pause};

/// The time between two attempts.
pub(crate) const BACKOFF: Duration = Duration::from_millis(20);
const REPLICAS: i16 = 3;
const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
/// The timestamps that ask ListOffsets for the two ends of a log.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

/// What a coordinator is responsible for.
#[derive(Clone, Copy)]
pub(crate) enum KeyType {
    Group = 0,
    Transaction = 1,
}

pub(crate) struct Cluster {
    pub(crate) connector: Connector,
    pub(crate) bootstrap: Vec<SocketAddr>,
}

/// A partition as Metadata describes it.
#[derive(Clone, Default)]
pub(crate) struct Placement {
    pub(crate) leader: Option<SocketAddr>,
    is_in_sync: bool,
}

impl Cluster {
    /// Connects to the first broker that accepts.
    fn any(&self) -> Result<Connection> {
        let mut opened = Err("there is no bootstrap address".into());
        for broker in &self.bootstrap {
            opened = opened.or_else(|_| self.connector.open(*broker));
        }
        opened
    }

    pub(crate) fn create(
        &self,
        topic: &str,
        partitions: usize,
        configs: &[(&str, &str)],
    ) -> Result<()> {
        let mut connection = self.any()?;
        let mut response = connection.call(CREATE_TOPICS, |out| {
            out.size(1).string(topic).size(partitions).i16(REPLICAS);
            out.size(0).size(configs.len());
            for (key, value) in configs {
                out.string(key).string(value);
            }
            out.i32(TIMEOUT_MS).i8(0);
        })?;
        response.i32()?;
        response.only_topic()?;
        match (response.i16()?, response.string()?) {
            (0, _) => Ok(()),
            (code, why) => Err(format!("creating {topic}: error code {code}: {why}").into()),
        }
    }

    /// Deletes a topic, if it exists.
    pub(crate) fn delete(&self, topic: &str) -> Result<()> {
        let mut connection = self.any()?;
        let mut response = connection.call(DELETE_TOPICS, |out| {
            out.size(1).string(topic).i32(TIMEOUT_MS);
        })?;
        response.i32()?;
        response.only_topic()?;
        match response.i16()? {
            0 | UNKNOWN_TOPIC_OR_PARTITION => Ok(()),
            code => Err(format!("deleting {topic}: error code {code}").into()),
        }
    }

    /// The partitions of a topic by index; none if the broker does not know the topic yet.
    pub(crate) fn describe(&self, topic: &str) -> Result<Vec<Placement>> {
        let mut connection = self.any()?;
        placements(connection.call(METADATA, |out| {
            out.size(1).string(topic).i8(0);
        })?)
    }

    /// Waits until every partition has a leader, and returns the leaders by partition.
    pub(crate) fn leaders(&self, topic: &str) -> Result<Vec<SocketAddr>> {
        retry(|| {
            let partitions = self.describe(topic)?;
            let leaders: Option<Vec<_>> = partitions.iter().map(|p| p.leader).collect();
            let leaders = leaders.filter(|leaders| !leaders.is_empty());
            Ok(leaders.ok_or_else(|| format!("{topic} lacks leaders"))?)
        })
    }

    /// Waits until a group or a transactional id has a coordinator.
    pub(crate) fn coordinator(&self, key_type: KeyType, id: &str) -> Result<SocketAddr> {
        let mut connection = self.any()?;
        retry(|| {
            let mut response = connection.call(FIND_COORDINATOR, |out| {
                out.string(id).i8(key_type as i8);
            })?;
            response.i32()?;
            let (code, why) = (response.i16()?, response.string()?);
            if code != 0 {
                return Err(format!("the coordinator of {id}: error code {code}: {why}").into());
            }
            let (_node, host, port) = (response.i32()?, response.string()?, response.i32()?);
            let address = (host, u16::try_from(port)?).to_socket_addrs()?.next();
            Ok(address.ok_or_else(|| format!("{host} has no address"))?)
        })
    }

    /// Waits until all replicas are in sync.
    pub(crate) fn wait_in_sync(&self, topic: &str) -> Result<()> {
        retry(|| {
            let partitions = self.describe(topic)?;
            let is_whole = !partitions.is_empty() && partitions.iter().all(|p| p.is_in_sync);
            let whole = is_whole.then_some(());
            Ok(whole.ok_or_else(|| format!("{topic} has replicas that are not in sync"))?)
        })
    }

    /// The high watermarks by partition. Waits until all leaders answer.
    pub(crate) fn end_offsets(&self, topic: &str) -> Result<Vec<i64>> {
        self.offsets(topic, LATEST)
    }

    /// The records that retention has deleted from all partitions.
    pub(crate) fn deleted_records(&self, topic: &str) -> Result<i64> {
        Ok(self.offsets(topic, EARLIEST)?.iter().sum())
    }

    fn offsets(&self, topic: &str, timestamp: i64) -> Result<Vec<i64>> {
        let mut leaders = self.leaders(topic)?;
        retry(|| {
            let ends = self.list_offsets(topic, timestamp, &leaders);
            if ends.is_err() {
                leaders = self.leaders(topic)?;
            }
            ends
        })
    }

    fn list_offsets(
        &self,
        topic: &str,
        timestamp: i64,
        leaders: &[SocketAddr],
    ) -> Result<Vec<i64>> {
        let mut ends = vec![0; leaders.len()];
        for (broker, partitions) in by_leader(leaders) {
            let mut connection = self.connector.open(broker)?;
            let mut response = connection.call(LIST_OFFSETS, |out| {
                out.i32(-1).size(1).string(topic).size(partitions.len());
                for partition in &partitions {
                    out.size(*partition).i64(timestamp);
                }
            })?;
            response.only_topic()?;
            for _ in 0..response.size()? {
                let (index, code) = (response.size()?, response.i16()?);
                if code != 0 {
                    return Err(format!("the end of {topic}/{index}: error code {code}").into());
                }
                response.i64()?;
                *ends.get_mut(index).ok_or("an unknown partition")? = response.i64()?;
            }
        }
        Ok(ends)
    }
}

pub(crate) fn by_leader(leaders: &[SocketAddr]) -> BTreeMap<SocketAddr, Vec<usize>> {
    let mut led = BTreeMap::<_, Vec<_>>::new();
    for (partition, leader) in leaders.iter().enumerate() {
        led.entry(*leader).or_default().push(partition);
    }
    led
}

fn placements(mut response: Reader<'_>) -> Result<Vec<Placement>> {
    response.i32()?;
    let mut brokers = BTreeMap::new();
    for _ in 0..response.size()? {
        let (id, host, port) = (response.i32()?, response.string()?, response.i32()?);
        brokers.insert(id, (host, u16::try_from(port)?).to_socket_addrs()?.next());
        response.string()?;
    }
    // The cluster id, the controller, and the count, error, name and kind of the one topic.
    response.string()?;
    response.take(4 + 4 + 2)?;
    response.string()?;
    response.take(1)?;
    let mut partitions = vec![Placement::default(); response.size()?.min(response.0.len())];
    for _ in 0..partitions.len() {
        response.i16()?;
        let partition = partitions.get_mut(response.size()?);
        let leader = brokers.get(&response.i32()?).copied().flatten();
        let replicas = response.size()?;
        response.take(4 * replicas)?;
        let in_sync = response.size()?;
        response.take(4 * in_sync)?;
        let is_in_sync = in_sync == replicas;
        *partition.ok_or("an unknown partition")? = Placement { leader, is_in_sync };
    }
    Ok(partitions)
}

/// Repeats `attempt` until it succeeds, for at most [`PATIENCE`].
pub(crate) fn retry<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match attempt() {
            Err(_) if started.elapsed() < PATIENCE => pause(BACKOFF),
            outcome => return outcome,
        }
    }
}
