//! An exactly-once application on librdkafka. The members of a group copy each input record to two
//! topics in transactions, abort some of those, and are killed at random.

mod application;
mod history;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rivven_core_types::Rng;
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::application::{Application, GROUP, INPUT, OUTPUTS, TRANSACTION_TIMEOUT};
use self::history::{Output, Verdict};
use super::testbed::LIMIT;
use crate::flights::InputRecord;
use crate::kafka::{
    KafkaClient, Producer, ProducerOptions, ReadPartition, TransactionalProducer, read_committed,
};
use crate::process::ProcessCluster;
use crate::{Doing, Failure, wait};

/// Of each topic. The Python program has the same number.
const PARTITIONS: i32 = 3;
const PROCESSORS: usize = 2;
const INPUT_INTERVAL: Duration = Duration::from_millis(25);
/// The durability of each output, and the rack of its reader. Without a rack it reads from leaders.
const OUTPUT_SETTINGS: [(&str, &str); 2] = [("fsync", ""), ("replicated", "node-2")];

type Tasks = JoinSet<Result<(), Failure>>;

/// The running application, with the producer of its input and the readers of its output.
#[derive(Debug)]
pub(super) struct Pipeline {
    brokers: Vec<SocketAddr>,
    application: Application,
    stop: watch::Sender<bool>,
    writers: Tasks,
    readers: Tasks,
}

impl Pipeline {
    /// Creates the topics, and waits for the first commit.
    pub(super) async fn start(
        python: &str,
        cluster: &ProcessCluster,
        seed: u64,
    ) -> Result<Self, Failure> {
        let brokers = cluster.bootstrap();
        let client = KafkaClient::new(brokers.clone());
        let application = Application::new(python, &brokers, cluster.dir());
        let (mut writers, mut readers) = (Tasks::new(), Tasks::new());
        for (topic, (durability, rack)) in OUTPUTS.into_iter().zip(OUTPUT_SETTINGS) {
            let configs = [("min.insync.replicas", "2"), ("durability", durability)];
            client
                .create_topic_with(topic, PARTITIONS, 3, &configs, LIMIT)
                .await?;
            readers.spawn(application.clone().read(topic, rack));
        }
        let input = client.create_topic(INPUT, PARTITIONS, 3, 2, LIMIT).await?;
        let producer = Producer::start(&client, &input, &ProducerOptions::default()).await?;
        let ((stop, stopped), mut seeds) = (watch::channel(false), Rng::new(seed));
        for slot in 0..PROCESSORS {
            let rng = Rng::new(seeds.next_u64());
            writers.spawn(application.clone().process(slot, rng, stopped.clone()));
        }
        writers.spawn(feed(producer, stopped));
        let mut this = Self {
            brokers,
            application,
            stop,
            writers,
            readers,
        };
        this.wait_for_commit().await?;
        Ok(this)
    }

    /// Waits until another transaction has committed, and returns how long that took.
    pub(super) async fn wait_for_commit(&mut self) -> Result<Duration, Failure> {
        let (started, before) = (Instant::now(), self.application.history().commits());
        let committed = wait::until("a transaction commits", LIMIT, async || {
            let ended = self.writers.try_join_next();
            match ended.or_else(|| self.readers.try_join_next()) {
                None if self.application.history().commits() == before => {
                    Err(Failure::new(format!("still {before} commits")))
                }
                ended => Ok(ended),
            }
        });
        if let Some(ended) = committed.await? {
            ended.doing(|| "a task of the application".to_owned())??;
        }
        Ok(started.elapsed())
    }

    /// Kills the processors, waits until no transaction is open, and checks what they left.
    pub(super) async fn finish(mut self) -> Result<(Verdict, Vec<ReadPartition>), Failure> {
        self.stop.send_replace(true);
        while let Some(ended) = self.writers.join_next().await {
            ended.doing(|| "a task of the application".to_owned())??;
        }
        let client = KafkaClient::new(self.brokers.clone());
        abandon_transaction(&client).await?;
        // Every commit has offsets, so the output is final once those are stable.
        let committed = client.committed_offsets(GROUP, LIMIT).await?;
        let offset = |index| Some((index, committed.get(&format!("{INPUT}-{index}"))?.0));
        let offsets: BTreeMap<u32, i64> =
            (0..PARTITIONS.cast_unsigned()).filter_map(offset).collect();
        let (mut output, mut partitions) = (Output::new(), Vec::new());
        for topic in OUTPUTS {
            for partition in read_committed(&self.brokers, topic, LIMIT).await? {
                let key = (topic.to_owned(), partition.id.index.get());
                output.insert(key, partition.records.clone());
                partitions.push(partition);
            }
        }
        let caught_up = wait::until("the readers catch up", LIMIT, async || {
            let has_all = self.application.history().has_read_to_the_end_of(&output);
            has_all.then_some(()).ok_or_else(|| Failure::new("behind"))
        });
        // The check names the first record that a reader lacks.
        drop(caught_up.await);
        let verdict = self.application.history().check(&output, &offsets);
        Ok((verdict, partitions))
    }
}

/// Leaves a transaction open on every output partition, in case the last kills hit none.
async fn abandon_transaction(client: &KafkaClient) -> Result<(), Failure> {
    let mut producer =
        TransactionalProducer::init(client, "abandoned", 2 * TRANSACTION_TIMEOUT).await?;
    for topic in OUTPUTS {
        for index in 0..PARTITIONS {
            producer.send((topic, index), "abandoned 0 0").await?;
        }
    }
    producer.send_offset(GROUP, (INPUT, 0), 0).await
}

async fn feed(mut producer: Producer, stopped: watch::Receiver<bool>) -> Result<(), Failure> {
    while !*stopped.borrow() {
        let (number, value) = (producer.sent(), producer.sent().to_string());
        producer
            .send(number, &InputRecord { key: None, value })
            .await?;
        wait::pause(INPUT_INTERVAL).await;
    }
    producer.finish().await.map(drop)
}
