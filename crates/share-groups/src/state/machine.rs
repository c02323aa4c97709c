//! The state machine for a Raft group that holds only share groups.

use std::io;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use rivven_core_types::{
    Admission, ApplyStop, CommittedEntry, FrozenState, RestoreError, StateMachine, Unpoisoned,
};

use super::ShareState;

/// A shared handle to the latest state that a node has applied.
#[derive(Debug, Clone, Default)]
pub struct ShareWatch(Arc<Mutex<Arc<ShareState>>>);

impl ShareWatch {
    /// Returns the latest state.
    pub fn current(&self) -> Arc<ShareState> {
        Arc::clone(&self.0.lock().unpoisoned())
    }

    /// Replaces the state, unless it is older, as it is while a restarted Raft core replays its log.
    ///
    /// A state machine must call this before it returns the results of the entries in `state`.
    pub fn publish(&self, state: &ShareState) {
        let mut state = Arc::new(state.clone());
        let mut newest = self.0.lock().unpoisoned();
        if state.applied() >= newest.applied() {
            std::mem::swap(&mut *newest, &mut state);
        }
        // Frees the discarded state outside the lock.
        drop(newest);
    }
}

/// Replicates a [`ShareState`].
#[derive(Debug)]
pub struct ShareStateMachine {
    state: ShareState,
    watch: ShareWatch,
}

impl ShareStateMachine {
    /// Creates an empty state machine that publishes its states to `watch`.
    pub fn new(watch: ShareWatch) -> Self {
        let state = ShareState::default();
        Self { state, watch }
    }
}

impl StateMachine for ShareStateMachine {
    fn apply(&mut self, batch: &[CommittedEntry]) -> Result<Vec<Bytes>, ApplyStop> {
        let results = batch.iter().map(|entry| self.state.apply(entry, &mut ()));
        let results = results.collect::<Result<_, _>>()?;
        self.watch.publish(&self.state);
        Ok(results)
    }

    fn admission(&self) -> Admission {
        ShareState::check
    }

    fn freeze(&self) -> Arc<dyn FrozenState> {
        Arc::new(self.state.clone())
    }

    fn restore(&self, image: &mut dyn io::Read) -> Result<Box<dyn StateMachine>, RestoreError> {
        let state = ShareState::read_from(image)?;
        let watch = self.watch.clone();
        Ok(Box::new(Self { state, watch }))
    }

    fn installed(&mut self) {
        self.watch.publish(&self.state);
    }

    fn hash(&self) -> u64 {
        self.state.hash()
    }
}
