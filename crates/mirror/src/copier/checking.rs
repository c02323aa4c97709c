//! Runs one comparison of keys at a time, beside the copy.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Mutex;
use std::task::{Context, Poll};
use std::time::Duration;

use rivven_core_types::{BoxFuture, Clock, Offset, PartitionId, Unpoisoned as _};

use crate::partition::checkpoint::Doubt;
use crate::ports::{MirrorError, Ports};
use crate::verification::deletions;

/// The limits of a turn that a comparison gets while the copier has nothing to append.
const TURN: Duration = Duration::from_millis(50);
const MAX_STEPS: u32 = 1_000;

/// The result of [`deletions::check`].
pub(super) struct Checked {
    pub(super) id: PartitionId,
    pub(super) doubt: Doubt,
    pub(super) verdict: Result<Option<bool>, MirrorError>,
}

#[derive(Default)]
pub(super) struct Checking {
    /// The mutex only makes a copier `Sync`. It is never locked.
    running: Mutex<Option<BoxFuture<'static, Checked>>>,
    pub(super) done: Option<Checked>,
}

impl std::fmt::Debug for Checking {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Checking").finish_non_exhaustive()
    }
}

impl Checking {
    pub(super) fn is_running(&mut self) -> bool {
        self.running.get_mut().unpoisoned().is_some()
    }

    pub(super) fn start(&mut self, ports: Ports, id: PartitionId, doubt: Doubt, copied: Offset) {
        *self.running.get_mut().unpoisoned() = Some(Box::pin(async move {
            let verdict = deletions::check(&ports, id, doubt, copied).await;
            Checked { id, doubt, verdict }
        }));
    }

    fn poll(&mut self, context: &mut Context<'_>) {
        let running = self.running.get_mut().unpoisoned();
        if let Some(Poll::Ready(done)) = running.as_mut().map(|it| it.as_mut().poll(context)) {
            *running = None;
            self.done = Some(done);
        }
    }

    /// Lets the comparison go on for as long as `other` takes.
    pub(super) async fn beside<T>(&mut self, other: impl Future<Output = T>) -> T {
        let mut other = pin!(other);
        poll_fn(|context| {
            self.poll(context);
            other.as_mut().poll(context)
        })
        .await
    }

    /// Lets it go on alone for a moment. That ends at its first step after the time is up.
    pub(super) async fn alone(&mut self, clock: &dyn Clock) {
        let until = clock.now() + TURN;
        let mut steps = 0;
        poll_fn(|context| {
            self.poll(context);
            steps += 1;
            if self.is_running() && steps < MAX_STEPS && clock.now() < until {
                return Poll::Pending;
            }
            Poll::Ready(())
        })
        .await;
    }
}
