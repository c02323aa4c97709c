//! Shared fixtures.

mod arrivals;
mod coming_back;
mod comparison;
mod completeness;
mod cut_over;
mod cuts;
mod dropped_markers;
mod group_configs;
mod model;
mod moving;
mod offsets;
mod records;
mod topics_and_rules;

use std::collections::BTreeMap;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use rivven_core_types::test_util::ManualClock;

use crate::sim::{MemorySink, MemorySource};
use crate::*;

const INPUT: PartitionId = PartitionId::new(TopicId::from_bytes([1; 16]), 0);
const OUTPUT: PartitionId = PartitionId::new(TopicId::from_bytes([2; 16]), 0);
/// It is compacted, and keeps tombstones for `DAY`.
const TABLE: PartitionId = PartitionId::new(TopicId::from_bytes([3; 16]), 0);
const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_secs(86_400);
const PRODUCER: Producer = Producer::new(ProducerId::new(7), ProducerEpoch::new(0));

fn poll<T>(future: Pin<&mut (impl Future<Output = T> + ?Sized)>) -> Poll<T> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

fn run<T>(future: impl Future<Output = T> + Send) -> T {
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(value) = poll(future.as_mut()) {
            return value;
        }
    }
}

fn at(offset: i64) -> Offset {
    Offset::new(offset).unwrap()
}

fn name(name: &str) -> TopicName {
    name.parse().unwrap()
}

fn records(count: u64, value: &str) -> BatchBuilder {
    (0..count).fold(BatchBuilder::new(0), |batch, _| {
        batch.record(0, None, Some(value.as_bytes()))
    })
}

fn keyed(key: u8, value: Option<&str>) -> BatchBuilder {
    BatchBuilder::new(0).record(0, Some(&[key]), value.map(str::as_bytes))
}

fn transactional(value: &str) -> BatchBuilder {
    records(1, value)
        .producer(PRODUCER.id, PRODUCER.epoch, 0)
        .transactional()
}

/// What a cleaner makes of a batch whose transaction has committed.
fn settled(plain: BatchBuilder) -> RecordBatch {
    let plain = plain.producer(PRODUCER.id, PRODUCER.epoch, 0);
    settle(&plain.build().unwrap())
}

fn settle(batch: &RecordBatch) -> RecordBatch {
    let mut bytes = batch.bytes().to_vec();
    bytes[21] |= 0x40;
    bytes[22] &= !0x10;
    let crc = crc32c::crc32c(&bytes[21..]);
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    RecordBatch::split_from(&mut bytes.into()).unwrap()
}

fn group(name: &str, id: PartitionId, offset: i64) -> Group {
    Group::new(name, GroupKind::Consumer, [(id, at(offset))].into())
}

/// The offset of each batch that is no gap, and its bytes from the checksum on.
fn content(batches: &[RecordBatch]) -> Vec<(i64, Bytes)> {
    let real = batches.iter().filter(|batch| !batch.header().is_gap());
    real.map(|batch| (batch.header().base_offset, batch.bytes().slice(17..)))
        .collect()
}

/// The offset of each key's latest record, and whether it has a value.
fn latest(batches: &[RecordBatch]) -> BTreeMap<u8, (i64, bool)> {
    let records = batches
        .iter()
        .flat_map(RecordBatch::records)
        .map(Result::unwrap);
    records
        .map(|r| (r.key.unwrap()[0], (r.offset, r.value.is_some())))
        .collect()
}

/// The two clusters.
#[derive(Clone)]
struct World {
    source: Arc<MemorySource>,
    sink: Arc<MemorySink>,
    clock: Arc<ManualClock>,
}

impl World {
    fn new() -> Self {
        let source = Arc::new(MemorySource::new("old"));
        source.put_topic(Topic::new(INPUT.topic, name("input"), 1));
        source.put_topic(Topic::new(OUTPUT.topic, name("output"), 1));
        let mut table = Topic::new(TABLE.topic, name("table"), 1);
        table
            .configs
            .insert("cleanup.policy".into(), "compact".into());
        source.put_topic(table);
        Self {
            source,
            sink: Arc::default(),
            clock: Arc::default(),
        }
    }

    fn ports(&self) -> Ports {
        Ports {
            source: self.source.clone(),
            sink: self.sink.clone(),
            clock: self.clock.clone(),
            codecs: None,
        }
    }

    fn start(&self) -> Running {
        self.start_with(LinkConfig::default(), CopierConfig::default())
    }

    fn start_with(&self, link: LinkConfig, copier: CopierConfig) -> Running {
        Running {
            link: Link::new(link, self.ports()),
            copier: Copier::new(copier, self.ports()),
            clock: self.clock.clone(),
        }
    }

    fn write(&self, id: PartitionId, batch: BatchBuilder) -> Offset {
        self.source
            .produce(id, &batch.build_within(4 << 20).unwrap())
            .unwrap()
    }

    fn commit_transaction(&self, id: PartitionId) {
        let marker = Marker::new(PRODUCER, TransactionNumber::new(0), Outcome::Commit);
        self.source
            .produce(id, &marker.to_batch(UnixMillis(0)).unwrap())
            .unwrap();
    }

    fn log(&self, id: PartitionId) -> LocalLog {
        let read = |_| run(self.sink.logs(vec![id])).remove(&id).unwrap().ok();
        (0..100).find_map(read).unwrap()
    }

    #[track_caller]
    fn assert_equal(&self, id: PartitionId) {
        let sides = [self.source.batches(id), self.sink.batches(id)].map(Result::unwrap);
        if id == TABLE {
            let [mut source, mut sink] = sides.map(|batches| latest(&batches));
            source.retain(|_, (_, has_value)| *has_value);
            sink.retain(|_, (_, has_value)| *has_value);
            assert_eq!(source, sink);
        } else {
            assert_eq!(content(&sides[0]), content(&sides[1]));
        }
        let source = run(self.source.bounds(vec![id]))
            .remove(&id)
            .unwrap()
            .unwrap();
        assert_eq!(self.log(id).end, source.end);
        assert_eq!(self.log(id).start, source.start);
    }
}

struct Running {
    link: Link,
    copier: Copier,
    clock: Arc<ManualClock>,
}

impl Running {
    fn sync(&mut self) -> Report {
        run(self.link.sync()).clone()
    }

    /// Copies the partitions for which `is_mine` holds for 20 s.
    fn copy(&mut self, is_mine: impl Fn(PartitionId) -> bool) -> Report {
        let topics = self.sync().topics;
        self.copier.assign(&topics, is_mine);
        for _ in 0..20 {
            self.clock.advance(SECOND);
            run(self.copier.round());
        }
        self.sync()
    }

    fn settle(&mut self) -> Vec<Notice> {
        self.copy(|_| true).notices
    }

    fn progress(&self, id: PartitionId) -> Progress {
        self.copier
            .progress()
            .find(|found| found.0 == id)
            .unwrap()
            .1
            .clone()
    }
}
