//! Waiting for conditions, with deadlines.

use std::time::{Duration, Instant};

use crate::failure::Failure;

/// The interval for polling a condition.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Pauses between two polls. The harness cannot subscribe to another process, so this is the one
/// place where it sleeps.
pub async fn pause(interval: Duration) {
    // sleep-ok: the pause between two polls of another process; every caller has a deadline.
    tokio::time::sleep(interval).await;
}

/// Calls `probe` until it returns a value. After `limit`, fails with `what` and the last error of
/// `probe`.
pub async fn until<T>(
    what: &str,
    limit: Duration,
    mut probe: impl AsyncFnMut() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let started = Instant::now();
    loop {
        match probe().await {
            Ok(value) => return Ok(value),
            Err(reason) if started.elapsed() >= limit => {
                let limit = limit.as_secs_f32();
                return Err(Failure::new(format!(
                    "not within {limit} s: {what}; last error: {reason}"
                )));
            }
            Err(_) => pause(POLL_INTERVAL).await,
        }
    }
}
