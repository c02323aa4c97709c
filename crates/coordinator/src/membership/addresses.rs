//! Keeps the transport's address book current.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{Address, FencedState, Gather as _, NodeName};
use tokio::time::MissedTickBehavior;

use super::failure_detector::FailureDetector;
use crate::context::NodeContext;

/// How often the addresses of SWIM's live members are passed on again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(5);

/// Passes peer addresses to the transport. They come from the members of the metadata Raft group,
/// from broker registrations and from SWIM's live members, and each source overrides the one before.
/// A node cannot register until it has met the Raft leader. If both have moved, only gossip connects them.
///
/// Only changes are passed on, so that a stale entry does not overwrite an address that the transport
/// has learned since. A live member's address is also repeated. A starting node takes addresses from its
/// peers' reports too, and an outdated report would otherwise cut it off from that member for good.
pub(crate) async fn follow_addresses(context: &NodeContext, detector: &FailureDetector) {
    let mut gossiped = detector.watch_addresses();
    let mut states = context.state.subscribe();
    let mut status = context.rafts.metadata().watch_status();
    let mut previous = BTreeMap::new();
    let mut repeat = tokio::time::interval(REPEAT_INTERVAL);
    repeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let mut addresses: BTreeMap<NodeName, Address> = {
            let status = status.borrow_and_update();
            let members = status.voters.iter().chain(&status.learners);
            members
                .map(|m| (m.name.clone(), m.address.clone()))
                .gather()
        };
        let state = Arc::clone(&states.borrow_and_update());
        // A removed broker's name may belong to a new member that has not registered yet.
        let brokers = state.brokers().filter(|b| b.state != FencedState::Removed);
        addresses.extend(brokers.map(|b| (b.info.name.clone(), b.info.cluster_addr.clone())));
        addresses.remove(context.name());
        for (name, live) in gossiped.borrow_and_update().iter() {
            // SWIM is only a hint, so it adds no peer.
            if let Some(address) = addresses.get_mut(name) {
                address.clone_from(live);
            }
        }
        for (name, address) in &addresses {
            if previous.get(name) != Some(address) {
                context.network.rpc.add_peer(name.clone(), address.clone());
            }
        }
        previous = addresses;
        let changed = tokio::select! {
            biased;
            changed = states.changed() => changed.is_ok(),
            changed = status.changed() => changed.is_ok(),
            changed = gossiped.changed() => changed.is_ok(),
            _ = repeat.tick() => {
                let live = gossiped.borrow();
                previous.retain(|name, _| !live.contains_key(name));
                true
            }
        };
        if !changed {
            return;
        }
    }
}
