//! The *guarded* topic configs. Below metadata level 4, a topic's override of such a config was
//! accepted but not stored. A cluster default that takes the place of that override can lose
//! records.

use rivven_core_types::Gather as _;
use serde::{Deserialize, Serialize};

use super::{Configs, TopicConfig};

/// A topic config whose override was not stored below metadata level 4, and whose cluster default
/// can lose records. The variants are in the order of the bits in a [`GuardedSet`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Guarded {
    RetentionMs,
    RetentionBytes,
    CleanupPolicy,
    UncleanElection,
    MinIsr,
}

/// A set of [`Guarded`] configs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct GuardedSet(u8);

impl GuardedSet {
    pub(crate) const fn with(self, key: Guarded, is_member: bool) -> Self {
        let bit = 1 << key as u8;
        Self(if is_member {
            self.0 | bit
        } else {
            self.0 & !bit
        })
    }

    const fn contains(self, key: Guarded) -> bool {
        self.0 >> key as u8 & 1 == 1
    }
}

impl Guarded {
    pub(crate) const ALL: [Self; 5] = [
        Self::RetentionMs,
        Self::RetentionBytes,
        Self::CleanupPolicy,
        Self::UncleanElection,
        Self::MinIsr,
    ];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::RetentionMs => "retention.ms",
            Self::RetentionBytes => "retention.bytes",
            Self::CleanupPolicy => "cleanup.policy",
            Self::UncleanElection => "unclean.leader.election.enable",
            Self::MinIsr => "min.insync.replicas",
        }
    }

    pub(crate) const fn cluster_name(self) -> &'static str {
        match self {
            Self::RetentionMs => "log.retention.ms",
            Self::RetentionBytes => "log.retention.bytes",
            Self::CleanupPolicy => "log.cleanup.policy",
            Self::UncleanElection | Self::MinIsr => self.name(),
        }
    }

    pub(crate) fn any_has_default(cluster: &Configs) -> bool {
        let is_set = |key: Self| cluster.contains_key(key.cluster_name());
        Self::ALL.into_iter().any(is_set)
    }

    /// Whether this config protects records less under the cluster defaults `new` than under `old`.
    pub(crate) fn is_weakened(self, old: &Configs, new: &Configs, default_min_isr: u32) -> bool {
        let [old, new] = [old, new]
            .map(|cluster| TopicConfig::resolve(&Configs::new(), cluster, default_min_isr));
        let is_lower = |old: Option<u64>, new| old.is_none_or(|old| new < old);
        match self {
            Self::RetentionMs => {
                (new.log.retention_ms).is_some_and(|new| is_lower(old.log.retention_ms, new))
            }
            Self::RetentionBytes => {
                (new.log.retention_bytes).is_some_and(|new| is_lower(old.log.retention_bytes, new))
            }
            Self::CleanupPolicy => new.options.cleanup.compact && !old.options.cleanup.compact,
            Self::UncleanElection => {
                new.options.unclean_leader_election && !old.options.unclean_leader_election
            }
            Self::MinIsr => new.min_isr < old.min_isr,
        }
    }

    /// Returns the overrides that a topic may have been given in addition to the stored
    /// `overrides`. Their values are chosen to keep every record that either the built-in defaults
    /// or `config`, the values in effect, would keep.
    pub(crate) fn lacking(
        config: &TopicConfig,
        overrides: &Configs,
        inheriting: GuardedSet,
        default_min_isr: u32,
    ) -> Configs {
        let is_open = |key: Self| !inheriting.contains(key) && !overrides.contains_key(key.name());
        let has_limit = config.log.retention_ms.is_some() && !is_open(Self::RetentionMs)
            || config.log.retention_bytes.is_some() && !is_open(Self::RetentionBytes);
        let min_isr = config.min_isr.max(default_min_isr);
        let value = |key: Self| match key {
            Self::RetentionMs | Self::RetentionBytes => Some("-1".to_owned()),
            // The cluster default has turned retention off, and `delete` would turn it on.
            Self::CleanupPolicy if has_limit && !config.options.cleanup.delete => {
                Some(String::new())
            }
            Self::CleanupPolicy => Some("delete".to_owned()),
            Self::UncleanElection => Some("false".to_owned()),
            // A min ISR of 1 needs no override. No default is below 1, and an override would keep a
            // higher default from applying.
            Self::MinIsr => (min_isr > 1).then(|| min_isr.to_string()),
        };
        let open = Self::ALL.into_iter().filter(|key| is_open(*key));
        open.filter_map(|key| Some((key.name().to_owned(), value(key)?)))
            .gather()
    }
}
