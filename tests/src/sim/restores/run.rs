//! What the tasks of a seed share.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard};

use rivven_core_types::Unpoisoned;

use super::ledger::Ledger;
use crate::compacted::Broken;
use crate::sim::state::context::RunContext;

/// The hash of each replicated state at each applied index, and the first node that had it.
pub(super) type Hashes = BTreeMap<(&'static str, u64), (u64, usize)>;

/// Locks are never held across an await.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) ctx: Arc<RunContext>,
    /// When a node was last started, in simulated milliseconds.
    pub(super) last_start: AtomicU64,
    ledger: Mutex<Ledger>,
    hashes: Mutex<Hashes>,
}

impl Run {
    pub(super) fn new(ctx: Arc<RunContext>) -> Arc<Self> {
        Arc::new(Self {
            ctx,
            last_start: AtomicU64::new(0),
            ledger: Mutex::default(),
            hashes: Mutex::default(),
        })
    }

    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unpoisoned()
    }

    pub(super) fn hashes(&self) -> MutexGuard<'_, Hashes> {
        self.hashes.lock().unpoisoned()
    }

    pub(super) fn nodes(&self) -> std::ops::Range<usize> {
        0..self.ctx.cluster().nodes.len()
    }

    /// `None` once an invariant is broken, which ends the scenario.
    pub(super) fn unbroken(&self) -> Option<()> {
        self.ctx.violation().is_none().then_some(())
    }

    /// Reports the invariant that a check has found broken.
    pub(super) fn require<T>(&self, checked: Result<T, Broken>) -> Option<T> {
        self.unbroken()?;
        let violate = |(invariant, detail)| self.ctx.violate(invariant, detail);
        checked.map_err(violate).ok()
    }
}
