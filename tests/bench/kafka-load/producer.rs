//! A producer with `acks=all` on one thread.
//!
//! Like Kafka's own producer, it has one connection per leader, and a request carries one batch for
//! each partition that has writes waiting. A write's latency starts when the write is due, so it
//! includes any time in the client's queue.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use mio::{Events, Poll, Token, Waker};

use crate::cluster::{BACKOFF, Cluster};
use crate::connection::Connection;
use crate::tally::{Progress, Tally};
use crate::wire::{self, PRODUCE};
use crate::{PATIENCE, Result, TIMEOUT_MS, join, pause};

/// Paced records become due in steps of this length.
const TICK: Duration = Duration::from_millis(1);
/// A request takes no further batch once it has this size.
const FULL_REQUEST_BYTES: usize = 1 << 20;
const MAX_UNACKNOWLEDGED_WRITES: u64 = 10_000_000;
/// UNKNOWN_TOPIC_OR_PARTITION, LEADER_NOT_AVAILABLE, NOT_LEADER_OR_FOLLOWER, REQUEST_TIMED_OUT and
/// the two NOT_ENOUGH_REPLICAS.
const RETRIABLE: [i16; 6] = [3, 5, 6, 7, 19, 20];

/// When writes are due.
#[derive(Clone, Copy)]
pub(crate) enum Pace {
    /// Each partition has this many full batches unacknowledged.
    Closed(usize),
    /// This many records per second go to the partitions in turn.
    Rate(u64),
    /// One batch for each partition of an empty topic, due before the leaders are known.
    First,
}

/// When a record is due, counted from the start of a load with [`Pace::Rate`].
pub(crate) fn due_after(record: u64, rate: u64) -> Result<Duration> {
    Ok(TICK * u32::try_from(record * 1000 / rate)?)
}

#[derive(Clone, Copy)]
pub(crate) struct Plan<'a> {
    pub(crate) topic: &'a str,
    pub(crate) pace: Pace,
    pub(crate) value_bytes: usize,
    pub(crate) batch_records: usize,
    /// Requests in flight per connection.
    pub(crate) in_flight: usize,
    pub(crate) batches_per_request: usize,
    /// No more writes become due after this time, or after this many records.
    pub(crate) time: Duration,
    pub(crate) max_records: u64,
    /// Expects the only leader to fail, and ends when another broker has acknowledged a write.
    pub(crate) failover: bool,
    /// Retries the writes that a former leader refuses.
    pub(crate) leaders_move: bool,
}

/// Writes until the plan ends or `stop` is set, and checks the result against the end offsets.
pub(crate) fn produce(cluster: &Cluster, plan: &Plan<'_>, stop: &AtomicBool) -> Result<Tally> {
    produce_and_tell(cluster, plan, stop, |_| ())
}

/// As [`produce`], and calls `connected` with the time at which the first write is due.
pub(crate) fn produce_and_tell(
    cluster: &Cluster,
    plan: &Plan<'_>,
    stop: &AtomicBool,
    connected: impl FnOnce(Instant),
) -> Result<Tally> {
    let called = Instant::now();
    let leaders = cluster.leaders(plan.topic)?;
    let before = match plan.pace {
        Pace::First => vec![0; leaders.len()],
        Pace::Closed(_) | Pace::Rate(_) => cluster.end_offsets(plan.topic)?,
    };
    let progress = Progress::default();
    let producer = Producer::new(cluster, plan, &leaders, &progress)?;
    let started = match plan.pace {
        Pace::First => called,
        Pace::Closed(_) | Pace::Rate(_) => Instant::now(),
    };
    connected(started);
    verify(
        cluster,
        plan.topic,
        &before,
        vec![producer.write(started, stop)?],
    )
}

/// As [`produce`], with several producers that each follow the plan on their own connections.
pub(crate) fn produce_together(
    cluster: &Cluster,
    plan: &Plan<'_>,
    producers: usize,
    stop: &AtomicBool,
) -> Result<Tally> {
    let leaders = cluster.leaders(plan.topic)?;
    let before = cluster.end_offsets(plan.topic)?;
    let (progress, started) = (Progress::default(), OnceLock::new());
    let write = || {
        let producer = Producer::new(cluster, plan, &leaders, &progress)?;
        producer.write(*started.get_or_init(Instant::now), stop)
    };
    let written =
        std::thread::scope(|scope| join((0..producers).map(|_| scope.spawn(write)).collect()))?;
    verify(cluster, plan.topic, &before, written)
}

/// What one producer has written.
struct Written {
    partitions: Vec<Partition>,
    has_retried: bool,
    tally: Tally,
}

/// Checks that each partition grew by its acknowledged records. Retries may have added more.
fn verify(cluster: &Cluster, topic: &str, before: &[i64], written: Vec<Written>) -> Result<Tally> {
    let ends = cluster.end_offsets(topic)?;
    if written
        .iter()
        .any(|each| each.partitions.len() != ends.len())
    {
        return Err(format!("{topic} now has {} partitions", ends.len()).into());
    }
    let has_retried = written.iter().any(|each| each.has_retried);
    for (index, end) in ends.into_iter().enumerate() {
        let shares = || written.iter().map(|each| &each.partitions[index]);
        let acknowledged: i64 = shares().map(|share| share.acknowledged).sum();
        let grown = end - before[index];
        let is_right = grown == acknowledged || (has_retried && grown > acknowledged);
        if !is_right || shares().any(|share| end < share.acknowledged_end) {
            return Err(format!(
                "{topic}/{index} grew by {grown} records, but {acknowledged} were acknowledged"
            )
            .into());
        }
    }
    Ok(written.into_iter().map(|each| each.tally).collect())
}

struct Partition {
    /// An index into the brokers. `None` from an error until the next metadata.
    leader: Option<usize>,
    /// When the unsent writes were due. A write is a record if paced, and otherwise a batch.
    waiting: VecDeque<Instant>,
    /// Whether it is in the queue of a broker.
    is_queued: bool,
    acknowledged: i64,
    acknowledged_end: i64,
}

/// The writes of a request, by partition.
type Request = BTreeMap<usize, Vec<Instant>>;

struct Broker {
    address: SocketAddr,
    connection: Option<Connection>,
    /// The partitions with writes waiting.
    queue: VecDeque<usize>,
    in_flight: VecDeque<Request>,
}

struct Producer<'a> {
    cluster: &'a Cluster,
    plan: &'a Plan<'a>,
    progress: &'a Progress,
    poll: Poll,
    partitions: Vec<Partition>,
    brokers: Vec<Broker>,
    /// Encoded batches by their number of records.
    batches: BTreeMap<usize, Vec<u8>>,
    records_per_write: usize,
    writes: u64,
    unacknowledged: u64,
    is_open: bool,
    refresh_at: Option<Instant>,
    last_acknowledgement: Option<Instant>,
    /// The brokers that have acknowledged a write.
    acknowledgers: BTreeSet<usize>,
    has_retried: bool,
    tally: Tally,
}

impl<'a> Producer<'a> {
    fn new(
        cluster: &'a Cluster,
        plan: &'a Plan<'a>,
        leaders: &[SocketAddr],
        progress: &'a Progress,
    ) -> Result<Self> {
        let mut producer = Self {
            cluster,
            plan,
            progress,
            poll: Poll::new()?,
            partitions: Vec::new(),
            brokers: Vec::new(),
            batches: BTreeMap::new(),
            records_per_write: match plan.pace {
                Pace::Rate(_) => 1,
                Pace::Closed(_) | Pace::First => plan.batch_records,
            },
            writes: 0,
            unacknowledged: 0,
            is_open: !matches!(plan.pace, Pace::First),
            refresh_at: None,
            last_acknowledgement: None,
            acknowledgers: BTreeSet::new(),
            has_retried: false,
            tally: Tally::default(),
        };
        for leader in leaders {
            let leader = Some(producer.connect(*leader)?);
            producer.partitions.push(Partition {
                leader,
                waiting: VecDeque::new(),
                is_queued: false,
                acknowledged: 0,
                acknowledged_end: 0,
            });
        }
        Ok(producer)
    }

    /// The index of the broker at `address`, which is then connected.
    fn connect(&mut self, address: SocketAddr) -> Result<usize> {
        let known = self.brokers.iter().position(|b| b.address == address);
        let index = known.unwrap_or(self.brokers.len());
        if known.is_none() {
            self.brokers.push(Broker {
                address,
                connection: None,
                queue: VecDeque::new(),
                in_flight: VecDeque::new(),
            });
        }
        if self.brokers[index].connection.is_none() {
            let connection = self.cluster.connector.open(address)?;
            connection.register(self.poll.registry(), Token(index))?;
            self.brokers[index].connection = Some(connection);
        }
        Ok(index)
    }

    fn write(mut self, started: Instant, stop: &AtomicBool) -> Result<Written> {
        // The timeout of a poll is too coarse for pacing.
        let waker = Waker::new(self.poll.registry(), Token(usize::MAX))?;
        let has_ended = AtomicBool::new(false);
        std::thread::scope(|scope| {
            if matches!(self.plan.pace, Pace::Rate(_)) {
                scope.spawn(|| {
                    let mut next = started;
                    while !has_ended.load(Ordering::Relaxed) && waker.wake().is_ok() {
                        next += TICK;
                        pause(next.saturating_duration_since(Instant::now()));
                    }
                });
            }
            let outcome = self.run(started, stop);
            has_ended.store(true, Ordering::Relaxed);
            outcome
        })?;
        if self.plan.failover && self.acknowledgers.len() < 2 {
            return Err(format!("the leader of {} did not change", self.plan.topic).into());
        }
        Ok(Written {
            partitions: self.partitions,
            has_retried: self.has_retried,
            tally: self.tally,
        })
    }

    fn run(&mut self, started: Instant, stop: &AtomicBool) -> Result<()> {
        let depth = match self.plan.pace {
            Pace::Closed(depth) => depth,
            Pace::First => 1,
            Pace::Rate(_) => 0,
        };
        for write in 0..depth * self.partitions.len() {
            self.add_write(write % self.partitions.len(), started);
        }
        let mut events = Events::with_capacity(16);
        while self.is_open || self.unacknowledged > 0 {
            let now = Instant::now();
            if now - self.last_acknowledgement.unwrap_or(started) > PATIENCE {
                return Err(format!("no write was acknowledged for {PATIENCE:?}").into());
            }
            self.add_paced_writes(started, now)?;
            self.is_open &= now - started < self.plan.time
                && self.writes * (self.records_per_write as u64) < self.plan.max_records
                && !(self.plan.failover && self.acknowledgers.len() > 1)
                && !stop.load(Ordering::Relaxed);
            if self.refresh_at.take_if(|at| *at <= now).is_some() {
                self.refresh();
            }
            for broker in 0..self.brokers.len() {
                self.send(broker).or_else(|e| self.disconnect(broker, e))?;
            }
            match self.poll.poll(&mut events, Some(BACKOFF)) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                polled => polled?,
            }
            for Token(broker) in events.iter().map(mio::event::Event::token) {
                if broker < self.brokers.len() {
                    self.receive(broker)
                        .or_else(|e| self.disconnect(broker, e))?;
                }
            }
        }
        self.tally.elapsed = self.last_acknowledgement.ok_or("nothing was written")? - started;
        Ok(())
    }

    fn add_paced_writes(&mut self, started: Instant, now: Instant) -> Result<()> {
        let (Pace::Rate(rate), true) = (self.plan.pace, self.is_open) else {
            return Ok(());
        };
        loop {
            let due = due_after(self.writes, rate)?;
            if started + due > now || due >= self.plan.time {
                return Ok(());
            }
            if self.unacknowledged >= MAX_UNACKNOWLEDGED_WRITES {
                return Err(format!("{} writes are waiting", self.unacknowledged).into());
            }
            let partition = usize::try_from(self.writes)? % self.partitions.len();
            self.add_write(partition, started + due);
        }
    }

    fn add_write(&mut self, partition: usize, due: Instant) {
        self.writes += 1;
        self.unacknowledged += 1;
        self.partitions[partition].waiting.push_back(due);
        self.enqueue(partition);
    }

    fn enqueue(&mut self, index: usize) {
        let partition = &mut self.partitions[index];
        if let Some(leader) = partition.leader
            && !partition.is_queued
            && !partition.waiting.is_empty()
        {
            partition.is_queued = true;
            self.brokers[leader].queue.push_back(index);
        }
    }

    /// Sends as many requests as the broker's window allows.
    fn send(&mut self, index: usize) -> Result<()> {
        while self.brokers[index].in_flight.len() < self.plan.in_flight
            && !self.brokers[index].queue.is_empty()
        {
            let request = self.next_request(index)?;
            let broker = &mut self.brokers[index];
            if let (Some(connection), false) = (&mut broker.connection, request.is_empty()) {
                connection.push(PRODUCE, |out| {
                    // No transactional id, and acks=all.
                    out.i16(-1).i16(-1).i32(TIMEOUT_MS);
                    out.size(1).string(self.plan.topic).size(request.len());
                    for (partition, writes) in &request {
                        let batch = &self.batches[&(writes.len() * self.records_per_write)];
                        out.size(*partition).size(batch.len()).raw(batch);
                    }
                });
                broker.in_flight.push_back(request);
            }
        }
        let connection = self.brokers[index].connection.as_mut();
        connection.map_or(Ok(()), Connection::flush)
    }

    fn next_request(&mut self, broker: usize) -> Result<Request> {
        let (mut request, mut bytes) = (Request::new(), 0);
        let mut taken = Vec::new();
        while request.len() < self.plan.batches_per_request
            && bytes < FULL_REQUEST_BYTES
            && let Some(index) = self.brokers[broker].queue.pop_front()
        {
            taken.push(index);
            let partition = &mut self.partitions[index];
            partition.is_queued = false;
            if partition.leader == Some(broker) {
                let most = self.plan.batch_records / self.records_per_write;
                let writes = partition.waiting.len().min(most);
                let records = writes * self.records_per_write;
                if let Entry::Vacant(entry) = self.batches.entry(records) {
                    entry.insert(wire::batch(records, self.plan.value_bytes)?);
                }
                bytes += self.batches[&records].len();
                request.insert(index, partition.waiting.drain(..writes).collect());
            }
        }
        for partition in taken {
            self.enqueue(partition);
        }
        Ok(request)
    }

    /// Handles every response that has arrived.
    fn receive(&mut self, broker: usize) -> Result<()> {
        let mut results = Vec::new();
        while let Some(connection) = &mut self.brokers[broker].connection
            && let Some(mut response) = connection.receive()?
        {
            let now = Instant::now();
            response.only_topic()?;
            for _ in 0..response.size()? {
                results.push((response.size()?, response.i16()?, response.i64()?));
                // The append time and the log start offset.
                response.take(16)?;
            }
            let request = self.brokers[broker].in_flight.pop_front();
            let mut request = request.ok_or("a response without a request")?;
            for (partition, code, offset) in results.drain(..) {
                let writes = request.remove(&partition).ok_or("an unknown partition")?;
                if code == 0 {
                    self.acknowledgers.insert(broker);
                    self.acknowledge(partition, &writes, offset, now)?;
                } else if RETRIABLE.contains(&code) && (self.plan.leaders_move || self.may_retry())
                {
                    self.retry(partition, writes);
                } else {
                    let topic = self.plan.topic;
                    return Err(format!("writing {topic}/{partition}: error code {code}").into());
                }
            }
            if !request.is_empty() {
                return Err("a response lacks a partition".into());
            }
        }
        Ok(())
    }

    fn acknowledge(
        &mut self,
        index: usize,
        writes: &[Instant],
        offset: i64,
        now: Instant,
    ) -> Result<()> {
        let records = writes.len() * self.records_per_write;
        let partition = &mut self.partitions[index];
        partition.acknowledged += i64::try_from(records)?;
        let end = offset + i64::try_from(records)?;
        // A later write at an acknowledged offset has replaced an acknowledged record.
        if offset < std::mem::replace(&mut partition.acknowledged_end, end) {
            return Err(format!("partition {index} acknowledged offset {offset} twice").into());
        }
        self.tally.records += records as u64;
        self.unacknowledged -= writes.len() as u64;
        for due in writes {
            self.tally.add_latency(now - *due);
        }
        self.tally.add_answer(self.progress, now);
        if self.last_acknowledgement.replace(now).is_none() && self.plan.failover {
            println!("writing");
        }
        if self.is_open && matches!(self.plan.pace, Pace::Closed(_)) {
            self.add_write(index, now);
        }
        Ok(())
    }

    /// In any other load, a change of leader spoils the figures.
    const fn may_retry(&self) -> bool {
        self.plan.failover || matches!(self.plan.pace, Pace::First)
    }

    fn retry(&mut self, index: usize, writes: Vec<Instant>) {
        self.has_retried = true;
        let partition = &mut self.partitions[index];
        partition.leader = None;
        for due in writes.into_iter().rev() {
            partition.waiting.push_front(due);
        }
        self.refresh_at
            .get_or_insert_with(|| Instant::now() + BACKOFF);
    }

    /// Drops a broken connection if the broker is the one that was to fail. Otherwise fails.
    fn disconnect(&mut self, broker: usize, error: crate::Error) -> Result<()> {
        if !self.plan.failover || broker != 0 {
            return Err(format!("{}: {error}", self.brokers[broker].address).into());
        }
        self.brokers[broker].connection = None;
        while let Some(request) = self.brokers[broker].in_flight.pop_back() {
            for (partition, writes) in request {
                self.retry(partition, writes);
            }
        }
        for partition in 0..self.partitions.len() {
            if self.partitions[partition].leader == Some(broker) {
                self.retry(partition, Vec::new());
            }
        }
        Ok(())
    }

    /// Looks for the missing leaders, and plans another attempt if one is still missing.
    fn refresh(&mut self) {
        let placements = self.cluster.describe(self.plan.topic).unwrap_or_default();
        for index in 0..self.partitions.len() {
            if self.partitions[index].leader.is_none() {
                let address = placements.get(index).and_then(|p| p.leader);
                self.partitions[index].leader = address.and_then(|a| self.connect(a).ok());
                self.enqueue(index);
            }
        }
        if self.partitions.iter().any(|p| p.leader.is_none()) {
            self.refresh_at = Some(Instant::now() + BACKOFF);
        }
    }
}
