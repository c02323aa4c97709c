//! Reads committed offsets, and the offsets and timestamps that partition leaders have.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::{
    FetchRequest, ListOffsetsRequest, MetadataResponse, OffsetFetchRequest, OffsetFetchResponse,
};
use rivven_cluster::coordinator::offsets_topic;
use rivven_cluster::types::{Address, Bytes, Gather as _, RecordBatch};

use crate::kafka_client::{Client, ClientError, Result, address, check, text};

pub(super) const OFFSET_FETCH_VERSION: i16 = 8;
const LIST_OFFSETS_VERSION: i16 = 7;
const FETCH_VERSION: i16 = 11;
/// The replica id that marks a request as coming from a client.
const CLIENT: i32 = -1;

/// Maximum number of partitions in one fetch that reads batch timestamps. At `SHORT_BATCH_BYTES`
/// each, the response has 4 MiB.
const FETCHED_AT_ONCE: usize = 128;
/// The byte limit per partition of a fetch that reads batch timestamps. Producers with default
/// settings send no larger batch.
const SHORT_BATCH_BYTES: i32 = 32 << 10;
/// The search for a batch timestamp ends after this many offsets without a record.
const MAX_PASSED: i64 = 1_000;

/// A topic's name and a partition's index.
pub(super) type TopicPartition = (String, i32);

/// The ListOffsets timestamp for the end of the log.
pub(super) const LATEST: i64 = -1;
/// The ListOffsets timestamp for the start of the log.
pub(super) const EARLIEST: i64 = -2;

/// The ListOffsets timestamp for the end of the last record, which older nodes do not know.
const END_OF_RECORDS: i64 = -10_000;

/// The offsets of a partition's log, as far as its leader has named them.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Extent {
    pub(super) start: Option<i64>,
    pub(super) end: Option<i64>,
    /// Only transaction markers lie between this and `end`.
    records_end: Option<i64>,
}

impl Extent {
    /// Moves an offset past the markers at the end of the log.
    fn past_markers(self, offset: i64) -> i64 {
        match self.records_end.zip(self.end) {
            Some((first, end)) if (first..end).contains(&offset) => end,
            _ => offset,
        }
    }

    pub(super) fn skipped(self, committed: i64) -> i64 {
        skipped(self.past_markers(committed), self.start, self.end)
    }

    /// The lag of a committed offset. The coordinator names that `of_share` groups.
    pub(super) fn lag(
        self,
        at: &TopicPartition,
        committed: i64,
        of_share: Option<i64>,
    ) -> Option<i64> {
        let Some(end) = self.end else {
            return of_share;
        };
        let done = of_share.map_or(committed, |lag| end - lag);
        lag(at, self.past_markers(done), end)
    }
}

/// The records between a committed offset and a log that it lies outside of.
fn skipped(committed: i64, start: Option<i64>, end: Option<i64>) -> i64 {
    let before = start.map_or(0, |start| start.saturating_sub(committed));
    before
        .max(end.map_or(0, |end| committed.saturating_sub(end)))
        .max(0)
}

/// The lag of a committed offset. It is unknown in the offsets topic after a change of coordinator,
/// which moves the topic's offsets up by 2^40.
fn lag((topic, _): &TopicPartition, committed: i64, end: i64) -> Option<i64> {
    let has_jumped = topic == offsets_topic::NAME.as_str() && committed >> 40 != end >> 40;
    (!has_jumped).then(|| end.saturating_sub(committed).max(0))
}

/// Committed offsets, by partition.
type Offsets = BTreeMap<TopicPartition, i64>;

/// The committed offsets of a consumer group, or the start offsets of a share group.
pub(super) fn committed(client: &mut Client, group: &str) -> Result<Offsets> {
    let found = client.at_coordinator(group, OFFSET_FETCH_VERSION, &fetch(&[group]), code)?;
    let offsets = by_group(found)?.remove(group).unwrap_or_default();
    if offsets.is_empty() && super::share::exists(client, group)? {
        return super::share::offsets(client, group).map(|[starts, _]| starts);
    }
    Ok(offsets)
}

/// The committed offsets of each of `groups` that the client may describe.
pub(super) fn committed_of(
    client: &mut Client,
    groups: &[&str],
) -> Result<BTreeMap<String, Offsets>> {
    let mut found = client.at_coordinator_of(None, OFFSET_FETCH_VERSION, &fetch(groups), code)?;
    let hidden = ResponseError::GroupAuthorizationFailed.code();
    found.groups.retain(|group| group.error_code != hidden);
    by_group(found)
}

pub(super) fn fetch(groups: &[&str]) -> OffsetFetchRequest {
    let one = |group: &&str| {
        OffsetFetchRequestGroup::default()
            .with_group_id(text(group).into())
            .with_topics(None)
    };
    OffsetFetchRequest::default().with_groups(groups.iter().map(one).collect())
}

pub(super) fn code(response: &OffsetFetchResponse) -> i16 {
    response.groups.first().map_or(0, |group| group.error_code)
}

fn by_group(found: OffsetFetchResponse) -> Result<BTreeMap<String, Offsets>> {
    let mut all = BTreeMap::<String, Offsets>::new();
    for group in found.groups {
        let name = group.group_id.to_string();
        check(group.error_code, || format!("group {name}"))?;
        let offsets = all.entry(name).or_default();
        for topic in group.topics {
            for partition in topic.partitions {
                if partition.error_code == 0 && partition.committed_offset >= 0 {
                    let at = (topic.name.to_string(), partition.partition_index);
                    offsets.insert(at, partition.committed_offset);
                }
            }
        }
    }
    Ok(all)
}

/// The partitions of some topics, with the addresses of their leaders.
#[derive(Debug, Default)]
pub(super) struct Leaders(pub(super) BTreeMap<TopicPartition, Option<Address>>);

impl Leaders {
    /// Fetches the leaders. A topic that does not exist has no entries.
    pub(super) fn of(client: &mut Client, topics: &BTreeSet<String>) -> Result<Self> {
        if topics.is_empty() {
            return Ok(Self::default());
        }
        let names: Vec<String> = topics.iter().cloned().collect();
        let leaders = Self::read(&client.metadata(&names)?)?;
        client.probe_all(leaders.0.values().flatten());
        Ok(leaders)
    }

    fn read(metadata: &MetadataResponse) -> Result<Self> {
        let mut nodes = BTreeMap::new();
        for broker in &metadata.brokers {
            nodes.insert(broker.node_id.0, address(&broker.host, broker.port)?);
        }
        let mut leaders = BTreeMap::new();
        for topic in metadata.topics.iter().filter(|t| t.error_code == 0) {
            let name = topic.name.as_ref().map(|name| name.as_str().to_owned());
            for partition in &topic.partitions {
                let at = (name.clone().unwrap_or_default(), partition.partition_index);
                leaders.insert(at, nodes.get(&partition.leader_id.0).cloned());
            }
        }
        Ok(Self(leaders))
    }

    /// Groups the partitions by leader, omitting those without one.
    fn by_leader<'a>(
        &self,
        partitions: impl Iterator<Item = &'a TopicPartition>,
    ) -> Vec<(Address, Vec<&'a TopicPartition>)> {
        let mut led: BTreeMap<String, (Address, Vec<&TopicPartition>)> = BTreeMap::new();
        for at in partitions {
            if let Some(leader) = self.0.get(at).cloned().flatten() {
                let of_leader = led.entry(leader.to_string());
                let (_, all) = of_leader.or_insert_with(|| (leader, Vec::new()));
                all.push(at);
            }
        }
        led.into_values().collect()
    }

    /// Lists the offsets at `time`, which may be [`LATEST`] or [`EARLIEST`]. Omits partitions whose
    /// leader does not respond. `None` means that no record is at or after that time.
    pub(super) fn list_offsets(
        &self,
        client: &mut Client,
        partitions: &BTreeSet<TopicPartition>,
        time: i64,
    ) -> Result<BTreeMap<TopicPartition, Option<i64>>> {
        let mut offsets = BTreeMap::new();
        for (leader, led) in self.by_leader(partitions.iter()) {
            let topics = led.chunk_by(|a, b| a.0 == b.0).map(|run| {
                let one = |at: &&TopicPartition| {
                    ListOffsetsPartition::default()
                        .with_partition_index(at.1)
                        .with_current_leader_epoch(-1)
                        .with_timestamp(time)
                };
                ListOffsetsTopic::default()
                    .with_name(text(&run[0].0).into())
                    .with_partitions(run.iter().map(one).collect())
            });
            let request = ListOffsetsRequest::default()
                .with_replica_id(CLIENT.into())
                .with_topics(topics.collect());
            let found = match client.call(&leader, LIST_OFFSETS_VERSION, &request) {
                Err(ClientError::Unreachable { .. }) => continue,
                found => found?,
            };
            for topic in found.topics {
                for partition in topic.partitions.iter().filter(|p| p.error_code == 0) {
                    let at = (topic.name.to_string(), partition.partition_index);
                    offsets.insert(at, (partition.offset >= 0).then_some(partition.offset));
                }
            }
        }
        Ok(offsets)
    }

    /// The extent of each of `partitions`.
    pub(super) fn extents(
        &self,
        client: &mut Client,
        partitions: &BTreeSet<TopicPartition>,
    ) -> Result<BTreeMap<TopicPartition, Extent>> {
        let ends = self.list_offsets(client, partitions, LATEST)?;
        let starts = self.list_offsets(client, partitions, EARLIEST)?;
        let records_ends = self.list_offsets(client, partitions, END_OF_RECORDS)?;
        let extent = |at: &TopicPartition| {
            let [start, end, records_end] =
                [&starts, &ends, &records_ends].map(|all| all.get(at).copied().flatten());
            (
                at.clone(),
                Extent {
                    start,
                    end,
                    records_end,
                },
            )
        };
        Ok(partitions.iter().map(extent).gather())
    }

    /// Returns the base timestamp, in Unix milliseconds, of the first batch at each offset. Omits
    /// partitions that have no such batch or whose leader does not respond.
    /// The time is `i64::MAX` if only transaction markers are left.
    pub(super) fn times_at(
        &self,
        client: &mut Client,
        offsets: &BTreeMap<TopicPartition, i64>,
    ) -> Result<BTreeMap<TopicPartition, i64>> {
        let (mut times, mut next) = (BTreeMap::new(), offsets.clone());
        for (leader, mut waiting) in self.by_leader(offsets.keys()) {
            // The first partition returns its batch whatever the size (KIP-74), and the others only
            // batches up to `SHORT_BATCH_BYTES`. Each response therefore completes at least one
            // partition, or passes markers in it.
            while let Some(first) = waiting.first().copied() {
                let asked = &waiting[..waiting.len().min(FETCHED_AT_ONCE)];
                let (request, before) = (first_batches(asked, &next), next[first]);
                let found = match client.call(&leader, FETCH_VERSION, &request) {
                    Err(ClientError::Unreachable { .. }) => break,
                    found => found?,
                };
                client.throttle(&leader, found.throttle_time_ms);
                for topic in found.responses {
                    let denied = ResponseError::TopicAuthorizationFailed.code();
                    if topic.partitions.iter().any(|p| p.error_code == denied) {
                        waiting.retain(|at| at.0 != topic.topic.as_str());
                    }
                    for partition in topic.partitions {
                        let at = (topic.topic.to_string(), partition.partition_index);
                        let Some(offset) = next.get_mut(&at) else {
                            continue;
                        };
                        let time = partition
                            .records
                            .and_then(|bytes| first_time(bytes, offset));
                        let is_read =
                            partition.error_code == 0 && *offset >= partition.high_watermark;
                        let time = time.or_else(|| is_read.then_some(i64::MAX));
                        times.extend(time.map(|time| (at, time)));
                    }
                }
                let goes_on = next[first] > before && next[first] - offsets[first] < MAX_PASSED;
                waiting.retain(|at| (*at != first || goes_on) && !times.contains_key(*at));
            }
        }
        Ok(times)
    }
}

/// The base timestamp of the first batch that has a record and is no marker. Compaction may have
/// emptied others. Advances `offset` past the batches before it.
fn first_time(mut bytes: Bytes, offset: &mut i64) -> Option<i64> {
    while let Ok(batch) = RecordBatch::split_stored(&mut bytes) {
        let header = batch.header();
        if batch.record_count() > 0 && !header.is_control() {
            return Some(header.append_time().unwrap_or(header.base_timestamp));
        }
        *offset = header.end_offset().map_or(i64::MAX, |end| end.get());
    }
    None
}

/// Builds a fetch of up to `SHORT_BATCH_BYTES` from each partition, at its offset in `offsets`.
fn first_batches(
    partitions: &[&TopicPartition],
    offsets: &BTreeMap<TopicPartition, i64>,
) -> FetchRequest {
    let topics = partitions.chunk_by(|a, b| a.0 == b.0).map(|run| {
        let one = |at: &&TopicPartition| {
            FetchPartition::default()
                .with_partition(at.1)
                .with_fetch_offset(offsets.get(*at).copied().unwrap_or_default())
                .with_partition_max_bytes(SHORT_BATCH_BYTES)
        };
        FetchTopic::default()
            .with_topic(text(&run[0].0).into())
            .with_partitions(run.iter().map(one).collect())
    });
    FetchRequest::default()
        .with_replica_id(CLIENT.into())
        .with_max_wait_ms(0)
        .with_min_bytes(0)
        .with_max_bytes(i32::MAX)
        .with_topics(topics.collect())
}

#[cfg(test)]
mod tests {
    use rivven_cluster::types::{
        BatchBuilder, Cleaning, CleaningRequest, CleanupConfig, CompactionState, LeaderEpoch,
        Offset, UnixMillis,
    };

    use super::*;

    #[test]
    fn a_jump_of_the_offsets_topic_is_no_lag() {
        let of = |topic: &str, end| lag(&(topic.to_owned(), 0), 1 << 40, end);
        assert_eq!(of("__consumer_offsets", (1 << 40) + 7), Some(7));
        assert_eq!(of("__consumer_offsets", 2 << 40), None);
        assert_eq!(of("orders", 2 << 40), Some(1 << 40));
    }

    #[test]
    fn an_offset_skips_the_records_between_it_and_the_log() {
        let skips = [5, 90, 100, 5_000].map(|offset| skipped(offset, Some(90), Some(100)));
        assert_eq!((skips, skipped(5, None, None)), ([85, 0, 0, 4_900], 0));
    }

    #[test]
    fn the_markers_after_the_last_record_are_neither_lag_nor_skipped() {
        let (at, [start, end, records_end]) = (("t".to_owned(), 0), [12, 12, 10].map(Some));
        let log = Extent {
            start,
            end,
            records_end,
        };
        let seen = [9, 10, 12].map(|done| (log.lag(&at, done, None), log.skipped(done)));
        assert_eq!(seen, [(Some(3), 3), (Some(0), 0), (Some(0), 0)]);
        assert_eq!(
            [1, 5].map(|lag| log.lag(&at, 0, Some(lag))),
            [Some(0), Some(5)]
        );
    }

    #[test]
    fn a_compacted_partition_has_a_time() {
        let at = |offset| Offset::new(offset).unwrap();
        let batch = |base, time, keys: &[u8]| {
            let add = |b: BatchBuilder, key| b.record(0, Some(key), Some(b"v"));
            let batch = keys.chunks(1).fold(BatchBuilder::new(time), add).build();
            batch.unwrap().restamped(at(base), LeaderEpoch::new(0))
        };
        let batches = [batch(0, 10, b"a"), batch(1, 20, b"aa")];
        let request = CleaningRequest::new(CleanupConfig::compacted(), UnixMillis(0), at(3));
        let mut cleaning = Cleaning::new(&CompactionState::default(), &request, at(0), at(3));
        assert!(batches.iter().all(|batch| cleaning.map(batch)));
        let mut kept = Vec::new();
        assert!(
            batches
                .iter()
                .all(|batch| cleaning.filter(batch, &mut kept))
        );
        let bytes = kept.iter().flat_map(|batch| batch.bytes().to_vec());
        assert_eq!(first_time(bytes.collect(), &mut 0), Some(20));
    }
}
