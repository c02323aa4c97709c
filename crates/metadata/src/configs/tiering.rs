//! The configs of tiered topics (KIP-405, KIP-950).

use rivven_core_types::{LogConfig, TopicId};

use super::{ConfigChange, ConfigResource, ConfigStore, Configs, TopicConfig, invalid};
use crate::Rejection;

const ENABLE: &str = "remote.storage.enable";
const DELETE_ON_DISABLE: &str = "remote.log.delete.on.disable";

/// What `remote.storage.enable` and `remote.log.copy.disable` say together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum TieringMode {
    /// The topic is not tiered.
    #[default]
    Off,
    /// Its records are uploaded.
    On,
    /// What was uploaded stays readable until it expires. Later records stay local.
    ReadOnly,
}

/// A topic's tiering. Without `remote.storage.enable` it is off, whatever else is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tiering {
    pub(crate) mode: TieringMode,
    local_ms: Option<u64>,
    local_bytes: Option<u64>,
}

fn is_true(overrides: &Configs, key: &str) -> bool {
    overrides.get(key).is_some_and(|value| value == "true")
}

impl TieringMode {
    /// The mode of a topic with these overrides.
    pub fn of(overrides: &Configs) -> Self {
        match is_true(overrides, ENABLE) {
            false => Self::Off,
            true if is_true(overrides, "remote.log.copy.disable") => Self::ReadOnly,
            true => Self::On,
        }
    }
}

impl Tiering {
    pub(super) const OFF: Self = Self {
        mode: TieringMode::Off,
        local_ms: None,
        local_bytes: None,
    };

    pub(crate) fn resolve(overrides: &Configs, cluster: &Configs) -> Self {
        let mode = TieringMode::of(overrides);
        let limit = |key: &str| {
            overrides
                .get(key)
                .or_else(|| cluster.get(&format!("log.{key}")))?
                .parse()
                .ok()
        };
        match mode {
            TieringMode::On => Self {
                mode,
                local_ms: limit("local.retention.ms"),
                local_bytes: limit("local.retention.bytes"),
            },
            TieringMode::Off | TieringMode::ReadOnly => Self { mode, ..Self::OFF },
        }
    }
}

impl ConfigStore {
    /// Returns whether a topic is tiered.
    pub fn tiering(&self, topic: TopicId) -> TieringMode {
        TieringMode::of(self.get(&ConfigResource::Topic(topic)))
    }
}

impl TopicConfig {
    /// The settings of the logs on the nodes' disks. A tiered topic's have its local retention.
    pub fn local_log(&self) -> LogConfig {
        let lower = |a: Option<u64>, b: Option<u64>| a.into_iter().chain(b).min();
        LogConfig {
            retention_ms: lower(self.log.retention_ms, self.tiering.local_ms),
            retention_bytes: lower(self.log.retention_bytes, self.tiering.local_bytes),
            ..self.log
        }
    }

    pub(super) fn check_tiering(&self, overrides: &Configs) -> Result<(), Rejection> {
        let mode = TieringMode::of(overrides);
        if mode == TieringMode::Off {
            return Ok(());
        }
        if self.options.cleanup.compact {
            return Err(invalid(format!(
                "a compacted topic cannot have {ENABLE}=true"
            )));
        }
        for (key, total) in [
            ("retention.ms", self.log.retention_ms),
            ("retention.bytes", self.log.retention_bytes),
        ] {
            let Some(text) = overrides
                .get(&format!("local.{key}"))
                .filter(|text| *text != "-2")
            else {
                continue;
            };
            let local = text.parse::<u64>().ok();
            if let Some(total) = total.filter(|total| local.is_none_or(|local| local > *total)) {
                return Err(invalid(format!(
                    "local.{key}={text} keeps more than {key}={total}"
                )));
            }
            if mode == TieringMode::ReadOnly && local != total {
                return Err(invalid(format!(
                    "with remote.log.copy.disable=true only {key} applies; set local.{key}=-2"
                )));
            }
        }
        Ok(())
    }
}

impl ConfigStore {
    /// Checks a change that leaves a topic with the overrides `new`. Only the change itself can consent to a
    /// deletion, because earlier releases stored the consent as a config without effect.
    pub(crate) fn check_tiering_change(
        &self,
        topic: TopicId,
        new: &Configs,
        change: &ConfigChange,
        has_bucket: bool,
    ) -> Result<(), Rejection> {
        let consents = is_true(new, DELETE_ON_DISABLE)
            && change
                .operations
                .iter()
                .any(|(key, _)| key == DELETE_ON_DISABLE);
        match (
            self.tiering(topic) != TieringMode::Off,
            is_true(new, ENABLE),
        ) {
            (false, true) if !has_bucket => Err(invalid(format!(
                "{ENABLE}=true needs a bucket; set bucket.url or bucket.directory on every node"
            ))),
            (true, false) if !consents => Err(invalid(format!(
                "turning {ENABLE} off deletes the records that are only in the bucket; set {DELETE_ON_DISABLE}=true \
                 in the same request, or keep them with remote.log.copy.disable=true instead"
            ))),
            _ => Ok(()),
        }
    }
}
