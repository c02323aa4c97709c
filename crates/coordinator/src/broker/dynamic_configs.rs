//! Passes the configs that are not part of a metadata update to the replication manager: each
//! topic's cleanup settings, and this broker's replication throttles.

use std::collections::BTreeSet;

use rivven_core_types::{BrokerId, CleanupConfig, Gather as _, PartitionId, TopicId};
use rivven_isr::{MetadataUpdate, ReplicaThrottle, ReplicationManager};
use rivven_metadata::{ClusterState, ConfigResource, ConfigStore};

/// The lowest throttle, in bytes per second, as in the node's own settings.
const MIN_THROTTLE: u64 = 1_024;
const LEADER_LIST: &str = "leader.replication.throttled.replicas";
const FOLLOWER_LIST: &str = "follower.replication.throttled.replicas";

/// The configs that accompany one metadata update.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct DynamicConfigs {
    /// The topics in the update. A deleted one has the defaults, which frees its entry.
    cleanup: Vec<(TopicId, CleanupConfig)>,
    /// The leader and follower throttles, if they may have changed.
    throttles: Option<[Option<ReplicaThrottle>; 2]>,
}

impl DynamicConfigs {
    /// `earlier` is the metadata of the last update.
    pub(super) fn of(
        update: &MetadataUpdate,
        state: &ClusterState,
        earlier: Option<&ClusterState>,
    ) -> Self {
        let changed = update.changed.iter().map(|partition| partition.id.topic);
        let removed = update.removed.iter().map(|id| id.topic);
        let topics: BTreeSet<TopicId> = changed.chain(removed).gather();
        let cleanup = |id| (id, state.topic_options(&id).cleanup);
        let (configs, broker) = (state.configs(), update.local.id);
        let is_same = earlier.is_some_and(|earlier| earlier.configs().is_same(configs));
        let throttles = || {
            let sides = [
                (configs.leader_throttle(broker), LEADER_LIST),
                (configs.follower_throttle(broker), FOLLOWER_LIST),
            ];
            sides.map(|(rate, key)| Some(throttle(configs, broker, rate?, key)))
        };
        Self {
            cleanup: topics.into_iter().map(cleanup).collect(),
            throttles: (!is_same).then(throttles),
        }
    }

    /// Sets the throttles before a reassignment can start, and turns retention off before it can
    /// delete records of a compacted topic.
    pub(super) fn before_update(&self, replication: &ReplicationManager) {
        if let Some([leader, follower]) = self.throttles.clone() {
            replication.set_replica_throttles(leader, follower);
        }
        for (topic, config) in self.cleanup.iter().filter(|(_, config)| !config.delete) {
            replication.set_cleanup(*topic, *config);
        }
    }

    /// Turns retention on for the topics that use it. This comes after the update, so that the logs
    /// already have their new limits.
    pub(super) fn after_update(&self, replication: &ReplicationManager) {
        for (topic, config) in self.cleanup.iter().filter(|(_, config)| config.delete) {
            replication.set_cleanup(*topic, *config);
        }
    }
}

/// The throttle of the partitions whose replica on `broker` is in their topic's list `key` (KIP-73).
fn throttle(configs: &ConfigStore, broker: BrokerId, rate: u64, key: &str) -> ReplicaThrottle {
    let mut throttle = ReplicaThrottle::new(rate.max(MIN_THROTTLE));
    for (resource, overrides) in configs.iter() {
        let (ConfigResource::Topic(topic), Some(list)) = (resource, overrides.get(key)) else {
            continue;
        };
        // The metadata has validated the list, and stores it without spaces.
        for item in list.split(',') {
            if item == "*" {
                throttle.add_topic(*topic);
            } else if let Some((index, named)) = item.split_once(':')
                && named.parse() == Ok(broker.get())
                && let Ok(index) = index.parse()
            {
                throttle.add_partition(PartitionId::new(*topic, index));
            }
        }
    }
    throttle
}

#[cfg(test)]
mod tests {
    use rivven_core_types::TopicName;
    use rivven_isr::LocalBroker;
    use rivven_metadata::{Command, ConfigChange, Configs, TopicSpec};

    use super::super::metadata_feed::changes;
    use super::*;
    use crate::tests::builds::Builds;

    #[test]
    fn cleanup_settings_and_throttles_follow_the_metadata() {
        let (mut builds, broker) = (Builds::new(), BrokerId::new(1));
        builds.register(1, 1, 4);
        builds.raise(1, 4);
        let node_epoch = builds.state().broker(broker).unwrap().node_epoch;
        builds.apply(&Command::UnfenceBroker { broker, node_epoch });
        let mut step = |command| {
            let earlier = builds.state().clone();
            builds.apply(&command);
            let local = LocalBroker {
                id: broker,
                node_epoch,
            };
            let update = changes(local, &earlier, builds.state(), &mut BTreeSet::new());
            let found = DynamicConfigs::of(&update, builds.state(), Some(&earlier));
            (found.cleanup, found.throttles)
        };
        let name = TopicName::new("t").unwrap();
        let topic = TopicSpec::new(name.clone(), vec![vec![broker]]);
        let (id, pair) = (topic.id, |key: &str, value: &str| {
            (key.to_owned(), value.to_owned())
        });
        let configs = [
            pair("cleanup.policy", "compact"),
            pair("follower.replication.throttled.replicas", "0:1, 1:2, 2:1"),
            pair("leader.replication.throttled.replicas", "*"),
        ];
        let created = step(Command::CreateTopicWithConfigs(
            topic,
            Configs::from(configs),
        ));
        assert_eq!(created.0, [(id, CleanupConfig::compacted())]);
        let throttled = step(Command::AlterConfigs {
            resource: ConfigResource::Broker(broker),
            change: ConfigChange::setting(
                [pair("follower.replication.throttled.rate", "0")].into(),
            ),
            default_min_isr: 1,
        });
        let mut follower = ReplicaThrottle::new(MIN_THROTTLE);
        follower.add_partition(PartitionId::new(id, 0));
        follower.add_partition(PartitionId::new(id, 2));
        assert_eq!(throttled, (vec![], Some([None, Some(follower.clone())])));
        let throttled = step(Command::AlterConfigs {
            resource: ConfigResource::Cluster,
            change: ConfigChange::setting(
                [pair("leader.replication.throttled.rate", "5000")].into(),
            ),
            default_min_isr: 1,
        });
        let mut leader = ReplicaThrottle::new(5_000);
        leader.add_topic(id);
        assert_eq!(throttled.1, Some([Some(leader), Some(follower)]));
        assert_eq!(
            step(Command::AllocateProducerIds { broker, node_epoch }).1,
            None
        );
        let deleted = step(Command::DeleteTopic { name });
        assert_eq!(
            deleted,
            (vec![(id, CleanupConfig::default())], Some([None, None]))
        );
    }
}
