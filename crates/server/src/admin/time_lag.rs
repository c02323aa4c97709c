//! Finds the age of the first batch that a group has not read.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::{StreamExt as _, stream};
use rivven_cluster::coordinator::Client;
use rivven_cluster::types::RecordBatch;
use rivven_health::model::PartitionLag;
use tokio::sync::Semaphore;

/// How long the reads of one request may take together.
const DEADLINE: Duration = Duration::from_secs(2);
/// A read returns at least one batch, whatever its size.
const READ_BYTES: u32 = 1 << 10;
/// A second read follows one that has found only markers.
const MAX_READS: usize = 2;
const READS_AT_ONCE: usize = 4;

/// Sets `time_lag_ms` in those of `rows` whose leaders respond in time.
pub(super) async fn add(client: Client, rows: &mut [PartitionLag]) {
    static TURN: Semaphore = Semaphore::const_new(1);
    let client = &client.with_timeout(DEADLINE / 2);
    let all = async {
        let _turn = TURN.acquire().await;
        let one = async |row: &mut PartitionLag| row.time_lag_ms = time_lag(client, row).await;
        stream::iter(rows)
            .for_each_concurrent(READS_AT_ONCE, one)
            .await;
    };
    drop(tokio::time::timeout(DEADLINE, all).await);
}

async fn time_lag(client: &Client, row: &PartitionLag) -> Option<u64> {
    if row.lag? == 0 {
        return Some(0);
    }
    let reader = client.topic_reader(&row.topic).ok()?;
    let mut offset = i64::try_from(row.committed.max(row.log_start?)).ok()?;
    for _ in 0..MAX_READS {
        let read = [(row.partition, offset, READ_BYTES)];
        let mut bytes = reader.batches(&read).await.pop()?.ok()?;
        while let Ok(batch) = RecordBatch::split_stored(&mut bytes) {
            let header = batch.header();
            if batch.record_count() > 0 {
                let at = u64::try_from(header.append_time().unwrap_or(header.base_timestamp));
                let now = SystemTime::now().duration_since(UNIX_EPOCH).ok()?;
                return Some(
                    u64::try_from(now.as_millis())
                        .ok()?
                        .saturating_sub(at.ok()?),
                );
            }
            offset = header.end_offset()?.get();
        }
    }
    None
}
