//! Tracks how far clients are ahead of their quotas.
//!
//! A tracker is a token bucket stored as one instant: the time at which the bytes counted so far
//! are paid for at the quota's rate. Whatever lies more than [`BURST`] ahead is the client's debt.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use kafka_protocol::protocol::StrBytes;
use rivven_auth::QuotaKey;
use rivven_core_types::Unpoisoned;
use tokio::time::Instant;

/// A client that was idle may use this much of its rate at once.
pub(crate) const BURST: Duration = Duration::from_secs(1);
/// Maximum number of trackers. Clients choose their ids, so they could otherwise fill the memory.
pub(crate) const MAX_TRACKERS: usize = 100_000;
/// The number of trackers that further clients share, by user, while the table is full.
const OVERFLOW_TRACKERS: u64 = 1_024;
/// Maximum debt, so that a throttle time fits its field.
const MAX_DEBT: Duration = Duration::from_secs(24 * 60 * 60);
/// Minimum time between two searches for trackers that are paid off.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Names a tracker by a keyed hash, so that its size does not depend on a client's id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TrackerId {
    own: u64,
    overflow: u64,
}

/// The rate trackers of one server.
#[derive(Debug, Default)]
pub(crate) struct RateTrackers {
    hasher: RandomState,
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    paid_at: BTreeMap<u64, Instant>,
    overflow: BTreeMap<u64, Instant>,
    swept: Option<Instant>,
}

/// The outcome of [`RateTrackers::charge`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Charge {
    pub(crate) is_counted: bool,
    pub(crate) debt_before: Duration,
    pub(crate) debt: Duration,
}

impl RateTrackers {
    /// Names the tracker of `client`. It shares one with the rest of `group` if the table is full.
    pub(crate) fn id(&self, client: impl Hash, group: impl Hash) -> TrackerId {
        TrackerId {
            own: self.hasher.hash_one(client),
            overflow: self.hasher.hash_one(group) % OVERFLOW_TRACKERS,
        }
    }

    /// Takes back a charge.
    pub(crate) fn refund(&self, id: TrackerId, cost: Duration) {
        let now = Instant::now();
        let mut table = self.table.lock().unpoisoned();
        let paid_at = table.tracker(id, now);
        *paid_at = now + paid_at.saturating_duration_since(now).saturating_sub(cost);
    }

    /// Counts bytes that take `cost` at the quota's rate, unless the debt exceeds `max_debt`.
    pub(crate) fn charge(&self, id: TrackerId, cost: Duration, max_debt: Duration) -> Charge {
        let now = Instant::now();
        let mut table = self.table.lock().unpoisoned();
        let paid_at = table.tracker(id, now);
        let ahead = paid_at.saturating_duration_since(now);
        let debt_before = ahead.saturating_sub(BURST);
        let is_counted = debt_before <= max_debt;
        if is_counted {
            *paid_at = now + ahead.saturating_add(cost).min(MAX_DEBT);
        }
        Charge {
            is_counted,
            debt_before,
            debt: paid_at.saturating_duration_since(now + BURST),
        }
    }
}

impl Table {
    fn tracker(&mut self, id: TrackerId, now: Instant) -> &mut Instant {
        if !self.paid_at.contains_key(&id.own) {
            if self.swept.is_none_or(|swept| now >= swept + SWEEP_INTERVAL) {
                self.swept = Some(now);
                self.paid_at.retain(|_, paid_at| *paid_at > now);
            }
            if self.paid_at.len() >= MAX_TRACKERS {
                return self.overflow.entry(id.overflow).or_insert(now);
            }
        }
        self.paid_at.entry(id.own).or_insert(now)
    }
}

/// The quota that applies to a request.
#[derive(Debug, Clone)]
pub(crate) struct Quota {
    pub(crate) key: QuotaKey,
    pub(crate) client_id: StrBytes,
    /// In the key's scale.
    pub(crate) rate: u64,
    pub(crate) tracker: TrackerId,
}

/// What one connection remembers about quotas.
#[derive(Debug, Default)]
pub(crate) struct Throttles {
    /// Whether the cluster is known to have no quota at all.
    has_no_quotas: AtomicBool,
    /// The time that threads have worked for the connection and that is not charged yet.
    work_nanos: AtomicU64,
    /// The latest throttle time of each key, with its end.
    latest: Mutex<Vec<(Quota, Instant)>>,
}

impl Throttles {
    /// Runs `work`, and notes its time for the quota `request_percentage`.
    pub(crate) fn timed<T>(&self, work: impl FnOnce() -> T) -> T {
        let began = std::time::Instant::now();
        let result = work();
        let nanos = u64::try_from(began.elapsed().as_nanos()).unwrap_or(0);
        self.work_nanos.fetch_add(nanos, Ordering::Relaxed);
        result
    }

    /// Returns the noted time and forgets it.
    pub(crate) fn take_work(&self) -> Duration {
        Duration::from_nanos(self.work_nanos.swap(0, Ordering::Relaxed))
    }

    pub(crate) fn has_no_quotas(&self) -> bool {
        self.has_no_quotas.load(Ordering::Relaxed)
    }

    pub(crate) fn set_no_quotas(&self, value: bool) {
        self.has_no_quotas.store(value, Ordering::Relaxed);
    }

    /// Whether the connection was throttled for `quota` at its previous request, and has waited.
    pub(crate) fn has_waited(&self, quota: &Quota) -> bool {
        let is_over = |(held, end): &(Quota, Instant)| {
            held.tracker == quota.tracker && *end <= Instant::now()
        };
        self.latest().iter().any(is_over)
    }

    /// Records the throttle time of a request, which may be zero.
    pub(crate) fn record(&self, quota: &Quota, time: Duration) {
        let mut latest = self.latest();
        latest.retain(|(held, _)| held.key != quota.key);
        if !time.is_zero() {
            // Copy the id, which would otherwise keep the request's frame in memory.
            let client_id = StrBytes::from_string(quota.client_id.to_string());
            latest.push((
                Quota {
                    client_id,
                    ..*quota
                },
                Instant::now() + time,
            ));
        }
    }

    /// The quota whose throttle time ends last.
    pub(crate) fn longest(&self) -> Option<Quota> {
        let latest = self.latest();
        let longest = latest.iter().max_by_key(|(_, end)| *end);
        longest.map(|(quota, _)| quota.clone())
    }

    fn latest(&self) -> MutexGuard<'_, Vec<(Quota, Instant)>> {
        self.latest.lock().unpoisoned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn an_idle_client_saves_up_only_one_burst() {
        let trackers = RateTrackers::default();
        let debt = |cost| trackers.charge(trackers.id(1, 1), cost, Duration::MAX).debt;
        assert_eq!((debt(BURST), debt(SECOND)), (Duration::ZERO, SECOND));
        tokio::time::advance(100 * SECOND).await;
        assert_eq!(debt(BURST + SECOND), SECOND);
        assert_eq!(debt(Duration::MAX) + BURST, MAX_DEBT);
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_table_keeps_its_debts_and_makes_new_clients_share() {
        let trackers = RateTrackers::default();
        let debt = |client: usize| {
            let id = trackers.id(client, "user");
            trackers.charge(id, BURST + SECOND, Duration::MAX).debt
        };
        let len = || trackers.table.lock().unwrap().paid_at.len();
        assert!((0..MAX_TRACKERS).all(|client| debt(client) == SECOND));
        assert_eq!(debt(MAX_TRACKERS), SECOND);
        assert_eq!((debt(MAX_TRACKERS + 1), debt(0)), (3 * SECOND, 3 * SECOND));
        assert_eq!(len(), MAX_TRACKERS);
        tokio::time::advance(2 * SECOND).await;
        assert_eq!((debt(MAX_TRACKERS + 1), len()), (SECOND, 2));
    }
}
