//! The coordinator as the shared driver runs it: encodes batches and delivers replies.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::coordination::{Coordinator, Event};
use rivven_core_types::limits::MAX_COMMAND_BYTES;
use rivven_core_types::transaction::TransactionError;
use rivven_core_types::{LogIndex, MonoTime, ProposeError, UnixMillis, wire};
use tokio::sync::oneshot;

use super::{Signals, TransactionPorts};
use crate::command::{Command, OpResult, VERSION};
use crate::coordinator::{Core, MarkerWrite, Proposal, TransactionConfig, View};

type Caller = oneshot::Sender<OpResult>;

pub(super) struct Service {
    pub(super) core: Core<Caller>,
    ports: TransactionPorts,
    signals: Arc<Signals>,
}

impl Service {
    pub(super) const fn new(
        config: TransactionConfig,
        ports: TransactionPorts,
        signals: Arc<Signals>,
    ) -> Self {
        Self {
            core: Core::new(config),
            ports,
            signals,
        }
    }

    pub(super) fn take_writes(&mut self) -> Vec<MarkerWrite> {
        std::mem::take(&mut self.core.writes)
    }

    /// Runs `step` with the latest applied state.
    pub(super) fn with_view(
        &mut self,
        now: MonoTime,
        step: impl FnOnce(&mut Core<Caller>, View<'_>),
    ) {
        let (state, wall) = (self.ports.state.current(), self.ports.clock.wall());
        let state = &state;
        step(&mut self.core, View { now, wall, state });
    }
}

impl Coordinator for Service {
    type Proposal = Proposal<Caller>;
    type Results = Vec<OpResult>;

    /// A transaction takes several commands in sequence, and would pay any pause each time.
    const PROPOSAL_INTERVAL: Duration = Duration::ZERO;

    fn lead(&mut self, now: MonoTime) {
        self.with_view(now, Core::lead);
    }

    fn resign(&mut self) {
        self.core.resign();
    }

    fn applied(&self) -> LogIndex {
        self.ports.state.current().applied()
    }

    fn tick(&mut self, now: MonoTime) {
        self.with_view(now, Core::tick);
    }

    fn next_tick(&self, _: MonoTime) -> Option<MonoTime> {
        self.core.next_tick()
    }

    fn has_proposals(&self) -> bool {
        self.core.has_proposals()
    }

    fn take_batch(&mut self) -> Vec<Self::Proposal> {
        self.core.take_batch()
    }

    fn encode(batch: &[Self::Proposal], now: UnixMillis) -> Result<Bytes, ProposeError> {
        let command = Command {
            at: now,
            max_bytes: batch.last().map_or(0, |last| last.max_state_bytes as u64),
            ops: batch.iter().map(|proposal| &proposal.op).collect(),
        };
        wire::encode(VERSION, &command, MAX_COMMAND_BYTES).map_err(|error| {
            let reason = error.to_string();
            ProposeError::NotUnderstood { reason }
        })
    }

    fn decode(results: &[u8]) -> Vec<OpResult> {
        wire::decode(VERSION, results, results.len()).unwrap_or_else(|error| {
            tracing::error!(%error, "unreadable results of transactions");
            Vec::new()
        })
    }

    fn settle(
        &mut self,
        now: MonoTime,
        batch: Vec<Self::Proposal>,
        outcome: Result<Vec<OpResult>, ProposeError>,
    ) {
        let failure = match outcome {
            Err(ProposeError::NotLeader { .. }) => TransactionError::NotCoordinator,
            _ => TransactionError::Unavailable,
        };
        let results = outcome.unwrap_or_default();
        for (proposal, result) in batch.iter().zip(&results) {
            crate::metrics::observe(&proposal.op, result);
        }
        self.with_view(now, |core, view| core.settle(view, batch, results, failure));
    }

    fn deliver(&mut self) {
        for (caller, result) in self.core.replies.drain(..) {
            // A caller that has gone needs no reply.
            drop(caller.send(result));
        }
        if !self.core.writes.is_empty() {
            self.signals.has_writes.notify_one();
        }
        self.signals.stepped.notify_one();
    }

    fn observe(event: Event<'_>) {
        match event {
            Event::CannotCommit(raft_group, error) => {
                tracing::warn!(%raft_group, %error, "the transaction coordinator cannot commit");
            }
            Event::Elected(term) => {
                tracing::info!(%term, "this node is the transaction coordinator");
            }
            Event::Deposed(term) => tracing::info!(%term, "no longer the transaction coordinator"),
            _ => {}
        }
    }
}
