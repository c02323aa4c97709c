//! Commits metadata commands from any node, and handles the proposals that peers forward.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{
    BoxFuture, Clock, LogIndex, NodeName, PeerIdentity, PeerRpc, ProposeError, Proposed, Proposer,
    RaftGroupId, Reply, RpcError, RpcKind, RpcRequest,
};
use rivven_metadata::{ClusterState, Command, CommandResult, ConfigResource, Rejection};
use rivven_raft_store::RaftHandle;

use crate::error::CoordinatorError;
use crate::messages::{ProposeReply, ProposeRequest};
use crate::peers::{Codec, Method};
use crate::raft::state_watch::StateWatch;

/// Pause before a proposal is retried while the leader is unknown or unreachable.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// Time allowed for the network in addition to the proposal's deadline.
const NETWORK_SLACK: Duration = Duration::from_millis(50);
/// Maximum time that this node spends on a forwarded proposal.
const MAX_FORWARDED_DEADLINE: Duration = Duration::from_secs(30);
const PROPOSE: Method<(ProposeRequest, Bytes), (ProposeReply, Bytes)> =
    Method::new(RpcKind::PROPOSE, Codec::WITH_BODY, Codec::WITH_BODY);

/// A committed command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Committed {
    pub(crate) index: LogIndex,
    pub(crate) result: CommandResult,
}

/// The leader's response to a proposal.
struct LeaderResponse {
    proposed: Proposed,
    /// The time left until the deadline.
    left: Duration,
    /// Whether an earlier attempt may have been executed.
    is_repeated: bool,
}

/// Proposes metadata commands: locally if this node is the Raft leader, otherwise by forwarding.
#[derive(Clone)]
pub(crate) struct MetadataProposer {
    own_name: NodeName,
    raft: RaftHandle,
    rpc: Arc<dyn PeerRpc>,
    clock: Arc<dyn Clock>,
    state: StateWatch,
}

impl MetadataProposer {
    pub(crate) fn new(
        own_name: NodeName,
        raft: RaftHandle,
        rpc: Arc<dyn PeerRpc>,
        clock: Arc<dyn Clock>,
        state: StateWatch,
    ) -> Self {
        Self {
            own_name,
            raft,
            rpc,
            clock,
            state,
        }
    }

    /// Commits `command` and waits until this node has applied it, so that the caller reads its own
    /// write. Transient failures are retried until `deadline`. That is safe because every command
    /// carries the epochs that it expects, so a second execution is refused or has no effect. If
    /// the command needs a higher metadata level (feature version) than this node has applied, this
    /// waits for that level until `deadline`.
    pub(crate) async fn commit(
        &self,
        command: &Command,
        deadline: Duration,
    ) -> Result<Committed, CoordinatorError> {
        let response = self.propose(command, deadline).await?;
        self.applied_here(response.proposed, response.left).await
    }

    /// Like [`Self::commit`], for a command whose second execution is refused. `is_done` recognises
    /// that refusal. It counts as success if an earlier attempt had an unknown outcome.
    pub(crate) async fn commit_once(
        &self,
        command: &Command,
        deadline: Duration,
        is_done: impl FnOnce(&Rejection) -> bool,
    ) -> Result<(), CoordinatorError> {
        let response = self.propose(command, deadline).await?;
        let (index, left) = (response.proposed.index, response.left);
        match self.applied_here(response.proposed, left).await {
            Err(CoordinatorError::Rejected(refusal))
                if response.is_repeated && is_done(&refusal) =>
            {
                self.raft.wait_applied(index, left).await?;
                Ok(())
            }
            outcome => outcome.map(drop),
        }
    }

    /// Boxed, so that it is compiled once and keeps the futures of its many callers small.
    #[inline(never)]
    fn propose<'a>(
        &'a self,
        command: &'a Command,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<LeaderResponse, CoordinatorError>> {
        Box::pin(self.propose_with_retries(command, deadline))
    }

    async fn propose_with_retries(
        &self,
        command: &Command,
        deadline: Duration,
    ) -> Result<LeaderResponse, CoordinatorError> {
        let started = self.clock.now();
        let bytes = encode_when_active(command, &self.state, deadline).await?;
        let mut is_repeated = false;
        loop {
            let left = deadline.saturating_sub(self.clock.now().since(started));
            let error = match self.propose_once(bytes.clone(), left).await {
                Ok(proposed) => {
                    return Ok(LeaderResponse {
                        proposed,
                        left,
                        is_repeated,
                    });
                }
                Err(
                    error @ (ProposeError::TooLarge { .. } | ProposeError::NotUnderstood { .. }),
                ) => return Err(error.into()),
                Err(error) => error,
            };
            if self.clock.now().since(started) + RETRY_PAUSE >= deadline {
                return Err(error.into());
            }
            is_repeated |= matches!(error, ProposeError::Unknown { .. });
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn applied_here(
        &self,
        proposed: Proposed,
        deadline: Duration,
    ) -> Result<Committed, CoordinatorError> {
        let result = CommandResult::decode(&proposed.result)
            .map_err(|e| CoordinatorError::UnexpectedAnswer(e.to_string()))?;
        let result = result.into_result();
        // Wait for the local apply after a success, or after a refusal that an earlier attempt of
        // this command may have caused. Other refusals imply no change to wait for.
        if result.as_ref().err().is_none_or(may_follow_own_attempt) {
            self.raft.wait_applied(proposed.index, deadline).await?;
        }
        let result = result?;
        Ok(Committed {
            index: proposed.index,
            result,
        })
    }

    async fn propose_once(
        &self,
        command: Bytes,
        deadline: Duration,
    ) -> Result<Proposed, ProposeError> {
        match self
            .raft
            .propose(RaftGroupId::METADATA, command.clone(), deadline)
            .await
        {
            Err(ProposeError::NotLeader {
                leader: Some(leader),
            }) if leader != self.own_name => self.forward(&leader, command, deadline).await,
            outcome => outcome,
        }
    }

    async fn forward(
        &self,
        leader: &NodeName,
        command: Bytes,
        deadline: Duration,
    ) -> Result<Proposed, ProposeError> {
        let deadline_ms = u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX);
        let request = ProposeRequest {
            group: RaftGroupId::METADATA,
            deadline_ms,
        };
        let failed = |e: RpcError| {
            let reason = format!("forwarding to {leader}: {e}");
            // A node refuses a forwarded proposal only before it hands it to Raft.
            if e.maybe_executed() && !matches!(e, RpcError::Refused(_)) {
                ProposeError::Unknown { reason }
            } else {
                ProposeError::Unavailable { reason }
            }
        };
        let call = PROPOSE.call(
            &*self.rpc,
            leader,
            &(request, command),
            deadline + NETWORK_SLACK,
        );
        let (reply, result) = call.await.map_err(failed)?;
        match reply {
            ProposeReply::Committed { index } => Ok(Proposed { index, result }),
            ProposeReply::NotLeader { leader } => Err(ProposeError::NotLeader { leader }),
            ProposeReply::NotInitialized => Err(ProposeError::NotInitialized),
            ProposeReply::Overloaded => Err(ProposeError::Overloaded),
            ProposeReply::TooLarge { length, max } => Err(ProposeError::TooLarge {
                length: usize::try_from(length).unwrap_or(usize::MAX),
                max: usize::try_from(max).unwrap_or(usize::MAX),
            }),
            ProposeReply::NotUnderstood { reason } => Err(ProposeError::NotUnderstood { reason }),
            ProposeReply::Unknown { reason } => Err(ProposeError::Unknown { reason }),
            ProposeReply::Unavailable { reason } | ProposeReply::Forbidden { reason } => {
                Err(ProposeError::Unavailable { reason })
            }
        }
    }

    /// Handles a proposal that a peer forwarded.
    pub(crate) fn handle_forwarded(
        &self,
        peer: &PeerIdentity,
        request: &RpcRequest,
    ) -> Result<Reply, RpcError> {
        let (asked, command) = PROPOSE.read(request)?;
        if let Err(refusal) = admit(peer, &command, &self.state.current()) {
            tracing::warn!(peer = %peer.name, ?refusal, "refused a forwarded proposal");
            return Ok(PROPOSE.reply(&(refusal, Bytes::new())));
        }
        let deadline = Duration::from_millis(asked.deadline_ms).min(MAX_FORWARDED_DEADLINE);
        let outcome = self.raft.propose(asked.group, command, deadline);
        Ok(PROPOSE.reply_later(async move {
            Ok(match outcome.await {
                Ok(proposed) => (ProposeReply::committed(&proposed), proposed.result),
                Err(e) => (refusal(e), Bytes::new()),
            })
        }))
    }
}

/// Whether repeating an already applied command causes this refusal. The caller looks in this
/// node's metadata to see whether its own earlier attempt succeeded, so the node must first apply
/// the log up to the refused entry.
const fn may_follow_own_attempt(refusal: &Rejection) -> bool {
    matches!(
        refusal,
        Rejection::TopicExists { .. }
            | Rejection::InvalidPartitionCount { .. }
            | Rejection::NoReassignment { .. }
    )
}

/// Checks and encodes a command. Every proposal passes through this function or [`admit`].
///
/// # Errors
/// [`CoordinatorError::Rejected`] if the command needs a higher metadata level (feature version)
/// than the cluster has. [`CoordinatorError::InvalidRequest`] if the command is too large.
pub(crate) fn encode(command: &Command, state: &ClusterState) -> Result<Bytes, CoordinatorError> {
    state.check_level(command)?;
    command
        .encode()
        .map_err(|e| CoordinatorError::InvalidRequest(e.to_string()))
}

/// Like [`encode`], but waits up to `deadline` for the metadata level that the command needs,
/// because this node may not have applied the level's increase yet.
async fn encode_when_active(
    command: &Command,
    state: &StateWatch,
    deadline: Duration,
) -> Result<Bytes, CoordinatorError> {
    let mut changes = state.subscribe();
    let active = async {
        loop {
            match encode(command, &state.current()) {
                Err(CoordinatorError::Rejected(Rejection::LevelTooLow { .. })) => {}
                outcome => return outcome,
            }
            if changes.changed().await.is_err() {
                return Err(CoordinatorError::Shutdown);
            }
        }
    };
    match tokio::time::timeout(deadline, active).await {
        Ok(outcome) => outcome,
        Err(_) => encode(command, &state.current()),
    }
}

fn refusal(error: ProposeError) -> ProposeReply {
    match error {
        ProposeError::NotLeader { leader } => ProposeReply::NotLeader { leader },
        ProposeError::NotInitialized => ProposeReply::NotInitialized,
        ProposeError::Overloaded => ProposeReply::Overloaded,
        ProposeError::TooLarge { length, max } => ProposeReply::TooLarge {
            length: length as u64,
            max: max as u64,
        },
        ProposeError::NotUnderstood { reason } => ProposeReply::NotUnderstood { reason },
        ProposeError::Unknown { reason } => ProposeReply::Unknown { reason },
        ProposeError::Unavailable { reason } => ProposeReply::Unavailable { reason },
        other => ProposeReply::Unavailable {
            reason: other.to_string(),
        },
    }
}

/// Checks whether a peer may propose this command. A command that this build cannot decode gets its
/// own refusal, so that the sender does not retry it.
fn admit(peer: &PeerIdentity, command: &[u8], state: &ClusterState) -> Result<(), ProposeReply> {
    let command = Command::decode(command).map_err(|e| ProposeReply::NotUnderstood {
        reason: e.to_string(),
    })?;
    if !state.may_forward(&peer.name, &command) {
        let reason = format!("{} must not propose this command", peer.name);
        return Err(ProposeReply::Forbidden { reason });
    }
    // Check the new cluster defaults here too, because an earlier build forwards the command
    // without checking them.
    if let Command::AlterConfigs {
        resource: ConfigResource::Cluster,
        change,
        default_min_isr,
    } = &command
        && let Err(rejection) = state.check_new_defaults(change, *default_min_isr)
    {
        let reason = rejection.to_string();
        return Err(ProposeReply::Forbidden { reason });
    }
    let early = |e: Rejection| ProposeReply::Unavailable {
        reason: e.to_string(),
    };
    state.check_level(&command).map_err(early)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::builds::{Builds, registration};
    use rivven_core_types::{BrokerId, ClusterId, Incarnation, NodeEpoch};
    use rivven_metadata::security::{SecurityCommand, SecurityRequest};
    use rivven_metadata::{
        ConfigChange, LevelCommand, MetadataLevel, TopicAction, TopicOption, TopicSpec,
    };

    fn peer() -> PeerIdentity {
        PeerIdentity {
            name: NodeName::new("node-2").unwrap(),
            incarnation: Incarnation::from_bytes([2; 16]),
            cluster: None,
        }
    }

    #[test]
    fn a_peer_may_speak_for_itself_only_and_never_for_the_controller() {
        let state = ClusterState::default();
        let (broker, node_epoch) = (BrokerId::new(1), NodeEpoch::new(1));
        let fence = Command::FenceBroker { broker, node_epoch };
        let form = Command::FormCluster {
            cluster_id: ClusterId::from_bytes([1; 16]),
        };
        let of_another = Command::AllocateProducerIds { broker, node_epoch };
        let (from, to) = (MetadataLevel::FIRST, MetadataLevel::new(2));
        let raise = Command::Level(LevelCommand::Raise { from, to });
        let register = |name: &str| {
            let mut registration = registration(3, 1, 2);
            registration.info.name = NodeName::new(name).unwrap();
            registration.into_command()
        };
        for command in [fence, form, of_another, raise, register("node-3")] {
            assert!(
                matches!(
                    admit(&peer(), &command.encode().unwrap(), &state),
                    Err(ProposeReply::Forbidden { .. })
                ),
                "{command:?}"
            );
        }
        let delete = Command::DeleteTopic {
            name: "t".parse().unwrap(),
        };
        let create = TopicSpec::new("t".parse().unwrap(), vec![vec![broker]]);
        let create = create.into_command(vec![TopicOption::TimestampAfterMaxMs(Some(1))]);
        let topic = TopicSpec::new("u".parse().unwrap(), vec![vec![broker]]);
        let alter = Command::AlterConfigs {
            resource: ConfigResource::Cluster,
            change: ConfigChange::default(),
            default_min_isr: 1,
        };
        for command in [
            create,
            Command::CreateTopicWithConfigs(topic, [].into()),
            alter,
        ] {
            assert!(state.may_forward(&peer().name, &command));
        }
        for command in [delete, register("node-2")] {
            assert!(admit(&peer(), &command.encode().unwrap(), &state).is_ok());
        }
    }

    #[test]
    fn a_peer_sets_only_its_own_endpoints() {
        let mut builds = Builds::new();
        builds.register(1, 1, 5);
        builds.register(2, 1, 5);
        let may_set = |broker| {
            let command = SecurityCommand::SetEndpoints {
                broker: BrokerId::new(broker),
                node_epoch: NodeEpoch::new(1),
                endpoints: Vec::new(),
            };
            let request = SecurityRequest::new(command, &rivven_core_types::OsEntropy);
            let command = Command::Security(request);
            builds.state().may_forward(&peer().name, &command)
        };
        assert_eq!([1, 2].map(may_set), [false, true]);
    }

    #[test]
    fn a_command_of_another_version_is_not_understood_rather_than_forbidden() {
        let state = ClusterState::default();
        let delete = Command::DeleteTopic {
            name: "t".parse().unwrap(),
        };
        let mut later = delete.encode().unwrap().to_vec();
        later[0] += 1;
        for bytes in [&later[..], b"junk"] {
            let refused = admit(&peer(), bytes, &state);
            assert!(matches!(refused, Err(ProposeReply::NotUnderstood { .. })));
        }
    }

    fn later_command() -> Command {
        Command::Topic {
            name: "t".parse().unwrap(),
            id: rivven_core_types::TopicId::from_bytes([1; 16]),
            action: TopicAction::Delete,
        }
    }

    fn too_early<T: std::fmt::Debug>(outcome: Result<T, CoordinatorError>) {
        assert!(
            matches!(
                outcome,
                Err(CoordinatorError::Rejected(Rejection::LevelTooLow { .. }))
            ),
            "{outcome:?}"
        );
    }

    /// In the log, such a command would stop the nodes that cannot decode it.
    #[test]
    fn a_command_is_not_proposed_before_its_level_is_active() {
        let mut builds = Builds::new();
        builds.register(1, 1, 2);
        let bytes = later_command().encode().unwrap();
        too_early(encode(&later_command(), builds.state()));
        let forwarded = admit(&peer(), &bytes, builds.state());
        // The sender retries until its deadline.
        assert!(
            matches!(&forwarded, Err(ProposeReply::Unavailable { reason })
                if reason.contains("metadata level 2 is needed")),
            "{forwarded:?}"
        );
        builds.raise(1, 2);
        assert_eq!(encode(&later_command(), builds.state()).unwrap(), bytes);
        assert!(admit(&peer(), &bytes, builds.state()).is_ok());
    }

    /// The leader has applied the new level, but this node has not.
    #[tokio::test(start_paused = true)]
    async fn a_node_that_lags_behind_the_raise_waits_for_it_until_the_deadline() {
        let deadline = Duration::from_secs(3);
        let (state, command) = (StateWatch::default(), later_command());
        let mut builds = Builds::new();
        builds.register(1, 1, 2);
        state.publish(Arc::new(builds.state().clone()));
        let started = tokio::time::Instant::now();
        too_early(encode_when_active(&command, &state, deadline).await);
        assert!(started.elapsed() >= deadline);

        builds.raise(1, 2);
        let raised = async {
            tokio::task::yield_now().await;
            state.publish(Arc::new(builds.state().clone()));
        };
        let (encoded, ()) = tokio::join!(encode_when_active(&command, &state, deadline), raised);
        assert_eq!(encoded.unwrap(), command.encode().unwrap());
    }
}
