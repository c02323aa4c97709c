//! The ports of a cluster with one node, whose topics have one partition each.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Mutex;
use std::time::Duration;

use rivven_core_types::Rng;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::backup::{Base, Cut, Draft, Manifest, Step};
use crate::service::ports::*;
use crate::service::{BackupSchedule, Bucket, Memory, Report, RestorePlan, Service};
use crate::*;

const EPOCH: LeaderEpoch = LeaderEpoch::new(0);

#[derive(Clone)]
struct Topic {
    name: TopicName,
    is_tiered: bool,
    record: BucketPartition,
    local: Range<Offset>,
    batches: Vec<RecordBatch>,
    /// Whether the high watermark may be below that of an earlier leader.
    is_end_unknown: bool,
}

#[derive(Clone, Default)]
struct State {
    cluster: u8,
    index: u64,
    is_upgraded: bool,
    ledger: Option<(Bytes, bool)>,
    topics: BTreeMap<TopicId, Topic>,
    deleted: BTreeSet<TopicId>,
}

#[derive(Debug)]
struct Seeded(Mutex<Rng>);

impl Entropy for Seeded {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill_with(|| self.0.lock().unwrap().next_u64().to_le_bytes()[0]);
    }
}

pub(super) struct TestNode {
    pub(super) memory: Memory,
    state: watch::Sender<State>,
    entropy: Seeded,
    origin: Instant,
}

fn done<'a, T: Send + 'a>(value: T) -> Call<'a, T> {
    Box::pin(async { Ok(value) })
}

fn broker() -> BrokerId {
    BrokerId::new(1)
}

impl TestNode {
    pub(super) fn new(cluster: u8, is_upgraded: bool) -> Self {
        let state = State {
            cluster,
            is_upgraded,
            ..State::default()
        };
        Self {
            memory: Memory::default(),
            state: watch::Sender::new(state),
            entropy: Seeded(Mutex::new(Rng::new(cluster.into()))),
            origin: Instant::now(),
        }
    }

    pub(super) fn restarted(&self) -> Self {
        Self {
            memory: Memory::default(),
            state: self.state.clone(),
            entropy: Seeded(Mutex::new(Rng::new(self.entropy.next_u64()))),
            origin: self.origin,
        }
    }

    pub(super) fn service(&self) -> Service<'_> {
        Service::new(self, &self.memory)
    }

    pub(super) fn bucket(&self) -> Bucket<'_> {
        self.service().bucket().unwrap()
    }

    fn modify(&self, change: impl FnOnce(&mut State)) {
        self.state.send_modify(|state| {
            state.index += 1;
            change(state);
        });
    }

    fn modify_topic(&self, id: TopicId, change: impl FnOnce(&mut Topic)) {
        self.modify(|state| {
            if let Some(topic) = state.topics.get_mut(&id) {
                change(topic);
            }
        });
    }

    fn get(&self, id: TopicId) -> Result<Topic, Obstacle> {
        let topic = self.state.borrow().topics.get(&id).cloned();
        topic.ok_or_else(|| Obstacle::passing("the topic is unknown"))
    }

    fn find(&self, name: &str) -> Option<TopicId> {
        let state = self.state.borrow();
        let mut topics = state.topics.iter();
        Some(*topics.find(|(_, it)| it.name.as_str() == name)?.0)
    }

    pub(super) fn upgrade(&self) {
        self.modify(|state| state.is_upgraded = true);
    }

    pub(super) fn create(&self, name: &str, is_tiered: bool) -> TopicId {
        let id = TopicId::random(&self.entropy);
        let topic = Topic {
            name: TopicName::new(name).unwrap(),
            is_tiered,
            record: BucketPartition::default(),
            local: Offset::ZERO..Offset::ZERO,
            batches: Vec::new(),
            is_end_unknown: false,
        };
        self.modify(|state| drop(state.topics.insert(id, topic)));
        id
    }

    pub(super) async fn delete(&self, name: &str) {
        self.delete_topic(self.find(name).unwrap()).await.unwrap();
    }

    /// Appends one record.
    pub(super) fn write(&self, name: &str) {
        let batch = BatchBuilder::new(0).record(0, None, Some(b"record"));
        self.write_batch(name, &batch.build().unwrap());
    }

    /// Appends a batch of one record.
    pub(super) fn write_batch(&self, name: &str, batch: &RecordBatch) {
        self.modify_topic(self.find(name).unwrap(), |topic| {
            topic.batches.push(batch.restamped(topic.local.end, EPOCH));
            topic.local.end = topic.local.end.checked_add(1).unwrap();
        });
    }

    pub(super) fn remote_end(&self, id: TopicId) -> i64 {
        self.get(id).unwrap().record.remote.end().get()
    }

    pub(super) fn set_end_unknown(&self, id: TopicId, is_unknown: bool) {
        self.modify_topic(id, |topic| topic.is_end_unknown = is_unknown);
    }

    /// The offsets of the records that a consumer gets.
    pub(super) async fn offsets(&self, name: &str) -> Vec<i64> {
        let topic = self.get(self.find(name).unwrap()).unwrap();
        let remote = topic.record.remote;
        let mut batches = Vec::new();
        let mut next = remote.start;
        while next < remote.end() {
            let slice = self
                .bucket()
                .local
                .reader
                .read(&remote.chains, next, 1)
                .await
                .unwrap();
            batches.extend(split_stored_batches(slice.bytes).unwrap());
            next = slice.next;
        }
        batches.extend(topic.batches);
        batches.retain(|batch| batch.header().record_count > 0);
        Vec::from_iter(batches.iter().map(|it| it.header().base().unwrap().get()))
    }
}

impl Metadata for State {
    fn index(&self) -> LogIndex {
        LogIndex::new(self.index)
    }

    fn cluster(&self) -> Option<ClusterId> {
        Some(ClusterId::from_bytes([self.cluster; 16]))
    }

    fn is_upgraded(&self) -> bool {
        self.is_upgraded
    }

    fn ledger(&self) -> Option<&Bytes> {
        self.ledger.as_ref().map(|(bytes, _)| bytes)
    }

    fn holds_logs(&self) -> bool {
        self.ledger.as_ref().is_some_and(|(_, holds)| *holds)
    }

    fn nodes(&self) -> Vec<(BrokerId, u64)> {
        vec![(broker(), 1)]
    }

    fn topics(&self) -> Items<'_, TopicId> {
        Box::new(self.topics.keys().copied())
    }

    fn tiered_topics(&self) -> Items<'_, TopicId> {
        Box::new(self.topics().filter(|id| self.topics[id].is_tiered))
    }

    fn deleted_topics(&self) -> Items<'_, TopicId> {
        Box::new(self.deleted.iter().copied())
    }

    fn topic(&self, id: TopicId) -> Option<(&TopicName, u32)> {
        Some((&self.topics.get(&id)?.name, 1))
    }

    fn policy(&self, id: TopicId) -> Option<Policy> {
        Some(Policy {
            is_uploading: self.topics.get(&id)?.is_tiered,
            ..Policy::default()
        })
    }

    fn leadership(&self, id: PartitionId) -> Option<(Option<BrokerId>, LeaderEpoch)> {
        self.topic(id.topic).map(|_| (Some(broker()), EPOCH))
    }

    fn last_unclean_election(&self, _: PartitionId) -> Option<LeaderEpoch> {
        None
    }

    fn records(&self) -> Items<'_, (PartitionId, &BucketPartition)> {
        let topics = self.topics.iter();
        Box::new(topics.map(|(id, topic)| (PartitionId::new(*id, 0), &topic.record)))
    }

    fn record(&self, id: PartitionId) -> Option<&BucketPartition> {
        Some(&self.topics.get(&id.topic)?.record)
    }

    fn late_markers(&self, _: PartitionId) -> &[LateMarker] {
        &[]
    }
}

impl Node for TestNode {
    fn name(&self) -> String {
        "node-1".to_owned()
    }

    fn now(&self) -> MonoTime {
        MonoTime::from_origin(self.origin.elapsed())
    }

    fn wall(&self) -> UnixMillis {
        let start = i64::from(self.state.borrow().cluster) << 32;
        UnixMillis(start + i64::try_from(self.origin.elapsed().as_millis()).unwrap())
    }

    fn entropy(&self) -> &dyn Entropy {
        &self.entropy
    }

    fn logs(&self) -> Option<&dyn Logs> {
        Some(self)
    }

    fn leading_term(&self) -> BoxFuture<'_, Option<Term>> {
        Box::pin(async { Some(Term::new(1)) })
    }

    fn recoveries(&self) -> u64 {
        0
    }

    fn metadata(&self) -> Box<dyn Metadata> {
        Box::new(self.state.borrow().clone())
    }

    fn current(&self) -> Call<'_, Box<dyn Metadata>> {
        done(self.metadata())
    }

    fn wait_until<'a>(&'a self, holds: Condition<'a>) -> BoxFuture<'a, ()> {
        let mut states = self.state.subscribe();
        Box::pin(async move {
            while !holds(&*self.metadata()) {
                states.changed().await.unwrap();
            }
        })
    }

    fn save_ledger(&self, as_of: LogIndex, ledger: Bytes, holds_logs: bool) -> Call<'_, ()> {
        assert_eq!(as_of, self.metadata().index());
        self.modify(|state| state.ledger = Some((ledger, holds_logs)));
        done(())
    }

    fn change(&self, changes: Vec<(PartitionId, LeaderEpoch, RemoteChange)>) -> Call<'_, ()> {
        for (id, _, change) in changes {
            self.modify_topic(id.topic, |topic| match change {
                RemoteChange::Extend(after, chain)
                | RemoteChange::ExtendWithMarkers(after, chain, _) => {
                    assert!(topic.record.remote.extend(after, chain));
                    topic.local.start = chain.end;
                    topic
                        .batches
                        .retain(|it| it.header().base() >= Some(chain.end));
                }
                RemoteChange::Downloaded => {
                    topic.record.download = None;
                    topic.record.restored_in = Some(EPOCH);
                }
                other => panic!("{other:?}"),
            });
        }
        done(())
    }

    fn forget_topics(&self, ids: Vec<TopicId>) -> Call<'_, ()> {
        self.modify(|state| state.deleted.retain(|id| !ids.contains(id)));
        done(())
    }

    fn report_of(&self, _: BrokerId, _: Duration) -> Call<'_, Report> {
        done(self.service().report())
    }

    fn copy_on(&self, _: BrokerId, step: Step, _: Duration) -> Call<'_, Step> {
        Box::pin(async {
            let step = self.bucket().copy(step).await;
            // This leaves a test the time to disturb a running backup.
            super::pass(2).await;
            step
        })
    }

    fn inspect_on(
        &self,
        _: BrokerId,
        id: PartitionId,
        offset: Offset,
        skips: bool,
    ) -> Call<'_, Option<Range<Offset>>> {
        Box::pin(self.bucket().inspect(id, offset, skips))
    }
}

impl Logs for TestNode {
    fn node_id(&self) -> BrokerId {
        broker()
    }

    fn free_bytes(&self) -> Option<u64> {
        None
    }

    fn takes_records(&self) -> bool {
        true
    }

    fn local(&self, id: PartitionId) -> Option<LocalLog> {
        let offsets = self.get(id.topic).ok()?.local;
        Some(LocalLog {
            leader_epoch: EPOCH,
            high_watermark: offsets.end,
            offsets,
            is_isolated: false,
            bytes: 0,
        })
    }

    fn last_stable_offset(&self, id: PartitionId) -> Option<Offset> {
        Some(self.local(id)?.offsets.end)
    }

    fn export(&self, id: PartitionId, request: ExportRequest) -> Call<'_, Option<Exported>> {
        Box::pin(async move {
            let topic = self.get(id.topic)?;
            let wanted = request.from..request.to.unwrap_or(topic.local.end);
            let is_wanted = |it: &&RecordBatch| wanted.contains(&it.header().base().unwrap());
            let batches = topic.batches.iter().filter(is_wanted);
            let mut exported = Exported::default();
            exported.bytes = batches.flat_map(|it| it.bytes().clone()).collect();
            exported.local_start = topic.local.start;
            exported.end = (!topic.is_end_unknown).then_some(topic.local.end);
            Ok(Some(exported))
        })
    }

    fn keep(&self, _: BTreeMap<PartitionId, Offset>, _: BTreeSet<PartitionId>) {}

    fn check_retention(&self, _: PartitionId) {}

    fn restored_end(&self, id: PartitionId) -> Call<'_, Offset> {
        Box::pin(async move { Ok(self.get(id.topic)?.local.end) })
    }

    fn open_transactions(&self, _: PartitionId) -> Call<'_, Vec<(Producer, Offset)>> {
        done(Vec::new())
    }

    fn append(
        &self,
        id: PartitionId,
        _: LeaderEpoch,
        batches: Vec<RecordBatch>,
    ) -> Call<'_, Offset> {
        self.modify_topic(id.topic, |topic| {
            for batch in batches {
                assert_eq!(batch.header().base(), Some(topic.local.end));
                topic.local.end = batch.header().end_offset().unwrap();
                topic.batches.push(batch);
            }
        });
        Box::pin(async move { Ok(self.get(id.topic)?.local.start) })
    }

    fn trim(&self, id: PartitionId, _: LeaderEpoch, start: Offset) -> Call<'_, ()> {
        self.modify_topic(id.topic, |topic| topic.local.start = start);
        done(())
    }
}

impl Contents for TestNode {
    fn cut(&self, _: Term, mut base: Base) -> Call<'_, Draft> {
        let mut draft = Draft::new(self.wall(), Bytes::new());
        for (id, topic) in &self.state.borrow().topics {
            let cut = Cut {
                stable: topic.local.end,
                end: topic.local.end,
                ..Cut::default()
            };
            draft.add(&topic.name, PartitionId::new(*id, 0), cut, &mut base);
        }
        done(draft)
    }

    fn plan<'a>(
        &'a self,
        _: &'a Restore,
        _: &'a Manifest,
        _: &'a mut RestorePlan,
    ) -> Call<'a, u64> {
        done(0)
    }

    fn restore<'a>(
        &'a self,
        restore: &'a Restore,
        manifest: &'a Manifest,
    ) -> Call<'a, Option<BackupSchedule>> {
        for saved in &manifest.topics {
            let name = restore.options.new_name.as_ref().unwrap_or(&saved.name);
            let is_tiered = !saved.logs[0].history.is_empty();
            self.modify_topic(self.create(name.as_str(), is_tiered), |topic| {
                topic.record = saved.logs[0].restored(restore.id, is_tiered);
                topic.local = topic.record.remote.end()..topic.record.remote.end();
            });
        }
        done(None)
    }

    fn delete_topic(&self, id: TopicId) -> Call<'_, ()> {
        self.modify(|state| {
            state.topics.remove(&id);
            state.deleted.insert(id);
        });
        done(())
    }
}
