//! The writer of one partition. It keeps up to five requests in flight, and after any failure
//! resends all unacknowledged batches in order.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{ProduceRequest, ProduceResponse};
use rivven_core_types::{Compression, RecordBatch, Unpoisoned};
use rivven_kafka_client::requests::{self, PRODUCE_VERSION};
use rivven_kafka_client::{Connection, Outbox, Record};
use tokio::sync::mpsc;

use super::client::KafkaClient;
use super::connection::connect;
use super::error::{ClientError, describe};
use super::producer::ProducerOptions;
use crate::failure::{Doing, Failure};
use crate::wait;

/// Requests in flight per partition: as many as a broker remembers of a producer.
const MAX_IN_FLIGHT: usize = 5;
/// Time-out in produce requests.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The backoff after the first failure. It doubles up to the maximum, which is short because it
/// adds to the measured failover times.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_millis(50);
/// The code of a batch that is in the log already.
const DUPLICATE_SEQUENCE_NUMBER: i16 = 46;

/// An acknowledged record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ack {
    /// Its index in the input.
    pub number: usize,
    /// Its partition.
    pub partition: u32,
    /// Its offset; `None` if the broker only reported a duplicate.
    pub offset: Option<i64>,
    /// The broker that acknowledged it.
    pub broker: i32,
    /// When it was queued.
    pub queued: Instant,
    /// When the acknowledgement arrived.
    pub at: Instant,
}

/// The acknowledgements and in-flight requests of a producer's writers.
#[derive(Debug, Default)]
pub struct Progress(Mutex<ProgressState>);

#[derive(Debug, Default)]
struct ProgressState {
    acks: Vec<Ack>,
    /// By partition: the broker, and the number of requests in flight to it.
    in_flight: BTreeMap<u32, (i32, usize)>,
    errors_by_reason: BTreeMap<String, usize>,
}

impl Progress {
    fn lock(&self) -> MutexGuard<'_, ProgressState> {
        self.0.lock().unpoisoned()
    }

    /// How many records are acknowledged.
    pub fn acked(&self) -> usize {
        self.lock().acks.len()
    }

    /// Every acknowledgement, in the order of arrival.
    pub fn acks(&self) -> Vec<Ack> {
        self.lock().acks.clone()
    }

    /// The acknowledgements that arrived since this was called last; they are not kept.
    pub fn take_acks(&self) -> Vec<Ack> {
        std::mem::take(&mut self.lock().acks)
    }

    /// The number of requests in flight to `broker`, or to any broker.
    pub fn in_flight(&self, broker: Option<i32>) -> usize {
        let state = self.lock();
        let to = state
            .in_flight
            .values()
            .filter(|(to, _)| broker.is_none_or(|b| b == *to));
        to.map(|(_, count)| count).sum()
    }

    /// The first acknowledgement in a partition after `since` that came from a broker other than `not`.
    pub fn first_ack_after(&self, partition: u32, since: Instant, not: i32) -> Option<Ack> {
        let state = self.lock();
        let mut acks = state.acks.iter();
        acks.find(|ack| ack.partition == partition && ack.at > since && ack.broker != not)
            .copied()
    }

    /// Why requests had to be repeated, and how often.
    pub fn errors_by_reason(&self) -> BTreeMap<String, usize> {
        self.lock().errors_by_reason.clone()
    }

    /// The highest acknowledged offset of each partition.
    pub fn highest_offsets(&self) -> BTreeMap<u32, i64> {
        let mut highest = BTreeMap::new();
        for ack in &self.lock().acks {
            if let Some(offset) = ack.offset {
                let known = highest.entry(ack.partition).or_insert(offset);
                *known = offset.max(*known);
            }
        }
        highest
    }
}

/// The number of a record, and when it was queued.
type Tag = (usize, Instant);
/// A record that waits to be sent.
pub(super) type Queued = (Tag, Record);

/// The settings of a writer.
#[derive(Debug)]
pub(super) struct WriterOptions {
    pub(super) client: KafkaClient,
    pub(super) topic: String,
    pub(super) partition: u32,
    pub(super) producer: (i64, i16),
    pub(super) behaviour: ProducerOptions,
}

/// A connection to the leader, and the requests in flight on it.
struct Session {
    broker: i32,
    connection: Connection,
    /// How many of the oldest batches were sent on this connection.
    sent: usize,
}

/// Writes to one partition.
#[derive(Debug)]
pub(super) struct Writer {
    options: WriterOptions,
    queue: mpsc::Receiver<Queued>,
    progress: Arc<Progress>,
    outbox: Outbox<Tag>,
    /// Until when the next batch waits for more records.
    linger_until: Option<tokio::time::Instant>,
    is_closed: bool,
    last_success: Instant,
}

impl Writer {
    pub(super) fn new(
        options: WriterOptions,
        queue: mpsc::Receiver<Queued>,
        progress: Arc<Progress>,
    ) -> Self {
        Self {
            outbox: Outbox::new(options.producer),
            options,
            queue,
            progress,
            linger_until: None,
            is_closed: false,
            last_success: Instant::now(),
        }
    }

    /// Runs until the queue is closed and everything is acknowledged.
    pub(super) async fn run(mut self) -> Result<(), Failure> {
        let mut pause = FIRST_PAUSE;
        loop {
            if self.outbox.batch(0).is_none() {
                self.collect().await?;
                self.last_success = Instant::now();
            }
            if self.outbox.batch(0).is_none() {
                return Ok(());
            }
            let started = self.last_success;
            let error = match self.write().await {
                Ok(()) => return Ok(()),
                Err(error) => error,
            };
            self.progress
                .lock()
                .in_flight
                .remove(&self.options.partition);
            let without_success = self.last_success.elapsed();
            let give_up = without_success > self.options.behaviour.give_up_after;
            if give_up || !error.is_retriable() {
                let text = format!(
                    "{}-{}: {error}; nothing was acknowledged for {:.1} s",
                    self.options.topic,
                    self.options.partition,
                    without_success.as_secs_f32()
                );
                return Err(Failure::new(text));
            }
            let reason = match &error {
                ClientError::Rejected { code, .. } => describe(*code),
                ClientError::Connection(_) | ClientError::Malformed(_) => {
                    "connection lost".to_owned()
                }
            };
            *self
                .progress
                .lock()
                .errors_by_reason
                .entry(reason)
                .or_default() += 1;
            if self.last_success > started {
                pause = FIRST_PAUSE;
            }
            wait::pause(pause).await;
            pause = LONGEST_PAUSE.min(pause * 2);
        }
    }

    /// Waits for records and makes batches of them; makes none if the queue is closed and empty. Can
    /// be cancelled at any time.
    async fn collect(&mut self) -> Result<(), Failure> {
        let behaviour = &self.options.behaviour;
        while !self.is_closed && self.outbox.unsealed() < behaviour.max_batch_records {
            let next = match self.linger_until {
                None => Ok(self.queue.recv().await),
                Some(until) => tokio::time::timeout_at(until, self.queue.recv()).await,
            };
            match next {
                Ok(Some((tag, record))) => {
                    self.outbox.push(tag, record);
                    let until = tokio::time::Instant::now() + behaviour.linger;
                    self.linger_until.get_or_insert(until);
                }
                Ok(None) => self.is_closed = true,
                Err(_) => break,
            }
        }
        self.linger_until = None;
        while self.outbox.unsealed() > 0 {
            let sealed = self.outbox.seal(Compression::None, |_, _| None);
            sealed.doing(|| "a batch".to_owned())?;
        }
        Ok(())
    }

    /// Sends and receives on one connection until everything is done or something fails.
    async fn write(&mut self) -> Result<(), ClientError> {
        let (topic, partition) = (self.options.topic.clone(), self.options.partition);
        let (broker, address) = self.options.client.leader(&topic, partition).await?;
        let mut session = Session {
            broker,
            connection: connect(address).await?,
            sent: 0,
        };
        loop {
            while session.sent < MAX_IN_FLIGHT
                && let Some(batch) = self.outbox.batch(session.sent)
            {
                let batches = vec![(partition.cast_signed(), batch.clone())];
                let request = requests::produce(&topic, batches, REQUEST_TIMEOUT);
                session.connection.send(PRODUCE_VERSION, &request).await?;
                session.sent += 1;
                self.count_in_flight(&session);
            }
            if session.sent == 0 && self.is_closed {
                return Ok(());
            }
            let has_capacity = session.sent < MAX_IN_FLIGHT && !self.is_closed;
            tokio::select! {
                response = session.connection.receive::<ProduceRequest>(PRODUCE_VERSION),
                    if session.sent > 0 => self.acknowledge(&mut session, response?)?,
                collected = self.collect(), if has_capacity => {
                    collected.map_err(ClientError::malformed)?;
                }
            }
        }
    }

    fn count_in_flight(&self, session: &Session) {
        let counted = (session.broker, session.sent);
        self.progress
            .lock()
            .in_flight
            .insert(self.options.partition, counted);
    }

    fn acknowledge(
        &mut self,
        session: &mut Session,
        response: ProduceResponse,
    ) -> Result<(), ClientError> {
        session.sent -= 1;
        self.count_in_flight(session);
        let response = only_partition(response)?;
        let is_duplicate = response.error_code == DUPLICATE_SEQUENCE_NUMBER;
        if !is_duplicate {
            ClientError::check(response.error_code, || {
                format!("produce to {}", session.broker)
            })?;
        }
        let at = Instant::now();
        self.last_success = at;
        let first = (!is_duplicate && response.base_offset >= 0).then_some(response.base_offset);
        let acks =
            self.outbox
                .acknowledge()
                .into_iter()
                .zip(0i64..)
                .map(|((number, queued), place)| Ack {
                    number,
                    partition: self.options.partition,
                    offset: first.map(|first| first + place),
                    broker: session.broker,
                    queued,
                    at,
                });
        self.progress.lock().acks.extend(acks);
        Ok(())
    }
}

impl KafkaClient {
    /// Sends a batch to each broker in turn until one acknowledges it with `acks=all`, and returns
    /// its base offset. The batch must be idempotent.
    pub async fn produce_batch(
        &self,
        topic: &str,
        partition: u32,
        batch: &RecordBatch,
        limit: Duration,
    ) -> Result<i64, Failure> {
        let what = format!("producing to {topic}-{partition}");
        let batches = vec![(partition.cast_signed(), batch.bytes().clone())];
        let request = requests::produce(topic, batches, REQUEST_TIMEOUT);
        let started = Instant::now();
        // With `retry`, the compiler cannot prove that this future is `Send`.
        loop {
            match self.ask(&request, PRODUCE_VERSION, base_offset).await {
                Err(error) if error.is_retriable() && started.elapsed() < limit => {
                    wait::pause(LONGEST_PAUSE).await;
                }
                outcome => return outcome.doing(|| what),
            }
        }
    }
}

pub(super) fn base_offset(response: ProduceResponse) -> Result<i64, ClientError> {
    let response = only_partition(response)?;
    ClientError::check(response.error_code, || "produce".to_owned())?;
    Ok(response.base_offset)
}

fn only_partition(response: ProduceResponse) -> Result<PartitionProduceResponse, ClientError> {
    let topic = response.responses.into_iter().next();
    let partition = topic.and_then(|topic| topic.partition_responses.into_iter().next());
    partition.ok_or_else(|| ClientError::malformed("no partition"))
}
