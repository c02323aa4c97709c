//! The configs of groups, which the metadata holds.

use rivven_metadata::{ClusterState, ConfigChange, ConfigKey, ConfigOperation, ConfigResource};
use rivven_mirror::{GroupConfigs, MirrorError};

use super::NodeSink;
use crate::host::Node;
use crate::shared::{DEADLINE, Result};

/// Checks a config, and spells its value as the metadata does.
pub(super) fn normalized(node: &Node, key: &str, value: &str) -> Result<String> {
    if key == ConfigKey::DEAD_LETTER_OWNER {
        return Err(MirrorError::new("only this cluster's brokers set it"));
    }
    let change = ConfigChange::setting([(key.to_owned(), value.to_owned())].into());
    let checked = node.check_configs(&ConfigResource::Group("-".into()), &change);
    let stored = checked?.remove(key);
    Ok(stored.unwrap_or_else(|| value.to_owned()))
}

pub(super) fn list(state: &ClusterState) -> GroupConfigs {
    let mut all = GroupConfigs::new();
    for (resource, configs) in state.configs().iter() {
        if let ConfigResource::Group(name) = resource {
            let mut configs = configs.clone();
            configs.remove(ConfigKey::DEAD_LETTER_OWNER);
            all.insert(name.clone(), configs);
        }
    }
    all
}

pub(super) async fn remove(sink: &NodeSink, group: String, keys: Vec<String>) -> Result<()> {
    sink.confirm().await?;
    let mut change = ConfigChange::default();
    for key in keys {
        change = change.with(key, ConfigOperation::Delete);
    }
    alter(&sink.node, &group, change).await
}

/// Proposes nothing if the change has no effect.
pub(super) async fn alter(node: &Node, group: &str, change: ConfigChange) -> Result<()> {
    let resource = ConfigResource::Group(group.into());
    let changed = node.check_configs(&resource, &change)?;
    if changed != *node.cluster_state().configs().get(&resource) {
        node.alter_configs(resource, change, DEADLINE).await?;
    }
    Ok(())
}
