//! A record that is locked for a share consumer.

use std::fmt;
use std::ops::Deref;
use std::time::Duration;

use rivven_share_groups::ShareError;
use tokio::sync::{mpsc, oneshot, watch};

use super::inbox::{Lease, Offer};
use super::messages::Verdict;
use crate::client::{ClientError, Record};

/// Takes the outcome of an acknowledgement.
pub(super) type Caller = oneshot::Sender<Result<(), ClientError>>;

/// The application's verdict on one delivery.
pub(super) struct Settlement {
    pub(super) lease: Lease,
    pub(super) verdict: Verdict,
    pub(super) caller: Caller,
}

/// A [`Record`] that is locked for a [`crate::ShareConsumer`]. It can move to another task. Dropping
/// it releases it.
///
/// [`Self::accept`], [`Self::release`] and [`Self::reject`] take effect even if their future is
/// dropped. The future succeeds once a majority of the voters has stored the outcome. To acknowledge
/// many records with few requests, make all calls first, and then await the futures.
///
/// # Errors of an acknowledgement
/// With [`ShareError::NotAcquired`] in [`ClientError::Share`], nothing has changed: the lock has
/// expired or ended with its leader, or the consumer is closed. After any other error the outcome may
/// have been stored. If it was not, the record is delivered again.
#[non_exhaustive]
pub struct ShareRecord {
    offer: Offer,
    settlements: mpsc::UnboundedSender<Settlement>,
    /// Whether the node has stopped.
    stopped: watch::Receiver<bool>,
    is_settled: bool,
}

impl fmt::Debug for ShareRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShareRecord")
            .field("record", &self.offer.record)
            .field("delivery_count", &self.offer.delivery_count)
            .finish_non_exhaustive()
    }
}

impl Deref for ShareRecord {
    type Target = Record;

    fn deref(&self) -> &Record {
        &self.offer.record
    }
}

impl ShareRecord {
    pub(super) const fn new(
        offer: Offer,
        settlements: mpsc::UnboundedSender<Settlement>,
        stopped: watch::Receiver<bool>,
    ) -> Self {
        Self {
            offer,
            settlements,
            stopped,
            is_settled: false,
        }
    }

    /// The number of this delivery, from 1. A delivery that ends with a change of the partition's
    /// leader does not count.
    pub const fn delivery_count(&self) -> u16 {
        self.offer.delivery_count
    }

    /// How long the lock lasts, from the fetch or from the last renewal.
    pub const fn lock_duration(&self) -> Duration {
        self.offer.lock_duration
    }

    /// Marks the record as processed.
    pub fn accept(self) -> impl Future<Output = Result<(), ClientError>> + Send + use<> {
        self.settle(Verdict::Accept)
    }

    /// Lets the group deliver the record again, unless it has reached the delivery limit.
    pub fn release(self) -> impl Future<Output = Result<(), ClientError>> + Send + use<> {
        self.settle(Verdict::Release)
    }

    /// Marks the record as one that cannot be processed. The group does not deliver it again.
    pub fn reject(self) -> impl Future<Output = Result<(), ClientError>> + Send + use<> {
        self.settle(Verdict::Reject)
    }

    /// Restarts the lock's timer (KIP-1222), for a job that takes longer than
    /// [`Self::lock_duration`].
    pub async fn renew(&self) -> Result<(), ClientError> {
        self.send(Verdict::Renew).await
    }

    fn settle(
        mut self,
        verdict: Verdict,
    ) -> impl Future<Output = Result<(), ClientError>> + Send + use<> {
        self.is_settled = true;
        self.send(verdict)
    }

    fn send(
        &self,
        verdict: Verdict,
    ) -> impl Future<Output = Result<(), ClientError>> + Send + use<> {
        let (lease, (caller, outcome)) = (self.offer.lease.clone(), oneshot::channel());
        let (offset, stopped) = (lease.offset, self.stopped.clone());
        // If the task has ended, this drops `caller`.
        drop(self.settlements.send(Settlement {
            lease,
            verdict,
            caller,
        }));
        async move {
            outcome.await.unwrap_or_else(|_| match *stopped.borrow() {
                true => Err(ClientError::Shutdown),
                false => Err(ClientError::Share(ShareError::NotAcquired(offset))),
            })
        }
    }
}

impl Drop for ShareRecord {
    fn drop(&mut self) {
        if !self.is_settled {
            drop(self.send(Verdict::Release));
        }
    }
}
