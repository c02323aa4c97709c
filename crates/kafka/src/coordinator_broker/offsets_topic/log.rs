//! A log that is always fully compacted. It stores the offset of each key, and encodes the values
//! from the state of the groups when they are read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rivven_coordinator::consumer_groups::{Group, GroupId, Removal};
use rivven_coordinator::replication::ReadResult;
use rivven_core_types::limits::MAX_LARGE_BATCH_BYTES;
use rivven_core_types::{
    BatchBuilder, HEADER_BYTES, LeaderEpoch, LogIndex, Offset, TopicId, TopicName,
};

use super::records::{Source, Subject};
use crate::broker::error::BrokerError;
use crate::broker::reader::ReadOutcome;
use crate::broker::snapshot::ClusterSnapshot;

/// Tombstones beyond this many bytes are dropped, once they are [`MIN_TOMBSTONE_MILLIS`] old.
const MAX_TOMBSTONE_BYTES: usize = 8 << 20;
const MIN_TOMBSTONE_MILLIS: i64 = 60_000;
/// The memory of a key without its group id, in bytes.
const KEY_BYTES: usize = 256;
/// Maximum size of one read, in bytes. It bounds how long other readers wait.
const MAX_READ_BYTES: usize = 1 << 20;
/// The most that a record takes besides its key and value, in bytes.
const RECORD_OVERHEAD: usize = 32;

type Key = Arc<(GroupId, Subject)>;

#[derive(Debug, Default)]
pub(super) struct Log {
    source: Source,
    /// The key and the timestamp at each offset.
    records: BTreeMap<i64, (Key, i64)>,
    offsets: BTreeMap<Key, i64>,
    tombstones: BTreeSet<i64>,
    tombstone_bytes: usize,
    /// The offset of the next record. It never decreases.
    next: i64,
}

fn to_offset(number: i64) -> Offset {
    Offset::new(number).unwrap_or(Offset::ZERO)
}

fn size(key: &Key) -> usize {
    KEY_BYTES + key.0.as_str().len()
}

impl Log {
    pub(super) fn len(&self) -> usize {
        self.records.len()
    }

    /// The offset after the last record, so that a reader can reach it.
    pub(super) fn end(&self) -> Offset {
        to_offset(
            self.records
                .last_key_value()
                .map_or(0, |(last, _)| last + 1),
        )
    }

    pub(super) const fn is_beyond(&self, from: Offset) -> bool {
        from.get() > self.next
    }

    pub(super) fn is_at_end(&self, from: Offset) -> bool {
        from >= self.end() && !self.is_beyond(from)
    }

    pub(super) fn covers(&self, applied: LogIndex, cluster: &Arc<ClusterSnapshot>) -> bool {
        self.source.groups.applied() >= applied && Arc::ptr_eq(&self.source.cluster, cluster)
    }

    pub(super) fn clear(&mut self) {
        *self = Self {
            next: self.next,
            ..Self::default()
        };
    }

    /// Writes everything again, at `base` or above. The recent removals come first, for the readers
    /// of an earlier log. `deleted` names topics that no longer exist.
    pub(super) fn rebuild(
        &mut self,
        base: i64,
        source: Source,
        deleted: &BTreeMap<TopicId, TopicName>,
    ) {
        self.clear();
        self.next = self.next.max(base);
        // Treat the offsets of deleted topics as removed. The groups still keep them for a while.
        let orphans = source.groups.groups().flat_map(|group| {
            let offsets = group
                .offsets()
                .filter(|(p, _)| deleted.contains_key(&p.topic));
            offsets.map(|(partition, _)| (group.id().clone(), Removal::Offset(*partition)))
        });
        for (group, removal) in source.groups.removals().cloned().chain(orphans) {
            let subjects = match removal {
                Removal::Offset(partition) => {
                    let name = source
                        .cluster
                        .topic_by_id(&partition.topic)
                        .map(|t| &t.name);
                    let name = name.or_else(|| deleted.get(&partition.topic));
                    Vec::from_iter(
                        name.map(|name| Subject::Offset(name.clone(), partition.index.get())),
                    )
                }
                Removal::Member(id) => Subject::of_member(&id).into(),
                Removal::ConsumerGroup => Subject::OF_CONSUMER_GROUP.into(),
                Removal::ClassicGroup => vec![Subject::ClassicGroup],
                _ => Vec::new(),
            };
            for subject in subjects {
                self.append(&group, subject, source.groups.clock().0, true);
            }
        }
        self.update(source);
    }

    /// Appends what differs in `new`. A group that no command has touched costs one comparison.
    pub(super) fn update(&mut self, new: Source) {
        let old = std::mem::take(&mut self.source);
        self.drop_tombstones(new.groups.clock().0);
        let [ids_before, ids_after] = [&old, &new].map(|s| s.cluster.topics().map(|t| t.id));
        let has_same_topics = Arc::ptr_eq(&old.cluster, &new.cluster) || ids_before.eq(ids_after);
        let mut earlier = old.groups.groups().peekable();
        for group in new.groups.groups() {
            if earlier
                .next_if(|g| has_same_topics && std::ptr::eq(*g, group))
                .is_some()
            {
                continue;
            }
            while let Some(gone) = earlier.next_if(|g| g.id() < group.id()) {
                self.compare(gone.id(), (&old, Some(gone)), (&new, None));
            }
            let before = earlier.next_if(|g| g.id() == group.id());
            self.compare(group.id(), (&old, before), (&new, Some(group)));
        }
        for gone in earlier {
            self.compare(gone.id(), (&old, Some(gone)), (&new, None));
        }
        self.source = Source {
            groups: Arc::clone(&new.groups),
            cluster: Arc::clone(&new.cluster),
        };
    }

    fn compare(
        &mut self,
        id: &GroupId,
        (old, before): (&Source, Option<&Group>),
        (new, after): (&Source, Option<&Group>),
    ) {
        let now = new.groups.clock().0;
        let mut lost = before.map_or_else(Vec::new, |group| old.subjects(group));
        // As in Kafka, a group that only had offsets has no record but gets a tombstone.
        if after.is_none()
            && before.is_some_and(|g| g.classic().is_none() && g.consumer().is_none())
        {
            lost.push(Subject::ClassicGroup);
        }
        for subject in lost {
            if new.value(after, &subject).is_none() {
                self.append(id, subject, now, true);
            }
        }
        let Some(group) = after else {
            return;
        };
        for subject in new.subjects(group) {
            let was = old.value(before, &subject);
            if was.is_none() || was != new.value(after, &subject) {
                let at = new
                    .offset(group, &subject)
                    .map_or(now, |o| o.committed_at.0);
                self.append(id, subject, at, false);
            }
        }
    }

    fn append(&mut self, group: &GroupId, subject: Subject, timestamp: i64, is_tombstone: bool) {
        let key = Arc::new((group.clone(), subject));
        if let Some(&earlier) = self.offsets.get(&key) {
            self.remove(earlier);
        }
        if is_tombstone {
            self.tombstones.insert(self.next);
            self.tombstone_bytes += size(&key);
        }
        self.offsets.insert(Arc::clone(&key), self.next);
        self.records.insert(self.next, (key, timestamp));
        self.next += 1;
    }

    fn remove(&mut self, offset: i64) {
        if let Some((key, _)) = self.records.remove(&offset) {
            self.offsets.remove(&key);
            if self.tombstones.remove(&offset) {
                self.tombstone_bytes -= size(&key);
            }
        }
    }

    fn drop_tombstones(&mut self, now: i64) {
        while self.tombstone_bytes > MAX_TOMBSTONE_BYTES
            && let Some(&oldest) = self.tombstones.first()
            && let Some((_, at)) = self.records.get(&oldest)
            && now.saturating_sub(*at) >= MIN_TOMBSTONE_MILLIS
        {
            self.remove(oldest);
        }
    }

    /// The first record with a timestamp of at least `since`, or else with the greatest timestamp.
    pub(super) fn find(&self, since: Option<i64>) -> Option<(Offset, i64)> {
        let mut all = self
            .records
            .iter()
            .map(|(offset, (_, at))| (to_offset(*offset), *at));
        let since = since.or_else(|| all.clone().map(|(_, at)| at).max())?;
        all.find(|(_, at)| *at >= since)
    }

    /// Reads at most `max_bytes`, but with `is_first` at least one record.
    pub(super) fn read(&self, from: Offset, max_bytes: usize, is_first: bool) -> ReadOutcome {
        if self.is_beyond(from) {
            return Err(BrokerError::OffsetOutOfRange);
        }
        let mut result = ReadResult::new(Offset::ZERO, self.end().max(from));
        // Each run of consecutive offsets becomes a batch.
        let (mut runs, mut expected, mut bytes) = (Vec::new(), -1, 0);
        for (&offset, (key, at)) in self.records.range(from.get()..) {
            let (group, subject) = &**key;
            let (key, value) = (
                subject.key(group),
                self.source.value(self.source.groups.group(group), subject),
            );
            bytes += RECORD_OVERHEAD + key.len() + value.as_ref().map_or(0, |value| value.len());
            bytes += if offset == expected { 0 } else { HEADER_BYTES };
            if bytes > max_bytes.min(MAX_READ_BYTES) && !(is_first && runs.is_empty()) {
                result.has_more = true;
                break;
            }
            let run = runs.pop_if(|_| offset == expected);
            let (base, batch) = run.unwrap_or_else(|| (offset, BatchBuilder::new(*at)));
            runs.push((base, batch.record(*at, Some(&key), value.as_deref())));
            expected = offset + 1;
        }
        let mut batches = Vec::new();
        for (base, batch) in runs {
            let batch = batch
                .build_within(MAX_LARGE_BATCH_BYTES)
                .map_err(|_| BrokerError::Internal)?;
            let (head, rest) = batch.stamped(to_offset(base), LeaderEpoch::new(-1));
            batches.extend_from_slice(&head);
            batches.extend_from_slice(&rest);
        }
        result.bytes = batches.into();
        Ok(result)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;
    use rivven_coordinator::consumer_groups::{
        Batch, ClientInfo, Committer, Epoch, GroupsStateMachine, Heartbeat, MemberId,
        OffsetToCommit, Op, Shared,
    };
    use rivven_core_types::{CommittedEntry, PartitionId, Term, UnixMillis, split_batches};

    use super::*;
    use crate::Broker as _;
    use crate::tests::fake::{FakeBroker, TOPIC, TOPIC_ID};

    const ID: TopicId = TopicId::from_bytes(TOPIC_ID);

    struct World {
        groups: GroupsStateMachine,
        cluster: Arc<ClusterSnapshot>,
        now: i64,
    }

    impl World {
        fn new() -> Self {
            Self {
                groups: GroupsStateMachine::new(Arc::new(drop)),
                cluster: FakeBroker::new().cluster(),
                now: 0,
            }
        }

        fn apply(&mut self, op: Op) {
            self.now += 1;
            let command = Batch {
                at: UnixMillis(self.now),
                ops: vec![op],
            }
            .encode()
            .unwrap();
            let entry = CommittedEntry {
                index: LogIndex::new(self.now.unsigned_abs()),
                term: Term::new(1),
                command,
            };
            self.groups.apply_entry(&entry).unwrap();
        }

        fn source(&self) -> Source {
            Source {
                groups: Arc::new(self.groups.state().clone()),
                cluster: Arc::clone(&self.cluster),
            }
        }

        fn log(&self, base: i64) -> Log {
            let gone = self
                .cluster
                .topic(TOPIC)
                .is_none()
                .then(|| (ID, TOPIC.parse().unwrap()));
            let mut log = Log::default();
            log.rebuild(base, self.source(), &gone.into_iter().collect());
            log
        }
    }

    fn commit(group: GroupId, index: u32) -> Op {
        let by = Committer {
            member: None,
            instance: None,
            epoch: Epoch::LEAVE,
        };
        let offset = OffsetToCommit {
            partition: PartitionId::new(ID, index),
            offset: 7,
            leader_epoch: 2,
            metadata: "m".into(),
        };
        Op::Commit {
            group,
            by,
            offsets: vec![offset],
        }
    }

    fn heartbeat(group: GroupId, member: u32, epoch: Epoch) -> Op {
        Op::Heartbeat(Shared::new(Heartbeat {
            group,
            member: MemberId::new(member.to_string()).unwrap(),
            instance: None,
            epoch,
            rack: None,
            client: ClientInfo::default(),
            rebalance_timeout_ms: Some(1),
            topics: Some(Vec::new()),
            pattern: None,
            assignor: None,
            owned: None,
        }))
    }

    #[derive(Default)]
    struct Reader {
        position: i64,
        table: BTreeMap<Bytes, Bytes>,
    }

    impl Reader {
        /// Returns the number of records.
        fn catch_up(&mut self, log: &Log, max_bytes: usize) -> usize {
            let mut count = 0;
            while !log.is_at_end(to_offset(self.position)) {
                let (bytes, before) = (
                    log.read(to_offset(self.position), max_bytes, true)
                        .unwrap()
                        .bytes,
                    count,
                );
                for batch in split_batches(bytes.clone()).unwrap() {
                    for record in batch.records().map(Result::unwrap) {
                        assert!(record.offset >= self.position);
                        (self.position, count) = (record.offset + 1, count + 1);
                        let key = Bytes::copy_from_slice(record.key.unwrap());
                        match record.value {
                            Some(value) => self.table.insert(key, Bytes::copy_from_slice(value)),
                            None => self.table.remove(&key),
                        };
                    }
                }
                assert!(count == before + 1 || count > before && bytes.len() <= max_bytes);
            }
            count
        }
    }

    #[test]
    fn a_commit_is_one_record_in_kafkas_format() {
        let (mut world, mut reader, group) =
            (World::new(), Reader::default(), GroupId::new("g").unwrap());
        assert_eq!(world.log(100).end(), Offset::ZERO);
        world.apply(commit(group.clone(), 1));
        let mut log = world.log(100);
        assert_eq!(reader.catch_up(&log, 1), 1);
        let value = &reader.table[&b"\0\x01\0\x01g\0\x06orders\0\0\0\x01"[..]];
        assert_eq!(
            **value,
            *b"\0\x03\0\0\0\0\0\0\0\x07\0\0\0\x02\0\x01m\0\0\0\0\0\0\0\x01"
        );
        world.apply(commit(group, 0));
        log.update(world.source());
        assert_eq!(reader.catch_up(&log, 1), 1);
        assert_eq!(
            [Some(2), None, Some(3)].map(|since| log.find(since).map(|(o, _)| o.get())),
            [Some(101), Some(101), None]
        );
        assert_eq!(
            log.read(to_offset(103), 1, true),
            Err(BrokerError::OffsetOutOfRange)
        );
    }

    #[test]
    fn old_tombstones_and_removals_are_bounded() {
        let (mut world, mut log) = (World::new(), Log::default());
        let long = GroupId::new("g".repeat(32_000)).unwrap();
        for index in 0..300 {
            world.apply(commit(long.clone(), index));
        }
        log.update(world.source());
        world.apply(Op::DeleteGroup { group: long });
        for (wait, is_bounded) in [(0, false), (1, false), (MIN_TOMBSTONE_MILLIS, true)] {
            world.now += wait;
            world.apply(commit(GroupId::new("other").unwrap(), 0));
            log.update(world.source());
            assert_eq!(log.len() < 300, is_bounded);
        }
        assert!((1..100).contains(&world.groups.state().removals().count()));
    }

    proptest! {
        #[test]
        fn a_reader_ends_with_the_current_state_across_coordinators(
            steps in prop::collection::vec((0..25, 0..2, 0..2_u32), 0..60),
        ) {
            follow(&steps);
        }
    }

    fn follow(steps: &[(i32, i32, u32)]) {
        let (mut world, mut reader, mut log, mut base) =
            (World::new(), Reader::default(), Log::default(), 0);
        for &(action, group, index) in steps {
            let group = GroupId::new(group.to_string()).unwrap();
            match action / 3 {
                0 => world.apply(commit(group, index)),
                1 => world.apply(Op::DeleteOffsets {
                    group,
                    partitions: vec![PartitionId::new(ID, index)],
                }),
                2 => world.apply(Op::DeleteGroup { group }),
                3 => world.apply(heartbeat(group, index, Epoch::JOIN)),
                4 => world.apply(heartbeat(group, index, Epoch::LEAVE)),
                5 => {
                    base += 10_000;
                    log = world.log(base);
                }
                6 => log.rebuild(base, world.source(), &[(ID, TOPIC.parse().unwrap())].into()),
                7 => {
                    log.update(world.source());
                    reader.catch_up(&log, 300);
                    let mut fresh = Reader::default();
                    fresh.catch_up(&world.log(0), usize::MAX);
                    assert_eq!(reader.table, fresh.table);
                }
                _ => world.cluster = Arc::default(),
            }
        }
    }
}
