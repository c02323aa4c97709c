//! The state machine for a Raft group that holds only transactions.

use std::io;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use rivven_core_types::{
    Admission, ApplyStop, CommittedEntry, FrozenState, RestoreError, StateMachine, Unpoisoned,
};

use crate::state::TransactionsState;

/// A shared handle to the latest state that a node has applied.
#[derive(Debug, Clone, Default)]
pub struct TransactionsWatch(Arc<Mutex<Arc<TransactionsState>>>);

impl TransactionsWatch {
    /// Returns the latest state.
    pub fn current(&self) -> Arc<TransactionsState> {
        Arc::clone(&self.0.lock().unpoisoned())
    }

    /// Replaces the state, unless it is older, as it is while a restarted Raft core replays its log.
    ///
    /// A state machine must call this before it returns the results of the entries in `state`.
    pub fn publish(&self, state: &TransactionsState) {
        let mut state = Arc::new(state.clone());
        let mut newest = self.0.lock().unpoisoned();
        if state.applied() >= newest.applied() {
            std::mem::swap(&mut *newest, &mut state);
        }
        // Frees the discarded state outside the lock.
        drop(newest);
    }
}

/// Replicates a [`TransactionsState`] without a participant.
#[derive(Debug)]
pub struct TransactionsStateMachine {
    state: TransactionsState,
    watch: TransactionsWatch,
}

impl TransactionsStateMachine {
    /// Creates an empty state machine that publishes its states to `watch`.
    pub fn new(watch: TransactionsWatch) -> Self {
        let state = TransactionsState::default();
        Self { state, watch }
    }
}

impl StateMachine for TransactionsStateMachine {
    fn apply(&mut self, batch: &[CommittedEntry]) -> Result<Vec<Bytes>, ApplyStop> {
        let results = batch.iter().map(|entry| self.state.apply(entry, &mut ()));
        let results = results.collect::<Result<_, _>>()?;
        self.watch.publish(&self.state);
        Ok(results)
    }

    fn admission(&self) -> Admission {
        TransactionsState::check
    }

    fn freeze(&self) -> Arc<dyn FrozenState> {
        Arc::new(self.state.clone())
    }

    fn restore(&self, image: &mut dyn io::Read) -> Result<Box<dyn StateMachine>, RestoreError> {
        let state = TransactionsState::read_from(image)?;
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
