//! What readers and checks download.

use std::task::{Poll, Waker};
use std::time::Duration;

use super::*;
use crate::checking::Budget;
use crate::sim::Faults;

const PARTITIONS: usize = 40;
const BATCHES: i64 = 192;

/// Each has 3 MiB, in chunks of 1 MiB.
async fn partitions(bucket: &Bucket) -> Vec<Chain> {
    let batch = BatchBuilder::new(0)
        .record(0, None, Some(&[0; 16_000]))
        .build()
        .unwrap();
    let mut chains = Vec::new();
    for _ in 0..PARTITIONS {
        let mut writer = Writer::new(CLUSTER, PARTITION, at(0), &bucket.entropy);
        for first in (0..BATCHES).step_by(64) {
            let stamped = |offset| {
                batch
                    .restamped(at(offset), LeaderEpoch::new(0))
                    .bytes()
                    .clone()
            };
            let chunk = Vec::from_iter((first..first + 64).map(stamped)).concat();
            writer.push(chunk.into(), Vec::new()).unwrap();
        }
        let upload = writer.seal(NOW, &bucket.entropy).unwrap();
        chains.push(upload.store(&*bucket.store).await.unwrap());
    }
    chains
}

#[tokio::test(start_paused = true)]
async fn one_consumer_of_more_partitions_than_fit_into_memory_downloads_them_at_most_one_and_a_half_times()
 {
    let bucket = Bucket::with([]).await;
    let chains = partitions(&bucket).await;
    let stored: u64 = chains.iter().map(Chain::bytes).sum();
    bucket.store.set_faults(Faults {
        max_delay_millis: 60,
        ..Faults::default()
    });
    for (max_bytes, pause_millis) in [
        (64 << 10, 10),
        (64 << 10, 3_000),
        (1 << 20, 10),
        (1 << 20, 5_000),
        (600 << 10, 1_000),
    ] {
        let reader = Reader::new(bucket.store.clone(), 16 << 20);
        let before = bucket.store.downloaded_bytes();
        let consume = async {
            let mut positions = [at(0); PARTITIONS];
            while positions != [at(BATCHES); PARTITIONS] {
                for (chain, position) in chains.iter().zip(&mut positions) {
                    if let Poll::Ready(Ok(slice)) =
                        reader.poll_read(&[*chain], *position, max_bytes, Waker::noop())
                    {
                        *position = slice.next;
                    }
                }
                tokio::time::sleep(Duration::from_millis(pause_millis)).await;
            }
        };
        tokio::select! {
            () = consume => {}
            () = reader.run() => unreachable!(),
        }
        let downloaded = bucket.store.downloaded_bytes() - before;
        assert!(
            downloaded <= stored * 3 / 2,
            "{downloaded} of {stored} with {max_bytes} and {pause_millis}"
        );
    }
}

#[test]
fn checks_follow_the_stored_size_also_in_a_process_that_restarts_hourly() {
    const DAYS: u64 = 100;
    for (stored_mib, percent, restart_every, expected_mib) in [
        (16, 1, u64::MAX, 16),
        (16, 1, 3_600, 16),
        (100_000, 1, u64::MAX, 1_000),
        (100_000, 0, u64::MAX, 0),
    ] {
        let mut rng = Rng::new(1);
        let mut budget = Budget::new(percent, second(0), 0);
        let mut checked_mib = 0_u64;
        for now in (0..DAYS * 86_400).step_by(10) {
            if now % restart_every == 0 {
                budget = Budget::new(percent, second(now), rng.next_u64());
            }
            if budget.is_due(stored_mib << 20, second(now)) {
                budget.spend(8 << 20);
                checked_mib += 8;
            }
        }
        let daily = checked_mib / DAYS;
        assert!(
            daily.abs_diff(expected_mib) <= expected_mib / 5,
            "{daily} for {stored_mib}"
        );
    }
}
