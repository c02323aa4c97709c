//! `RAFT_PROPOSE`: a member forwards commands or a membership change to the leader, or a client
//! outside the group sends commands or a read.
//!
//! The request's `meta` holds the group and a [`Request`]. Commands and their outcomes travel in
//! the body. The leader never forwards a request further.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::limits::{MAX_RPC_FRAME_BYTES, MAX_RPC_META_BYTES};
use rivven_core_types::wire::{self, WireError};
use rivven_core_types::{
    Lane, LogIndex, NodeName, PeerRpc, ProposeError, Proposed, RaftGroupId, RaftNodeId, RpcError,
    RpcKind, RpcRequest, RpcResponse,
};
use serde::{Deserialize, Serialize};

use super::membership_change::{self, Change, ChangeOutcome};
use super::{remote, upgrade};
use crate::cluster::client::{Outcomes, RaftClient};
use crate::network::messages::{
    VERSION, decode_reply, decode_request, encode_reply, encode_request,
};

/// Maximum size of the encoded commands or outcomes of one request, in bytes.
const MAX_BODY_BYTES: usize = MAX_RPC_FRAME_BYTES - 2 * MAX_RPC_META_BYTES;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    Commands,
    Change(Change),
    /// As `Commands`, from a client outside the group. Each command has a session.
    ClientCommands,
    /// A linearizable read for a client outside the group. The query and its answer are sent as
    /// one command and its result.
    ClientRead,
    /// A member asks any other for its `STATE_VERSION`. `wanted_at` is an index at which the sender
    /// is provisional although the leader is not, and asks the leader for a switch.
    StateVersion {
        wanted_at: Option<u64>,
    },
}

/// [`ProposeError`] on the wire.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Failure {
    NotLeader(Option<NodeName>),
    NotInitialized,
    TooLarge { length: usize, max: usize },
    NotUnderstood(String),
    Overloaded,
    Unknown(String),
    Unavailable(String),
}

pub(crate) type WireOutcomes = Result<Vec<Result<(u64, Bytes), Failure>>, Failure>;

impl Failure {
    fn new(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { leader } => Self::NotLeader(leader),
            ProposeError::NotInitialized => Self::NotInitialized,
            ProposeError::TooLarge { length, max } => Self::TooLarge { length, max },
            ProposeError::NotUnderstood { reason } => Self::NotUnderstood(reason),
            ProposeError::Overloaded => Self::Overloaded,
            ProposeError::Unavailable { reason } => Self::Unavailable(reason),
            ProposeError::Unknown { reason } => Self::Unknown(reason),
            // Every release reads this as final.
            ProposeError::BatchTooLarge { .. } => Self::NotUnderstood(error.to_string()),
            other => Self::Unknown(other.to_string()),
        }
    }

    fn into_error(self) -> ProposeError {
        match self {
            Self::NotLeader(leader) => ProposeError::NotLeader { leader },
            Self::NotInitialized => ProposeError::NotInitialized,
            Self::TooLarge { length, max } => ProposeError::TooLarge { length, max },
            Self::NotUnderstood(reason) => ProposeError::NotUnderstood { reason },
            Self::Overloaded => ProposeError::Overloaded,
            Self::Unknown(reason) => ProposeError::Unknown { reason },
            Self::Unavailable(reason) => ProposeError::Unavailable { reason },
        }
    }
}

/// Whether the peer certainly did not run the request. This is stricter than negating
/// [`RpcError::maybe_executed`], since `Malformed` and `Shutdown` can also occur after the peer has
/// run it.
const fn was_not_executed(error: &RpcError) -> bool {
    matches!(
        error,
        RpcError::UnknownPeer { .. }
            | RpcError::Unreachable { .. }
            | RpcError::Overloaded { .. }
            | RpcError::Handshake { .. }
            | RpcError::UnknownKind { .. }
            | RpcError::Refused(_)
    )
}

/// Decodes the body of a [`Request::Commands`].
pub(crate) fn decode_commands(body: &[u8]) -> Result<Vec<Bytes>, WireError> {
    wire::decode(VERSION, body, MAX_BODY_BYTES)
}

/// Decodes the body of the response to a [`Request::Commands`].
pub(crate) fn decode_outcomes(body: &[u8]) -> Result<WireOutcomes, WireError> {
    wire::decode(VERSION, body, MAX_BODY_BYTES)
}

/// Converts an error of encoding a proposal.
pub(crate) fn not_encoded(error: WireError) -> ProposeError {
    match error {
        WireError::TooLong { length, max } => ProposeError::TooLarge { length, max },
        other => ProposeError::NotUnderstood {
            reason: other.to_string(),
        },
    }
}

/// A group's leader, and the way to it.
#[derive(Clone, Copy)]
pub(crate) struct Leader<'a> {
    pub(crate) rpc: &'a dyn PeerRpc,
    pub(crate) group: RaftGroupId,
    pub(crate) name: &'a NodeName,
}

impl<'a> Leader<'a> {
    pub(super) fn of(client: &'a RaftClient, name: &'a NodeName) -> Self {
        let (rpc, group) = (&*client.link, client.handle.group());
        Self { rpc, group, name }
    }
}

pub(super) async fn call(
    leader: Leader<'_>,
    (request, body): (Request, Bytes),
    deadline: Duration,
) -> Result<RpcResponse, RpcError> {
    let request = RpcRequest {
        kind: RpcKind::RAFT_PROPOSE,
        lane: Lane::Rpc,
        meta: encode_request(leader.group, &request)?,
        body,
        deadline,
    };
    leader.rpc.call(leader.name, request).await
}

/// Sends `commands` to `leader` once. An `Err` means that none of them was appended.
pub(crate) async fn propose(
    client: &RaftClient,
    leader: &NodeName,
    commands: &[Bytes],
    deadline: Duration,
) -> Result<Outcomes, ProposeError> {
    let (to, restate) = (
        Leader::of(client, leader),
        client.link.upgrade.as_ref().map(|it| it.restate),
    );
    upgrade::commands::send(to, || Request::Commands, (commands, restate), deadline).await
}

/// Sends a request with commands or a query once. An `Err` means that nothing was appended.
pub(crate) async fn send(
    to: Leader<'_>,
    request: Request,
    commands: &[Bytes],
    deadline: Duration,
) -> Result<Outcomes, ProposeError> {
    let leader = to.name;
    let body = wire::encode(VERSION, &commands, MAX_BODY_BYTES).map_err(not_encoded)?;
    let unknown = |reason: String| Ok(vec![Err(ProposeError::Unknown { reason }); commands.len()]);
    let response = match call(to, (request, body), deadline).await {
        Ok(response) => response,
        Err(RpcError::TooLarge { length, max, .. }) => {
            return Err(ProposeError::TooLarge { length, max });
        }
        Err(error) if was_not_executed(&error) => {
            let reason = error.to_string();
            return Err(ProposeError::Unavailable { reason });
        }
        Err(error) => return unknown(error.to_string()),
    };
    let proposed = |(index, result)| Proposed {
        index: LogIndex::new(index),
        result,
    };
    match decode_outcomes(&response.body) {
        Ok(Ok(outcomes)) if outcomes.len() == commands.len() => Ok(outcomes
            .into_iter()
            .map(|outcome| outcome.map(proposed).map_err(Failure::into_error))
            .collect()),
        Ok(Ok(_)) => unknown(format!("{leader} sent the wrong number of results")),
        Ok(Err(Failure::Unknown(reason))) => unknown(reason),
        Ok(Err(failure)) => Err(failure.into_error()),
        Err(error) => unknown(format!("cannot decode the response of {leader}: {error}")),
    }
}

/// Sends a membership change to `leader` once.
pub(crate) async fn change(
    client: &RaftClient,
    leader: &NodeName,
    change: &Change,
    deadline: Duration,
) -> ChangeOutcome {
    let request = (Request::Change(change.clone()), Bytes::new());
    let response = call(Leader::of(client, leader), request, deadline).await;
    match response.and_then(|response| decode_reply(&response)) {
        Ok(outcome) => outcome,
        Err(error) if was_not_executed(&error) => ChangeOutcome::Retry(error.to_string()),
        Err(error) => ChangeOutcome::Unknown(format!("the membership change: {error}")),
    }
}

/// Handles a `RAFT_PROPOSE` request. Once it has proposed anything it returns no `Err`, which the
/// sender would take as permission to send the request again.
pub(super) async fn serve(
    client: RaftClient,
    sender: RaftNodeId,
    request: RpcRequest,
) -> Result<RpcResponse, RpcError> {
    let kind = decode_request(&request)?;
    if let Request::StateVersion { wanted_at } = kind {
        return upgrade::serve(&client, sender, wanted_at);
    }
    if matches!(kind, Request::Commands | Request::Change(_))
        && client.handle.is_leader()
        && client.handle.member(sender).is_none()
    {
        let text = "the sender is not a member of the Raft group";
        return Err(RpcError::Refused(text.to_owned()));
    }
    if let Request::Change(change) = &kind {
        // Stop early enough for the reason of a timeout to reach the sender.
        let deadline = request.deadline - request.deadline / 10;
        return encode_reply(&membership_change::apply(&client, change, deadline).await);
    }
    let commands =
        decode_commands(&request.body).map_err(|error| RpcError::Malformed(error.to_string()))?;
    let proposed = match kind {
        Request::Commands => client.propose_here(commands, request.deadline).await,
        _ if client.link.application.is_none() => Err(ProposeError::NotUnderstood {
            reason: "a custom StateMachine serves only members of its group".to_owned(),
        }),
        _ if client.link.is_directory() => Err(ProposeError::NotUnderstood {
            reason: "group 0 is the directory of a `GroupHost`: choose a group with \
                     `RemoteClient::group`"
                .to_owned(),
        }),
        _ if client.link.is_withheld.load(Ordering::Relaxed) => Err(ProposeError::Unavailable {
            reason: "the group does not have all its replicas yet".to_owned(),
        }),
        Request::ClientRead => remote::read(&client, &commands, request.deadline).await,
        _ if client.link.is_hosted && remote::is_from_longer_log(&client, &commands) => {
            Ok(remote::expire(&client, &commands))
        }
        _ => client.propose_here(commands, request.deadline).await,
    };
    let encode = |outcome: Result<Proposed, ProposeError>| match outcome {
        Ok(proposed) => Ok((proposed.index.get(), proposed.result)),
        Err(error) => Err(Failure::new(error)),
    };
    let outcomes: WireOutcomes = match proposed {
        Ok(outcomes) => Ok(outcomes.into_iter().map(encode).collect()),
        Err(error) => Err(Failure::new(error)),
    };
    let body = wire::encode(VERSION, &outcomes, MAX_BODY_BYTES).or_else(|error| {
        let reason = format!("the leader cannot send the results: {error}");
        let failure: WireOutcomes = Err(match kind {
            Request::ClientRead => Failure::new(not_encoded(error)),
            _ => Failure::Unknown(reason),
        });
        wire::encode(VERSION, &failure, MAX_BODY_BYTES)
    });
    Ok(RpcResponse {
        meta: Bytes::new(),
        body: body.unwrap_or_default(),
    })
}
