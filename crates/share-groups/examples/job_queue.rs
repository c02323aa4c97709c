//! Two workers share a queue. What one of them releases goes to the other.

use rivven_share_groups::Acknowledgement::{Accept, Release};
use rivven_share_groups::{Demand, LogBatch, MonoTime, Progress, ShareError, Window};

fn main() -> Result<(), ShareError> {
    let jobs = ["resize", "encode", "upload"];
    let (log, now) = ([LogBatch::new(0..3)], MonoTime::default());
    let mut queue = Window::new(Progress::at(0), Default::default());

    // Worker 1 takes two jobs, finishes the second and gives the first back.
    let taken = queue.acquire(1, 0, &log, &mut Demand::at_most(2), now);
    assert_eq!(taken[0].offsets, 0..2);
    queue.acknowledge(1, &[(0..1, Release), (1..2, Accept)], now)?;

    // Worker 2 gets the first job again, and the third.
    for range in queue.acquire(2, 0, &log, &mut Demand::at_most(10), now) {
        for (_, job) in (0..).zip(jobs).filter(|(at, _)| range.offsets.contains(at)) {
            println!("{job}, delivery {}", range.delivery_count);
        }
        queue.acknowledge(2, &[(range.offsets, Accept)], now)?;
    }

    // Store this with any serde format, and pass it to `Window::new` after a restart.
    assert_eq!(queue.progress().start(), 3);
    Ok(())
}
