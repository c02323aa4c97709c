//! Handles incoming Raft requests.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::ReadPolicy;
use openraft::raft::{
    AppendEntriesRequest, AppendError, TransferLeaderError, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};
use openraft::storage::Snapshot;
use rivven_core_types::{RpcError, RpcKind, RpcRequest, RpcResponse, VfsFile};
use tokio::sync::Mutex;

use crate::network::claims::{self, Claims};
use crate::network::history::{self, Findings};
use crate::network::messages::{
    AppendMessage, AppendReply, LeaderWatchMessage, LeaderWatchReply, ReadIndexMessage,
    ReadIndexReply, SnapshotMessage, SnapshotReply, TransferMessage, TransferReply, VoteMessage,
    VoteReply, decode_entries, decode_request, encode_reply,
};
use crate::network::rest::Rest;
use crate::network::roles::Roles;
use crate::network::states;
use crate::runtime::{spawn, timeout};
use crate::storage::log::store::LogStore;
use crate::storage::snapshot::SnapshotFile;
use crate::storage::state_machine::{Machine, RaftCore};
use crate::types::{LogId, LogIdRecord, SnapshotMeta, TypeConfig, Vote, VoteRecord};

/// Maximum time spent on a follower's ReadIndex request.
const MAX_READ_DEADLINE: Duration = Duration::from_secs(30);

/// Maximum time for which the leader holds a follower's `RAFT_WATCH_LEADER` request open.
const MAX_HOLD: Duration = Duration::from_secs(30);

/// Identifies the snapshot that a chunk belongs to. The transfer id alone would not reliably
/// distinguish two snapshots of equal length: it consists of two CRCs of the same input, and so has
/// only 32 bits of entropy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SnapshotId {
    transfer: u64,
    total: u64,
    last: Option<LogIdRecord>,
}

impl From<&SnapshotMessage> for SnapshotId {
    fn from(message: &SnapshotMessage) -> Self {
        Self {
            transfer: message.transfer,
            total: message.total,
            last: message.last,
        }
    }
}

/// A snapshot that is being received.
struct Incoming {
    id: SnapshotId,
    offset: u64,
    file: Arc<dyn VfsFile>,
    at: SnapshotFile,
}

/// The last installed snapshot, remembered for a sender that retries because the response was lost.
struct Installed {
    id: SnapshotId,
    /// The Raft vote (term and leader) in the sender's request, and the one in this node's
    /// response.
    votes: (VoteRecord, VoteRecord),
}

#[derive(Default)]
struct Transfers {
    incoming: Option<Incoming>,
    installed: Option<Installed>,
    /// The number of transfers started, which makes file names unique.
    started: u64,
}

/// Handles requests for one instance of the Raft core.
#[derive(Clone)]
pub(crate) struct Receiver {
    machine: Machine,
    transfers: Arc<Mutex<Transfers>>,
}

/// The context in which a request is validated and handled.
pub(crate) struct RequestContext<'a> {
    pub(crate) raft: &'a RaftCore,
    pub(crate) log: &'a LogStore,
    pub(crate) own_id: u64,
    pub(crate) peer: &'a str,
    pub(crate) findings: &'a Findings,
    pub(crate) claims: &'a Claims,
    pub(crate) rest: &'a Rest,
    pub(crate) roles: &'a Roles,
}

fn refused(reason: impl ToString) -> RpcError {
    RpcError::Refused(reason.to_string())
}

impl RequestContext<'_> {
    /// Checks that the message is addressed to this node's current Raft id, and that the sender's
    /// Raft id belongs to the authenticated peer.
    pub(crate) fn check(&self, target: u64, sender: u64) -> Result<(), RpcError> {
        if target != self.own_id {
            let text = format!("this node has Raft id {}, not {target}", self.own_id);
            return Err(refused(text));
        }
        let metrics = self.raft.metrics();
        let metrics = openraft::async_runtime::watch::WatchReceiver::borrow_watched(&metrics);
        match metrics.membership_config.get_node(&sender) {
            Some(node) if node.name.as_str() != self.peer => {
                let text = format!("Raft id {sender} is {}, not {}", node.name, self.peer);
                Err(refused(text))
            }
            _ => Ok(()),
        }
    }
}

impl Receiver {
    pub(crate) fn new(machine: Machine) -> Self {
        Self {
            machine,
            transfers: Arc::default(),
        }
    }

    /// Waits for the chunk that is being written, and closes the file of an unfinished transfer.
    /// Call it after the store is closed, so that no other transfer can start.
    pub(crate) async fn close(&self) {
        self.transfers.lock().await.incoming = None;
    }

    pub(crate) async fn serve(
        &self,
        call: RequestContext<'_>,
        request: RpcRequest,
    ) -> Result<RpcResponse, RpcError> {
        match request.kind {
            RpcKind::RAFT_APPEND => append(&call, &request).await,
            RpcKind::RAFT_VOTE | RpcKind::RAFT_PRE_VOTE => vote(&call, &request).await,
            RpcKind::RAFT_TRANSFER => transfer(&call, &request).await,
            RpcKind::RAFT_SNAPSHOT => self.snapshot(&call, request).await,
            RpcKind::RAFT_READ_INDEX => read_index(&call, &request).await,
            RpcKind::RAFT_WATCH_LEADER => watch_leader(&call, &request).await,
            RpcKind::RAFT_HISTORY => history::respond(&call, &self.machine, &request).await,
            RpcKind::RAFT_STATE => states::respond(&call, &self.machine, &request).await,
            RpcKind::RAFT_CLAIM => claims::respond(&call, &request).await,
            kind => Err(RpcError::UnknownKind { kind }),
        }
    }

    async fn snapshot(
        &self,
        call: &RequestContext<'_>,
        request: RpcRequest,
    ) -> Result<RpcResponse, RpcError> {
        let message: SnapshotMessage = decode_request(&request)?;
        call.check(message.target, message.vote.node)?;
        let transfers = Arc::clone(&self.transfers).lock_owned().await;
        // Use a task, because the transport drops this future if the connection closes. The work
        // must finish before the next chunk is handled. Otherwise the next attempt could write to
        // the file that openraft is installing.
        let (receiver, raft, log) = (self.clone(), call.raft.clone(), call.log.clone());
        let taken = spawn(async move {
            let (mut transfers, body) = (transfers, request.body);
            let core = (&raft, &log);
            let reply = receiver
                .write_chunk(core, &mut transfers, message, body)
                .await;
            drop(transfers);
            reply
        });
        let reply = taken.await;
        encode_reply(&reply.map_err(|_| refused("the node is stopping"))??)
    }

    /// Writes one chunk, and installs the snapshot if that was the last one.
    async fn write_chunk(
        &self,
        core: (&RaftCore, &LogStore),
        transfers: &mut Transfers,
        message: SnapshotMessage,
        body: Bytes,
    ) -> Result<SnapshotReply, RpcError> {
        let id = SnapshotId::from(&message);
        if let Some(done) = &transfers.installed
            && done.id == id
            && done.votes.0 == message.vote
        {
            return Ok(SnapshotReply::Installed(done.votes.1));
        }
        let known = |s: &&mut Incoming| s.id == id;
        if message.offset == 0 && transfers.incoming.as_mut().filter(known).is_none() {
            self.start_transfer(transfers, id).await?;
        }
        let Some(state) = transfers.incoming.as_mut().filter(known) else {
            // The earlier chunks have not arrived since the Raft core last started, so the sender
            // must start over.
            return Ok(SnapshotReply::Continue { next: 0 });
        };
        let length = body.len() as u64;
        if message.offset != state.offset {
            // A duplicate chunk or a new attempt: resume where the last one stopped.
            let next = state.offset;
            return Ok(SnapshotReply::Continue { next });
        }
        if length == 0 || state.offset + length > id.total {
            let text = format!("{length} bytes at {} of {}", state.offset, id.total);
            return Err(refused(text));
        }
        let (file, offset) = (Arc::clone(&state.file), state.offset);
        // Sync each chunk, since one sync of the whole file would stall every log on this disk.
        let write = move |(): &()| {
            file.write_all_at(&body, offset)
                .and_then(|()| file.sync_data())
        };
        if let Err(error) = self.machine.files().run(write).await.and_then(|done| done) {
            // After a failed sync the content of the file is unknown.
            if let Some(failed) = transfers.incoming.take() {
                self.discard(failed.at).await;
            }
            return Err(refused(error));
        }
        state.offset += length;
        if state.offset < id.total {
            let next = state.offset;
            return Ok(SnapshotReply::Continue { next });
        }
        let Some(done) = transfers.incoming.take() else {
            return Err(refused("no transfer"));
        };
        let vote = message.vote;
        let reply = self.install(core, message, done).await?;
        transfers.installed = Some(Installed {
            id,
            votes: (vote, reply),
        });
        Ok(SnapshotReply::Installed(reply))
    }

    async fn start_transfer(
        &self,
        transfers: &mut Transfers,
        id: SnapshotId,
    ) -> Result<(), RpcError> {
        if let Some(old) = transfers.incoming.take() {
            self.discard(old.at).await;
        }
        let dir = self.machine.dir().clone();
        if id.total > dir.max_bytes() {
            let text = format!("{} bytes; at most {}", id.total, dir.max_bytes());
            return Err(refused(format!("the snapshot is too large: {text}")));
        }
        transfers.started += 1;
        let name = format!("incoming-{:016x}-{}", id.transfer, transfers.started);
        let path = dir.temporary(&name);
        let at = SnapshotFile {
            path: path.clone(),
            bytes: id.total,
        };
        let created = self.machine.files().run(move |()| dir.create(&path)).await;
        let file = created.map_err(refused)?.map_err(refused)?;
        transfers.incoming = Some(Incoming {
            id,
            offset: 0,
            file,
            at,
        });
        Ok(())
    }

    async fn install(
        &self,
        (raft, log): (&RaftCore, &LogStore),
        message: SnapshotMessage,
        done: Incoming,
    ) -> Result<VoteRecord, RpcError> {
        let membership = message.membership.decode().map_err(refused)?;
        let meta = SnapshotMeta {
            last_log_id: message.last.map(LogId::from),
            last_membership: membership,
        };
        // Verify the file here, because an error during openraft's installation is fatal to the
        // core.
        let (dir, path) = (self.machine.dir().clone(), done.at.path.clone());
        let checked = self.machine.files().run(move |()| dir.verify(&path));
        let header = match checked.await.map_err(refused)? {
            Ok((header, _)) if header.meta().as_ref() == Ok(&meta) => header,
            Ok(_) => {
                self.discard(done.at).await;
                return Err(refused("the snapshot's header is not what was announced"));
            }
            Err(error) => {
                self.discard(done.at).await;
                return Err(refused(error));
            }
        };
        tracing::info!(last = ?header.last, bytes = done.id.total, "received a snapshot");
        let snapshot = Snapshot {
            meta,
            snapshot: done.at.clone(),
        };
        let vote = Vote::from(message.vote);
        if let Some(last) = message.last {
            truncate_later_terms(raft, log, vote, last).await?;
        }
        let reply = raft
            .install_full_snapshot(vote, snapshot)
            .await
            .map_err(refused)?;
        // openraft responds immediately if the snapshot is not ahead of the local commit index,
        // which may be ahead of the durable log. The leader takes the response as proof of
        // durability, so sync first.
        log.barrier().await.map_err(refused)?;
        self.discard(done.at).await;
        Ok((&reply.vote).into())
    }

    /// Removes a received file unless it was installed. An installed file has been renamed by now.
    async fn discard(&self, file: SnapshotFile) {
        let dir = self.machine.dir().clone();
        let removed = self
            .machine
            .files()
            .run(move |()| dir.remove(&file.path))
            .await;
        if let Ok(Err(error)) = removed {
            tracing::debug!(%error, "nothing to remove after a snapshot transfer");
        }
    }
}

/// Removes the entries that precede the end of a committed snapshot but have a later term, such as
/// that of a forced recovery. They cannot be in the leader's log, and openraft does not expect them.
async fn truncate_later_terms(
    raft: &RaftCore,
    log: &LogStore,
    vote: Vote,
    snapshot: LogIdRecord,
) -> Result<(), RpcError> {
    let conflicts = |own: &LogId| own.leader_id.term > snapshot.term && own.index < snapshot.index;
    while let Some(own) = log.last_log_id().filter(conflicts) {
        // Send the core an AppendEntries request whose previous entry has another term, which makes
        // a follower remove that entry.
        let request = AppendEntriesRequest::<TypeConfig> {
            vote,
            prev_log_id: Some(LogId::new_term_index(snapshot.term, own.index)),
            entries: Vec::new(),
            leader_commit: None,
        };
        let reply = raft.append_entries(request).await.map_err(refused)?;
        if !matches!(reply, Err(AppendError::Conflict { .. })) || log.last_log_id() == Some(own) {
            break;
        }
    }
    Ok(())
}

async fn append(call: &RequestContext<'_>, request: &RpcRequest) -> Result<RpcResponse, RpcError> {
    let message: AppendMessage = decode_request(request)?;
    call.check(message.target, message.vote.node)?;
    let rpc = AppendEntriesRequest::<TypeConfig> {
        vote: message.vote.into(),
        prev_log_id: message.prev.map(Into::into),
        entries: decode_entries(&request.body)?,
        leader_commit: message.commit.map(Into::into),
    };
    // Check that the entries directly follow `prev_log_id`. An earlier release skips the entries
    // that it has purged during a replication stream.
    let next = rpc
        .prev_log_id
        .map_or(Some(0), |prev| prev.index.checked_add(1));
    if rpc
        .entries
        .first()
        .is_some_and(|first| Some(first.log_id.index) != next)
    {
        let text = "the entries do not follow the previous log id";
        return Err(RpcError::Malformed(text.to_owned()));
    }
    let last = rpc.last_log_id();
    let reply = call.raft.append_entries(rpc).await.map_err(refused)?;
    encode_reply(&match reply {
        Ok(upto) if upto == last => AppendReply::Success,
        Ok(upto) => AppendReply::PartialSuccess(upto.map(Into::into)),
        Err(AppendError::Conflict { .. }) => AppendReply::Conflict,
        Err(AppendError::HigherVote(vote)) => AppendReply::HigherVote((&vote).into()),
    })
}

async fn vote(call: &RequestContext<'_>, request: &RpcRequest) -> Result<RpcResponse, RpcError> {
    let message: VoteMessage = decode_request(request)?;
    call.check(message.target, message.vote.node)?;
    let mut rpc = VoteRequest::<TypeConfig>::new(message.vote.into(), message.last.map(Into::into));
    if message.transfer {
        // Derive the vote of the leader that has handed over. A successor campaigns in the next
        // term, and a term has only one leader. So if this node's vote is from the preceding term,
        // it names that leader. Otherwise this node need not honour the transfer.
        let own = call.raft.with_raft_state(|state| *state.vote_ref()).await;
        let is_predecessor =
            |own: &Vote| message.vote.term.checked_sub(1) == Some(own.leader_id.term);
        rpc.leadership_transfer_from = own.ok().filter(is_predecessor);
    }
    let reply = if rpc.leadership_transfer_from.is_none() && call.rest.refuses_vote() {
        let own = call.raft.with_raft_state(|state| *state.vote_ref()).await;
        VoteResponse::new(own.map_err(refused)?, call.log.last_log_id(), false)
    } else if request.kind == RpcKind::RAFT_VOTE {
        call.raft.vote(rpc).await.map_err(refused)?
    } else {
        call.raft.pre_vote(rpc).await.map_err(refused)?
    };
    encode_reply(&VoteReply {
        vote: (&reply.vote).into(),
        granted: reply.vote_granted,
        last: reply.last_log_id.map(Into::into),
    })
}

/// Confirms leadership with a quorum before returning the index, so that a deposed leader never
/// returns one.
async fn read_index(
    call: &RequestContext<'_>,
    request: &RpcRequest,
) -> Result<RpcResponse, RpcError> {
    let message: ReadIndexMessage = decode_request(request)?;
    call.check(message.target, message.from)?;
    let deadline = Duration::from_millis(message.deadline_ms).min(MAX_READ_DEADLINE);
    let ask = call.raft.get_read_linearizer(ReadPolicy::ReadIndex);
    encode_reply(&match timeout(deadline, ask).await {
        Ok(Ok(linearizer)) => ReadIndexReply::Confirmed {
            index: linearizer.read_log_id().index(),
        },
        Ok(Err(error)) => ReadIndexReply::Unconfirmed(error.to_string()),
        Err(_) => ReadIndexReply::Unconfirmed(format!("no quorum within {deadline:?}")),
    })
}

/// Holds the request open while this node is the leader.
async fn watch_leader(
    call: &RequestContext<'_>,
    request: &RpcRequest,
) -> Result<RpcResponse, RpcError> {
    let message: LeaderWatchMessage = decode_request(request)?;
    call.check(message.target, message.from)?;
    let hold = Duration::from_millis(message.hold_ms).min(MAX_HOLD);
    let mut metrics = call.roles.clone();
    let deposed = async {
        while metrics.borrow_and_update().current_leader == Some(call.own_id) {
            metrics.changed().await?;
        }
        Ok::<_, rivven_core_types::watch::Closed>(())
    };
    let leads = match timeout(hold, deposed).await {
        Err(_) => true,
        Ok(Ok(())) => false,
        Ok(Err(_)) => return Err(refused("the node is stopping")),
    };
    encode_reply(&LeaderWatchReply { leads })
}

async fn transfer(
    call: &RequestContext<'_>,
    request: &RpcRequest,
) -> Result<RpcResponse, RpcError> {
    let message: TransferMessage = decode_request(request)?;
    call.check(message.target, message.from.node)?;
    if message.to == call.own_id {
        call.claims.on_transfer(message.from.term);
    }
    let last = message.last.map(Into::into);
    let rpc = TransferLeaderRequest::<TypeConfig>::new(message.from.into(), message.to, last);
    let reply = call
        .raft
        .handle_transfer_leader(rpc)
        .await
        .map_err(refused)?;
    encode_reply(&match reply {
        Ok(()) => TransferReply::Accepted,
        Err(TransferLeaderError::VoteChanged { expected, actual }) => TransferReply::VoteChanged {
            expected: (&expected).into(),
            actual: (&actual).into(),
        },
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            TransferReply::LogNotFlushed {
                expected: expected.map(Into::into),
                actual: actual.map(Into::into),
            }
        }
    })
}
