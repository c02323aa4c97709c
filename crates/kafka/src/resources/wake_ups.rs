//! Wakes a librdkafka producer that waits for a group coordinator which Metadata no longer lists.
//!
//! The client keeps that broker in a cache, never connects to it again, and ignores its timeout. It repeats the lookup
//! only when one of its connections opens or closes. So the broker closes one. Listing the dead broker instead would have
//! to last for 15 minutes, and lets consumers skip records (`docs/decisions/0035-a-dead-broker-is-never-listed.md`).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rivven_core_types::{BoxFuture, Unpoisoned};
use tokio::task::AbortHandle;

use super::client::Client;
use super::endings::Serial;

/// librdkafka repeats a lookup at most once per second, and ignores an earlier wake-up.
pub(crate) const DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    /// The producer with this transactional id has announced offsets, and has not sent them.
    Offsets(String),
    /// This connection was told of a coordinator, which may have failed just then.
    Lookup(Serial),
}

/// At most one pending check for each cause.
#[derive(Debug, Default)]
pub(crate) struct WakeUps(Arc<Mutex<BTreeMap<Cause, AbortHandle>>>);

impl WakeUps {
    /// Closes the client's connection if `is_due` ends with `true`, unless the cause is cancelled or replaced before.
    pub(crate) fn schedule(
        &self,
        cause: Cause,
        client: &Arc<Client>,
        is_due: BoxFuture<'static, bool>,
    ) {
        let client = Arc::downgrade(client);
        let all = Arc::clone(&self.0);
        let own = cause.clone();
        // The lock keeps the task from removing its entry before that exists.
        let mut pending = self.0.lock().unpoisoned();
        let task = tokio::spawn(async move {
            if is_due.await
                && let Some(client) = client.upgrade()
            {
                client.wake();
            }
            all.lock().unpoisoned().remove(&own);
        });
        if let Some(earlier) = pending.insert(cause, task.abort_handle()) {
            earlier.abort();
        }
    }

    pub(crate) fn cancel(&self, cause: &Cause) {
        if let Some(task) = self.0.lock().unpoisoned().remove(cause) {
            task.abort();
        }
    }
}

impl Drop for WakeUps {
    fn drop(&mut self) {
        self.0
            .lock()
            .unpoisoned()
            .values()
            .for_each(AbortHandle::abort);
    }
}
