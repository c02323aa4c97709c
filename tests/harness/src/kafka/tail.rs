//! A consumer of one partition that follows its leader.

use kafka_protocol::messages::fetch_request::FetchTopic;
use rivven_core_types::{Record, RecordBatch};
use rivven_kafka_client::{Connection, next_batch, requests};

use super::client::{KafkaClient, topic_name};
use super::connection::connect;
use super::error::ClientError;

pub(super) const FETCH_VERSION: i16 = 12;
const MAX_BYTES: i32 = 4 << 20;
pub(super) const MAX_WAIT_MS: i32 = 200;

/// A record as it was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadRecord {
    /// Its offset.
    pub offset: i64,
    /// Its key.
    pub key: Option<String>,
    /// Its value.
    pub value: String,
}

impl From<Record<'_>> for ReadRecord {
    fn from(record: Record<'_>) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Self {
            offset: record.offset,
            key: record.key.map(text),
            value: record.value.map(text).unwrap_or_default(),
        }
    }
}

/// The result of one fetch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Polled {
    /// The records, as the broker ordered them.
    pub records: Vec<ReadRecord>,
    /// The high watermark in the response.
    pub high_watermark: i64,
}

/// Reads one partition, at its leader.
#[derive(Debug)]
pub struct Tail {
    client: KafkaClient,
    topic: String,
    index: u32,
    next: i64,
    /// The connection to the last known leader.
    connection: Option<Connection>,
}

impl Tail {
    /// A consumer of a partition that begins at `offset`.
    pub fn new(client: KafkaClient, topic: &str, index: u32, offset: i64) -> Self {
        Self {
            client,
            topic: topic.to_owned(),
            index,
            next: offset,
            connection: None,
        }
    }

    /// The offset that it asks for next.
    pub const fn next(&self) -> i64 {
        self.next
    }

    /// Fetches once, waiting at most 200 ms for a record. After an error the next call looks up the
    /// leader again. Returns the records from the requested offset on. The caller must check them
    /// for gaps.
    pub async fn poll(&mut self) -> Result<Polled, ClientError> {
        let (batches, high_watermark) = self.poll_batches().await?;
        let records = self.take(&batches)?;
        // A new leader's high watermark may be behind its predecessor's. It then serves nothing.
        if let Some(last) = records.last().filter(|last| last.offset >= high_watermark) {
            let last = last.offset;
            let text =
                format!("offset {last} was served above the high watermark {high_watermark}");
            return Err(ClientError::Malformed(text));
        }
        Ok(Polled {
            records,
            high_watermark,
        })
    }

    /// Sets the offset that it asks for next.
    pub const fn seek(&mut self, offset: i64) {
        self.next = offset;
    }

    /// Like [`Self::poll`], but returns the batches as they are, with the high watermark, and does
    /// not advance.
    pub async fn poll_batches(&mut self) -> Result<(Vec<RecordBatch>, i64), ClientError> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        let polled = self.fetch(&mut connection).await?;
        self.connection = Some(connection);
        Ok(polled)
    }

    async fn connect(&self) -> Result<Connection, ClientError> {
        let (_, address) = self.client.leader(&self.topic, self.index).await?;
        connect(address).await
    }

    async fn fetch(
        &self,
        connection: &mut Connection,
    ) -> Result<(Vec<RecordBatch>, i64), ClientError> {
        let index = i32::try_from(self.index).map_err(ClientError::malformed)?;
        let topic = FetchTopic::default().with_topic(topic_name(&self.topic));
        let limits = (MAX_BYTES, MAX_BYTES);
        let request = requests::fetch(topic, &[(index, self.next)], MAX_WAIT_MS, limits);
        let response = connection.call(FETCH_VERSION, &request).await?;
        ClientError::check(response.error_code, || "fetch".to_owned())?;
        let response = response.responses.into_iter().next();
        let response = response.and_then(|topic| topic.partitions.into_iter().next());
        let response = response.ok_or_else(|| ClientError::malformed("no partition"))?;
        ClientError::check(response.error_code, || {
            format!("fetch of {}-{index}", self.topic)
        })?;
        let (mut bytes, mut batches) = (response.records.unwrap_or_default(), Vec::new());
        while let Some(batch) = next_batch(&mut bytes).map_err(ClientError::Malformed)? {
            batches.push(batch);
        }
        Ok((batches, response.high_watermark))
    }

    /// The records from the wanted offset on.
    fn take(&mut self, batches: &[RecordBatch]) -> Result<Vec<ReadRecord>, ClientError> {
        let mut records = Vec::new();
        for batch in batches {
            for record in batch.records() {
                let record = record.map_err(ClientError::malformed)?;
                if record.offset < self.next {
                    continue;
                }
                self.next = record.offset.saturating_add(1);
                records.push(record.into());
            }
        }
        Ok(records)
    }
}
