//! The state of one client connection that its handlers share.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::resources::admission::Admission;
use crate::resources::memory::Account;
use crate::resources::sequences::Sequences;

/// A connection younger than this is not closed to redirect its client. This limits the
/// reconnection rate when no other broker is reachable either.
const MIN_AGE_FOR_REDIRECT: Duration = Duration::from_secs(1);

/// The shared state of one connection.
#[derive(Debug)]
pub(crate) struct Client {
    /// The client's address, if the socket reported one.
    pub(crate) peer: Option<IpAddr>,
    pub(crate) requests: Arc<Account>,
    pub(crate) responses: Arc<Account>,
    pub(crate) sequences: Sequences,
    opened: Instant,
    redirect: Notify,
    /// Whether the client's last fetch returned only a few bytes.
    is_caught_up: AtomicBool,
}

impl Client {
    pub(crate) fn new(admission: &Admission, peer: Option<IpAddr>) -> Arc<Self> {
        Arc::new(Self {
            peer,
            requests: Account::new(&admission.requests),
            responses: Account::new(&admission.responses),
            sequences: Sequences::default(),
            opened: Instant::now(),
            redirect: Notify::new(),
            is_caught_up: AtomicBool::new(false),
        })
    }

    /// Whether other connections are waiting for memory that this one holds.
    pub(crate) fn blocks_others(&self) -> bool {
        self.requests.blocks_others() || self.responses.blocks_others()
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

    pub(crate) fn is_caught_up(&self) -> bool {
        self.is_caught_up.load(Ordering::Relaxed)
    }

    pub(crate) fn set_caught_up(&self, is_caught_up: bool) {
        self.is_caught_up.store(is_caught_up, Ordering::Relaxed);
    }
}
