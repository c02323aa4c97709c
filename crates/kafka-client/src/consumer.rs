//! Reads committed records from the partition leaders.

mod aborted;
mod group;
mod member;

use std::collections::BTreeMap;
use std::ops::{Index, IndexMut};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::FetchTopic;
use kafka_protocol::messages::fetch_response::PartitionData;
use rivven_auth::Operation;
use rivven_core_types::Address;
use rivven_core_types::transaction::IsolationLevel;

use self::aborted::Aborted;
use crate::client::Client;
use crate::error::{ClientError, Result, is_retriable, reason};
use crate::position::{Decompress, Position, next_batch};
use crate::record::Record;
use crate::requests;
use crate::rights::Resource;
use crate::route::{Bounds, NO_LEADER, Route, pause};

/// The first version that names a topic by its id, so that a recreated topic is not read by mistake.
const FETCH_VERSION: i16 = 13;
const MAX_FETCH_BYTES: i32 = 8 << 20;
const MAX_PARTITION_BYTES: i32 = 1 << 20;
/// How long the leaders together wait for records, in milliseconds. They are asked in turn, so this
/// bounds the delay of a new record.
const IDLE_WAIT_MS: usize = 240;
/// How often the consumer looks for new partitions.
const METADATA_MAX_AGE: Duration = Duration::from_secs(10);

/// Takes what a [`Consumer`] reads.
pub trait Sink {
    /// Called with the name of their topic before records are taken.
    fn begin(&mut self, _topic: &str) {}

    /// How many more records it takes at most.
    fn wanted(&self) -> u64 {
        u64::MAX
    }

    /// Takes the records of one batch, with their offsets.
    fn take(&mut self, partition: i32, records: &[(i64, Record)]) -> Result<()>;

    /// Called after the last batch that a response has of a partition. A group may commit the
    /// records once this has succeeded.
    fn flush(&mut self) -> Result<()>;

    /// Whether it wants no more records.
    fn is_done(&self) -> bool;

    /// Called whenever no leader has a new record.
    fn idle(&mut self);

    /// Tells the user that offsets were skipped or are read again.
    fn note(&self, text: &str);
}

/// A topic's place in [`Consumer::routes`], and the index of a partition.
type Key = (usize, i32);

/// The progress in one partition.
#[derive(Debug)]
struct Cursor {
    at: Position,
    /// The offset after the records that the sink has flushed.
    flushed: i64,
    failing_since: Option<Instant>,
}

impl Cursor {
    const fn new(at: Position) -> Self {
        Self {
            at,
            flushed: at.next,
            failing_since: None,
        }
    }
}

/// The topics of a consumer. The first has its own field, so that [`Consumer::new`] can be `const`.
#[derive(Debug)]
struct Routes {
    first: Route,
    more: Vec<Route>,
}

impl Routes {
    const fn new(first: Route) -> Self {
        let more = Vec::new();
        Self { first, more }
    }

    const fn last(&self) -> usize {
        self.more.len()
    }

    fn iter(&self) -> impl Iterator<Item = &Route> {
        std::iter::once(&self.first).chain(&self.more)
    }
}

impl Index<usize> for Routes {
    type Output = Route;

    fn index(&self, topic: usize) -> &Route {
        topic.checked_sub(1).map_or(&self.first, |n| &self.more[n])
    }
}

impl IndexMut<usize> for Routes {
    fn index_mut(&mut self, topic: usize) -> &mut Route {
        topic
            .checked_sub(1)
            .map_or(&mut self.first, |n| &mut self.more[n])
    }
}

/// Reads from one topic or several.
#[derive(Debug)]
pub struct Consumer {
    client: Client,
    routes: Routes,
    decompress: Decompress,
    timeout: Duration,
    cursors: BTreeMap<Key, Cursor>,
    until: Option<i64>,
    isolation: IsolationLevel,
    refreshed: Option<Instant>,
    /// Whether the last round brought no record.
    is_idle: bool,
    rounds: usize,
}

impl Consumer {
    /// A consumer without partitions. It gives up on one that cannot be read for `timeout`.
    pub const fn new(
        client: Client,
        route: Route,
        decompress: Decompress,
        timeout: Duration,
    ) -> Self {
        Self {
            client,
            routes: Routes::new(route),
            decompress,
            timeout,
            cursors: BTreeMap::new(),
            until: None,
            isolation: IsolationLevel::ReadUncommitted,
            refreshed: None,
            is_idle: false,
            rounds: 0,
        }
    }

    /// Sets which records of transactions it reads. The default is `read_uncommitted`.
    pub const fn set_isolation(&mut self, isolation: IsolationLevel) {
        self.isolation = isolation;
    }

    fn reads_committed(&self) -> bool {
        self.isolation == IsolationLevel::ReadCommitted
    }

    /// Adds a topic. [`Self::assign`] and [`Self::bounds`] refer to the topic that was added last.
    pub fn add_topic(&mut self, route: Route) {
        self.routes.more.push(route);
    }

    /// Adds a partition to read.
    pub fn assign(&mut self, partition: i32, at: Position) {
        let topic = self.routes.last();
        self.cursors.insert((topic, partition), Cursor::new(at));
    }

    /// Adds partitions to read from their starts, without a stop. Unlike [`Self::bounds`], this works with a leader that
    /// has lost contact with the controller, and so does not tell where its logs end.
    pub fn assign_from_start(&mut self, partitions: &[i32]) -> Result<()> {
        let topic = self.routes.last();
        let starts = self.routes[topic].starts(&mut self.client, partitions, self.timeout)?;
        for (index, start) in starts {
            let start = start.map_err(|why| self.gave_up((topic, index), &why))?;
            self.assign(index, Position::new(start, i64::MAX));
        }
        Ok(())
    }

    /// Stops each partition before its first record of this time or later, in Unix milliseconds. Once
    /// the time has passed, a partition without such a record stops at its end.
    pub const fn stop_at_time(&mut self, until: i64) {
        self.until = Some(until);
    }

    /// The bounds of each of `partitions`. See [`Route::bounds`].
    pub fn bounds(
        &mut self,
        partitions: &[i32],
        since: Option<i64>,
    ) -> Result<BTreeMap<i32, Bounds>> {
        self.bounds_in(self.routes.last(), partitions, since)
    }

    fn bounds_in(
        &mut self,
        topic: usize,
        partitions: &[i32],
        since: Option<i64>,
    ) -> Result<BTreeMap<i32, Bounds>> {
        let (route, client) = (&mut self.routes[topic], &mut self.client);
        let found = route.bounds_at(self.isolation, client, partitions, since, self.timeout)?;
        let known = |(index, bounds): (i32, Result<Bounds, String>)| {
            Ok((
                index,
                bounds.map_err(|why| self.gave_up((topic, index), &why))?,
            ))
        };
        found.into_iter().map(known).collect()
    }

    /// The bounds of each of `keys`, which are sorted.
    fn bounds_of(&mut self, keys: &[Key]) -> Result<Vec<(Key, Bounds)>> {
        let mut all = Vec::new();
        for run in keys.chunk_by(|a, b| a.0 == b.0) {
            let (topic, partitions): (_, Vec<i32>) = (run[0].0, run.iter().map(|k| k.1).collect());
            let found = self.bounds_in(topic, &partitions, None)?.into_iter();
            all.extend(found.map(|(index, bounds)| ((topic, index), bounds)));
        }
        Ok(all)
    }

    fn name(&self, (topic, index): Key) -> String {
        format!("{}-{index}", self.routes[topic].name())
    }

    fn gave_up(&self, key: Key, reason: &str) -> ClientError {
        let (name, timeout) = (self.name(key), humantime::format_duration(self.timeout));
        ClientError::Failed(format!("{name} could not be read for {timeout}: {reason}"))
    }

    /// Reads until every partition is at its stop or `sink` is done. With `takes_new`, it also reads
    /// the partitions that are added to a topic meanwhile.
    pub fn run(&mut self, sink: &mut dyn Sink, takes_new: bool) -> Result<()> {
        while !self.is_at_stop() && !sink.is_done() {
            for key in self.poll(sink)?.into_iter().filter(|_| takes_new) {
                let cursor = Cursor::new(Position::new(0, i64::MAX));
                self.cursors.insert(key, cursor);
            }
        }
        Ok(())
    }

    fn is_at_stop(&self) -> bool {
        self.cursors.values().all(|cursor| cursor.at.is_at_stop())
    }

    fn is_time_over(&self) -> bool {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = now.map_or(0, |now| i64::try_from(now.as_millis()).unwrap_or(i64::MAX));
        self.until.is_some_and(|until| until <= now)
    }

    /// Makes the end of each partition without a stop its stop.
    fn stop_at_ends(&mut self) -> Result<()> {
        let open = self.cursors.iter().filter(|(_, c)| c.at.stop == i64::MAX);
        let open: Vec<Key> = open.map(|(key, _)| *key).collect();
        for (key, bounds) in self.bounds_of(&open)? {
            if let Some(cursor) = self.cursors.get_mut(&key) {
                cursor.at.stop = bounds.readable_end;
            }
        }
        Ok(())
    }

    /// The partitions that are still to be read, by leader. Those without one are under `None`.
    fn by_leader(&self) -> Vec<(Option<Address>, Vec<Key>)> {
        let mut groups = BTreeMap::new();
        for (key, _) in self.cursors.iter().filter(|(_, c)| !c.at.is_at_stop()) {
            let leader = self.routes[key.0].leader(key.1);
            let group = groups.entry(leader.map(ToString::to_string));
            let group = group.or_insert_with(|| (leader.cloned(), Vec::new()));
            group.1.push(*key);
        }
        groups.into_values().collect()
    }

    /// Fetches once from each leader. Returns the partitions that were found to have been added.
    fn poll(&mut self, sink: &mut dyn Sink) -> Result<Vec<Key>> {
        if self.is_time_over() {
            self.stop_at_ends()?;
        }
        let groups = self.by_leader();
        let wait_ms = (IDLE_WAIT_MS / groups.len().max(1)).max(1) * usize::from(self.is_idle);
        self.is_idle = true;
        self.rounds += 1;
        for (leader, mut keys) in groups {
            // A full response omits the last partitions, so each must come first in turn.
            let first = self.rounds % keys.len();
            keys.rotate_left(first);
            self.is_idle &= !self.fetch(leader.as_ref(), &keys, wait_ms, sink)?;
            if sink.is_done() {
                return Ok(Vec::new());
            }
        }
        let is_failing = |c: &Cursor| c.failing_since.is_some() && !c.at.is_at_stop();
        let is_failing = self.cursors.values().any(is_failing);
        if is_failing && self.is_idle {
            pause();
        } else if self.is_idle && !self.is_at_stop() {
            sink.idle();
        }
        let age = self.refreshed.get_or_insert_with(Instant::now).elapsed();
        if is_failing || age > METADATA_MAX_AGE {
            return self.refresh();
        }
        Ok(Vec::new())
    }

    /// Fetches the metadata again. Returns the new partitions.
    fn refresh(&mut self) -> Result<Vec<Key>> {
        let mut added = Vec::new();
        for topic in 0..=self.routes.last() {
            let route = &mut self.routes[topic];
            let known = route.partition_count();
            route.refresh(&mut self.client)?;
            added.extend((known..route.partition_count()).map(|index| (topic, index)));
        }
        self.refreshed = Some(Instant::now());
        Ok(added)
    }

    fn fetch_request(&self, keys: &[Key], wait_ms: usize) -> FetchRequest {
        let offset = |key: &Key| Some((key.1, self.cursors.get(key)?.at.next));
        let requests = keys.chunk_by(|a, b| a.0 == b.0).map(|run| {
            requests::fetch(
                FetchTopic::default().with_topic_id(self.routes[run[0].0].topic.topic_id),
                &run.iter().filter_map(offset).collect::<Vec<_>>(),
                i32::try_from(wait_ms).unwrap_or(0),
                (MAX_PARTITION_BYTES, MAX_FETCH_BYTES),
            )
        });
        let join = |mut all: FetchRequest, next: FetchRequest| {
            all.topics.extend(next.topics);
            all
        };
        let request = requests.reduce(join).unwrap_or_default();
        request.with_isolation_level(self.reads_committed().into())
    }

    /// Fetches from one leader into `sink`. Returns whether a cursor advanced.
    fn fetch(
        &mut self,
        leader: Option<&Address>,
        keys: &[Key],
        wait_ms: usize,
        sink: &mut dyn Sink,
    ) -> Result<bool> {
        let request = self.fetch_request(keys, wait_ms);
        let response = leader.map(|to| self.client.call(to, FETCH_VERSION, &request));
        let mut is_throttled = false;
        if let (Some(leader), Some(Ok(response))) = (leader, &response) {
            self.client.throttle(leader, response.throttle_time_ms);
            is_throttled = response.throttle_time_ms > 0;
        }
        let (topics, unanswered) = match response {
            Some(Err(error @ ClientError::Denied(_))) => return Err(error),
            Some(Ok(response)) => (response.responses, "the response omits it".to_owned()),
            Some(Err(error)) => (Vec::new(), error.to_string()),
            None => (Vec::new(), NO_LEADER.to_owned()),
        };
        let mut results = BTreeMap::new();
        for found in topics {
            let mut routes = self.routes.iter();
            if let Some(topic) = routes.position(|r| r.topic.topic_id == found.topic_id) {
                let partitions = found.partitions.into_iter();
                results.extend(partitions.map(|p| ((topic, p.partition_index), p)));
            }
        }
        let has_records = |p: &PartitionData| p.records.as_ref().is_some_and(|r| !r.is_empty());
        // A quota may withhold the records, or whole partitions. That is no failure.
        let is_empty = !is_throttled && !results.values().any(has_records);
        let mut has_advanced = false;
        for key in keys {
            match results.remove(key) {
                Some(result) => has_advanced |= self.accept(*key, result, is_empty, sink)?,
                None if is_throttled => {}
                None => self.retry(*key, &unanswered)?,
            }
        }
        Ok(has_advanced)
    }

    /// Handles one partition of a response, which `is_empty` if no partition has records. Returns
    /// whether the cursor advanced.
    fn accept(
        &mut self,
        key: Key,
        result: PartitionData,
        is_empty: bool,
        sink: &mut dyn Sink,
    ) -> Result<bool> {
        let (topic, index, code) = (self.routes[key.0].name(), key.1, result.error_code);
        let (end, aborted) = match self.reads_committed() {
            true => (result.last_stable_offset, result.aborted_transactions),
            false => (result.high_watermark, None),
        };
        let aborted = aborted.iter().flatten();
        let mut aborted = Aborted::new(aborted.map(|a| (a.first_offset, a.producer_id.0)));
        let Some(cursor) = self.cursors.get_mut(&key) else {
            return Ok(false);
        };
        let before = cursor.at.next;
        if code == 0 {
            let mut records = result.records.unwrap_or_default();
            let had_its_turn = is_empty || !records.is_empty();
            cursor.at.until = self.until;
            sink.begin(topic);
            while !sink.is_done() && !cursor.at.is_at_stop() {
                let offset = cursor.at.next;
                let failed =
                    |why| ClientError::Failed(format!("{topic}-{index} at offset {offset}: {why}"));
                let Some(batch) = next_batch(&mut records).map_err(failed)? else {
                    break;
                };
                if aborted.includes(batch.header()) {
                    cursor.at.skip(&batch);
                    continue;
                }
                let mut read = cursor.at.read(&batch, self.decompress).map_err(failed)?;
                let wanted = usize::try_from(sink.wanted()).unwrap_or(usize::MAX);
                if let Some((unread, _)) = read.get(wanted) {
                    cursor.at.next = *unread;
                    read.truncate(wanted);
                }
                sink.take(index, &read)?;
            }
            sink.flush()?;
            cursor.flushed = cursor.at.next;
            let is_due = before < end && had_its_turn && !cursor.at.is_at_stop();
            if cursor.at.next > before || !is_due || sink.is_done() {
                cursor.failing_since = None;
                return Ok(cursor.at.next > before);
            }
            self.retry(
                key,
                &format!("the leader has no batch at {before}, or waits for its bucket"),
            )?;
        } else if code == ResponseError::OffsetOutOfRange.code() {
            if !self.move_into_log(&[key], sink)? {
                self.retry(key, "the offset is out of range")?;
            }
        } else if is_retriable(code) {
            self.retry(key, &reason(code, None))?;
        } else {
            let reason = reason(code, None);
            self.client
                .require(code, Operation::Read, Resource::Topic(topic))?;
            return Err(ClientError::Failed(format!("{topic}-{index}: {reason}")));
        }
        Ok(false)
    }

    /// Moves cursors back into their logs, after retention or an unclean election removed their
    /// offsets. Returns whether one has moved.
    fn move_into_log(&mut self, keys: &[Key], sink: &dyn Sink) -> Result<bool> {
        let mut has_moved = false;
        for (key, bounds) in self.bounds_of(keys)? {
            let name = self.name(key);
            let Some(Cursor { at, flushed, .. }) = self.cursors.get_mut(&key) else {
                continue;
            };
            let (old, new) = (at.next, at.next.min(bounds.end).max(bounds.start));
            (at.next, *flushed) = (new, new);
            if at.stop < i64::MAX {
                at.stop = at.stop.min(bounds.end);
            }
            if new != old {
                sink.note(&format!(
                    "{name} no longer has offset {old}. Continuing at {new}."
                ));
                has_moved = true;
            }
        }
        Ok(has_moved)
    }

    /// Marks a partition as failing, and gives up once its time is up.
    fn retry(&mut self, key: Key, reason: &str) -> Result<()> {
        let cursor = self.cursors.get_mut(&key);
        let since = cursor.map(|cursor| *cursor.failing_since.get_or_insert_with(Instant::now));
        if since.is_some_and(|since| since.elapsed() >= self.timeout) {
            return Err(self.gave_up(key, reason));
        }
        Ok(())
    }
}
