//! Keeps the [`Ledger`] in the metadata. That needs no bucket.

use rivven_core_types::Unpoisoned as _;

use super::ports::{Call, Metadata};
use super::{Result, Service};
use crate::Bytes;
use crate::ledger::Ledger;
use crate::obstacle::passing;
use crate::schedule::Time;

/// How often a change is tried while others come first.
const ATTEMPTS: usize = 4;

fn encode(ledger: &Ledger, state: &dyn Metadata) -> Result<Bytes> {
    if state.is_upgraded() {
        ledger.encode().map_err(passing)
    } else {
        ledger.encode_first_version().map_err(passing)
    }
}

impl<'a> Service<'a> {
    /// Gives the cluster a ledger, unless it has one. After [`super::Memory::attach`], call it until it succeeds.
    pub async fn set_up(self) -> Result<()> {
        // A node that replays its log passes through the time before the ledger.
        let state = self.node.current().await?;
        if state.ledger().is_none() || self.read(&*state)?.is_new() {
            self.memory.is_founder.get_or_init(|| ());
        }
        if state.ledger().is_some() {
            return Ok(());
        }
        self.save(&Ledger::default(), &*state).await
    }

    pub(super) fn read(self, state: &dyn Metadata) -> Result<Ledger> {
        let bytes = state.ledger().ok_or_else(|| {
            passing("the cluster is starting, or a node runs a version without buckets")
        })?;
        let mut ledger = Ledger::decode(bytes).map_err(passing)?;
        if Ledger::is_first_version(bytes) {
            ledger.recall(&self.memory.damages.lock().unpoisoned());
        }
        Ok(ledger)
    }

    /// The ledger that this node has applied.
    pub(super) fn ledger(self) -> Result<Ledger> {
        self.read(&*self.node.metadata())
    }

    /// The ledger with all changes that were committed before the call.
    pub(super) async fn current_ledger(self) -> Result<Ledger> {
        self.read(&*self.node.current().await?)
    }

    pub(super) fn time(self, ledger: &Ledger) -> Time {
        let mut stopwatch = self.memory.stopwatch.lock().unpoisoned();
        stopwatch.read(ledger, self.node.now(), self.node.wall())
    }

    async fn save(self, ledger: &Ledger, state: &dyn Metadata) -> Result<()> {
        let bytes = encode(ledger, state)?;
        let holds_logs = ledger.running().is_some();
        self.node
            .save_ledger(state.index(), bytes, holds_logs)
            .await
    }

    /// Changes the ledger, and returns it. If a response is lost, `change` meets its own result.
    pub(super) fn update(
        self,
        change: &'a mut (dyn FnMut(&mut Ledger, Time) -> Result<()> + Send),
    ) -> Call<'a, Ledger> {
        Box::pin(async move {
            let mut attempts = 1..ATTEMPTS;
            loop {
                let state = self.node.current().await?;
                let before = self.read(&*state)?;
                let now = self.time(&before);
                let mut ledger = before.clone();
                change(&mut ledger, now)?;
                let needs_time = state.is_upgraded() && ledger.needs_time(now);
                if needs_time || encode(&ledger, &*state)? != encode(&before, &*state)? {
                    ledger.note_time(now);
                    match self.save(&ledger, &*state).await {
                        Err(_) if attempts.next().is_some() => continue,
                        saved => saved?,
                    }
                    // The stopwatch goes on from the stored time as soon as it sees that.
                    self.time(&self.ledger()?);
                }
                if !state.is_upgraded() && ledger.added.damages != before.added.damages {
                    *self.memory.damages.lock().unpoisoned() = ledger.added.damages.clone();
                }
                return Ok(ledger);
            }
        })
    }

    /// Makes a change that cannot be refused.
    pub(super) async fn apply(
        self,
        mut change: impl FnMut(&mut Ledger, Time) + Send,
    ) -> Result<Ledger> {
        let mut accepted = |ledger: &mut Ledger, now| {
            change(ledger, now);
            Ok(())
        };
        self.update(&mut accepted).await
    }
}
