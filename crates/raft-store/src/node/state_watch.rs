//! [`StateWatch`]: waits for changes of a member's typed state.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use futures_util::Stream;
use rivven_core_types::{BoxFuture, Unpoisoned};

use crate::error::RaftStoreError;
use crate::node::live::{Live, Reading};
use crate::runtime::WatchReceiver;
use crate::status::{RaftState, StatusWatch};

/// Watches the state of one member, which may lag behind the leader's. It notices every change from
/// its creation on.
///
/// A watcher sees the latest state, not every intermediate one, so a slow watcher costs no memory.
/// Commands may wait while one of its closures runs, so keep them short.
///
/// As a [`Stream`] it yields whenever [`changed`](Self::changed) would return, and ends where that
/// fails.
pub struct StateWatch<S> {
    live: Arc<Live<S>>,
    position: Position,
    /// The stream's wait for an edition after the given one. The mutex is never locked: it keeps
    /// the watch `Sync` and unwind-safe.
    next: Mutex<Option<(u64, BoxFuture<'static, Option<u64>>)>>,
}

#[derive(Clone)]
struct Position {
    seen: u64,
    changes: WatchReceiver<u64>,
    status: StatusWatch,
}

impl Position {
    /// Waits for an edition that was not seen, and returns it.
    async fn next(&mut self) -> Result<u64, RaftStoreError> {
        loop {
            let (state, ended) = {
                let status = self.status.borrow_and_update();
                (status.state, status.why_ended())
            };
            // A restarted Raft core goes back to its snapshot and applies the log again.
            let is_replaying = matches!(state, RaftState::Restarting | RaftState::Failed);
            let edition = *self.changes.borrow_and_update();
            if edition > self.seen && !is_replaying {
                return Ok(edition);
            }
            if let Some(reason) = ended {
                return Err(RaftStoreError::Unavailable(reason));
            }
            tokio::select! {
                biased;
                Ok(()) = self.changes.changed(), if !is_replaying => {}
                changed = self.status.changed() => changed?,
            }
        }
    }

    fn see<S, T>(&mut self, reading: Reading<'_, S>, query: impl FnOnce(&S) -> T) -> T {
        self.seen = reading.edition;
        reading.with(query)
    }
}

impl<S> Clone for StateWatch<S> {
    fn clone(&self) -> Self {
        Self {
            live: Arc::clone(&self.live),
            position: self.position.clone(),
            next: Mutex::default(),
        }
    }
}

impl<S> fmt::Debug for StateWatch<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateWatch").finish_non_exhaustive()
    }
}

impl<S> StateWatch<S> {
    pub(super) fn new(live: Arc<Live<S>>, status: StatusWatch) -> Self {
        let position = Position {
            seen: live.edition(),
            changes: live.changes.subscribe(),
            status,
        };
        Self {
            live,
            position,
            next: Mutex::default(),
        }
    }

    /// Reads the current state and marks it as seen. It can block as
    /// [`TypedClient::read_local`](crate::TypedClient::read_local) does.
    pub fn read<T>(&mut self, query: impl FnOnce(&S) -> T) -> T {
        self.position.see(self.live.read_blocking(), query)
    }

    /// Waits until a command or a snapshot has been applied since the state was last seen.
    /// Cancel-safe.
    ///
    /// # Errors
    /// [`RaftStoreError::Unavailable`] if the state will not change again, because the node has
    /// stopped, has failed or was removed from its group.
    pub async fn changed(&mut self) -> Result<(), RaftStoreError> {
        self.position.seen = self.position.next().await?;
        Ok(())
    }

    /// Returns the first value that `query` finds, starting with the current state. Cancel-safe.
    ///
    /// # Errors
    /// As [`StateWatch::changed`].
    pub async fn wait_for<T>(
        &mut self,
        mut query: impl FnMut(&S) -> Option<T>,
    ) -> Result<T, RaftStoreError> {
        loop {
            let reading = self.live.read().await;
            if let Some(found) = self.position.see(reading, &mut query) {
                return Ok(found);
            }
            self.position.next().await?;
        }
    }
}

impl<S> Stream for StateWatch<S> {
    type Item = ();

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<()>> {
        let Self { position, next, .. } = self.get_mut();
        let next = next.get_mut().unpoisoned();
        next.take_if(|(after, _)| *after != position.seen);
        let (_, wait) = next.get_or_insert_with(|| {
            let mut own = position.clone();
            (own.seen, Box::pin(async move { own.next().await.ok() }))
        });
        let edition = ready!(wait.as_mut().poll(cx));
        *next = None;
        Poll::Ready(edition.map(|edition| position.seen = edition))
    }
}
