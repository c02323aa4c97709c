//! Single and batched proposals on the local node.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::WriteOption;
use rivven_core_types::limits::MAX_COMMAND_BYTES;
use rivven_core_types::{BoxFuture, LogIndex, ProposeError, Proposed, Proposer, RaftGroupId};

use super::{RaftHandle, not_leader, unavailable};
use crate::runtime::timeout;
use crate::types::{Applied, Command, LogId, TypeConfig};

fn unknown(reason: impl ToString) -> ProposeError {
    ProposeError::Unknown {
        reason: reason.to_string(),
    }
}

fn timed_out(deadline: Duration) -> ProposeError {
    unknown(format!("not applied within {deadline:?}"))
}

/// Maps a write error. Only `ForwardToLeader` guarantees that the entry was not appended.
fn failed(error: ClientWriteError<TypeConfig>) -> ProposeError {
    match error {
        ClientWriteError::ForwardToLeader(forward) => not_leader(forward),
        error => unknown(error),
    }
}

fn done(id: LogId, applied: Applied) -> Proposed {
    Proposed {
        index: LogIndex::new(id.index),
        result: applied.0,
    }
}

impl RaftHandle {
    fn check(&self, group: RaftGroupId, commands: &[Bytes]) -> Result<(), ProposeError> {
        if group != self.group() {
            return Err(unavailable(format!(
                "Raft group {group} is not served here"
            )));
        }
        self.check_initialized()?;
        for command in commands {
            let (length, max) = (command.len(), MAX_COMMAND_BYTES);
            if length > max {
                return Err(ProposeError::TooLarge { length, max });
            }
            (self.shared.context.state.admission)(command)
                .map_err(|reason| ProposeError::NotUnderstood { reason })?;
        }
        Ok(())
    }

    pub(crate) fn check_batch(&self, commands: usize) -> Result<(), ProposeError> {
        let max = self.context().options.limits.max_inflight_proposals;
        if commands > max {
            return Err(ProposeError::BatchTooLarge { commands, max });
        }
        Ok(())
    }

    async fn propose_local(
        &self,
        group: RaftGroupId,
        command: Bytes,
        deadline: Duration,
    ) -> Result<Proposed, ProposeError> {
        let instance = self.instance().map_err(unavailable)?;
        self.check(group, std::slice::from_ref(&command))?;
        let _permit = self
            .shared
            .proposals
            .try_acquire()
            .map_err(|_| ProposeError::Overloaded)?;
        let write = async {
            instance.rest.wake_for_write(&instance.raft).await;
            instance.raft.client_write(Command::copy_of(&command)).await
        };
        match timeout(deadline, write).await {
            Ok(Ok(written)) => Ok(done(written.log_id, written.data)),
            Ok(Err(RaftError::APIError(error))) => Err(failed(error)),
            Ok(Err(error)) => Err(unknown(error)),
            Err(_) => Err(timed_out(deadline)),
        }
    }

    /// Proposes commands as consecutive log entries, and waits until they are applied or `deadline`
    /// has passed. The whole batch takes one pass through the Raft core and one log write.
    ///
    /// Returns one outcome per command, in order. After a leader change, the first commands may be
    /// applied while the outcome of the others is unknown.
    ///
    /// # Errors
    /// As [`Proposer::propose`]. An `Err` means that no command was appended. Each command counts
    /// as one proposal in flight; [`ProposeError::Overloaded`] if the batch would exceed that
    /// limit now, and [`ProposeError::BatchTooLarge`] if it always would.
    pub async fn propose_batch(
        &self,
        commands: Vec<Bytes>,
        deadline: Duration,
    ) -> Result<Vec<Result<Proposed, ProposeError>>, ProposeError> {
        let call = self.clone().propose_all(commands, deadline);
        let outcome = self.enter(call).await;
        match &outcome {
            Ok(outcomes) => outcomes
                .iter()
                .for_each(|one| self.shared.outcomes.count(one)),
            Err(_) => self.shared.outcomes.count(&outcome),
        }
        outcome
    }

    async fn propose_all(
        self,
        commands: Vec<Bytes>,
        deadline: Duration,
    ) -> Result<Vec<Result<Proposed, ProposeError>>, ProposeError> {
        let instance = self.instance().map_err(unavailable)?;
        self.check(self.group(), &commands)?;
        let count = commands.len();
        self.check_batch(count)?;
        let permits = u32::try_from(count).map_err(|_| ProposeError::Overloaded)?;
        let _permits = self
            .shared
            .proposals
            .try_acquire_many(permits)
            .map_err(|_| ProposeError::Overloaded)?;
        let mut outcomes = Vec::with_capacity(count);
        let wait = async {
            instance.rest.wake_for_write(&instance.raft).await;
            let written = instance.raft.client_write_many(
                commands
                    .into_iter()
                    .map(|command| Command::copy_of(&command)),
                WriteOption::default(),
            );
            let mut written = written.await.map_err(unknown)?;
            while let Some(one) = written.next().await {
                outcomes.push(match one {
                    Ok(Ok(one)) => Ok(done(one.log_id, one.response)),
                    Ok(Err(error)) => Err(failed(error)),
                    Err(error) => Err(unknown(error)),
                });
            }
            Ok::<_, ProposeError>(())
        };
        let waited = timeout(deadline, wait).await;
        let error_for_remaining = match waited {
            Ok(Ok(())) => unknown("the Raft core has ended"),
            Ok(Err(error)) => error,
            Err(_) => timed_out(deadline),
        };
        outcomes.resize(count, Err(error_for_remaining));
        Ok(outcomes)
    }
}

impl Proposer for RaftHandle {
    fn propose(
        &self,
        group: RaftGroupId,
        command: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Proposed, ProposeError>> {
        let this = self.clone();
        Box::pin(async move {
            let outcome = this
                .enter(this.propose_local(group, command, deadline))
                .await;
            this.shared.outcomes.count(&outcome);
            outcome
        })
    }
}
