//! Futures that run inside one task, each for as long as its description stays the same.

use std::future::poll_fn;
use std::pin::pin;

use rivven_core_types::BoxFuture;

/// Unlike an aborted task, a future that is dropped here has stopped before its successor starts.
pub(crate) struct Tasks<'a, K>(Vec<(K, BoxFuture<'a, ()>)>);

impl<'a, K: PartialEq + Clone> Tasks<'a, K> {
    pub(crate) const fn new() -> Self {
        Self(Vec::new())
    }

    /// Drops the futures that are not wanted, and starts those that are missing.
    pub(crate) fn set(&mut self, wanted: Vec<K>, mut start: impl FnMut(K) -> BoxFuture<'a, ()>) {
        self.0.retain(|(key, _)| wanted.contains(key));
        for key in wanted {
            if self.0.iter().all(|(running, _)| *running != key) {
                self.0.push((key.clone(), start(key)));
            }
        }
    }

    /// Runs the futures until `other` has ended.
    pub(crate) async fn run_until<T>(&mut self, other: impl Future<Output = T>) -> T {
        let mut other = pin!(other);
        poll_fn(|context| {
            // It comes first, and the others take turns, because each may use up the task's budget.
            let polled = other.as_mut().poll(context);
            self.0
                .retain_mut(|(_, task)| task.as_mut().poll(context).is_pending());
            if !self.0.is_empty() {
                self.0.rotate_left(1);
            }
            polled
        })
        .await
    }
}
