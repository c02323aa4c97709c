//! A share group that works through the upgrade from a release that has share groups.

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::{BatchBuilder, Clock as _, SystemClock};
use rivven_tests::kafka::{KafkaClient, ShareMember};
use rivven_tests::process::ProcessCluster;
use rivven_tests::{Doing as _, Failure, wait};

use super::LIMIT;

const TOPIC: &str = "jobs";
const GROUP: &str = "runners";
/// Failed attempts count as deliveries, and must not get a record archived.
const CONFIGS: [(&str, &str); 2] = [
    ("share.auto.offset.reset", "earliest"),
    ("share.delivery.count.limit", "10000"),
];
const RECORDS_PER_STAGE: usize = 5;
/// How often a member fetches before it joins again.
const MAX_FETCHES: usize = 20;
/// The protocol's acknowledge types.
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;

/// Each stage leaves accepted, rejected, released and undelivered records to the next.
pub(super) struct Queue {
    client: KafkaClient,
    /// The offsets that must still be delivered, each with its lowest possible delivery count.
    due: BTreeMap<i64, i16>,
    /// The offsets that are confirmed as accepted or rejected.
    finished: BTreeSet<i64>,
}

impl Queue {
    /// Creates the queue, and runs its first stage.
    pub(super) async fn start(cluster: &ProcessCluster) -> Result<Self, Failure> {
        let client = KafkaClient::new(cluster.bootstrap());
        client.create_topic(TOPIC, 1, 3, 2, LIMIT).await?;
        // Each broker must know the configs before the first fetch.
        for broker in cluster.bootstrap() {
            let one = KafkaClient::new(vec![broker]);
            let configured = one.configure_group(GROUP, &CONFIGS).await;
            configured.doing(|| format!("configuring {GROUP}"))?;
        }
        let mut queue = Self {
            client,
            due: BTreeMap::new(),
            finished: BTreeSet::new(),
        };
        queue.produce().await?;
        queue.advance().await?;
        Ok(queue)
    }

    /// Works on what the previous stage has left, and adds new records.
    pub(super) async fn advance(&mut self) -> Result<(), Failure> {
        let what = "the share group gets and acknowledges its records";
        wait::until(what, LIMIT, async || self.work().await).await?;
        self.produce().await
    }

    async fn produce(&mut self) -> Result<(), Failure> {
        for _ in 0..RECORDS_PER_STAGE {
            let now = SystemClock::default().wall().0;
            let batch = BatchBuilder::new(now).record(now, None, Some("a job".as_bytes()));
            let batch = batch.build().unwrap();
            let offset = self.client.produce_batch(TOPIC, 0, &batch, LIMIT).await?;
            self.due.insert(offset, 1);
        }
        Ok(())
    }

    /// Fetches until the member holds all due records. Returns the delivery counts by offset.
    async fn acquire(&self, member: &mut ShareMember) -> Result<BTreeMap<i64, i16>, Failure> {
        let mut held = BTreeMap::new();
        for _ in 0..MAX_FETCHES {
            let fetched = member.fetch().await.doing(|| "a share fetch".to_owned())?;
            for (record, count) in fetched {
                let offset = record.offset;
                assert!(!self.finished.contains(&offset), "{offset} has returned");
                let least = self.due.get(&offset).copied().unwrap_or(1);
                assert!(count >= least, "delivery {count} of {offset}, not {least}");
                held.insert(offset, count);
            }
            if self.due.keys().all(|offset| held.contains_key(offset)) {
                return Ok(held);
            }
        }
        Err(Failure::new(format!("{held:?} of {:?}", self.due)))
    }

    /// Releases the last record, and accepts or rejects the others. Fails if the leader changes.
    async fn work(&mut self) -> Result<(), Failure> {
        let joined = ShareMember::join(&self.client, (GROUP, "one"), (TOPIC, 0)).await;
        let mut member = joined.doing(|| format!("joining {GROUP}"))?;
        let mut held = self.acquire(&mut member).await?;
        let (last, count) = held.pop_last().unwrap();
        let finish = |offset: &i64| (*offset, if offset % 2 == 0 { ACCEPT } else { REJECT });
        let mut verdicts: Vec<(i64, i8)> = held.keys().map(finish).collect();
        verdicts.push((last, RELEASE));
        // An acknowledgement that fails may have been stored.
        self.due = BTreeMap::from([(last, count)]);
        let acknowledged = member.acknowledge(&verdicts).await;
        acknowledged.doing(|| "an acknowledgement".to_owned())?;
        self.due.insert(last, count + 1);
        self.finished.extend(held.into_keys());
        Ok(())
    }
}
