//! What a restore takes, and from which backup.

mod download;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub(crate) use self::download::{OpenAtHole, Piece, fill_hole, is_aborted, next_piece};
use crate::backup::Manifest;
use crate::obstacle::lasting;
use crate::{ClusterId, Obstacle, TopicName};

/// What to restore. The default is the whole cluster from the newest backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// The backup's id. Without one, it must be clear which cluster's backups are meant.
    pub backup: Option<u64>,
    /// Only this topic, from the newest backup that has it.
    pub topic: Option<TopicName>,
    /// That topic's new name.
    pub new_name: Option<TopicName>,
    /// Whether the groups get their positions in that topic. They must have no members meanwhile.
    pub has_offsets: bool,
    /// Topic configs that replace those of the backup.
    pub configs: BTreeMap<String, String>,
    /// Whether to change nothing.
    pub is_dry_run: bool,
    /// Whether to skip the records that are missing or damaged. Serde leaves it out.
    #[serde(skip)]
    pub accepts_loss: bool,
    /// Whether the cluster is a test, which takes no schedule and whose backups nobody gets by default. Serde
    /// leaves it out.
    #[serde(skip)]
    pub is_drill: bool,
}

impl RestoreOptions {
    /// Whether a restore of these topics reads any history where that is.
    pub(crate) fn reads_in_place(&self, manifest: &Manifest) -> bool {
        let tiering = self.configs.get("remote.storage.enable");
        let is_off = tiering.is_some_and(|value| value.trim().eq_ignore_ascii_case("false"));
        !is_off && manifest.logs().any(|(_, log)| !log.history.is_empty())
    }

    /// Refuses options that do not fit together.
    pub(crate) fn check(&self) -> Result<(), Obstacle> {
        match (&self.topic, &self.new_name) {
            (None, Some(_)) => Err(lasting("only one topic can get a new name")),
            (Some(_), _) if self.is_drill => Err(lasting("a drill restores a whole cluster")),
            (_, Some(name)) if name.as_str().starts_with("__") => {
                Err(lasting("a name that begins with __ is for internal topics"))
            }
            _ => Ok(()),
        }
    }
}

/// The cluster from which another one was restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub(crate) cluster: ClusterId,
    pub(crate) is_drill: bool,
}

/// A cluster's newest backup among those that fit a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) cluster: ClusterId,
    pub(crate) backup: u64,
    pub(crate) has_topics: bool,
    pub(crate) origin: Option<Origin>,
}

/// Chooses the cluster that an operator can only mean. Returns `None` if there is no candidate.
pub(crate) fn choose(mut all: Vec<Candidate>) -> Result<Option<Candidate>, Obstacle> {
    if all.iter().any(|candidate| candidate.has_topics) {
        all.retain(|candidate| candidate.has_topics);
    }
    // A restored cluster may have taken over even if its source has a later backup, and their clocks may differ.
    if all.len() <= 1 {
        return Ok(all.pop());
    }
    let describe = |candidate: &Candidate| {
        let restored = candidate
            .origin
            .map(|origin| format!(", which was restored from {}", origin.cluster));
        let restored = restored.unwrap_or_default();
        format!(
            "{} of the cluster {}{restored}",
            candidate.backup, candidate.cluster
        )
    };
    let names = Vec::from_iter(all.iter().map(describe));
    Err(lasting(format!(
        "several clusters have backups in this bucket; name one with --id. The newest are {}",
        names.join("; ")
    )))
}
