//! The limits on connections that have not authenticated yet.
//!
//! - Their number is bounded. A new one displaces the oldest of the source that has the most, so a
//!   flood neither uses up the file descriptors nor keeps other sources out.
//! - Their cryptography runs on a few blocking threads, which the sources take in turns.
//!   Within a source, the latest comes first.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};

use rivven_core_types::Unpoisoned;
use tokio::sync::{Notify, Semaphore, oneshot};

use crate::metrics;

/// Maximum number of connections that have not authenticated yet.
const MAX_PENDING: usize = 2048;
/// They get at most one in this many of the process's file descriptors.
const DESCRIPTOR_SHARE: u64 = 4;
/// Each kind of cryptography gets one thread per this many CPUs, and at least one.
const CPUS_PER_THREAD: usize = 4;

/// The connections that have not authenticated yet, of all listeners.
#[derive(Debug)]
pub(crate) struct Logins {
    max: usize,
    max_per_source: usize,
    threads: usize,
    // Limits the concurrent TLS handshakes. Password checks and re-authentications have separate
    // limits, so that slow password checks do not delay handshakes, and unauthenticated clients do
    // not delay one that authenticates again.
    handshakes: Arc<Semaphore>,
    passwords: Arc<Semaphore>,
    renewals: Arc<Semaphore>,
    pending: Mutex<Pending>,
}

#[derive(Debug, Default)]
struct Pending {
    total: usize,
    arrivals: u64,
    /// Only sources with a pending connection.
    sources: BTreeMap<IpAddr, Source>,
    /// The sources by rank. The last one is the next to lose a connection.
    ranking: BTreeSet<Rank>,
}

/// A source's number of connections, the arrival of its oldest, and its address.
type Rank = (usize, Reverse<u64>, IpAddr);

#[derive(Debug)]
struct Source {
    /// By arrival. Dropping a sender closes its connection.
    connections: BTreeMap<u64, oneshot::Sender<()>>,
    handshakes: Arc<Turns>,
    passwords: Arc<Turns>,
}

impl Source {
    fn rank(&self, address: IpAddr) -> Option<Rank> {
        let (&oldest, _) = self.connections.first_key_value()?;
        Some((self.connections.len(), Reverse(oldest), address))
    }
}

impl Pending {
    /// Changes the connections of a source, and keeps the totals and the ranking up to date.
    fn change(&mut self, address: IpAddr, change: impl FnOnce(&mut Source)) {
        let Some(source) = self.sources.get_mut(&address) else {
            return;
        };
        if let Some(rank) = source.rank(address) {
            self.ranking.remove(&rank);
        }
        self.total -= source.connections.len();
        change(source);
        self.total += source.connections.len();
        if let Some(rank) = source.rank(address) {
            self.ranking.insert(rank);
        } else {
            self.sources.remove(&address);
        }
    }

    fn displace(&mut self, address: IpAddr) {
        self.change(address, |source| drop(source.connections.pop_first()));
    }
}

impl Logins {
    pub(crate) fn new(max_per_source: usize, processors: usize) -> Arc<Self> {
        let threads = (processors / CPUS_PER_THREAD).max(1);
        let share = descriptors().and_then(|all| usize::try_from(all / DESCRIPTOR_SHARE).ok());
        Arc::new(Self {
            max: share.map_or(MAX_PENDING, |share| share.min(MAX_PENDING)),
            max_per_source,
            threads,
            handshakes: Arc::new(Semaphore::new(threads)),
            passwords: Arc::new(Semaphore::new(threads)),
            renewals: Arc::new(Semaphore::new(threads)),
            pending: Mutex::default(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock().unpoisoned()
    }

    /// Adds a connection from `host`, and says whether that displaced another. `room` is how many
    /// more connections the server may have, not counting the pending ones.
    pub(crate) fn enter(self: &Arc<Self>, host: IpAddr, room: usize) -> (Place, bool) {
        let address = source_of(host);
        let (keep, displaced) = oneshot::channel();
        let mut pending = self.lock();
        pending.arrivals += 1;
        let (arrival, before) = (pending.arrivals, pending.total);
        let source = pending.sources.entry(address).or_insert_with(|| Source {
            connections: BTreeMap::new(),
            handshakes: Turns::new(self.threads),
            passwords: Turns::new(self.threads),
        });
        let threads = |turn: &Arc<Turns>, all: &Arc<Semaphore>| Threads {
            turn: Some(Arc::clone(turn)),
            all: Arc::clone(all),
        };
        let place = Place {
            logins: Arc::clone(self),
            address,
            arrival,
            displaced,
            handshakes: threads(&source.handshakes, &self.handshakes),
            passwords: threads(&source.passwords, &self.passwords),
            _gauge: metrics::PendingLogin::new(),
        };
        let is_at_limit = source.connections.len() >= self.max_per_source;
        pending.change(address, |s| drop(s.connections.insert(arrival, keep)));
        if is_at_limit {
            pending.displace(address);
        }
        while pending.total > self.max.min(room).max(1)
            && let Some(&(.., heaviest)) = pending.ranking.last()
        {
            pending.displace(heaviest);
        }
        (place, pending.total <= before)
    }

    /// The threads that check the password of a client that authenticates again.
    pub(crate) fn renewals(&self) -> Threads {
        Threads {
            turn: None,
            all: Arc::clone(&self.renewals),
        }
    }
}

/// One host commonly has a whole IPv6 /64, so that counts as one source.
fn source_of(host: IpAddr) -> IpAddr {
    match host.to_canonical() {
        IpAddr::V6(host) => Ipv6Addr::from_bits(host.to_bits() >> 64 << 64).into(),
        host => host,
    }
}

/// How many files the process may have open, if that is limited.
fn descriptors() -> Option<u64> {
    #[cfg(unix)]
    return rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    #[cfg(not(unix))]
    None
}

/// Counts a connection as pending until it is dropped.
#[derive(Debug)]
pub(crate) struct Place {
    logins: Arc<Logins>,
    address: IpAddr,
    arrival: u64,
    displaced: oneshot::Receiver<()>,
    pub(crate) handshakes: Threads,
    pub(crate) passwords: Threads,
    _gauge: metrics::PendingLogin,
}

impl Place {
    /// Waits until a newer connection takes this place.
    pub(crate) async fn displaced(&mut self) {
        (&mut self.displaced).await.unwrap_or_default();
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let leave = |source: &mut Source| drop(source.connections.remove(&self.arrival));
        self.logins.lock().change(self.address, leave);
    }
}

/// A semaphore that serves its latest waiter first. In a flood, the oldest connections are about to
/// be displaced, so work on them is wasted, and a new client would time out behind them.
#[derive(Debug)]
struct Turns {
    free: Semaphore,
    freed: Notify,
}

impl Turns {
    fn new(count: usize) -> Arc<Self> {
        Arc::new(Self {
            free: Semaphore::new(count),
            freed: Notify::new(),
        })
    }

    async fn take(&self) -> Turn<'_> {
        loop {
            // A waiter that is dropped passes its notification on.
            let mut freed = pin!(self.freed.notified());
            freed.as_mut().enable();
            if let Ok(permit) = self.free.try_acquire() {
                permit.forget();
                return Turn(self);
            }
            freed.await;
        }
    }
}

struct Turn<'a>(&'a Turns);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.free.add_permits(1);
        self.0.freed.notify_last();
    }
}

/// One connection's access to the blocking threads.
#[derive(Debug, Clone)]
pub(crate) struct Threads {
    /// Limits how many connections of one source wait for `all`.
    turn: Option<Arc<Turns>>,
    all: Arc<Semaphore>,
}

impl Threads {
    /// Runs `work` on a blocking thread. `None` if it panics or the runtime shuts down.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let _turn = match &self.turn {
            Some(turn) => Some(turn.take().await),
            None => None,
        };
        let thread = Arc::clone(&self.all).acquire_owned().await.ok()?;
        // The work keeps the permit, because it goes on even if the connection is closed.
        let done = tokio::task::spawn_blocking(move || (work(), thread)).await;
        done.ok().map(|(result, _)| result)
    }

    /// Awaits a future whose polls are expensive, by polling it on a blocking thread. It holds no
    /// thread while it waits.
    pub(crate) async fn drive<F>(&self, future: F) -> Option<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let woken = Arc::new(Woken(Notify::new()));
        let mut future = Box::pin(future);
        loop {
            let waker = Waker::from(Arc::clone(&woken));
            let poll = move || {
                (
                    future.as_mut().poll(&mut Context::from_waker(&waker)),
                    future,
                )
            };
            match self.run(poll).await? {
                (Poll::Ready(output), _) => return Some(output),
                (Poll::Pending, unfinished) => future = unfinished,
            }
            woken.0.notified().await;
        }
    }
}

struct Woken(Notify);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    fn enter(logins: &Arc<Logins>, host: &str, room: usize) -> Place {
        logins.enter(host.parse().unwrap(), room).0
    }

    fn is_displaced(place: &mut Place) -> bool {
        place.displaced.try_recv() == Err(TryRecvError::Closed)
    }

    #[test]
    fn a_flood_displaces_only_its_own_oldest_connections() {
        let logins = Logins::new(usize::MAX, 1);
        let mut early = enter(&logins, "10.0.0.1", usize::MAX);
        let flood = (0..5000).map(|n| enter(&logins, &format!("fd00::{n:x}"), usize::MAX));
        let mut flood: Vec<_> = flood.collect();
        let mut late = enter(&logins, "10.0.0.2", usize::MAX);
        assert!(!is_displaced(&mut early) && !is_displaced(&mut late));
        assert!(logins.max <= MAX_PENDING);
        let first_kept = flood.len() - (logins.max - 2);
        for (n, place) in flood.iter_mut().enumerate() {
            assert_eq!(is_displaced(place), n < first_kept, "{n}");
        }
        drop((early, late, flood));
        let pending = logins.lock();
        assert!(pending.total == 0 && pending.sources.is_empty() && pending.ranking.is_empty());
    }

    #[test]
    fn the_connection_limits_apply_to_pending_connections() {
        let logins = Logins::new(2, 1);
        let hosts = ["10.0.0.1", "10.0.0.2", "10.0.0.2", "10.0.0.2"];
        let mut places = hosts.map(|host| enter(&logins, host, 9));
        assert_eq!(
            places.each_mut().map(is_displaced),
            [false, true, false, false]
        );
        let _last = enter(&logins, "10.0.0.3", 2);
        assert_eq!(
            places.each_mut().map(is_displaced),
            [true, true, true, false]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn within_a_source_the_latest_comes_first_and_a_closed_one_loses_no_turn() {
        let (turns, order) = (Turns::new(1), Arc::new(Mutex::new(Vec::new())));
        let busy = turns.take().await;
        let mut waiters = Vec::new();
        for number in 0..4 {
            let (turns, order) = (Arc::clone(&turns), Arc::clone(&order));
            waiters.push(tokio::spawn(async move {
                let _turn = turns.take().await;
                order.lock().unwrap().push(number);
            }));
            tokio::task::yield_now().await;
        }
        drop(busy);
        waiters.pop().unwrap().abort();
        for waiter in waiters {
            let limit = std::time::Duration::from_secs(1);
            tokio::time::timeout(limit, waiter).await.unwrap().unwrap();
        }
        assert_eq!(*order.lock().unwrap(), [2, 1, 0]);
    }

    #[tokio::test]
    async fn sources_take_turns_on_a_thread_that_is_not_the_worker() {
        let logins = Logins::new(usize::MAX, 1);
        let order = Arc::new(Mutex::new(Vec::new()));
        let worker = std::thread::current().id();
        let busy = Arc::clone(&logins.passwords).acquire_owned().await.unwrap();
        let mut checks = tokio::task::JoinSet::new();
        for host in std::iter::repeat_n("10.0.0.1", 20).chain(["10.0.0.2"]) {
            let (place, order) = (enter(&logins, host, usize::MAX), Arc::clone(&order));
            checks.spawn(async move {
                let work = move || {
                    order.lock().unwrap().push(host);
                    std::thread::current().id()
                };
                place.passwords.run(work).await.unwrap()
            });
        }
        tokio::task::yield_now().await;
        // Handshakes and renewals do not wait for the password checks.
        let handshake = async {
            tokio::task::yield_now().await;
            std::thread::current().id()
        };
        let place = enter(&logins, "10.0.0.1", usize::MAX);
        assert_ne!(place.handshakes.drive(handshake).await.unwrap(), worker);
        assert_eq!(logins.renewals().run(|| 1).await, Some(1));
        assert!(order.lock().unwrap().is_empty());
        drop(busy);
        assert!(!checks.join_all().await.contains(&worker));
        assert_eq!(order.lock().unwrap()[1], "10.0.0.2");
    }
}
