//! Removes idle ids: after their expiration time, and earlier when the state nears its limit.

use std::collections::BTreeMap;
use std::time::Duration;

use rivven_core_types::text::name_pattern;
use rivven_core_types::transaction::TransactionalId;
use rivven_core_types::{Arrange as _, UnixMillis};

use super::{Core, MAX_QUEUED_OPS, RETRY_PAUSE, View};
use crate::command::Op;
use crate::record::ProducerRecord;

/// The longest time between two searches for idle ids.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(600);
/// The shortest time between two searches, while the state is near its limit.
const RELIEF_INTERVAL: Duration = Duration::from_secs(2);
/// A search queues operations up to this number.
const MAX_QUEUED: usize = MAX_QUEUED_OPS / 8;
/// Two shares of the size limit, in eighths. When the state exceeds the first, ids expire early
/// until it has shrunk to the second.
const EIGHTHS: (usize, usize) = (6, 5);
/// No id expires before it has been idle for this long.
const MIN_IDLE: Duration = Duration::from_secs(10);

fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

const fn is_idle_since(record: &ProducerRecord, since: i64) -> bool {
    !record.is_active() && record.updated_at.0 <= since
}

impl<T> Core<T> {
    fn is_under_pressure(&self, view: View<'_>) -> bool {
        let limit = self.config.max_state_bytes;
        view.state.tracks_starts() && view.state.size_bytes() > limit / 8 * EIGHTHS.0
    }

    /// Brings the next search forward if the state is near its limit.
    pub(super) fn note_size(&mut self, view: View<'_>) {
        if self.is_under_pressure(view) {
            let soon = view.now + RELIEF_INTERVAL;
            self.expire_at = self.expire_at.map(|at| at.min(soon));
        }
    }

    pub(super) fn expire(&mut self, view: View<'_>) {
        let expiration = self.config.id_expiration;
        let since = view.wall.0.saturating_sub(millis(expiration));
        let mut pause = (expiration / 10).clamp(RETRY_PAUSE, EXPIRY_INTERVAL);
        for record in view.state.records().filter(|r| is_idle_since(r, since)) {
            if self.queue.len() >= MAX_QUEUED {
                pause = pause.min(Duration::from_secs(1));
                break;
            }
            self.enqueue(Op::Expire(record.id.clone(), UnixMillis(since)), None);
        }
        if self.is_under_pressure(view) {
            self.relieve(view, since);
            pause = pause.min(RELIEF_INTERVAL);
        }
        self.expire_at = Some(view.now + pause);
    }

    /// Removes the oldest idle ids that have not `expired` anyway. An id that was used within the
    /// longest transaction timeout may well still be in use. Such an id is removed only if it is of
    /// the most numerous kind, so that an application that floods the state harms only itself.
    fn relieve(&mut self, view: View<'_>, expired: i64) {
        let before = |time| view.wall.0.saturating_sub(millis(time));
        let (recent, in_use) = (before(MIN_IDLE), before(self.config.max_timeout));
        let mut idle: Vec<_> = view.state.records().collect();
        idle.retain(|record| is_idle_since(record, recent));
        idle.arrange_by_key(|record| record.updated_at);
        let target = self.config.max_state_bytes / 8 * EIGHTHS.1;
        let (mut size, mut commonest) = (view.state.size_bytes(), None);
        for record in idle {
            if size <= target || self.queue.len() >= MAX_QUEUED {
                return;
            }
            if record.updated_at.0 > in_use {
                let commonest = commonest.get_or_insert_with(|| commonest_pattern(view));
                if name_pattern(record.id.as_str()) != *commonest {
                    continue;
                }
            }
            size -= record.bytes();
            if record.updated_at.0 > expired {
                self.enqueue(self.removal(&record.id, record.updated_at), None);
            }
        }
    }

    /// Removes the id early, if it has been idle `since` then.
    pub(crate) fn removal(&self, id: &TransactionalId, since: UnixMillis) -> Op {
        Op::Remove {
            id: id.clone(),
            since,
            expiration_ms: millis(self.config.id_expiration),
        }
    }
}

fn commonest_pattern(view: View<'_>) -> String {
    let mut counts = BTreeMap::<String, usize>::new();
    for record in view.state.records() {
        *counts.entry(name_pattern(record.id.as_str())).or_default() += 1;
    }
    let most = counts.into_iter().max_by_key(|(_, count)| *count);
    most.map(|(pattern, _)| pattern).unwrap_or_default()
}
