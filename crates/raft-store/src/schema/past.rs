//! The file `raft/versions-<group>`: what a data directory remembers of the builds that used it
//! before. It exists only where the schema file would say something else.

use std::path::{Path, PathBuf};

use rivven_core_types::{RaftGroupId, Vfs};
use serde::{Deserialize, Serialize};

use super::record::FIRST_VERSION;
use super::shape::Shapes;
use super::stored::{self, Schema};
use crate::error::RaftStoreError;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Past {
    /// The `STATE_VERSION` that has applied the log from its beginning. A member with an empty
    /// directory learns it from its group.
    pub(crate) origin: Option<u32>,
    /// The `STATE_VERSION` at which a release without switch entries has left the directory. It
    /// took its migrated snapshots for final, and a build of that version keeps this meaning.
    pub(crate) inherited: Option<u32>,
    /// The previous `COMMAND_VERSION` and the shapes of its commands.
    pub(crate) commands: Option<(u32, Shapes)>,
}

pub(crate) fn path(data_dir: &Path, group: RaftGroupId) -> PathBuf {
    data_dir.join("raft").join(format!("versions-{group}"))
}

impl Past {
    /// The past that is assumed for a directory that has this schema file and no `versions` file.
    fn implied(schema: &Schema) -> Self {
        Self {
            origin: Some(schema.state.0),
            inherited: Some(schema.state.0),
            commands: None,
        }
    }

    /// The past of a directory whose schema file holds `before`, for a build with the schema `now`.
    /// Also returns whether it must be written before the schema file is. Blocks.
    pub(crate) fn load(
        vfs: &dyn Vfs,
        path: &Path,
        before: Option<&Schema>,
        now: &Schema,
    ) -> Result<(Self, bool), RaftStoreError> {
        let remedy = "restore it, or let the node join again with an empty data directory";
        let found: Option<Self> = stored::read(vfs, path, ("record of versions", remedy))?;
        let past = found.clone().or_else(|| before.map(Self::implied));
        let (mut past, version) = (past.unwrap_or_default(), now.state.0);
        if past.origin.is_none_or(|origin| origin > version) {
            // Only a build of the first version knows that no earlier version has written the log.
            let first = (version <= FIRST_VERSION).then_some(version);
            (past.origin, past.inherited) = (first, first);
        }
        if let Some(before) = before.filter(|before| before.command.0 < now.command.0) {
            past.commands = Some(before.command.clone());
        }
        let is_unsaved = past != found.unwrap_or_else(|| Self::implied(now));
        Ok((past, is_unsaved))
    }
}
