//! Linearizable reads on any member.

use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::{LinearizerOption, ReadPolicy};
use rivven_core_types::{Lane, LogIndex, NodeName, ProposeError, RpcError, RpcKind, RpcRequest};

use super::{RaftHandle, not_leader, unavailable};
use crate::consensus::instance::Instance;
use crate::error::RaftStoreError;
use crate::network::messages::{ReadIndexMessage, ReadIndexReply, decode_reply, encode_request};
use crate::runtime::{RaftInstant, timeout, timeout_at};
use crate::types::LogId;

/// Where a read index comes from.
enum Source {
    Local(LogIndex),
    Leader { id: u64, name: NodeName },
}

impl RaftHandle {
    /// Waits until this node has applied every entry that was committed before the call, and
    /// returns that index. A read of the local state is then linearizable.
    ///
    /// The leader confirms its leadership with a quorum (ReadIndex: the Raft paper, section 8;
    /// Ongaro's thesis, section 6.4). Any other member asks the leader for the index, which costs
    /// one more round trip.
    ///
    /// # Errors
    /// - [`ProposeError::NotLeader`]: no leader is known, or leadership has just moved; retriable.
    /// - [`ProposeError::Unavailable`]: no quorum or no response before `deadline`; retriable.
    /// - [`ProposeError::NotInitialized`].
    pub async fn read_barrier(&self, deadline: Duration) -> Result<LogIndex, ProposeError> {
        self.enter(self.confirmed_index(deadline)).await
    }

    /// Like [`RaftHandle::read_barrier`], but only on the leader and without a round trip. It
    /// relies on the lease: a quorum has recently promised not to elect another leader.
    ///
    /// Requires [`RaftNodeOptions::lease_reads`](crate::RaftNodeOptions::lease_reads), which states
    /// the assumptions about the voters' clocks. If they do not hold, the read may be stale.
    ///
    /// # Errors
    /// - [`ProposeError::NotLeader`], [`ProposeError::NotInitialized`].
    /// - [`ProposeError::Unavailable`]: lease reads are off, or the leader has no lease because it
    ///   was just elected or lost contact with its quorum. [`RaftHandle::read_barrier`] may still
    ///   succeed.
    pub async fn lease_barrier(&self, deadline: Duration) -> Result<LogIndex, ProposeError> {
        self.enter(self.leased_index(deadline)).await
    }

    /// Waits until this node has applied the entry at `index`, even across a restart of the Raft
    /// core.
    ///
    /// # Errors
    /// [`RaftStoreError::Timeout`] after `deadline`; [`RaftStoreError::Unavailable`] if the node
    /// was dropped.
    pub async fn wait_applied(
        &self,
        index: LogIndex,
        deadline: Duration,
    ) -> Result<(), RaftStoreError> {
        let wait = async { timeout(deadline, self.applied(index)).await };
        match self.enter(wait).await {
            Ok(outcome) => outcome,
            Err(_) => Err(RaftStoreError::Timeout(format!(
                "entry {index} to be applied"
            ))),
        }
    }

    async fn applied(&self, index: LogIndex) -> Result<(), RaftStoreError> {
        let mut status = self.watch_status();
        loop {
            drop(status.borrow_and_update());
            if let Some(instance) = self.shared.instance.load_full() {
                let mut progress = instance.raft.watch_apply_progress();
                let reached = |at: &Option<LogId>| at.is_some_and(|at| at.index >= index.get());
                if progress.wait_until(reached).await.is_ok() {
                    return Ok(());
                }
            }
            // The Raft core has died. Wait for the next status: the supervisor publishes one now,
            // and another when a new core runs.
            status.changed().await?;
        }
    }

    async fn confirmed_index(&self, deadline: Duration) -> Result<LogIndex, ProposeError> {
        let until = RaftInstant::after(deadline);
        let instance = self.instance().map_err(unavailable)?;
        self.check_initialized()?;
        let index = match self.source(&instance, until, deadline).await? {
            Source::Local(index) => index,
            Source::Leader { id, name } => self.ask_leader(id, &name, until).await?,
        };
        let applied = self.wait_applied(index, until.left()).await;
        applied.map_err(unavailable)?;
        Ok(index)
    }

    async fn leased_index(&self, deadline: Duration) -> Result<LogIndex, ProposeError> {
        let until = RaftInstant::after(deadline);
        if !self.shared.context.options.lease_reads {
            return Err(unavailable("lease reads are off"));
        }
        let instance = self.instance().map_err(unavailable)?;
        self.check_initialized()?;
        let ask = instance.raft.get_read_linearizer(ReadPolicy::LeaseRead);
        let asked = timeout_at(until, ask).await;
        let at = match asked.map_err(|_| unavailable("the Raft core is busy"))? {
            Ok(linearizer) => *linearizer.read_log_id().log_id(),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                return Err(not_leader(forward));
            }
            Err(error) => return Err(unavailable(error)),
        };
        // Check the lease after taking the index. If it holds now, no other node was the leader
        // when the index was taken.
        let holds = {
            let metrics = instance.raft.metrics();
            let metrics = metrics.borrow_watched();
            let voters = metrics.membership_config.membership().get_joint_config();
            let own = self.shared.context.raft_id();
            instance.lease.holds(own, at.leader_id.term, voters)
        };
        if !holds {
            return Err(unavailable("the lease has expired"));
        }
        let index = LogIndex::new(at.index);
        let applied = self.wait_applied(index, until.left()).await;
        applied.map_err(unavailable)?;
        Ok(index)
    }

    async fn source(
        &self,
        instance: &Instance,
        until: RaftInstant,
        deadline: Duration,
    ) -> Result<Source, ProposeError> {
        let timed_out = || unavailable(format!("no quorum confirmed the read within {deadline:?}"));
        // `ReadPolicy::ReadIndex` would wait only for the length of a leader lease, whatever the
        // caller's deadline. A follower with a slow disk can take longer than that.
        let confirmed = LinearizerOption::new(Some(Duration::ZERO), true);
        let ask = (instance.raft).get_read_linearizer(confirmed.with_wait_timeout(until.left()));
        match timeout_at(until, ask).await.map_err(|_| timed_out())? {
            Ok(linearizer) => {
                let index = linearizer.read_log_id().index();
                Ok(Source::Local(LogIndex::new(index)))
            }
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                match (forward.leader_id, &forward.leader_node) {
                    (Some(id), Some(node)) if id != self.shared.context.raft_id() => {
                        let name = node.name.clone();
                        Ok(Source::Leader { id, name })
                    }
                    _ => Err(not_leader(forward)),
                }
            }
            Err(error) => Err(unavailable(error)),
        }
    }

    async fn ask_leader(
        &self,
        id: u64,
        leader: &NodeName,
        until: RaftInstant,
    ) -> Result<LogIndex, ProposeError> {
        let failed = |e: RpcError| unavailable(format!("asking {leader} for a read index: {e}"));
        let deadline = until.left();
        let message = ReadIndexMessage {
            target: id,
            from: self.shared.context.raft_id(),
            deadline_ms: u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX),
        };
        let request = RpcRequest {
            kind: RpcKind::RAFT_READ_INDEX,
            lane: Lane::Rpc,
            meta: encode_request(self.group(), &message).map_err(failed)?,
            body: Bytes::new(),
            deadline,
        };
        let reply = self.shared.context.rpc.call(leader, request);
        let reply = match timeout_at(until, reply).await {
            Ok(reply) => reply.map_err(failed)?,
            Err(_) => return Err(unavailable(format!("{leader} did not respond in time"))),
        };
        match decode_reply(&reply).map_err(failed)? {
            ReadIndexReply::Confirmed { index } => Ok(LogIndex::new(index)),
            ReadIndexReply::Unconfirmed(reason) => Err(unavailable(reason)),
        }
    }
}
