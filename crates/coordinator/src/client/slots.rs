//! Limits on concurrent requests, per peer.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use rivven_core_types::NodeName;
use tokio::sync::Semaphore;

use crate::sync::lock;

/// One semaphore of `N` permits for each peer, so that a slow peer does not delay the others.
#[derive(Default)]
pub(super) struct Slots<const N: usize>(Mutex<BTreeMap<NodeName, Arc<Semaphore>>>);

impl<const N: usize> Slots<N> {
    pub(super) fn of(&self, peer: &NodeName) -> Arc<Semaphore> {
        let mut peers = lock(&self.0);
        let slots = peers.entry(peer.clone());
        Arc::clone(slots.or_insert_with(|| Arc::new(Semaphore::new(N))))
    }
}
