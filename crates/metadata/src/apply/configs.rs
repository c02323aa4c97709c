//! Applies the commands that set config overrides.
//!
//! A [`TopicRecord`] holds values in effect, so these commands rewrite it whenever an override or a
//! cluster default changes.

use rivven_core_types::{LogIndex, TopicId};

use super::topic_validation::replication_factor;
use super::{settlement, topics};
use crate::command::TopicSpec;
use crate::configs::{
    ConfigChange, ConfigOperation, ConfigResource, Configs, Guarded, TopicConfig,
};
use crate::levels::MetadataLevel;
use crate::records::TopicRecord;
use crate::rejection::Rejection;
use crate::result::CommandResult;
use crate::state::ClusterState;
use crate::topic_options::TopicOptions;

impl TopicSpec {
    /// Checks that [`crate::Command::CreateTopicWithConfigs`] would create this topic. Returns its
    /// overrides.
    #[doc(hidden)]
    pub fn validate_with(
        &self,
        state: &ClusterState,
        configs: &Configs,
    ) -> Result<Configs, Rejection> {
        self.validate(state)?;
        state.check_collision(&self.name)?;
        let given = TopicConfig::new(
            self.min_isr,
            self.durability,
            self.log,
            TopicOptions::default(),
        );
        let implied = given.overrides(&Configs::new(), &Configs::new(), self.min_isr);
        let change = ConfigChange::setting(configs.clone());
        let new = state
            .configs()
            .changed(&ConfigResource::Topic(self.id), implied, &change)?;
        state.configs().check_tiering_change(
            self.id,
            &new,
            &change,
            state.bucket().ledger().is_some(),
        )?;
        Ok(new)
    }
}

pub(super) fn create_topic(
    state: &mut ClusterState,
    index: LogIndex,
    topic: TopicSpec,
    configs: &Configs,
) -> Result<CommandResult, Rejection> {
    let overrides = topic.validate_with(state, configs)?;
    let mut min_isr = topic.min_isr;
    if state.level() >= MetadataLevel::SEVENTH {
        let replicas = replication_factor(&topic.replicas);
        min_isr = state.reported_min_isr(min_isr).min(replicas).max(1);
        state.set_follows_min_isr(topic.id, true);
    }
    let config = state.configs().resolve(&overrides, min_isr);
    state.set_configs(ConfigResource::Topic(topic.id), overrides);
    state.note_inheriting(topic.id, true, |_| true);
    let topic = TopicSpec {
        min_isr: config.min_isr,
        durability: config.durability,
        log: config.log,
        ..topic
    };
    Ok(topics::insert(state, index, topic, config.options))
}

/// A validated change of configs.
struct Plan {
    /// The new overrides of each resource.
    overrides: Vec<(ConfigResource, Configs)>,
    /// The topics whose values in effect change.
    topics: Vec<(TopicRecord, TopicConfig)>,
}

impl ClusterState {
    /// Checks that [`crate::Command::AlterConfigs`] would be accepted at metadata level 4. Returns
    /// the overrides that `resource` would have.
    ///
    /// # Errors
    /// [`Rejection::InvalidConfig`], [`Rejection::UnknownBroker`] or [`Rejection::UnknownTopicId`].
    pub fn check_configs(
        &self,
        resource: &ConfigResource,
        change: &ConfigChange,
        default_min_isr: u32,
    ) -> Result<Configs, Rejection> {
        let own = plan(self, resource, change, default_min_isr)?
            .overrides
            .pop();
        Ok(own.map(|(_, overrides)| overrides).unwrap_or_default())
    }
}

pub(super) fn alter(
    state: &mut ClusterState,
    index: LogIndex,
    resource: &ConfigResource,
    change: &ConfigChange,
    default_min_isr: u32,
) -> Result<CommandResult, Rejection> {
    let settled = settlement::before_change(state, index, resource, default_min_isr);
    let plan = plan(
        settled.as_ref().unwrap_or(state),
        resource,
        change,
        default_min_isr,
    )?;
    if let Some(settled) = settled {
        *state = settled;
    }
    if let ConfigResource::Topic(id) = resource {
        state.note_inheriting(*id, true, |key| deletes(change, key));
        if begins_to_follow(state, change) {
            state.set_follows_min_isr(*id, true);
        }
    }
    let before = state.configs().clone();
    for (resource, overrides) in plan.overrides {
        state.set_configs(resource, overrides);
    }
    for (old, config) in plan.topics {
        let new = TopicRecord {
            min_isr: config.min_isr,
            durability: config.durability,
            log: config.log,
            ..old.clone()
        };
        topics::update(state, index, &old, new, config.options);
        if before.tiering(old.id) != config.tiering.mode {
            old.partition_ids()
                .for_each(|id| super::bucket::change_mode(state, index, id));
        }
    }
    Ok(CommandResult::ConfigsAltered)
}

/// Whether the change explicitly deletes the override of `key`. Omitting the key from a `replace`
/// does not count, because a tool may just have written back what it was shown.
fn deletes(change: &ConfigChange, key: Guarded) -> bool {
    let mut operations = change.operations.iter();
    operations.any(|(name, op)| name == key.name() && *op == ConfigOperation::Delete)
}

/// Whether this change of a topic makes it follow the brokers' default min ISR.
fn begins_to_follow(state: &ClusterState, change: &ConfigChange) -> bool {
    state.level() >= MetadataLevel::SEVENTH && deletes(change, Guarded::MinIsr)
}

/// Plans a change. The overrides of `resource` itself come last.
fn plan(
    state: &ClusterState,
    resource: &ConfigResource,
    change: &ConfigChange,
    default_min_isr: u32,
) -> Result<Plan, Rejection> {
    let store = state.configs();
    let mut plan = Plan {
        overrides: Vec::new(),
        topics: Vec::new(),
    };
    let stored = || store.get(resource).clone();
    let new = match resource {
        ConfigResource::Topic(id) => {
            let begins = begins_to_follow(state, change);
            let topic = Current::of(state, *id, default_min_isr, begins)?;
            let new = store.changed(resource, topic.overrides.clone(), change)?;
            store.check_tiering_change(*id, &new, change, state.bucket().ledger().is_some())?;
            plan.note(&topic, store.resolve(&new, topic.default_min_isr));
            new
        }
        ConfigResource::Broker(broker) if state.broker(*broker).is_none() => {
            return Err(Rejection::UnknownBroker { broker: *broker });
        }
        ConfigResource::Broker(_) | ConfigResource::Group(_) => {
            store.changed(resource, stored(), change)?
        }
        ConfigResource::Cluster => {
            let new = store.changed(resource, stored(), change)?;
            for record in state.topics() {
                let topic = Current::of(state, record.id, default_min_isr, false)?;
                plan.inherit(state, topic, &new)?;
            }
            new
        }
    };
    plan.overrides.push((resource.clone(), new));
    Ok(plan)
}

impl Plan {
    fn note(&mut self, topic: &Current<'_>, new: TopicConfig) {
        if new != topic.config {
            self.topics.push((topic.record.clone(), new));
        }
    }

    /// Plans the effect of new cluster defaults on a topic.
    fn inherit(
        &mut self,
        state: &ClusterState,
        topic: Current<'_>,
        cluster: &Configs,
    ) -> Result<(), Rejection> {
        let new = TopicConfig::resolve(&topic.overrides, cluster, topic.default_min_isr);
        new.check(&topic.overrides)
            .map_err(|reason| Rejection::InvalidConfig {
                reason: format!("for topic {}, {reason}", topic.record.name),
            })?;
        self.note(&topic, new);
        // Store the implied overrides. One that equals the new default would otherwise be lost.
        let resource = ConfigResource::Topic(topic.record.id);
        if *state.configs().get(&resource) != topic.overrides {
            self.overrides.push((resource, topic.overrides));
        }
        Ok(())
    }
}

/// A topic before the change.
struct Current<'a> {
    record: &'a TopicRecord,
    config: TopicConfig,
    overrides: Configs,
    default_min_isr: u32,
}

impl<'a> Current<'a> {
    fn of(
        state: &'a ClusterState,
        id: TopicId,
        of_proposer: u32,
        begins_to_follow: bool,
    ) -> Result<Self, Rejection> {
        let record = state
            .topic_by_id(&id)
            .ok_or(Rejection::UnknownTopicId { id })?;
        let mut default_min_isr = of_proposer.min(state.replication_factor(record)).max(1);
        let (store, config) = (state.configs(), state.topic_config(record));
        let overrides = store.topic_overrides(id, &config, default_min_isr);
        if store.has_default_min_isr(id) {
            default_min_isr = record.min_isr;
        } else if begins_to_follow || store.follows_min_isr(&id) {
            let reported = state.reported_min_isr(of_proposer);
            default_min_isr = reported.min(state.most_replicas(id)).max(1);
        }
        Ok(Self {
            record,
            config,
            overrides,
            default_min_isr,
        })
    }
}
