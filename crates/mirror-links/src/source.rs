//! What a node needs of a source, beyond [`Source`].

use std::collections::BTreeMap;
use std::sync::Arc;

use rivven_core_types::{BoxFuture, BrokerId, Offset, PartitionId, TopicId, UnixMillis};
use rivven_metadata::{ClusterState, ConfigKey, ConfigResource};
use rivven_mirror::{MirrorError, Source, Topic};

use crate::settings::LinkSettings;

/// Returns the source of a link. It must not block, so the source connects at its first call.
pub type OpenSource = dyn Fn(&LinkSettings) -> Arc<dyn LinkSource> + Send + Sync;

/// The source of a link. Its rules come from [`crate::acl_rule`] and [`crate::quota_rule`].
pub trait LinkSource: Source {
    /// The brokers that lead these partitions, as far as they are known. Each broker gets its own
    /// fetches. It is called several times a second, so it should rarely ask the cluster.
    fn leaders(
        &self,
        _partitions: Vec<PartitionId>,
    ) -> BoxFuture<'_, BTreeMap<PartitionId, BrokerId>> {
        Box::pin(async { BTreeMap::new() })
    }

    /// What an operator should know of the source.
    fn inventory(&self) -> BoxFuture<'_, Inventory> {
        Box::pin(async { Inventory::default() })
    }

    /// The origins of those of these topics that are mirrors themselves, or were.
    fn origins(
        &self,
        _topics: Vec<Topic>,
    ) -> BoxFuture<'_, Result<BTreeMap<TopicId, Origin>, MirrorError>> {
        Box::pin(async { Ok(BTreeMap::new()) })
    }
}

/// The facts about a source that a link shows, and does not need for copying.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Inventory {
    /// The bytes of one copy of each topic, if they are known.
    pub sizes: Option<BTreeMap<TopicId, u64>>,
    /// The users that have a password.
    pub users: Vec<String>,
    /// What could not be found out.
    pub warnings: Vec<String>,
    /// The `share.*` configs of a group that sets none.
    pub share_defaults: BTreeMap<String, String>,
}

impl Inventory {
    /// A note on the defaults of share groups that differ here. A link leaves them alone, because they apply to all groups.
    pub(crate) fn other_defaults(&self, state: &ClusterState) -> Option<String> {
        let overrides = state.configs().get(&ConfigResource::Cluster);
        let differing = |key: &ConfigKey| {
            let name = key.name();
            let at_source = self.share_defaults.get(name.strip_prefix("group.")?)?;
            let here = overrides
                .get(name)
                .map(String::as_str)
                .or_else(|| key.default_value())?;
            (!here.eq_ignore_ascii_case(at_source)).then(|| format!("{name}={at_source}"))
        };
        let settings = Vec::from_iter(ConfigKey::CLUSTER.iter().filter_map(differing)).join(" ");
        (!settings.is_empty()).then(|| format!("share groups have other defaults at the source, which are not copied; take them over with `rivven-node cluster config set {settings}`"))
    }
}

/// Where a topic of the source was copied from.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Origin {
    pub(crate) topic: TopicId,
    /// `None` while it is a mirror.
    pub(crate) promoted_at: Option<UnixMillis>,
    /// The cut-over offsets by partition. One is `None` until a leader has reported it.
    pub(crate) cut_over: Vec<Option<Offset>>,
}

impl Origin {
    /// Reads the text of [`rivven_metadata::MirrorState::origin`].
    pub fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let topic =
            TopicId::from_bytes(u128::from_str_radix(words.next()?, 16).ok()?.to_be_bytes());
        let promoted_at = words
            .next()
            .map(str::parse)
            .transpose()
            .ok()?
            .map(UnixMillis);
        let cut_over = words
            .map(|word| Offset::new(word.parse().ok()?).ok())
            .collect();
        Some(Self {
            topic,
            promoted_at,
            cut_over,
        })
    }
}
