//! Lets any number of this node's consumers wait for records at another node.
//!
//! A leader holds only a few long polls of each peer (see `serve::Admission`). The first consumers
//! poll for themselves. All others share polls that name their positions, and each reads its
//! records once a shared poll has found some.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rivven_core_types::NodeName;
use rivven_core_types::transaction::IsolationLevel;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::{Instant, sleep_until};

use super::messages::FETCH;
use super::messages::{FetchFrom, FetchRequest, MAX_FETCH_PARTITIONS, encode_isolation, millis};
use super::slots::Slots;
use super::{Client, routing};
use crate::sync::lock;

/// Maximum unshared long polls at one leader. The leader's other slots are for shared ones.
const MAX_OWN_POLLS: usize = 40;
/// How long a leader holds a shared poll.
const MAX_WAIT: Duration = Duration::from_millis(500);
/// Minimum interval between two shared polls at one leader, unless the first is full. With
/// [`MAX_WAIT`] it bounds how many are in flight.
const MIN_INTERVAL: Duration = Duration::from_millis(50);
/// The minimum time for which a poll gathers positions before it is sent, so that the consumers of
/// a finished poll share the next one too.
const GATHER: Duration = Duration::from_millis(2);

/// The long polls of this node at other nodes.
#[derive(Default)]
pub(super) struct Polls {
    own: Slots<MAX_OWN_POLLS>,
    /// The latest shared poll at each leader, without and with `read_committed`.
    latest: Mutex<BTreeMap<(NodeName, bool), Arc<SharedPoll>>>,
}

struct SharedPoll {
    send_at: Instant,
    /// `None` once the poll is sent.
    positions: Mutex<Option<BTreeSet<FetchFrom>>>,
    /// The positions that had neither records nor an error, once the poll has ended. The set is
    /// empty if the poll failed.
    idle: watch::Receiver<Option<BTreeSet<FetchFrom>>>,
}

impl SharedPoll {
    /// Adds the positions, unless the poll is sent or has no room for them.
    fn try_add(&self, wanted: &[FetchFrom]) -> bool {
        let mut positions = lock(&self.positions);
        let Some(positions) = positions.as_mut() else {
            return false;
        };
        let new = wanted.iter().filter(|from| !positions.contains(from));
        let has_room = positions.len() + new.count() <= MAX_FETCH_PARTITIONS;
        if has_room {
            positions.extend(wanted);
        }
        has_room
    }

    /// Sends the poll when it is due, and returns the positions that have no records and no error.
    async fn run(&self, client: &Client, leader: &NodeName) -> BTreeSet<FetchFrom> {
        sleep_until(self.send_at).await;
        let positions = Vec::from_iter(lock(&self.positions).take().unwrap_or_default());
        let request = FetchRequest::Records {
            partitions: positions.clone(),
            max_wait_ms: millis(MAX_WAIT),
        };
        let request = (request, encode_isolation(client.isolation));
        let response = routing::call(&client.node, leader, FETCH, request, MAX_WAIT).await;
        let reply = response.map(|(reply, _)| reply).unwrap_or_default();
        let results = positions.into_iter().zip(reply);
        let idle = results.filter(|(from, result)| {
            result
                .as_ref()
                .is_ok_and(|slice| slice.high_watermark <= from.offset)
        });
        idle.map(|(from, _)| from).collect()
    }
}

impl Polls {
    /// A permit for an unshared long poll at `leader`, if one is free.
    pub(super) fn try_own(&self, leader: &NodeName) -> Option<OwnedSemaphorePermit> {
        self.own.of(leader).try_acquire_owned().ok()
    }

    /// Waits until a fetch from `wanted` would return records or an error. The caller bounds the wait.
    pub(super) async fn wait(&self, client: &Client, leader: &NodeName, wanted: &[FetchFrom]) {
        loop {
            let mut idle = self.join(client, leader, wanted).idle.clone();
            let Ok(idle) = idle.wait_for(Option::is_some).await else {
                return;
            };
            let is_idle = |from| idle.as_ref().is_some_and(|idle| idle.contains(from));
            if !wanted.iter().all(is_idle) {
                return;
            }
        }
    }

    /// Returns a poll that will name `wanted`.
    fn join(&self, client: &Client, leader: &NodeName, wanted: &[FetchFrom]) -> Arc<SharedPoll> {
        let key = (
            leader.clone(),
            client.isolation == IsolationLevel::ReadCommitted,
        );
        let mut latest = lock(&self.latest);
        let mut send_at = Instant::now() + GATHER;
        if let Some(poll) = latest.get(&key) {
            if poll.try_add(wanted) {
                return Arc::clone(poll);
            }
            let is_sent = lock(&poll.positions).is_none();
            send_at = send_at.max(poll.send_at + MIN_INTERVAL * u32::from(is_sent));
        }
        let (ended, idle) = watch::channel(None);
        let poll = Arc::new(SharedPoll {
            send_at,
            positions: Mutex::new(Some(wanted.iter().copied().collect())),
            idle,
        });
        latest.insert(key, Arc::clone(&poll));
        drop(latest);
        let (ports, client, leader) = (client.node.ports(), client.clone(), leader.clone());
        let sent = Arc::clone(&poll);
        ports.data.spawn(ports.runtime.hold(async move {
            tokio::select! {
                biased;
                () = client.node.lifecycle().stopped() => {}
                idle = sent.run(&client, &leader) => drop(ended.send_replace(Some(idle))),
            }
        }));
        poll
    }
}
