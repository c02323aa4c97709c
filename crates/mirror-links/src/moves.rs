//! Whose progress a group has in a mirror topic: its own, or the source's.

use std::collections::BTreeMap;

use rivven_core_types::{Gather as _, LogIndex, TopicId, wire};
use rivven_metadata::ClusterState;
use rivven_mirror::LinkConfig;
use rivven_share_groups::ShareGroup;

use crate::settings::LinkSettings;

/// The key of the fact with the epoch in which a share group was given back to a link.
pub(crate) fn return_key(group: &str) -> u64 {
    wire::hash(4, &group)
}

pub(crate) fn epoch_of(group: &ShareGroup) -> u64 {
    group.epoch().unsigned_abs().into()
}

/// Whether a share group has had a member here, and was not given back to the link since. Only members raise its epoch.
pub(crate) fn has_run(
    state: &ClusterState,
    link: LogIndex,
    name: &str,
    group: &ShareGroup,
) -> bool {
    let returned_in = state.mirrors().recall(link, return_key(name));
    epoch_of(group) > 0 && returned_in != Some(epoch_of(group))
}

/// The links of one state of the metadata.
#[derive(Debug)]
#[non_exhaustive]
pub struct Moves<'a> {
    state: &'a ClusterState,
    configs: BTreeMap<LogIndex, LinkConfig>,
}

impl<'a> Moves<'a> {
    /// Reads the settings of the links.
    pub fn of(state: &'a ClusterState) -> Self {
        let links = state.mirrors().links();
        let configs = links.filter_map(|it| Some((it.id, LinkSettings::of(it).ok()?.config())));
        Self {
            state,
            configs: configs.gather(),
        }
    }

    fn link(&self, topic: TopicId) -> Option<(LogIndex, &LinkConfig)> {
        let link = self.state.mirrors().topic(topic)?.link;
        Some((link, self.configs.get(&link)?))
    }

    /// Whether the topic's link copies a group's offsets.
    pub fn copies(&self, group: &str, topic: TopicId) -> bool {
        self.link(topic)
            .is_some_and(|(_, config)| config.selects_group(group))
    }

    /// Whether a share group's progress in a mirror topic is its own.
    pub fn has_moved(&self, name: &str, group: &ShareGroup, topic: TopicId) -> bool {
        self.link(topic).is_some_and(|(link, config)| {
            !config.is_reverse && has_run(self.state, link, name, group)
        })
    }
}
