//! A leader that cannot be reached.

use std::cell::Cell;

use rivven_core_types::Durability;

use super::support::*;

thread_local! {
    /// Of this test: other threads run others.
    static WARNINGS: Cell<u32> = const { Cell::new(0) };
}

#[tokio::test(start_paused = true)]
async fn a_follower_backs_off_and_warns_at_the_fifth_failure_in_a_row_and_seldom_after_it() {
    let count = || {
        WARNINGS.set(WARNINGS.get() + 1);
        std::io::sink()
    };
    let warnings = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN);
    warnings.with_writer(count).init();
    let cluster = Cluster::start(Durability::Fsync, 2).await;
    cluster.node(3).shutdown().await;
    let world = || cluster.net.0.lock().unwrap();
    world().cut.insert(broker(2));
    let (before, began) = (world().fetches, tokio::time::Instant::now());
    // The first to fail is the poll that was under way.
    for (failures, warnings) in [(4, 0), (5, 1), (104, 1), (105, 2)] {
        until("it tries again", || {
            world().fetches - before + 1 >= failures
        })
        .await;
        assert_eq!(WARNINGS.get(), warnings, "after {failures}");
    }
    assert!(began.elapsed() >= config().fetch_interval * 104);
}
