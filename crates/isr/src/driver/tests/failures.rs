//! A leader that cannot be reached.

use std::cell::Cell;
use std::sync::Once;

use rivven_core_types::Durability;

use super::over_tcp::{ID, listener};
use super::support::*;
use crate::{FollowerFetcher, ReplicationManager};

thread_local! {
    /// Only this test's output, since other threads run other tests.
    static WARNINGS: Cell<u32> = const { Cell::new(0) };
}

fn count_warnings() {
    let count = || {
        WARNINGS.set(WARNINGS.get() + 1);
        std::io::sink()
    };
    let warnings = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN);
    static ONCE: Once = Once::new();
    ONCE.call_once(|| warnings.with_writer(count).init());
}

#[tokio::test(start_paused = true)]
async fn a_follower_backs_off_and_warns_at_the_fifth_failure_in_a_row_and_seldom_after_it() {
    count_warnings();
    let cluster = Cluster::start(Durability::Fsync, 2).await;
    cluster.node(3).shutdown().await;
    let world = || cluster.net.0.lock().unwrap();
    world().isolated.insert(broker(2));
    let (before, began) = (world().fetches, tokio::time::Instant::now());
    // The first failure is that of the poll in flight.
    for (failures, warnings) in [(4, 0), (5, 1), (104, 1), (105, 2)] {
        until("it tries again", || {
            world().fetches - before + 1 >= failures
        })
        .await;
        assert_eq!(WARNINGS.get(), warnings, "after {failures}");
    }
    assert!(began.elapsed() >= config().fetch_interval * 104);
}

#[tokio::test(start_paused = true)]
async fn state_reports_count_consecutive_failures_and_warn_at_the_fifth() {
    count_warnings();
    let manager = ReplicationManager::new(broker(2), config());
    manager.listen(listener()).await.unwrap();
    // The leader has no address, so each report fails without any I/O.
    let fetcher = FollowerFetcher::new(&manager, ID, broker(1));
    let running = tokio::spawn(fetcher.clone().run());
    let before = WARNINGS.get();
    for (failures, warnings) in [(4, 0), (5, 1), (6, 1)] {
        until("a report fails", || {
            fetcher.consecutive_failures() == failures
        })
        .await;
        assert_eq!(WARNINGS.get() - before, warnings, "after {failures}");
    }
    manager.shutdown().await;
    running.await.unwrap().unwrap();
}
