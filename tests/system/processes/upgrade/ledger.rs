//! A transactional producer that works through the upgrade from a release that has transactions.

use rivven_core_types::transaction::Outcome;
use rivven_tests::Failure;
use rivven_tests::kafka::{KafkaClient, TransactionalProducer, read_committed};
use rivven_tests::process::ProcessCluster;

use super::LIMIT;
use super::transactions::versions;

/// The name of the topic, of the group and of the transactional id.
const NAME: &str = "ledger";
const PARTITIONS: i32 = 3;
/// The group's offset in a transaction that is aborted.
const ABORTED_OFFSET: i64 = 1_000_000;

/// Each stage leaves an open transaction to the next, which continues and commits it.
pub(super) struct Ledger {
    producer: TransactionalProducer,
    /// The number of the latest stage, which its transaction commits as the group's offset.
    stage: i64,
    /// The values in each partition that are committed, or will be with the open transaction.
    values: Vec<String>,
}

impl Ledger {
    /// Creates the topic, and runs the first stage.
    pub(super) async fn start(cluster: &ProcessCluster) -> Result<Self, Failure> {
        let client = KafkaClient::new(cluster.bootstrap());
        client.create_topic(NAME, PARTITIONS, 3, 2, LIMIT).await?;
        let mut ledger = Self {
            producer: TransactionalProducer::init(&client, NAME, 10 * LIMIT).await?,
            stage: 0,
            values: Vec::new(),
        };
        ledger.open().await?;
        ledger.advance(cluster).await?;
        Ok(ledger)
    }

    /// Ends the previous stage, and opens a transaction for the next.
    pub(super) async fn advance(&mut self, cluster: &ProcessCluster) -> Result<(), Failure> {
        self.settle(cluster).await?;
        self.open().await
    }

    /// Commits the open transaction and aborts another. Every replica must then serve exactly the
    /// committed records.
    pub(super) async fn settle(&mut self, cluster: &ProcessCluster) -> Result<(), Failure> {
        assert_eq!(versions(cluster).await?, [2; 3]);
        let value = format!("end of {}", self.stage);
        self.write(&value).await?;
        self.values.push(value);
        self.producer.end(Outcome::Commit).await?;
        self.write("aborted").await?;
        self.send_offset(ABORTED_OFFSET).await?;
        self.producer.end(Outcome::Abort).await?;

        for partition in read_committed(&cluster.bootstrap(), NAME, LIMIT).await? {
            let values = Vec::from_iter(partition.records.into_iter().map(|record| record.value));
            assert_eq!(values, self.values, "{}", partition.id);
        }
        let client = KafkaClient::new(cluster.bootstrap());
        let offsets = client.committed_offsets(NAME, LIMIT).await?;
        assert_eq!(offsets["ledger-0"].0, self.stage);
        Ok(())
    }

    async fn open(&mut self) -> Result<(), Failure> {
        self.stage += 1;
        let value = format!("start of {}", self.stage);
        self.write(&value).await?;
        self.values.push(value);
        self.send_offset(self.stage).await
    }

    async fn write(&mut self, value: &str) -> Result<(), Failure> {
        for index in 0..PARTITIONS {
            self.producer.send((NAME, index), value).await?;
        }
        Ok(())
    }

    async fn send_offset(&self, offset: i64) -> Result<(), Failure> {
        self.producer.send_offset(NAME, (NAME, 0), offset).await
    }
}
