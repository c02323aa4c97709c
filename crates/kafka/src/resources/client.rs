//! The state of one client connection that its handlers share.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::identity::Identity;
use crate::resources::admission::Admission;
use crate::resources::endings::Serial;
use crate::resources::linger::Flow;
use crate::resources::memory::Account;
use crate::resources::order::Order;
use crate::resources::rates::Throttles;
use crate::resources::sequences::Sequences;
use crate::resources::share_sessions::OwnSessions;

/// A connection younger than this is not closed to redirect its client. This limits the
/// reconnection rate when no other broker is reachable either.
const MIN_AGE_FOR_REDIRECT: Duration = Duration::from_secs(1);

/// The shared state of one connection.
#[derive(Debug)]
pub(crate) struct Client {
    /// The client's address, if the socket reported one.
    pub(crate) peer: Option<IpAddr>,
    pub(crate) serial: Serial,
    pub(crate) requests: Arc<Account>,
    pub(crate) responses: Arc<Account>,
    pub(crate) sequences: Sequences,
    pub(crate) order: Order,
    pub(crate) flow: Flow,
    pub(crate) share_sessions: OwnSessions,
    pub(crate) throttles: Throttles,
    identity: Identity,
    opened: Instant,
    /// The end of the throttle time, in microseconds since `opened`. Zero if there is none.
    muted_until: AtomicU64,
    /// The second since `opened` from which the next success is reported.
    sample_at: AtomicU64,
    redirect: Notify,
    restart: Notify,
    wake_up: Notify,
    /// Whether it has sent a request that only consumers send.
    is_consumer: AtomicBool,
    /// Whether the client's last fetch returned only a few bytes.
    is_caught_up: AtomicBool,
    /// Whether the connection can send records straight from their files.
    takes_regions: AtomicBool,
}

impl Client {
    /// An anonymous client of the default listener.
    #[cfg(test)]
    pub(crate) fn new(admission: &Admission, peer: Option<IpAddr>) -> Arc<Self> {
        let host = peer.unwrap_or_else(|| IpAddr::from([0; 4]));
        let identity = Identity::new(crate::security::Principal::anonymous(), host, "default");
        Self::with_identity(admission, identity)
    }

    pub(crate) fn with_identity(admission: &Admission, identity: Identity) -> Arc<Self> {
        Arc::new(Self {
            peer: Some(identity.host()).filter(|host| !host.is_unspecified()),
            identity,
            serial: admission.endings.next_serial(),
            muted_until: AtomicU64::new(0),
            requests: Account::new(&admission.requests),
            responses: Account::new(&admission.responses),
            sequences: Sequences::default(),
            order: Order::default(),
            flow: Flow::default(),
            share_sessions: admission.share_sessions.of_new_connection(),
            throttles: Throttles::default(),
            opened: Instant::now(),
            sample_at: AtomicU64::new(0),
            redirect: Notify::new(),
            restart: Notify::new(),
            wake_up: Notify::new(),
            is_consumer: AtomicBool::new(false),
            is_caught_up: AtomicBool::new(false),
            takes_regions: AtomicBool::new(false),
        })
    }

    /// Who the client is. Re-authentication cannot change it.
    pub(crate) const fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Whether a success should be reported to the observer. That is so once per second.
    pub(crate) fn takes_sample(&self) -> bool {
        let now = self.opened.elapsed().as_secs();
        self.sample_at.fetch_max(now + 1, Ordering::Relaxed) <= now
    }

    /// Starts no further request of this connection for `time` (KIP-219). A longer throttle time
    /// that is already running stays.
    pub(crate) fn mute_for(&self, time: Duration) {
        let until = self.opened.elapsed().saturating_add(time).as_micros();
        let until = u64::try_from(until).unwrap_or(u64::MAX);
        self.muted_until.fetch_max(until, Ordering::Relaxed);
    }

    /// Ends the throttle time early.
    pub(crate) fn unmute(&self) {
        self.muted_until.store(0, Ordering::Relaxed);
    }

    /// Waits until the throttle time is over.
    pub(crate) async fn unmuted(&self) {
        loop {
            let until = self.muted_until.load(Ordering::Relaxed);
            if until == 0 {
                return;
            }
            let left = Duration::from_micros(until).saturating_sub(self.opened.elapsed());
            tokio::time::sleep(left).await;
            // This fails if a response has extended the time meanwhile.
            let order = Ordering::Relaxed;
            let cleared = self.muted_until.compare_exchange(until, 0, order, order);
            if cleared.is_ok() {
                return;
            }
        }
    }

    /// Whether other connections are waiting for memory that this one holds.
    pub(crate) fn blocks_others(&self) -> bool {
        self.requests.blocks_others() || self.responses.holds_wanted_memory()
    }

    /// Closes the connection after responding to the requests in flight. An error code is not
    /// enough to send a client to another broker: it would request metadata on this connection, and
    /// get this node's stale view.
    pub(crate) fn redirect(&self) {
        if self.opened.elapsed() >= MIN_AGE_FOR_REDIRECT {
            self.redirect.notify_one();
        }
    }

    /// Waits for [`Self::redirect`].
    pub(crate) async fn redirected(&self) {
        self.redirect.notified().await;
    }

    /// Closes the connection after responding to the requests in flight, so that the client sends
    /// its batches again in order. See [`crate::resources::order`].
    pub(crate) fn restart(&self) {
        self.restart.notify_one();
    }

    /// Waits for [`Self::restart`].
    pub(crate) async fn restarted(&self) {
        self.restart.notified().await;
    }

    /// Closes the connection of a producer after responding to the requests in flight. See [`super::wake_ups`].
    pub(crate) fn wake(&self) {
        if !self.is_consumer.load(Ordering::Relaxed) {
            self.wake_up.notify_one();
        }
    }

    /// Waits for [`Self::wake`].
    pub(crate) async fn woken(&self) {
        self.wake_up.notified().await;
    }

    pub(crate) fn note_consumer(&self) {
        self.is_consumer.store(true, Ordering::Relaxed);
    }

    pub(crate) fn takes_regions(&self) -> bool {
        self.takes_regions.load(Ordering::Relaxed)
    }

    pub(crate) fn set_takes_regions(&self, takes_regions: bool) {
        self.takes_regions.store(takes_regions, Ordering::Relaxed);
    }

    pub(crate) fn is_caught_up(&self) -> bool {
        self.is_caught_up.load(Ordering::Relaxed)
    }

    pub(crate) fn set_caught_up(&self, is_caught_up: bool) {
        self.is_caught_up.store(is_caught_up, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::KafkaConfig;

    #[tokio::test(start_paused = true)]
    async fn a_client_stays_muted_until_its_latest_throttle_time_ends() {
        let client = Client::new(&Admission::new(&KafkaConfig::default()), None);
        let (start, seconds) = (Instant::now(), Duration::from_secs);
        client.mute_for(seconds(3));
        client.mute_for(seconds(1));
        let extend = async {
            tokio::time::advance(seconds(2)).await;
            client.mute_for(seconds(2));
        };
        tokio::join!(client.unmuted(), extend);
        client.unmuted().await;
        assert_eq!(start.elapsed().as_secs(), 4);
    }
}
