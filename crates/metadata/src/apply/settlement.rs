//! Gives topics the overrides that commands below metadata level 4 did not store.
//! [`crate::state::unsettled`] explains why.

use std::collections::BTreeMap;

use rivven_core_types::{Gather as _, LogIndex, TopicId};

use super::topics;
use crate::command::TopicChange;
use crate::command::levels::Settlement;
use crate::configs::{ConfigResource, Guarded, GuardedSet};
use crate::levels::MetadataLevel;
use crate::records::TopicRecord;
use crate::state::ClusterState;

/// Updates the topics after the metadata level was raised from `from`.
pub(super) fn after_raise(state: &mut ClusterState, index: LogIndex, from: MetadataLevel) {
    if from >= MetadataLevel::SIXTH || state.level() < MetadataLevel::SIXTH {
        return;
    }
    let ids: Vec<TopicId> = state.topics().map(|topic| topic.id).collect();
    for id in ids {
        if from < MetadataLevel::FOURTH {
            settle_old(state, index, id);
        } else {
            state.mark_unsettled(id);
        }
    }
}

/// Applies [`crate::LevelCommand::SettleConfigs`]. Idempotent.
pub(super) fn apply(state: &mut ClusterState, index: LogIndex, settlement: Settlement) {
    let inheriting: BTreeMap<_, _> = settlement.inheriting.into_iter().gather();
    let ids: Vec<TopicId> = state.unsettled_topics().copied().collect();
    for id in ids {
        let inheriting = inheriting.get(&id).copied().unwrap_or_default();
        settle(state, index, id, inheriting, settlement.default_min_isr);
    }
}

/// Returns a state in which the topics affected by a change of `resource` are settled, or `None` if
/// all of them already are.
pub(super) fn before_change(
    state: &ClusterState,
    index: LogIndex,
    resource: &ConfigResource,
    default_min_isr: u32,
) -> Option<ClusterState> {
    let is_reached = |id: &&TopicId| {
        *resource == ConfigResource::Cluster || *resource == ConfigResource::Topic(**id)
    };
    let mut settled = None;
    for id in state.unsettled_topics().filter(is_reached) {
        let settled = settled.get_or_insert_with(|| state.clone());
        settle(settled, index, *id, GuardedSet::default(), default_min_isr);
    }
    settled
}

/// Runs after a topic was created by a command without overrides. At level 6, such a command was
/// either in flight while the level was raised, or comes from a user of this crate.
pub(super) fn after_create(state: &mut ClusterState, index: LogIndex, id: TopicId) {
    if state.level() >= MetadataLevel::SIXTH {
        settle_old(state, index, id);
    }
}

/// Runs after a topic's values were changed by a command without overrides.
pub(super) fn after_alter(state: &mut ClusterState, id: TopicId, change: &TopicChange) {
    let limit = |limit: Option<u64>| limit.map_or_else(|| "-1".to_owned(), |n| n.to_string());
    let value = |key| match key {
        Guarded::RetentionMs => change.retention_ms.map(limit),
        Guarded::RetentionBytes => change.retention_bytes.map(limit),
        Guarded::MinIsr => change.min_isr.map(|min_isr| min_isr.to_string()),
        Guarded::CleanupPolicy | Guarded::UncleanElection => None,
    };
    state.note_inheriting(id, false, |key| value(key).is_some());
    if state.level() >= MetadataLevel::SIXTH {
        let resource = ConfigResource::Topic(id);
        let mut overrides = state.configs().get(&resource).clone();
        let given = |key: Guarded| Some((key.name().to_owned(), value(key)?));
        overrides.extend(Guarded::ALL.into_iter().filter_map(given));
        state.set_configs(resource, overrides);
    }
}

/// Settles a topic whose record holds the values that it was given.
fn settle_old(state: &mut ClusterState, index: LogIndex, id: TopicId) {
    let min_isr = state.topic_by_id(&id).map_or(1, |topic| topic.min_isr);
    settle(state, index, id, GuardedSet::default(), min_isr);
}

fn settle(
    state: &mut ClusterState,
    index: LogIndex,
    id: TopicId,
    inheriting: GuardedSet,
    default_min_isr: u32,
) {
    let was_unsettled = state.is_unsettled(&id);
    state.mark_settled(id);
    let Some(old) = state.topic_by_id(&id).cloned() else {
        return;
    };
    let (mut overrides, lacking) = state.lacking_overrides(&old, inheriting, default_min_isr);
    overrides.extend(lacking);
    let (before, config) = (
        state.topic_config(&old),
        state.configs().resolve(&overrides, old.min_isr),
    );
    state.set_configs(ConfigResource::Topic(id), overrides);
    // Brokers may have enforced other values so far (`keeping_records`), and notice a topic's
    // values only when its partitions change.
    let may_differ = was_unsettled && Guarded::any_has_default(state.configs().cluster());
    if config != before || may_differ {
        let new = TopicRecord {
            min_isr: config.min_isr,
            log: config.log,
            ..old.clone()
        };
        topics::update(state, index, &old, new, config.options);
    }
}
