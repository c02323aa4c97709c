//! A share group whose members accept, release and reject records at random, and drop their connections.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use kafka_protocol::ResponseError;
use rivven_core_types::{PartitionId, Rng, Unpoisoned};
use tokio::task::JoinSet;

use super::testbed::LIMIT;
use crate::compacted::Broken;
use crate::flights::InputRecord;
use crate::kafka::{ClientError, KafkaClient, Producer, ProducerOptions, ShareMember, read_all};
use crate::queue_history::QueueHistory;
use crate::{Doing, Failure, wait};

const TOPIC: &str = "jobs";
const GROUP: &str = "workers";
const PARTITIONS: i32 = 3;
const MEMBERS_PER_PARTITION: usize = 2;
const INPUT_INTERVAL: Duration = Duration::from_millis(25);
const PAUSE: Duration = Duration::from_millis(200);
/// No record gets there. A delivery whose response is lost would count unseen.
const DELIVERY_LIMIT: i16 = 1_000;
/// The protocol's acknowledge types.
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;

#[derive(Default)]
struct Seen {
    history: QueueHistory,
    broken: Option<Broken>,
    is_input_over: bool,
}

type Shared = Arc<Mutex<Seen>>;

pub(super) struct Queue {
    client: KafkaClient,
    seen: Shared,
    input: JoinSet<Result<(), Failure>>,
    _members: JoinSet<()>,
}

impl Queue {
    pub(super) async fn start(client: &KafkaClient, seed: u64) -> Result<Self, Failure> {
        let configs = [
            ("share.auto.offset.reset", "earliest"),
            ("share.record.lock.duration.ms", "3000"),
            ("share.delivery.count.limit", &DELIVERY_LIMIT.to_string()),
        ];
        client
            .configure_group(GROUP, &configs)
            .await
            .doing(|| "configuring the share group".to_owned())?;
        let topic = client.create_topic(TOPIC, PARTITIONS, 3, 2, LIMIT).await?;
        let (seen, mut seeds) = (Shared::default(), Rng::new(seed));
        let partitions = topic
            .partitions
            .iter()
            .flat_map(|p| [p.id; MEMBERS_PER_PARTITION]);
        let members = partitions.map(|id| {
            work(
                client.clone(),
                id,
                Rng::new(seeds.next_u64()),
                Arc::clone(&seen),
            )
        });
        let _members = members.collect();
        let producer = Producer::start(client, &topic, &ProducerOptions::default()).await?;
        let input = JoinSet::from_iter([feed(producer, Arc::clone(&seen))]);
        Ok(Self {
            client: client.clone(),
            seen,
            input,
            _members,
        })
    }

    /// Ends the input, and waits until every record is accounted for. Returns a summary.
    pub(super) async fn finish(self) -> Result<String, Failure> {
        self.seen.lock().unpoisoned().is_input_over = true;
        self.input
            .join_all()
            .await
            .into_iter()
            .collect::<Result<(), _>>()?;
        let logs = read_all(&self.client, TOPIC, &Default::default(), LIMIT).await?;
        let records = || {
            logs.iter()
                .flat_map(|log| log.records.iter().map(|r| ((log.id, r.offset), &r.value)))
        };
        let failure = |(rule, detail): Broken| Failure::new(format!("{rule}: {detail}"));
        let finished = wait::until("the share group finishes", LIMIT, async || {
            let history = &self.seen.lock().unpoisoned().history;
            records()
                .try_for_each(|(place, value)| history.check_passed(place, value, DELIVERY_LIMIT))
                .map_err(failure)
        });
        let (finished, mut seen) = (finished.await, self.seen.lock().unpoisoned());
        seen.broken.take().map(failure).map_or(finished, Err)?;
        let (all, (confirmed, again)) = (records().count(), seen.history.counts());
        Ok(format!(
            "{all} records, {confirmed} confirmed as finished, {again} delivered again"
        ))
    }
}

async fn feed(mut producer: Producer, seen: Shared) -> Result<(), Failure> {
    while !seen.lock().unpoisoned().is_input_over {
        let (number, value) = (producer.sent(), producer.sent().to_string());
        producer
            .send(number, &InputRecord { key: None, value })
            .await?;
        wait::pause(INPUT_INTERVAL).await;
    }
    producer.finish().await.map(drop)
}

async fn work(client: KafkaClient, partition: PartitionId, mut rng: Rng, seen: Shared) {
    let member = rng.next_u64().to_string();
    loop {
        if let Err(ClientError::Malformed(detail)) =
            session(&client, &member, partition, &mut rng, &seen).await
        {
            note(&seen, |_| Err(("responses follow the protocol", detail)));
        }
        wait::pause(PAUSE).await;
    }
}

async fn session(
    client: &KafkaClient,
    member: &str,
    partition: PartitionId,
    rng: &mut Rng,
    seen: &Shared,
) -> Result<(), ClientError> {
    let mut member =
        ShareMember::join(client, (GROUP, member), (TOPIC, partition.index.get())).await?;
    let now = || seen.lock().unpoisoned().history.now();
    loop {
        let (began, mut kinds) = (now(), Vec::new());
        let held = member.fetch().await?;
        for (record, count) in &held {
            note(seen, |h| {
                h.delivered(
                    began,
                    (partition, record.offset),
                    *count,
                    Some(record.value.clone()),
                )
            });
            let kind = match rng.below(10) {
                0 => REJECT,
                1 | 2 => RELEASE,
                _ => ACCEPT,
            };
            kinds.push((record.offset, kind));
        }
        wait::pause(PAUSE).await;
        if rng.below(40) == 0 {
            return Ok(());
        }
        let began = now();
        let result = member.acknowledge(&kinds).await;
        if matches!(result, Err(ClientError::Rejected { code, .. }) if code == ResponseError::InvalidRecordState.code())
        {
            continue;
        }
        for ((_, count), (offset, kind)) in held.iter().zip(kinds) {
            note(seen, |h| {
                h.acknowledged(
                    began,
                    (partition, offset),
                    *count,
                    kind != RELEASE,
                    result.is_ok(),
                )
            });
        }
        result?;
    }
}

fn note(seen: &Shared, add: impl FnOnce(&mut QueueHistory) -> Result<(), Broken>) {
    let mut seen = seen.lock().unpoisoned();
    if let Err(broken) = add(&mut seen.history) {
        seen.broken.get_or_insert(broken);
    }
}
