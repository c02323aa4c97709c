//! What a replica does when its log runs out of file descriptors or disk space.
//!
//! A client retries a write that was refused. The replica retries its own work, and neither fetches
//! nor starts to lead until the log has completed the interrupted change.

use rivven_core_types::{LogError, MonoTime, ReplicaLog};

use super::partition::{PartitionReplica, Role, WaitingWrites};
use super::types::{ClusterView, Output};
use crate::error::ReplicationError;

/// The work that a shortage has left undone. Each variant includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Delay {
    None,
    /// The log may have an interrupted change, and the replica may have to become the leader.
    Log,
    /// The producer table does not match the log.
    Producers,
    /// The log must restart at the remote end before the replica leads. The driver does that.
    Remote,
}

impl PartitionReplica {
    /// Like [`PartitionReplica::open`], but a shortage only delays the replica.
    #[cfg(any(test, feature = "tokio"))]
    pub(crate) fn open_or_delay(
        me: rivven_core_types::BrokerId,
        settings: std::sync::Arc<super::Settings>,
        partition: rivven_core_types::PartitionId,
        high_watermark_hint: rivven_core_types::Offset,
        log: &dyn ReplicaLog,
    ) -> Result<Self, LogError> {
        match Self::open(me, settings.clone(), partition, high_watermark_hint, log) {
            Err(error) if error.is_shortage() => {
                let producers = super::producers::ProducerTable::new(settings.max_producers);
                let mut replica = Self::with_producers(
                    me,
                    settings,
                    partition,
                    high_watermark_hint,
                    producers,
                    log,
                );
                replica.delay = Delay::Producers;
                Ok(replica)
            }
            opened => opened,
        }
    }

    /// Whether a [shortage](LogError::is_shortage) keeps this replica from fetching or from
    /// becoming the leader. Call [`PartitionReplica::resume`] periodically while it does.
    pub fn is_delayed(&self) -> bool {
        self.delay != Delay::None && !self.is_offline()
    }

    /// Retries the work that a shortage has delayed.
    pub fn resume(
        &mut self,
        now: MonoTime,
        view: &ClusterView,
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) {
        if !self.is_delayed() {
            return;
        }
        let leads = self.state.leader == Some(self.me) && self.state.is_replica(self.me);
        if leads && matches!(self.role, Role::Idle) {
            self.become_leader(now, WaitingWrites::default(), view, log, out);
        } else if let Err(error) = self.complete_delayed(log, out) {
            let _mapped = self.on_log_error(&error, out);
        }
    }

    pub(super) fn complete_delayed(
        &mut self,
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> Result<(), LogError> {
        if self.delay == Delay::None {
            return Ok(());
        }
        log.resume()?;
        if self.delay == Delay::Remote && self.state.leader == Some(self.me) {
            return Err(LogError::NoSpace(std::io::Error::other(
                "the log has yet to restart at the remote end",
            )));
        }
        if self.delay >= Delay::Producers {
            self.after_truncation(log)?;
        }
        self.delay = Delay::None;
        if log.durable_end() < log.log_end() {
            out.push(self.flush_request(log));
        }
        Ok(())
    }

    /// Handles the error of a change to the log. If the error is a shortage, the replica is delayed
    /// and later retries the work that `delay` names.
    pub(super) fn delay_or_fail(
        &mut self,
        error: &LogError,
        delay: Delay,
        log: &dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> ReplicationError {
        let mapped = self.on_log_error(error, out);
        if !error.is_shortage() {
            return mapped;
        }
        self.delay = self.delay.max(delay);
        self.high_watermark = self.high_watermark.min(log.log_end()).max(log.log_start());
        // A write that is already in the log must not be told that nothing has changed.
        self.not_leader()
    }
}
