//! A watch channel that wakes its receivers in the order of their creation. It needs no runtime.
//!
//! It works like `tokio::sync::watch`, except that tokio wakes receivers in a random order, which
//! would make simulator runs nondeterministic. Some APIs return a [`Receiver`], for example to
//! follow the membership or the cluster state.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock, RwLockReadGuard};
use std::task::{Context, Poll, Waker, ready};

use futures_core::Stream;

use crate::Unpoisoned;

/// All senders have been dropped, so the value will not change again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("every sender of the watched value is gone")]
pub struct Closed;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unpoisoned()
}

#[derive(Debug)]
struct Shared<T> {
    value: RwLock<T>,
    /// The number of changes. It is updated only under the value's write lock.
    version: AtomicU64,
    handles: Mutex<Handles>,
}

#[derive(Debug, Default)]
struct Handles {
    senders: usize,
    receivers: usize,
    next_id: u64,
    /// The waiting receivers, by id. A receiver has at most one pending wait.
    waiting: BTreeMap<u64, Waker>,
}

/// Sets the watched value. Clones share the value.
#[derive(Debug)]
#[doc(hidden)]
pub struct Sender<T>(Arc<Shared<T>>);

/// Observes the watched value. A clone treats a value as already seen if its original did.
///
/// As a [`Stream`], it yields the newest value whenever [`Receiver::changed`] would complete, and
/// ends when all senders are gone. It does not yield a value that it has seen, such as the one at
/// its creation: read that with [`Receiver::borrow_and_update`].
#[derive(Debug)]
pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    id: u64,
    seen: u64,
}

impl<T> Shared<T> {
    fn read(&self) -> RwLockReadGuard<'_, T> {
        self.value.read().unpoisoned()
    }

    fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Wakes all waiting receivers, without holding a lock.
    fn wake(&self) {
        let waiting = std::mem::take(&mut lock(&self.handles).waiting);
        waiting.into_values().for_each(Waker::wake);
    }
}

impl<T> Sender<T> {
    /// Creates a sender without receivers.
    pub fn new(value: T) -> Self {
        Self(Arc::new(Shared {
            value: RwLock::new(value),
            version: AtomicU64::new(0),
            handles: Mutex::new(Handles {
                senders: 1,
                ..Handles::default()
            }),
        }))
    }

    /// Returns the current value. Do not hold the guard across an `await`, because it blocks the
    /// senders.
    pub fn borrow(&self) -> RwLockReadGuard<'_, T> {
        self.0.read()
    }

    /// Sets the value and notifies the receivers, and returns the old value. It succeeds even
    /// without receivers.
    pub fn send_replace(&self, value: T) -> T {
        let mut value = value;
        self.send_if_modified(|old| {
            std::mem::swap(old, &mut value);
            true
        });
        value
    }

    /// The number of receivers.
    pub fn receiver_count(&self) -> usize {
        lock(&self.0.handles).receivers
    }

    /// Changes the value in place, and notifies the receivers if `change` returns `true`. Returns
    /// that result.
    pub fn send_if_modified(&self, change: impl FnOnce(&mut T) -> bool) -> bool {
        let mut value = self.0.value.write().unpoisoned();
        let changed = change(&mut value);
        if changed {
            self.0.version.fetch_add(1, Ordering::Release);
        }
        drop(value);
        if changed {
            self.0.wake();
        }
        changed
    }

    /// Creates a receiver that has already seen the current value.
    pub fn subscribe(&self) -> Receiver<T> {
        // The version cannot change while the value is locked.
        let value = self.0.read();
        let receiver = Receiver::attach(&self.0, self.0.version());
        drop(value);
        receiver
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        lock(&self.0.handles).senders += 1;
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let last = {
            let mut handles = lock(&self.0.handles);
            handles.senders -= 1;
            handles.senders == 0
        };
        if last {
            self.0.wake();
        }
    }
}

impl<T> Receiver<T> {
    fn attach(shared: &Arc<Shared<T>>, seen: u64) -> Self {
        let mut handles = lock(&shared.handles);
        handles.receivers += 1;
        let id = handles.next_id;
        handles.next_id += 1;
        drop(handles);
        Self {
            shared: Arc::clone(shared),
            id,
            seen,
        }
    }

    /// Returns the current value. Do not hold the guard across an `await`, because it blocks the
    /// senders.
    pub fn borrow(&self) -> RwLockReadGuard<'_, T> {
        self.shared.read()
    }

    /// Like [`Receiver::borrow`], but marks the value as seen, so that [`Receiver::changed`] waits
    /// for a newer one.
    pub fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.read();
        self.seen = self.shared.version();
        value
    }

    /// Waits for a value that has not been seen yet, and marks it as seen. Cancel-safe.
    ///
    /// # Errors
    /// [`Closed`] if all senders have been dropped and the last value has been seen.
    pub fn changed(&mut self) -> Changed<'_, T> {
        Changed(self)
    }

    fn poll_changed(&mut self, cx: &Context<'_>) -> Poll<Result<(), Closed>> {
        let mut handles = lock(&self.shared.handles);
        // A sender increments the version before it takes the list of waiters. A receiver that sees
        // the old version and adds itself to the list is therefore woken.
        let version = self.shared.version();
        if version != self.seen {
            self.seen = version;
            return Poll::Ready(Ok(()));
        }
        if handles.senders == 0 {
            return Poll::Ready(Err(Closed));
        }
        let known = handles.waiting.get(&self.id);
        if !known.is_some_and(|waker| waker.will_wake(cx.waker())) {
            let old = handles.waiting.insert(self.id, cx.waker().clone());
            // Drop the waker outside the lock, because dropping a task's last waker drops the task.
            drop(handles);
            drop(old);
        }
        Poll::Pending
    }

    fn stop_waiting(&self) {
        let waker = lock(&self.shared.handles).waiting.remove(&self.id);
        // Drop the waker outside the lock, as in `poll_changed`.
        drop(waker);
    }
}

impl<T: Clone> Stream for Receiver<T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        let changed = ready!(self.poll_changed(cx));
        Poll::Ready(changed.ok().map(|()| self.borrow_and_update().clone()))
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self::attach(&self.shared, self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        lock(&self.shared.handles).receivers -= 1;
        self.stop_waiting();
    }
}

/// See [`Receiver::changed`].
pub struct Changed<'a, T>(&'a mut Receiver<T>);

impl<T> Future for Changed<'_, T> {
    type Output = Result<(), Closed>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll_changed(cx)
    }
}

impl<T> Drop for Changed<'_, T> {
    fn drop(&mut self) {
        self.0.stop_waiting();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn poll<T>(waiting: &mut Changed<'_, T>) -> Poll<Result<(), Closed>> {
        Pin::new(waiting).poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn a_cancelled_wait_leaves_nothing_behind() {
        let sender = Sender::new(0);
        let mut receiver = sender.subscribe();
        let mut waiting = receiver.changed();
        assert!(poll(&mut waiting).is_pending());
        assert_eq!(lock(&sender.0.handles).waiting.len(), 1);
        drop(waiting);
        assert!(lock(&sender.0.handles).waiting.is_empty());
        drop(receiver);
        assert_eq!(sender.receiver_count(), 0);
        let mut late = sender.subscribe();
        drop(sender);
        assert_eq!(poll(&mut late.changed()), Poll::Ready(Err(Closed)));
    }

    #[test]
    fn the_stream_yields_the_newest_value_since_its_creation_and_leaves_no_waker() {
        let next = |receiver: &mut Receiver<u8>| {
            Pin::new(receiver).poll_next(&mut Context::from_waker(Waker::noop()))
        };
        let sender = Sender::new(0);
        let (mut receiver, mut dropped) = (sender.subscribe(), sender.subscribe());
        assert_eq!(next(&mut dropped), Poll::Pending);
        assert_eq!(lock(&sender.0.handles).waiting.len(), 1);
        drop(dropped);
        assert!(lock(&sender.0.handles).waiting.is_empty());
        sender.send_replace(1);
        sender.send_replace(2);
        assert_eq!(next(&mut receiver), Poll::Ready(Some(2)));
        assert_eq!(next(&mut receiver), Poll::Pending);
        sender.send_replace(3);
        drop(sender);
        assert_eq!(next(&mut receiver), Poll::Ready(Some(3)));
        assert_eq!(next(&mut receiver), Poll::Ready(None));
    }

    #[test]
    fn each_value_is_reported_once() {
        let sender = Sender::new(0);
        let mut receiver = sender.subscribe();
        assert!(poll(&mut receiver.changed()).is_pending(), "not the first");
        assert_eq!(sender.send_replace(1), 0);
        assert!(!sender.send_if_modified(|_| false));
        assert!(poll(&mut receiver.changed()).is_ready());
        assert!(poll(&mut receiver.changed()).is_pending());
        assert_eq!(*receiver.borrow_and_update(), 1);
        sender.send_replace(2);
        drop(sender);
        assert_eq!(poll(&mut receiver.changed()), Poll::Ready(Ok(())));
        assert_eq!(poll(&mut receiver.changed()), Poll::Ready(Err(Closed)));
    }
}
