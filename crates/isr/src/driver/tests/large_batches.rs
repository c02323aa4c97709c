//! Batches above the default size limit.

use rivven_core_types::limits::MAX_LARGE_BATCH_BYTES;
use rivven_core_types::{BatchBuilder, Durability};

use super::support::*;
use crate::core::Acks;

#[tokio::test(start_paused = true)]
async fn the_largest_batch_is_replicated_in_frames_of_the_usual_size() {
    let cluster = Cluster::start(Durability::Fsync, 3).await;
    let value = b"0123456".repeat(MAX_LARGE_BATCH_BYTES / 7);
    let builder = BatchBuilder::new(0).record(0, None, Some(&value[..MAX_LARGE_BATCH_BYTES - 74]));
    let large = builder.build_within(usize::MAX).unwrap();
    assert_eq!(large.bytes().len(), MAX_LARGE_BATCH_BYTES);
    cluster.net.0.lock().unwrap().lose_responses = 1;
    // The shard's queue is not empty when the large batch arrives.
    let (small, large) = tokio::join!(
        cluster.produce(1, batch("small"), Acks::All),
        cluster.produce(1, large, Acks::All)
    );
    assert_eq!(
        (small.unwrap().base_offset, large.unwrap().base_offset),
        (at(0), at(1))
    );
    assert!(cluster.contents(3) == cluster.contents(1));
}
