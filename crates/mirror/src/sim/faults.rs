//! Lets calls fail before or after they take effect.

use std::future::poll_fn;
use std::sync::{Mutex, MutexGuard};
use std::task::Poll;

use rivven_core_types::{BoxFuture, PartitionId, Rng, Unpoisoned};

use crate::ports::{Answers, MirrorError};

#[derive(Debug, Default)]
pub(super) struct Faulty<S> {
    state: Mutex<S>,
    /// The percentage of calls that fail, and what chooses them.
    failures: Mutex<Option<(u8, Rng)>>,
}

impl<S: Send> Faulty<S> {
    pub(super) fn state(&self) -> MutexGuard<'_, S> {
        self.state.lock().unpoisoned()
    }

    pub(super) fn fail(&self, percent: u8, seed: u64) {
        *self.failures.lock().unpoisoned() = Some((percent, Rng::new(seed)));
    }

    pub(super) fn chance(&self) -> Result<(), MirrorError> {
        let mut failures = self.failures.lock().unpoisoned();
        match (failures.as_mut()).is_some_and(|(percent, rng)| rng.below(100) < u64::from(*percent))
        {
            true => Err(MirrorError::new("the connection was lost")),
            false => Ok(()),
        }
    }

    fn attempt<T>(
        &self,
        effect: impl FnOnce(&mut S) -> Result<T, MirrorError>,
    ) -> Result<T, MirrorError> {
        self.chance()?;
        let value = effect(&mut self.state())?;
        self.chance().map(|()| value)
    }

    pub(super) fn call<'a, T: Send + 'a>(
        &'a self,
        effect: impl FnOnce(&mut S) -> Result<T, MirrorError> + Send + 'a,
    ) -> BoxFuture<'a, Result<T, MirrorError>> {
        Box::pin(between_yields(|| self.attempt(effect)))
    }

    /// A call that succeeds or fails for each partition on its own.
    pub(super) fn each<'a, R, T: Send + 'a>(
        &'a self,
        requests: impl IntoIterator<Item = (PartitionId, R)> + Send + 'a,
        mut effect: impl FnMut(&mut S, PartitionId, R) -> Result<T, MirrorError> + Send + 'a,
    ) -> BoxFuture<'a, Answers<T>> {
        Box::pin(between_yields(move || {
            let attempt = |(id, request)| (id, self.attempt(|state| effect(state, id, request)));
            requests.into_iter().map(attempt).collect()
        }))
    }
}

async fn between_yields<T>(effect: impl FnOnce() -> T) -> T {
    yield_now().await;
    let value = effect();
    yield_now().await;
    value
}

async fn yield_now() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Fails with `reason` unless `condition` holds.
pub(super) fn require(condition: bool, reason: &str) -> Result<(), MirrorError> {
    condition
        .then_some(())
        .ok_or_else(|| MirrorError::new(reason))
}
