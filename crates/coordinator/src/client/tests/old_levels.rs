//! The topic calls at old metadata levels, and their deprecated forms.

use std::time::Duration;

use rivven_core_types::TopicId;
use rivven_metadata::{
    ConfigChange, ConfigResource, Configs, MetadataLevel, Rejection, TopicChange, TopicConfig,
    TopicOption,
};

use super::cluster::{Cluster, DEADLINE};
use crate::tests::builds::registration;
use crate::{ClusterCoordinator, CoordinatorError, NewTopic};

const AFTER_MAX_MS: &str = "message.timestamp.after.max.ms";

/// A node, and a registered broker whose build supports no level above `level`.
pub(super) async fn node_at(level: u16) -> ClusterCoordinator {
    let node = Cluster::launch(1).await.nodes.remove(0);
    let mut states = node.watch_cluster_state();
    while node.cluster_state().cluster_id().is_none() {
        states.changed().await.unwrap();
    }
    let older = registration(9, 1, level).into_command();
    node.proposer().commit(&older, DEADLINE).await.unwrap();
    node.wait_for_brokers(1, DEADLINE).await.unwrap();
    while node.cluster_state().level() != MetadataLevel::new(level) {
        states.changed().await.unwrap();
    }
    node
}

fn topic(name: &str) -> NewTopic {
    NewTopic {
        partitions: Some(1),
        replication_factor: Some(1),
        ..NewTopic::new(name.parse().unwrap())
    }
}

fn configs(pairs: &[(&str, &str)]) -> Configs {
    let owned = pairs.iter().map(|(k, v)| ((*k).into(), (*v).into()));
    owned.collect()
}

fn config(node: &ClusterCoordinator, id: TopicId) -> TopicConfig {
    let state = node.cluster_state();
    state.topic_config(state.topic_by_id(&id).unwrap())
}

#[tokio::test(start_paused = true)]
async fn configs_work_from_the_first_level_that_has_a_command_for_them() {
    for level in [1, 3, 6] {
        let node = node_at(level).await;
        let plain = topic("plain");
        let plain = node.create_topic_with_configs(&plain, Configs::new(), DEADLINE);
        let plain = plain.await.unwrap();
        for (key, value, needed) in [
            ("retention.ms", "60000", 1),
            (AFTER_MAX_MS, "5", 3),
            ("cleanup.policy", "compact", 4),
        ] {
            let (given, wait) = (configs(&[(key, value)]), Duration::from_secs(1));
            let (new, change) = (topic(key), ConfigChange::setting(given.clone()));
            let created = node.create_topic_with_configs(&new, given, wait).await;
            let altered = node.alter_configs(ConfigResource::Topic(plain), change, wait);
            for outcome in [created, altered.await.map(|()| plain)] {
                match outcome {
                    Ok(id) if level >= needed => {
                        let (state, config) = (node.cluster_state(), config(&node, id));
                        assert_eq!(state.configs().topic_overrides(id, &config, 1)[key], value);
                    }
                    Err(CoordinatorError::Rejected(Rejection::LevelTooLow { .. }))
                        if level < needed => {}
                    other => panic!("{key} at level {level}: {other:?}"),
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
#[expect(deprecated, reason = "tests the deprecated forms")]
async fn the_deprecated_forms_give_the_same_results() {
    for level in [3, 6] {
        let node = node_at(level).await;
        node.wait_until_informed().await;
        let [a, b, c] = ["a", "b", "c"].map(topic);
        let replicas = node.validate_topic_with_configs(a.clone(), Configs::new());
        let replicas = replicas.await.unwrap();
        assert_eq!(node.check_topic(&a).unwrap(), replicas);
        assert_eq!(node.validate_topic(a.clone()).await.unwrap(), replicas);

        let given = configs(&[("retention.ms", "60000"), (AFTER_MAX_MS, "5")]);
        let expected = node.create_topic_with_configs(&a, given, DEADLINE).await;
        let expected = config(&node, expected.unwrap());
        let limit = vec![TopicOption::TimestampAfterMaxMs(Some(5))];
        let retention = TopicChange {
            retention_ms: Some(Some(60_000)),
            ..TopicChange::default()
        };
        let id = node.create_topic_with_options(&b, limit.clone(), DEADLINE);
        let id = id.await.unwrap();
        let altered = node.alter_topic(&b.name, id, retention, DEADLINE);
        altered.await.unwrap();
        assert_eq!(config(&node, id), expected);
        let id = node.create_topic(&c, DEADLINE).await.unwrap();
        let altered = node.configure_topic(&c.name, id, (retention, limit), DEADLINE);
        altered.await.unwrap();
        assert_eq!(config(&node, id), expected);

        let added = node.validate_partitions(c.name.clone(), 2, None).await;
        assert_eq!(
            node.check_partitions(&c.name, 2, None).unwrap(),
            added.unwrap()
        );
    }
}
