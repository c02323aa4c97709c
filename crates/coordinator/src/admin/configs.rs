//! Requests that change the configs of topics, brokers and groups.

use std::time::Duration;

use rivven_core_types::TopicId;
use rivven_metadata::{Command, ConfigChange, ConfigResource, Configs, MetadataLevel};

use crate::error::CoordinatorError;
use crate::node::ClusterCoordinator;

/// Maximum wait for a raise of the metadata level that every registered broker supports.
const MAX_RAISE_WAIT: Duration = Duration::from_secs(2);

impl ClusterCoordinator {
    /// Changes the config overrides of a topic, a broker, the cluster or a group, and waits until
    /// this node has applied the change. [`rivven_metadata::ClusterState::configs`] shows them.
    ///
    /// Below metadata level 4, only a topic's min ISR, durability, retention, segment settings and
    /// (from level 3) timestamp limits can change. For anything else, this waits up to `deadline`
    /// for the level. Below level 6, it refuses a cluster default that could lose the records of an
    /// earlier topic.
    ///
    /// # Errors
    /// [`CoordinatorError::Rejected`] changed nothing. After [`CoordinatorError::Propose`] the
    /// change may still be applied. Retrying is safe.
    pub async fn alter_configs(
        &self,
        resource: ConfigResource,
        change: ConfigChange,
        deadline: Duration,
    ) -> Result<(), CoordinatorError> {
        self.check_new_defaults(&resource, &change)?;
        let default_min_isr = self.config().replication.min_isr;
        let deadline = self.wait_for_due_overrides(deadline).await;
        let state = self.cluster_state();
        if state.level() < MetadataLevel::FOURTH
            && let ConfigResource::Topic(id) = resource
            && let Some(topic) = state.topic_by_id(&id)
        {
            let (current, replicas) = (state.topic_config(topic), state.replication_factor(topic));
            if let Some(older) = current.change_below_level_4(&change, replicas, default_min_isr)? {
                return self.set_values(&topic.name, id, older, deadline).await;
            }
        }
        drop(state);
        let sets_min_isr = change.operations.iter().any(|(key, _)| key == MIN_ISR);
        let command = Command::AlterConfigs {
            resource: resource.clone(),
            change,
            default_min_isr,
        };
        self.proposer().commit(&command, deadline).await?;
        if let (ConfigResource::Topic(id), true) = (resource, sets_min_isr) {
            self.warn_of_capped_min_isr(id);
        }
        Ok(())
    }

    /// Validates a change as [`Self::alter_configs`] would at metadata level 4, and changes
    /// nothing. Returns the overrides that the resource would have.
    pub fn check_configs(
        &self,
        resource: &ConfigResource,
        change: &ConfigChange,
    ) -> Result<Configs, CoordinatorError> {
        self.check_new_defaults(resource, change)?;
        let default_min_isr = self.config().replication.min_isr;
        Ok(self
            .cluster_state()
            .check_configs(resource, change, default_min_isr)?)
    }

    /// Waits briefly for metadata level 4 if every registered broker supports it, as in a new
    /// cluster. Returns what is left of `deadline`.
    pub(super) async fn wait_for_due_overrides(&self, deadline: Duration) -> Duration {
        let is_due = || {
            let state = self.cluster_state();
            state.level() < MetadataLevel::FOURTH
                && state.next_level() >= Some(MetadataLevel::FOURTH)
        };
        let (started, mut states) = (self.now(), self.watch_cluster_state());
        if !is_due() {
            return deadline;
        }
        let raised = async { while is_due() && states.changed().await.is_ok() {} };
        let wait = tokio::time::timeout(MAX_RAISE_WAIT.min(deadline / 2), raised);
        // A timeout is not an error: without the higher level, the older commands still work.
        wait.await.unwrap_or_default();
        deadline.saturating_sub(self.now().since(started))
    }

    fn check_new_defaults(
        &self,
        resource: &ConfigResource,
        change: &ConfigChange,
    ) -> Result<(), CoordinatorError> {
        if *resource == ConfigResource::Cluster {
            let min_isr = self.config().replication.min_isr;
            self.cluster_state().check_new_defaults(change, min_isr)?;
        }
        Ok(())
    }

    /// Logs that a topic keeps fewer copies than its `min.insync.replicas` suggests.
    pub(super) fn warn_of_capped_min_isr(&self, id: TopicId) {
        let state = self.cluster_state();
        let Some(topic) = state.topic_by_id(&id) else {
            return;
        };
        let replication_factor = state.replication_factor(topic);
        if topic.min_isr > replication_factor {
            tracing::warn!(
                topic = %topic.name, min_isr = topic.min_isr, replication_factor,
                "min.insync.replicas exceeds the replication factor: acks=all waits for all \
                 replicas, which are fewer"
            );
        }
    }
}

pub(super) const MIN_ISR: &str = "min.insync.replicas";
