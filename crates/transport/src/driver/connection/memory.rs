//! Memory budgets for data received from peers. Each connection has its own budget and also draws
//! on a node-wide one. Connections of the control lane (Raft and heartbeats) have a separate
//! node-wide budget.

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::Lane;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::driver::shared::Shared;

/// The budgets that one connection draws on.
#[derive(Debug, Clone)]
pub(crate) struct Memory {
    connection: Arc<Semaphore>,
    node: Arc<Semaphore>,
    max_wait: Duration,
}

/// Reserved bytes, released when dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    _connection: OwnedSemaphorePermit,
    _node: OwnedSemaphorePermit,
}

impl Memory {
    pub(crate) fn of(shared: &Shared, lane: Lane) -> Self {
        Self {
            connection: Arc::new(Semaphore::new(shared.limits().max_in_flight_bytes)),
            node: Arc::clone(match lane {
                Lane::Control => &shared.control_memory,
                Lane::Rpc | Lane::Bulk => &shared.memory,
            }),
            max_wait: shared.read_pause(),
        }
    }

    /// Reserves `length` bytes if they are available now.
    pub(crate) fn try_reserve(&self, length: usize) -> Option<Reservation> {
        let length = u32::try_from(length).ok()?;
        let connection = Arc::clone(&self.connection);
        let node = Arc::clone(&self.node);
        Some(Reservation {
            _connection: connection.try_acquire_many_owned(length).ok()?,
            _node: node.try_acquire_many_owned(length).ok()?,
        })
    }

    /// Waits until `length` bytes are available and reserves them.
    pub(crate) async fn reserve(&self, length: usize) -> Option<Reservation> {
        let length = u32::try_from(length).ok()?;
        let connection = Arc::clone(&self.connection);
        let node = Arc::clone(&self.node);
        Some(Reservation {
            _connection: connection.acquire_many_owned(length).await.ok()?,
            _node: node.acquire_many_owned(length).await.ok()?,
        })
    }

    /// Reserves memory for a large body that will arrive in several frames. Returns `None` if none
    /// is available.
    ///
    /// This waits for up to one ping interval, which the peer tolerates, but only if `alone` says
    /// that the connection has no other partly received body. The connection is not read during the
    /// wait, so that other body could never complete and release its memory.
    pub(crate) async fn for_body(&self, length: usize, alone: bool) -> Option<Reservation> {
        match self.try_reserve(length) {
            None if alone => timeout(self.max_wait, self.reserve(length)).await.ok()?,
            reservation => reservation,
        }
    }
}
