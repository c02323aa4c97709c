//! The brokers' addresses at the listener that a client has connected to.

use std::collections::BTreeMap;
use std::sync::Arc;

use rivven_auth::SecurityState;
use rivven_core_types::{BrokerId, Gather as _};

use super::Context;
use crate::broker::snapshot::{BrokerInfo, ClusterSnapshot};
use crate::identity::Identity;

/// Looks up brokers for one client.
pub(super) struct Addresses {
    state: Arc<SecurityState>,
    client: Identity,
}

impl Context {
    pub(super) fn addresses(&self) -> Addresses {
        Addresses {
            state: self.broker.security(),
            client: self.client.identity().clone(),
        }
    }
}

impl Addresses {
    /// `broker` with the address of the client's listener, or `None` if it lacks that listener.
    pub(super) fn at_listener(&self, broker: &BrokerInfo) -> Option<BrokerInfo> {
        let listener = self.client.listener();
        if self.state.uses_client_addr(broker.id, listener) {
            return Some(broker.clone());
        }
        let address = self.state.endpoint(broker.id, listener)?.address();
        Some(BrokerInfo {
            id: broker.id,
            host: address.host().to_owned(),
            port: address.port(),
            rack: broker.rack.clone(),
        })
    }

    /// The broker `id`, if it is listed and has the client's listener.
    pub(super) fn of(&self, cluster: &ClusterSnapshot, id: BrokerId) -> Option<BrokerInfo> {
        self.at_listener(cluster.broker(id)?)
    }

    /// All listed brokers that have the client's listener.
    pub(super) fn all(&self, cluster: &ClusterSnapshot) -> BTreeMap<BrokerId, BrokerInfo> {
        let brokers = cluster.brokers().filter_map(|b| self.at_listener(b));
        brokers.map(|broker| (broker.id, broker)).gather()
    }

    /// The broker to name as the controller. Admin clients wait for one, and any broker serves their
    /// requests, so `other` stands in for a controller that lacks the client's listener.
    pub(super) fn controller(
        &self,
        cluster: &ClusterSnapshot,
        other: Option<BrokerId>,
    ) -> Option<BrokerId> {
        let controller = cluster.controller()?;
        self.of(cluster, controller).map(|b| b.id).or(other)
    }
}
