//! The address book and the connection pool, which has one connection per peer and lane (traffic
//! class), and further bulk connections on request. Concurrent callers share one dial, and a failed
//! dial is followed by a backoff.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rivven_core_types::{Address, Lane, NodeName, RpcError};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::calls::Connection;
use super::dial::dial;
use crate::driver::lock;
use crate::driver::shared::Shared;

/// A connection that breaks sooner than this counts as a failed attempt. This prevents a tight
/// redial loop against a peer that accepts and immediately closes.
const MIN_HEALTHY_AGE: Duration = Duration::from_secs(1);

/// Maximum bulk connections to one peer.
const BULK_CONNECTIONS: u8 = 8;

type Dialled = Option<Result<Arc<Connection>, RpcError>>;

enum SlotState {
    Idle,
    Dialling(watch::Receiver<Dialled>),
    Ready(Arc<Connection>),
    Backoff { until: Instant, error: RpcError },
}

/// The pool entry for one lane to one peer at one address.
struct Slot {
    state: SlotState,
    failures: u32,
}

impl Slot {
    fn new() -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Self {
            state: SlotState::Idle,
            failures: 0,
        }))
    }

    fn fail(&mut self, shared: &Shared, error: RpcError) {
        let until = Instant::now() + shared.backoff(self.failures);
        self.failures = self.failures.saturating_add(1);
        self.state = SlotState::Backoff { until, error };
    }
}

struct Peer {
    address: Address,
    slots: BTreeMap<(Lane, u8), Arc<Mutex<Slot>>>,
}

impl Peer {
    const fn new(address: Address) -> Self {
        let slots = BTreeMap::new();
        Self { address, slots }
    }

    fn slot(&mut self, key: (Lane, u8)) -> Arc<Mutex<Slot>> {
        Arc::clone(self.slots.entry(key).or_insert_with(Slot::new))
    }
}

/// Every peer that this node can call by name, with its connections.
pub(crate) struct Pool {
    shared: Arc<Shared>,
    peers: Mutex<BTreeMap<NodeName, Peer>>,
}

impl Pool {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        let peers = Mutex::default();
        Self { shared, peers }
    }

    pub(crate) const fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Adds a peer or changes its address. Returns the name as an error if the peer is new and
    /// there are already `max` peers. Calls in flight finish on their connections to the old
    /// address.
    pub(crate) fn add(&self, name: NodeName, address: Address, max: usize) -> Result<(), NodeName> {
        let mut peers = lock(&self.peers);
        match peers.get(&name) {
            Some(peer) if peer.address == address => Ok(()),
            None if peers.len() >= max => Err(name),
            Some(_) | None => {
                peers.insert(name, Peer::new(address));
                Ok(())
            }
        }
    }

    pub(crate) fn remove(&self, name: &NodeName) {
        lock(&self.peers).remove(name);
    }

    pub(crate) fn clear(&self) {
        lock(&self.peers).clear();
    }

    /// Drops all pooled connections, so that later calls run a new handshake. Calls in flight
    /// finish on the old connections.
    pub(crate) fn reconnect_all(&self) {
        for peer in lock(&self.peers).values_mut() {
            *peer = Peer::new(peer.address.clone());
        }
    }

    /// The address of a peer.
    #[cfg(feature = "quic")]
    pub(crate) fn address(&self, name: &NodeName) -> Option<Address> {
        lock(&self.peers).get(name).map(|peer| peer.address.clone())
    }

    /// The connection of `lane` that serves the calls for connection `number`.
    fn key(&self, lane: Lane, number: u8) -> (Lane, u8) {
        // The streams of a QUIC connection share its task and its congestion window.
        #[cfg(feature = "quic")]
        if self.shared.quic.is_some() {
            return (lane, 0);
        }
        match lane {
            Lane::Bulk => (lane, number % BULK_CONNECTIONS),
            Lane::Control | Lane::Rpc => (lane, 0),
        }
    }

    fn slot(&self, name: &NodeName, lane: Lane, number: u8) -> Option<Arc<Mutex<Slot>>> {
        Some(
            lock(&self.peers)
                .get_mut(name)?
                .slot(self.key(lane, number)),
        )
    }

    fn find(&self, name: &NodeName, lane: Lane, number: u8) -> Option<(Address, Arc<Mutex<Slot>>)> {
        let mut peers = lock(&self.peers);
        let peer = peers.get_mut(name)?;
        Some((peer.address.clone(), peer.slot(self.key(lane, number))))
    }

    /// The address of `name`, if the lane has no usable connection, no dial in progress and no active
    /// backoff.
    #[cfg(feature = "quic")]
    pub(crate) fn idle_address(&self, name: &NodeName, lane: Lane) -> Option<Address> {
        let (address, slot) = self.find(name, lane, 0)?;
        let is_idle = match &lock(&slot).state {
            SlotState::Idle => true,
            SlotState::Ready(connection) => !connection.usable(),
            SlotState::Backoff { until, .. } => Instant::now() >= *until,
            SlotState::Dialling(_) => false,
        };
        is_idle.then_some(address)
    }

    /// The pooled connection to `name`, if it is open and usable.
    pub(crate) fn open_connection(
        &self,
        name: &NodeName,
        lane: Lane,
        number: u8,
    ) -> Option<Arc<Connection>> {
        let slot = self.slot(name, lane, number)?;
        match &lock(&slot).state {
            SlotState::Ready(connection) if connection.usable() => Some(Arc::clone(connection)),
            SlotState::Ready(_)
            | SlotState::Idle
            | SlotState::Dialling(_)
            | SlotState::Backoff { .. } => None,
        }
    }

    /// The pooled connection to `name`. Dials if there is none.
    pub(crate) async fn connection(
        &self,
        name: &NodeName,
        lane: Lane,
        number: u8,
        deadline: Instant,
    ) -> Result<Arc<Connection>, RpcError> {
        let Some((address, slot)) = self.find(name, lane, number) else {
            return Err(RpcError::UnknownPeer { peer: name.clone() });
        };
        let mut dialled = match poll_slot(&self.shared, name, &address, lane, &slot) {
            Poll::Ready(result) => return result,
            Poll::Wait(dialled) => dialled,
        };
        let unreachable = |reason: &str| RpcError::Unreachable {
            peer: name.clone(),
            reason: reason.to_owned(),
        };
        match timeout_at(deadline, dialled.wait_for(Option::is_some)).await {
            Ok(Ok(result)) => result
                .clone()
                .unwrap_or_else(|| Err(unreachable("the dial ended without a result"))),
            Ok(Err(_)) => Err(unreachable("the dial was abandoned")),
            Err(_) => Err(unreachable("still connecting at the deadline")),
        }
    }
}

enum Poll {
    Ready(Result<Arc<Connection>, RpcError>),
    Wait(watch::Receiver<Dialled>),
}

fn poll_slot(
    shared: &Arc<Shared>,
    name: &NodeName,
    address: &Address,
    lane: Lane,
    shared_slot: &Arc<Mutex<Slot>>,
) -> Poll {
    let mut slot = lock(shared_slot);
    let slot = &mut *slot;
    if let SlotState::Ready(connection) = &slot.state {
        if connection.usable() {
            return Poll::Ready(Ok(Arc::clone(connection)));
        }
        if connection.age() < MIN_HEALTHY_AGE && !connection.ended_gracefully() {
            let error = RpcError::Unreachable {
                peer: name.clone(),
                reason: format!("{address}: the last connection closed at once"),
            };
            slot.fail(shared, error);
        } else {
            slot.failures = 0;
            slot.state = SlotState::Idle;
        }
    }
    match &slot.state {
        SlotState::Backoff { until, error } if Instant::now() < *until => {
            return Poll::Ready(Err(error.clone()));
        }
        // The channel closes without a result only if the dialling task was dropped.
        SlotState::Dialling(dialled) if dialled.has_changed().is_ok() => {
            return Poll::Wait(dialled.clone());
        }
        SlotState::Idle
        | SlotState::Backoff { .. }
        | SlotState::Dialling(_)
        | SlotState::Ready(_) => {}
    }
    let (publish, dialled) = watch::channel(None);
    slot.state = SlotState::Dialling(dialled.clone());
    let (shared, name, address) = (Arc::clone(shared), name.clone(), address.clone());
    let dialled_slot = Arc::clone(shared_slot);
    let runtime = shared.runtime(lane).clone();
    runtime.spawn(async move {
        let result = dial(&shared, &address, Some(&name), &name, lane).await;
        let mut slot = lock(&dialled_slot);
        match &result {
            Ok(connection) => slot.state = SlotState::Ready(Arc::clone(connection)),
            Err(error) => slot.fail(&shared, error.clone()),
        }
        drop(slot);
        publish.send_replace(Some(result));
    });
    Poll::Wait(dialled)
}
