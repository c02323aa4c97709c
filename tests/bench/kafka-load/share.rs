//! Members of a share group that fetch from one partition and accept all that they get.

use std::ops::Range;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use crate::cluster::{Cluster, KeyType, retry};
use crate::connection::Connection;
use crate::tally::Tally;
use crate::wire::{Api, Reader, Writer};
use crate::{Result, join, pause};

const INCREMENTAL_ALTER_CONFIGS: Api = (44, 0);
const HEARTBEAT: Api = (76, 1);
const SHARE_FETCH: Api = (78, 2);
const SHARE_ACKNOWLEDGE: Api = (79, 2);
const GROUP_RESOURCE: i8 = 32;
const ACCEPT: i8 = 1;
/// The defaults of Kafka's Java consumer.
const MAX_WAIT_MS: i32 = 500;
const MAX_BYTES: i32 = 50 << 20;
/// The members send no heartbeat during the load, and a session lasts 45 s.
const MAX_TIME: Duration = Duration::from_secs(30);
/// The time for the group's config to reach all brokers.
const CONFIG_DELAY: Duration = Duration::from_millis(500);

pub(crate) struct Load<'a> {
    pub(crate) topic: &'a str,
    pub(crate) members: usize,
    pub(crate) fetch_records: usize,
    pub(crate) is_strict: bool,
    /// Records per second of all members together.
    pub(crate) rate: Option<f64>,
    pub(crate) time: Duration,
}

struct Member {
    connection: Connection,
    /// The group id and the member id, as each request starts.
    ids: Vec<u8>,
    topic: Vec<u8>,
    epoch: i32,
    /// With the latencies of the acknowledgements.
    tally: Tally,
    accepted: Vec<Range<i64>>,
    bytes: usize,
}

impl Load<'_> {
    /// Reads the topic from its start in a new group. Fails if a record is skipped or accepted twice.
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<String> {
        if self.time > MAX_TIME {
            return Err(format!("share runs for at most {MAX_TIME:?}").into());
        }
        let members = self.join(cluster)?;
        let first = members[0].accepted.last().map_or(0, |range| range.end);
        let left = AtomicI64::new(cluster.end_offsets(self.topic)?[0] - first);
        println!("reading");
        let started = Instant::now();
        let work = |mut member: Member| {
            while started.elapsed() < self.time && left.load(Ordering::Relaxed) > 0 {
                let (ranges, sent) = (member.fetch(self, self.fetch_records)?, Instant::now());
                if let records @ 1.. = ranges.iter().map(|r| r.end - r.start).sum::<i64>() {
                    member.accept(ranges)?;
                    member.tally.add_latency(sent.elapsed());
                    member.tally.records += records.unsigned_abs();
                    member.tally.elapsed = started.elapsed();
                    left.fetch_sub(records, Ordering::Relaxed);
                }
                if let Some(rate) = self.rate {
                    let due = member.tally.records as f64 * self.members as f64 / rate;
                    pause(Duration::try_from_secs_f64(due)?.saturating_sub(started.elapsed()));
                }
            }
            Ok(member)
        };
        let members = std::thread::scope(|scope| {
            join(
                members
                    .into_iter()
                    .map(|m| scope.spawn(move || work(m)))
                    .collect(),
            )
        })?;
        let mut accepted: Vec<_> = members.iter().flat_map(|m| &m.accepted).collect();
        accepted.sort_by_key(|range| range.start);
        let end = accepted
            .iter()
            .try_fold(0, |at, range| (at == range.start).then_some(range.end));
        end.filter(|end| *end > 0)
            .ok_or("records were skipped or accepted twice")?;
        let fewest = members.iter().map(|m| m.tally.records).min().unwrap_or(0);
        let bytes: usize = members.iter().map(|m| m.bytes).sum();
        let all: Tally = members.into_iter().map(|m| m.tally).collect();
        Ok(format!(
            r#"{{"accepted":{all},"fewest":{fewest},"bytes":{bytes}}}"#
        ))
    }

    fn join(&self, cluster: &Cluster) -> Result<Vec<Member>> {
        let group = format!("{}-{}", self.topic, std::process::id());
        let mut coordinator = cluster
            .connector
            .open(cluster.coordinator(KeyType::Group, &group)?)?;
        let mut response = coordinator.call(INCREMENTAL_ALTER_CONFIGS, |out| {
            out.size(1).i8(GROUP_RESOURCE).string(&group).size(1);
            out.string("share.auto.offset.reset")
                .i8(0)
                .string("earliest")
                .i8(0);
        })?;
        response.take(8)?;
        (response.i16()? == 0)
            .then_some(())
            .ok_or("the group's config is refused")?;
        pause(CONFIG_DELAY);
        let (leader, mut topic, mut members) =
            (cluster.leaders(self.topic)?[0], Vec::new(), Vec::new());
        for number in 0..self.members {
            let mut ids = Vec::new();
            Writer(&mut ids)
                .no_tags()
                .compact_string(&group)
                .compact_string(&format!("{number:021}A"));
            // The first member waits for its assignment, which has the topic's id.
            retry(|| {
                let mut response = coordinator.call(HEARTBEAT, |out| {
                    out.raw(&ids)
                        .i32(0)
                        .i8(0)
                        .compact_size(1)
                        .compact_string(self.topic)
                        .no_tags();
                })?;
                begin(&mut response)?;
                response.compact_string()?;
                if response.take(9)?[8] == 1 && response.compact_size()? > 0 {
                    topic = response.take(16)?.to_vec();
                }
                Ok(topic
                    .first()
                    .map(drop)
                    .ok_or("the member has no assignment")?)
            })?;
            members.push(Member {
                connection: cluster.connector.open(leader)?,
                ids,
                topic: topic.clone(),
                epoch: 0,
                tally: Tally::default(),
                accepted: Vec::new(),
                bytes: 0,
            });
        }
        // The leader loads the group's state before the load starts.
        retry(|| {
            let ranges = members[0].fetch(self, 1)?;
            ranges.first().ok_or("no record is delivered")?;
            members[0].accept(ranges)
        })?;
        Ok(members)
    }
}

impl Member {
    fn fetch(&mut self, load: &Load<'_>, records: usize) -> Result<Vec<Range<i64>>> {
        let mut response = self.connection.call(SHARE_FETCH, |out| {
            out.raw(&self.ids)
                .i32(self.epoch)
                .i32(MAX_WAIT_MS)
                .i32(1)
                .i32(MAX_BYTES);
            out.size(records).size(records).i8(load.is_strict.into());
            acknowledgements(out, &self.topic, &[]);
            out.compact_size(0).no_tags();
        })?;
        self.epoch += 1;
        let mut ranges = Vec::new();
        if partition(&mut response)? {
            check(&mut response)?;
            response.take(8)?;
            response.skip_tags()?;
            let bytes = response.compact_size()?;
            self.bytes += response.take(bytes)?.len();
            for _ in 0..response.compact_size()? {
                ranges.push(response.i64()?..response.i64()? + 1);
                response.i16()?;
                response.skip_tags()?;
            }
        }
        Ok(ranges)
    }

    fn accept(&mut self, ranges: Vec<Range<i64>>) -> Result<()> {
        let mut response = self.connection.call(SHARE_ACKNOWLEDGE, |out| {
            acknowledgements(out.raw(&self.ids).i32(self.epoch), &self.topic, &ranges);
            out.no_tags();
        })?;
        self.epoch += 1;
        self.accepted.extend(ranges);
        Ok(partition(&mut response)?
            .then_some(())
            .ok_or("an acknowledgement has no result")?)
    }
}

/// Writes the flag for renewals, and the topic with its partition 0.
fn acknowledgements(out: &mut Writer<'_>, topic: &[u8], ranges: &[Range<i64>]) {
    out.i8(0)
        .compact_size(1)
        .raw(topic)
        .compact_size(1)
        .i32(0)
        .compact_size(ranges.len());
    for range in ranges {
        out.i64(range.start)
            .i64(range.end - 1)
            .compact_size(1)
            .i8(ACCEPT)
            .no_tags();
    }
    out.no_tags().no_tags();
}

/// Reads an error code and its message.
fn check(response: &mut Reader<'_>) -> Result<()> {
    match (response.i16()?, response.compact_string()?) {
        (0, _) => Ok(()),
        (code, message) => Err(format!("error code {code}: {message}").into()),
    }
}

/// Reads a response up to its error.
fn begin(response: &mut Reader<'_>) -> Result<()> {
    response.skip_tags()?;
    response.i32()?;
    check(response)
}

/// Reads a response up to the error of its partition, and returns whether it has a partition.
fn partition(response: &mut Reader<'_>) -> Result<bool> {
    begin(response)?;
    response.i32()?;
    if response.compact_size()? == 0 {
        return Ok(false);
    }
    // The topic's id, the number of partitions, and the index.
    response.take(16 + 1 + 4)?;
    check(response).map(|()| true)
}
