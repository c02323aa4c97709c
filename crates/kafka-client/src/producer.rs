//! An idempotent producer with `acks=all`. A partition has one batch in flight.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use rivven_auth::Operation;
use rivven_core_types::{Address, Compression, Gather as _, partition_for_key};

use crate::client::Client;
use crate::error::{ClientError, Result, is_retriable, reason};
use crate::outbox::{Compress, Outbox};
use crate::record::Record;
use crate::requests::{self, INIT_PRODUCER_ID_VERSION, PRODUCE_VERSION};
use crate::rights::Resource;
use crate::route::{NO_LEADER, Route, pause};

/// How long a leader may wait for its followers before the batch is sent again.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Metadata of this age is fetched again, so that new partitions get their keys.
const METADATA_MAX_AGE: Duration = Duration::from_secs(30);

/// Learns of each acknowledged batch: its partition and its offsets.
type Stored<'a> = dyn FnMut(i32, RangeInclusive<i64>) + 'a;

#[derive(Debug)]
struct Queue {
    outbox: Outbox<u64>,
    failing_since: Option<Instant>,
}

/// Writes to one topic. The caller gives each record a number.
#[derive(Debug)]
pub struct Producer {
    client: Client,
    route: Route,
    refreshed: Instant,
    id: (i64, i16),
    codec: (Compression, Compress),
    timeout: Duration,
    /// The partition that gets the records without a key. It changes with each call of `enqueue`
    /// (KIP-480).
    sticky: i32,
    queues: BTreeMap<i32, Queue>,
}

fn producer_id(client: &mut Client, topic: &str, timeout: Duration) -> Result<(i64, i16)> {
    let request = requests::init_producer_id();
    let started = Instant::now();
    loop {
        let response = client.any(INIT_PRODUCER_ID_VERSION, &request)?;
        // A right to write to any topic is enough for a producer id.
        client.require(
            response.error_code,
            Operation::Write,
            Resource::Topic(topic),
        )?;
        match response.error_code {
            0 => return Ok((response.producer_id.0, response.producer_epoch)),
            code if is_retriable(code) && started.elapsed() < timeout => pause(),
            code => {
                return Err(ClientError::Failed(format!(
                    "the controller gave no producer id ({}); nothing was sent",
                    reason(code, None)
                )));
            }
        }
    }
}

impl Producer {
    /// Gets a producer id. The producer gives up on a partition that accepts nothing for `timeout`.
    pub fn start(
        mut client: Client,
        route: Route,
        codec: (Compression, Compress),
        timeout: Duration,
    ) -> Result<Self> {
        let count = u64::from(route.partition_count().unsigned_abs());
        let random = RandomState::new().hash_one(route.name()) % count.max(1);
        Ok(Self {
            id: producer_id(&mut client, route.name(), timeout)?,
            client,
            route,
            refreshed: Instant::now(),
            codec,
            timeout,
            sticky: i32::try_from(random).unwrap_or(0),
            queues: BTreeMap::new(),
        })
    }

    /// The client, for other requests.
    pub const fn client(&mut self) -> &mut Client {
        &mut self.client
    }

    /// The least number of a record that is not acknowledged. It may or may not be stored.
    pub fn first_unacknowledged(&self) -> Option<u64> {
        self.queues
            .values()
            .filter_map(|queue| queue.outbox.first())
            .min()
            .copied()
    }

    /// Queues numbered records for `partition`, or else for the partitions of their keys.
    pub fn enqueue(&mut self, partition: Option<i32>, records: Vec<(u64, Record)>) {
        if self.refreshed.elapsed() > METADATA_MAX_AGE {
            // If no node responds, sending the records reports that.
            drop(self.refresh());
        }
        let count = self.route.partition_count();
        let mut next = (1..=count).map(|step| (self.sticky + step) % count);
        let led = next.find(|partition| self.route.leader(*partition).is_some());
        self.sticky = led.unwrap_or(self.sticky);
        for (number, record) in records {
            let key = record.key.as_ref();
            let hashed = key.map(|key| partition_for_key(&key.0, count.unsigned_abs()));
            let chosen = partition.or_else(|| hashed.map(u32::cast_signed));
            self.queue(chosen.unwrap_or(self.sticky))
                .outbox
                .push(number, record);
        }
    }

    fn queue(&mut self, index: i32) -> &mut Queue {
        self.queues.entry(index).or_insert_with(|| Queue {
            outbox: Outbox::new(self.id),
            failing_since: None,
        })
    }

    fn refresh(&mut self) -> Result<()> {
        self.refreshed = Instant::now();
        self.route.refresh(&mut self.client)
    }

    /// Sends until every queued record is acknowledged.
    /// `stored` learns the partition and the offsets of each batch.
    pub fn flush(&mut self, stored: &mut Stored<'_>) -> Result<()> {
        loop {
            let waiting = self
                .queues
                .iter()
                .filter(|(_, q)| q.outbox.first().is_some());
            let groups = self.route.by_leader(waiting.map(|(index, _)| *index));
            if groups.is_empty() {
                return Ok(());
            }
            for (leader, partitions) in groups {
                self.send(leader.as_ref(), &partitions, stored)?;
            }
            if self.queues.values().any(|q| q.failing_since.is_some()) {
                pause();
                self.refresh()?;
            }
        }
    }

    /// Sends the next batch of each of `partitions` in one request.
    fn send(
        &mut self,
        leader: Option<&Address>,
        partitions: &[i32],
        stored: &mut Stored<'_>,
    ) -> Result<()> {
        // The wait for a quota does not count against the timeout.
        leader.inspect(|leader| self.client.wait_for_quota(leader));
        let started = Instant::now();
        let batches = partitions.iter().map(|index| self.batch(*index));
        let batches = batches.collect::<Result<_>>()?;
        let request = requests::produce(
            self.route.name(),
            batches,
            REQUEST_TIMEOUT.min(self.timeout),
        );
        let response = leader.map(|to| self.client.call(to, PRODUCE_VERSION, &request));
        if let (Some(leader), Some(Ok(response))) = (leader, &response) {
            self.client.throttle(leader, response.throttle_time_ms);
        }
        let (topics, unanswered) = match response {
            Some(Err(error @ ClientError::Denied(_))) => return Err(error),
            Some(Ok(response)) => (response.responses, "the response omits it".to_owned()),
            Some(Err(error)) => (Vec::new(), error.to_string()),
            None => (Vec::new(), NO_LEADER.to_owned()),
        };
        let results = topics.iter().flat_map(|topic| &topic.partition_responses);
        let results: BTreeMap<i32, _> = results.map(|result| (result.index, result)).gather();
        // Count every acknowledgement, even if another partition fails.
        let mut outcome = Ok(());
        for index in partitions {
            let settled = match results.get(index) {
                Some(result) => self.settle(result, started, stored),
                None => self.retry(*index, &unanswered, started),
            };
            outcome = outcome.and(settled);
        }
        outcome
    }

    /// The partition's batch in flight, or else a new one.
    fn batch(&mut self, index: i32) -> Result<(i32, Bytes)> {
        let (codec, compress) = self.codec;
        let outbox = &mut self.queue(index).outbox;
        let batch = outbox
            .batch(0)
            .cloned()
            .map_or_else(|| outbox.seal(codec, compress), Ok);
        let batch = batch.map_err(|e| ClientError::Failed(format!("cannot encode: {e}")))?;
        Ok((index, batch))
    }

    fn settle(
        &mut self,
        result: &PartitionProduceResponse,
        sent: Instant,
        stored: &mut Stored<'_>,
    ) -> Result<()> {
        let (index, code) = (result.index, result.error_code);
        let reason = || reason(code, result.error_message.as_ref());
        self.client
            .require(code, Operation::Write, Resource::Topic(self.route.name()))?;
        if is_retriable(code) {
            return self.retry(index, &reason(), sent);
        }
        let queue = self.queue(index);
        queue.failing_since = None;
        // The topic's size limit is lower than the batch size, so split the batch and try again.
        if code == ResponseError::MessageTooLarge.code() && queue.outbox.split() {
            return Ok(());
        }
        if code != 0 {
            let (topic, reason) = (self.route.name(), reason());
            return Err(ClientError::Failed(format!(
                "{topic}-{index} rejected a batch: {reason}"
            )));
        }
        let count = i64::try_from(queue.outbox.acknowledge().len()).unwrap_or(i64::MAX);
        stored(
            index,
            result.base_offset..=result.base_offset.saturating_add(count - 1),
        );
        Ok(())
    }

    /// Keeps the partition's batch for another attempt, unless its time is up.
    fn retry(&mut self, index: i32, reason: &str, sent: Instant) -> Result<()> {
        if self
            .queue(index)
            .failing_since
            .get_or_insert(sent)
            .elapsed()
            < self.timeout
        {
            return Ok(());
        }
        let (topic, timeout) = (self.route.name(), humantime::format_duration(self.timeout));
        Err(ClientError::Failed(format!(
            "{topic}-{index} accepted nothing for {timeout}: {reason}"
        )))
    }
}
