//! A consumer without a group: one thread and one fetch in flight per leader.
//!
//! The kernel copies a response into the connection's one buffer, where the CRCs are checked.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use crate::cluster::{Cluster, by_leader};
use crate::connection::{Connection, Connector};
use crate::tally::{Progress, Tally};
use crate::wire::{FETCH, Reader, check_batches};
use crate::{PATIENCE, Result, join};

/// The defaults of Kafka's Java consumer.
const MAX_WAIT_MS: i32 = 500;
const MAX_BYTES: usize = 50 << 20;
const MAX_PARTITION_BYTES: usize = 1 << 20;

/// Reads a topic from its start to its end, and again until `time` has passed.
pub(crate) fn consume(cluster: &Cluster, topic: &str, time: Duration) -> Result<Tally> {
    let ends = cluster.end_offsets(topic)?;
    if ends.iter().all(|end| *end == 0) {
        return Err(format!("{topic} is empty").into());
    }
    consume_from(
        &cluster.connector,
        topic,
        &cluster.leaders(topic)?,
        &ends,
        time,
    )
}

/// As [`consume`], with the leader and the end offset of each partition.
pub(crate) fn consume_from(
    connector: &Connector,
    topic: &str,
    leaders: &[SocketAddr],
    ends: &[i64],
    time: Duration,
) -> Result<Tally> {
    let led = by_leader(leaders);
    let answers = Progress::default();
    let read = |broker: SocketAddr, partitions: &[usize]| -> Result<Tally> {
        let mut connection = connector.open(broker)?;
        let (started, mut tally) = (Instant::now(), Tally::default());
        loop {
            read_once(
                &mut connection,
                topic,
                partitions,
                ends,
                &answers,
                &mut tally,
            )?;
            tally.elapsed = started.elapsed();
            if tally.elapsed >= time || tally.records == 0 {
                return Ok(tally);
            }
        }
    };
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for (broker, partitions) in &led {
            threads.push(scope.spawn(|| read(*broker, partitions)));
        }
        Ok(Tally::from_iter(join(threads)?))
    })
}

fn read_once(
    connection: &mut Connection,
    topic: &str,
    partitions: &[usize],
    ends: &[i64],
    answers: &Progress,
    tally: &mut Tally,
) -> Result<()> {
    let written = partitions.iter().filter(|index| ends[**index] > 0);
    let mut positions: BTreeMap<usize, i64> = written.map(|index| (*index, 0)).collect();
    let mut progress = Instant::now();
    while !positions.is_empty() {
        let sent = Instant::now();
        if sent - progress > PATIENCE {
            return Err(format!("{topic} ends early, at {positions:?}").into());
        }
        let mut response = fetch(connection, topic, &positions, Isolation::Uncommitted)?;
        tally.add_latency(sent.elapsed());
        tally.add_answer(answers, Instant::now());
        for _ in 0..response.size()? {
            let (index, batches) = next_partition(&mut response, topic)?;
            let position = positions.get_mut(&index).ok_or("an unknown partition")?;
            let next = check_batches(batches, *position)?;
            if next > *position {
                progress = sent;
            }
            tally.records += u64::try_from(next - std::mem::replace(position, next))?;
            match next.cmp(&ends[index]) {
                std::cmp::Ordering::Less => (),
                std::cmp::Ordering::Equal => drop(positions.remove(&index)),
                std::cmp::Ordering::Greater => {
                    return Err(format!("{topic}/{index} has records beyond its end").into());
                }
            }
        }
    }
    Ok(())
}

#[derive(Clone, Copy)]
pub(crate) enum Isolation {
    Uncommitted = 0,
    Committed = 1,
}

/// Waits for records at `positions`. Returns the response from its count of partitions on.
pub(crate) fn fetch<'a>(
    connection: &'a mut Connection,
    topic: &str,
    positions: &BTreeMap<usize, i64>,
    isolation: Isolation,
) -> Result<Reader<'a>> {
    let mut response = connection.call(FETCH, |out| {
        out.i32(-1).i32(MAX_WAIT_MS).size(1).size(MAX_BYTES);
        out.i8(isolation as i8);
        out.size(1).string(topic).size(positions.len());
        for (index, offset) in positions {
            out.size(*index).i64(*offset).size(MAX_PARTITION_BYTES);
        }
    })?;
    response.i32()?;
    response.only_topic()?;
    Ok(response)
}

/// Reads one partition of a Fetch response, and returns its index and its batches.
pub(crate) fn next_partition<'a>(
    response: &mut Reader<'a>,
    topic: &str,
) -> Result<(usize, &'a [u8])> {
    let (index, code) = (response.size()?, response.i16()?);
    if code != 0 {
        return Err(format!("fetching {topic}/{index}: error code {code}").into());
    }
    // The high watermark and the last stable offset.
    response.take(16)?;
    // No load aborts a transaction.
    if response.size()? > 0 {
        return Err(format!("{topic}/{index} has an aborted transaction").into());
    }
    let length = response.size()?;
    Ok((index, response.take(length)?))
}
