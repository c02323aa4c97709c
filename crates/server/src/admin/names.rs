//! Turns the ids of brokers and partitions into the names that an operator knows.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use rivven_cluster::coordinator::{ClusterCoordinator, CoordinatorError};
use rivven_cluster::metadata::Rejection;
use rivven_cluster::types::{BrokerId, Gather as _, NodeName, PartitionId, TopicId, TopicName};

use super::reply::Refusal;

/// The names of brokers and topics.
pub(super) struct Names {
    brokers: BTreeMap<BrokerId, NodeName>,
    topics: BTreeMap<TopicId, TopicName>,
}

impl Names {
    pub(super) fn of(coordinator: &ClusterCoordinator) -> Self {
        let state = coordinator.cluster_state();
        let brokers = state.brokers().map(|b| (b.id, b.info.name.clone()));
        Self {
            brokers: brokers.gather(),
            topics: state.topics().map(|t| (t.id, t.name.clone())).gather(),
        }
    }

    pub(super) fn broker(&self, id: BrokerId) -> String {
        self.brokers
            .get(&id)
            .map_or_else(|| id.to_string(), ToString::to_string)
    }

    /// A broker in a sentence.
    pub(super) fn node(&self, id: BrokerId) -> String {
        match self.brokers.get(&id) {
            Some(name) => format!("{name} (broker {id})"),
            None => format!("broker {id}"),
        }
    }

    pub(super) fn partition(&self, id: PartitionId) -> String {
        match self.topics.get(&id.topic) {
            Some(topic) => format!("{topic}-{}", id.index),
            None => id.to_string(),
        }
    }

    /// The response for `error`, with names in place of the ids in its text.
    pub(super) fn refusal(&self, status: StatusCode, error: &CoordinatorError) -> Refusal {
        let mut text = error.to_string();
        if let CoordinatorError::Rejected(rejection) = error {
            if let Rejection::UnknownPartition { partition }
            | Rejection::InvalidTarget { partition }
            | Rejection::NoReassignment { partition }
            | Rejection::UnsafeReassignment { partition }
            | Rejection::LastElectableReplica { partition, .. } = rejection
            {
                text = text.replace(&partition.to_string(), &self.partition(*partition));
            }
            if let Rejection::BrokerInUse { broker, .. }
            | Rejection::BrokerRemoved { broker }
            | Rejection::LastElectableReplica { broker, .. } = rejection
            {
                text = text.replace(&format!("broker {broker}"), &self.node(*broker));
            }
            if matches!(rejection, Rejection::BrokerInUse { .. }) {
                text += "; if it has just gone down, repeat this once its session has timed out";
            }
            if matches!(rejection, Rejection::LastElectableReplica { .. }) {
                text += ", perhaps of other partitions too; restore the node, or give them up \
                         with `node remove --accept-loss`";
            }
        }
        Refusal::of(status, error, text)
    }
}

/// Ends a sentence about `nodes` with their broker ids. A node has none until it has registered.
pub(super) fn with_ids(coordinator: &ClusterCoordinator, text: &str, nodes: &[NodeName]) -> String {
    let state = coordinator.cluster_state();
    let id = |name| Some(state.broker_by_name(name)?.id.to_string());
    match nodes.iter().map(id).collect::<Option<Vec<_>>>().as_deref() {
        None | Some([]) => text.to_owned(),
        Some([id]) => format!("{text} (broker {id})"),
        Some(ids) => format!("{text} (brokers {})", ids.join(",")),
    }
}
