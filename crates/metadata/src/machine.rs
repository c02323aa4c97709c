//! The replicated state machine of the metadata.

use std::fmt;
use std::io;
use std::sync::Arc;

use bytes::Bytes;

use rivven_core_types::{
    Admission, ApplyStop, CommittedEntry, FrozenState, LogIndex, RestoreError, StateMachine,
};

use crate::apply;
use crate::command::Command;
use crate::command::levels::LevelCommand;
use crate::levels::LevelRange;
use crate::rejection::Rejection;
use crate::result::CommandResult;
use crate::snapshot;
use crate::state::{ClusterState, Publisher};

/// The replicated state machine of the cluster metadata. In a Rivven cluster, it runs in Raft group
/// 0.
///
/// The same entries produce the same states, results and hashes on every node. No entry can make it
/// panic. It stops with an error at an entry that it cannot decode.
#[derive(Clone)]
pub struct MetadataStateMachine {
    state: ClusterState,
    publisher: Publisher,
    supported: LevelRange,
}

impl fmt::Debug for MetadataStateMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MetadataStateMachine")
            .field("applied", &self.state.applied())
            .field("hash", &self.state.hash())
            .finish_non_exhaustive()
    }
}

impl Default for MetadataStateMachine {
    /// Creates an empty state machine without a publisher.
    fn default() -> Self {
        Self::new(Arc::new(drop))
    }
}

impl MetadataStateMachine {
    /// Creates an empty state machine that passes each new state to `publisher`.
    pub fn new(publisher: Publisher) -> Self {
        Self {
            state: ClusterState::default(),
            publisher,
            supported: LevelRange::SUPPORTED,
        }
    }

    /// Makes the state machine behave like a build that supports other metadata levels.
    #[cfg(any(test, feature = "test-util"))]
    #[must_use]
    pub fn supporting(self, supported: LevelRange) -> Self {
        Self { supported, ..self }
    }

    /// Returns the current state.
    pub const fn state(&self) -> &ClusterState {
        &self.state
    }

    /// Applies a command at the next log index, for use without Raft.
    ///
    /// # Errors
    /// The [`Rejection`], if the command changed nothing.
    pub fn execute(&mut self, command: Command) -> Result<CommandResult, Rejection> {
        let index = self.state.applied().get().checked_add(1);
        let index = LogIndex::new(index.ok_or(Rejection::EpochsExhausted)?);
        let result = match command {
            // This build does not support the level. From the Raft log, the command would stop the
            // node; here it is rejected.
            Command::Level(LevelCommand::Raise { to, .. }) if to > self.supported.max => {
                Err(Rejection::LevelUnsupported {
                    broker: None,
                    level: to,
                    levels: self.supported,
                })
            }
            command => apply::apply(&mut self.state, index, command),
        };
        self.state.applied = index;
        self.publish();
        result
    }

    fn publish(&self) {
        (self.publisher)(Arc::new(self.state.clone()));
    }
}

impl StateMachine for MetadataStateMachine {
    fn apply(&mut self, batch: &[CommittedEntry]) -> Result<Vec<Bytes>, ApplyStop> {
        let mut results = Vec::with_capacity(batch.len());
        for entry in batch {
            let command = Command::decode(&entry.command).map_err(|error| ApplyStop {
                index: entry.index,
                reason: error.to_string(),
            })?;
            let result = apply::apply(&mut self.state, entry.index, command)
                .unwrap_or_else(CommandResult::Rejected);
            self.state.applied = entry.index;
            let level = self.state.level();
            self.supported
                .check_not_above(level)
                .map_err(|reason| ApplyStop {
                    index: entry.index,
                    reason,
                })?;
            // Every list in a result is bounded well below the size limit. If a result did not fit,
            // the proposer would get empty bytes, which fail to decode.
            results.push(result.encode().unwrap_or_default());
        }
        if !batch.is_empty() {
            self.publish();
        }
        Ok(results)
    }

    fn admission(&self) -> Admission {
        |command| {
            Command::decode(command)
                .map(drop)
                .map_err(|e| e.to_string())
        }
    }

    fn freeze(&self) -> Arc<dyn FrozenState> {
        Arc::new(snapshot::FrozenMetadata::new(self.state.clone()))
    }

    fn restore(&self, image: &mut dyn io::Read) -> Result<Box<dyn StateMachine>, RestoreError> {
        let state = snapshot::read(image, self.supported)?;
        Ok(Box::new(Self {
            state,
            publisher: Arc::clone(&self.publisher),
            supported: self.supported,
        }))
    }

    fn installed(&mut self) {
        self.publish();
    }

    /// Commands change persistent maps in memory.
    fn is_quick(&self) -> bool {
        true
    }

    fn hash(&self) -> u64 {
        self.state.hash()
    }
}
