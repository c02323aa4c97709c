//! Implements openraft's network on top of [`PeerRpc`].

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use rivven_core_types::{Lane, NodeName, PeerRpc, RaftGroupId, RpcError, RpcKind, RpcRequest};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::network::learners::{self, Learners};
use crate::network::lease::Lease;
use crate::network::messages::{
    AppendMessage, AppendReply, SnapshotMessage, SnapshotReply, TransferMessage, TransferReply,
    VoteMessage, VoteReply, decode_reply, encode_entries, encode_request,
};
use crate::network::pipeline::pipelined;
use crate::runtime::{RaftInstant, sleep, timeout};
use crate::storage::snapshot::SnapshotFile;
use crate::storage::state_machine::{Machine, MachineSnapshot};
use crate::types::{PeerNode, TypeConfig, Vote};

/// Initial and maximum backoff after a failure.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// How often a snapshot chunk is resent before the transfer attempt fails.
const CHUNK_RETRIES: u32 = 5;

/// A peer that has accepted no request for this long is taken to be down.
const SILENCE: Duration = Duration::from_secs(10);
/// Maximum AppendEntries requests in flight to one peer. While the peer syncs one batch, the next
/// ones arrive, and it syncs those together.
const APPENDS_IN_FLIGHT: usize = 8;

/// Maximum wait for the response to a replication request, unless the election timeout is longer.
/// It covers the requests ahead of it on a slow link, and the peer's fsync.
const APPEND_DEADLINE: Duration = Duration::from_secs(30);

/// How often per lease an overdue replication request is checked for having been lost.
const LOSS_CHECKS: u32 = 6;

/// Vote requests in a row that must time out before a warning that the election timeout may be too
/// short. Single ones time out on a dead peer or a new connection.
const VOTES_BEFORE_WARNING: u64 = 8;

type AppendResponse = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// The settings and handles that this node's Raft RPC clients, one per peer, have in common.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) group: RaftGroupId,
    pub(crate) rpc: Arc<dyn PeerRpc>,
    pub(crate) machine: Machine,
    pub(crate) chunk_bytes: usize,
    /// Rate limit of a snapshot transfer; 0 means unlimited.
    pub(crate) bytes_per_second: u64,
    /// How long a peer withholds its vote after it accepts an AppendEntries request.
    pub(crate) promise: Duration,
    /// The vote requests that have timed out since the last response to one.
    pub(crate) late_votes: Arc<AtomicU64>,
    pub(crate) chunk_deadline: Duration,
    /// How long the peer may take to verify and install a snapshot.
    pub(crate) install_deadline: Duration,
    /// This node's Raft id.
    pub(crate) own_id: u64,
    pub(crate) lease: Arc<Lease>,
    pub(crate) learners: Learners,
    /// The least time that a new commit index waits for entries to travel with.
    pub(crate) commit_linger: Duration,
}

/// The client for one peer.
#[derive(Clone)]
pub(crate) struct Peer {
    network: Network,
    target: u64,
    name: NodeName,
    /// Whether this client sends only heartbeats, one at a time.
    is_for_heartbeats: bool,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &PeerNode) -> Peer {
        Peer {
            network: self.clone(),
            target,
            name: node.name.clone(),
            is_for_heartbeats: false,
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &PeerNode) -> Peer {
        Peer {
            is_for_heartbeats: true,
            ..self.new_client(target, node).await
        }
    }
}

/// Maps an RPC error. openraft backs off after `Unreachable` and retries other errors immediately.
fn failure(error: &RpcError) -> RPCError<TypeConfig> {
    use RpcError::{AnswerFailed, ConnectionLost, Timeout};
    if matches!(
        error,
        ConnectionLost { .. } | Timeout { .. } | AnswerFailed { .. }
    ) {
        RPCError::Network(NetworkError::new(error))
    } else {
        RPCError::Unreachable(Unreachable::new(error))
    }
}

/// Whether the error is transient, so that sending the request again may succeed.
pub(crate) const fn is_transient(error: &RpcError) -> bool {
    matches!(
        error,
        RpcError::Timeout { .. }
            | RpcError::Unreachable { .. }
            | RpcError::ConnectionLost { .. }
            | RpcError::Overloaded { .. }
    )
}

struct Call {
    kind: RpcKind,
    lane: Lane,
    body: Bytes,
    deadline: Duration,
}

impl Call {
    const fn control(kind: RpcKind, deadline: Duration) -> Self {
        Self {
            kind,
            lane: Lane::Control,
            body: Bytes::new(),
            deadline,
        }
    }
}

impl Peer {
    async fn call<M, A>(&self, call: Call, message: &M) -> Result<A, RpcError>
    where
        M: Serialize + Sync,
        A: DeserializeOwned,
    {
        let Call {
            kind,
            lane,
            body,
            deadline,
        } = call;
        let meta = encode_request(self.network.group, message)?;
        let request = RpcRequest {
            kind,
            lane,
            meta,
            body,
            deadline,
        };
        let reply = self.network.rpc.call(&self.name, request);
        // `PeerRpc` enforces the deadline. This timeout keeps an implementation that does not from
        // blocking the caller for ever.
        match timeout(deadline, reply).await {
            Ok(response) => decode_reply(&response?),
            Err(_) => Err(RpcError::Timeout {
                peer: self.name.clone(),
                waited: deadline,
            }),
        }
    }

    async fn append(
        &self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: &RPCOption,
    ) -> AppendResponse {
        if self.is_for_heartbeats && !self.needs_heartbeat(rpc.vote.leader_id.term) {
            return Ok(Ok(rpc.prev_log_id));
        }
        let body = encode_entries(&rpc.entries).map_err(|e| failure(&e))?;
        let deadline = if self.is_for_heartbeats {
            option.hard_ttl()
        } else {
            APPEND_DEADLINE.max(self.network.promise)
        };
        let message = AppendMessage {
            target: self.target,
            vote: (&rpc.vote).into(),
            prev: rpc.prev_log_id.map(Into::into),
            commit: rpc.leader_commit.map(Into::into),
        };
        let call = Call {
            kind: RpcKind::RAFT_APPEND,
            lane: Lane::Control,
            body,
            deadline,
        };
        let sent = RaftInstant::after(Duration::ZERO);
        let reply: Result<AppendReply, _> = tokio::select! {
            biased;
            reply = self.call(call, &message) => reply,
            lost = self.lost(sent), if !self.is_for_heartbeats => Err(lost),
        };
        let reply = reply.map_err(|e| failure(&e))?;
        if !matches!(reply, AppendReply::HigherVote(_)) {
            let term = rpc.vote.leader_id.term;
            self.network.lease.promised(self.target, term, sent);
        }
        Ok(match (reply, rpc.prev_log_id) {
            (AppendReply::Success, _) => Ok(rpc.last_log_id()),
            (AppendReply::PartialSuccess(last), _) => Ok(last.map(Into::into)),
            (AppendReply::Conflict, Some(log_id)) => {
                Err(AppendError::Conflict { log_id, hint: None })
            }
            (AppendReply::Conflict, None) => {
                let text = "a conflict at the start of the log".to_owned();
                return Err(failure(&RpcError::Malformed(text)));
            }
            (AppendReply::HigherVote(vote), _) => Err(AppendError::HigherVote(vote.into())),
        })
    }

    /// See [`learners`].
    fn needs_heartbeat(&self, term: u64) -> bool {
        let last = self.network.lease.last_promise(self.target, term);
        !self.network.learners.is_one_of_many(self.target)
            || last.is_none_or(|sent| (sent + learners::HEARTBEAT_INTERVAL).left().is_zero())
    }

    /// The number of AppendEntries requests that may be in flight to this peer. Each of many
    /// learners gets one at a time, and so fewer and larger requests while the leader is busy. No
    /// commit waits for a learner.
    fn max_in_flight(&self) -> usize {
        if self.network.learners.is_one_of_many(self.target) {
            1
        } else {
            APPENDS_IN_FLIGHT
        }
    }

    /// Returns once the request sent at `sent` is overdue and the peer has accepted a later one,
    /// such as a heartbeat. Requests arrive in order, so this one was lost rather than slow.
    async fn lost(&self, sent: RaftInstant) -> RpcError {
        let promise = self.network.promise;
        sleep(promise).await;
        while !self.network.lease.promised_after(self.target, sent) {
            sleep(promise / LOSS_CHECKS).await;
        }
        RpcError::Timeout {
            peer: self.name.clone(),
            waited: RaftInstant::after(Duration::ZERO) - sent,
        }
    }

    fn count_late_vote(&self, waited: Duration) {
        let late = self.network.late_votes.fetch_add(1, Ordering::Relaxed) + 1;
        if late >= VOTES_BEFORE_WARNING && late.is_power_of_two() {
            tracing::warn!(
                peer = %self.name,
                ?waited,
                "no response to vote requests; if the peers are running and far away, raise \
                 election_timeout_min_ms and election_timeout_max_ms, or use the wan preset"
            );
        }
    }

    async fn request_vote(
        &self,
        kind: RpcKind,
        rpc: VoteRequest<TypeConfig>,
        option: &RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let message = VoteMessage {
            target: self.target,
            vote: (&rpc.vote).into(),
            last: rpc.last_log_id.map(Into::into),
            transfer: rpc.leadership_transfer_from.is_some(),
        };
        // openraft drops this future at its own deadline, so expire just before that.
        let deadline = option.hard_ttl() - option.hard_ttl() / 50;
        let reply = self.call(Call::control(kind, deadline), &message).await;
        if let Err(RpcError::Timeout { .. }) = reply {
            self.count_late_vote(deadline);
        }
        let reply: VoteReply = reply.map_err(|e| failure(&e))?;
        self.network.late_votes.store(0, Ordering::Relaxed);
        let last = reply.last.map(Into::into);
        Ok(VoteResponse::new(
            Vote::from(reply.vote),
            last,
            reply.granted,
        ))
    }

    /// Sends a snapshot file in chunks, and resends lost chunks. If the whole attempt fails, the
    /// next one resumes at the offset that the receiver reports.
    async fn send(
        &self,
        vote: Vote,
        held: MachineSnapshot,
    ) -> Result<SnapshotResponse<TypeConfig>, RpcError> {
        let Network { machine, lease, .. } = &self.network;
        let needed_for = self.network.install_deadline + SILENCE;
        let heard = lease.last_promise(self.target, vote.leader_id.term);
        let responds = heard.is_some_and(|at| !(at + SILENCE).left().is_zero());
        let snapshot = machine.snapshot_to_send(held, responds.then_some(needed_for));
        let snapshot = snapshot.await.map_err(RpcError::Refused)?;
        let mut message = SnapshotMessage {
            target: self.target,
            vote: (&vote).into(),
            last: snapshot.meta.last_log_id.map(Into::into),
            membership: (&snapshot.meta.last_membership).into(),
            transfer: self.transfer_id(&snapshot),
            offset: 0,
            total: snapshot.snapshot.bytes,
        };
        let mut failures = 0;
        loop {
            let bytes = match self.read_chunk(&snapshot.snapshot, message.offset).await {
                Ok(bytes) => bytes,
                Err(error) => {
                    self.check_for_corruption(&snapshot.snapshot).await;
                    return Err(error);
                }
            };
            let is_last = message.offset + bytes.len() as u64 >= message.total;
            let micros =
                (bytes.len() as u64 * 1_000_000).checked_div(self.network.bytes_per_second);
            let next_chunk_at = RaftInstant::after(Duration::from_micros(micros.unwrap_or(0)));
            machine.keep_export(needed_for);
            match self.send_chunk(&message, bytes, is_last).await {
                Ok(SnapshotReply::Installed(vote)) => {
                    return Ok(SnapshotResponse::new(vote.into()));
                }
                Ok(SnapshotReply::Continue { next }) if next < message.total => {
                    if next != message.offset {
                        failures = 0;
                    }
                    message.offset = next;
                    if !next_chunk_at.left().is_zero() {
                        sleep(next_chunk_at.left()).await;
                    }
                }
                Ok(SnapshotReply::Continue { next }) => {
                    let text = format!("the peer wants byte {next} of {}", message.total);
                    return Err(RpcError::Malformed(text));
                }
                Err(error) if failures < CHUNK_RETRIES && is_transient(&error) => {
                    failures += 1;
                    tracing::debug!(peer = %self.name, %error, failures, "resending a snapshot chunk");
                    sleep(BACKOFF.0 * failures).await;
                }
                Err(error) => {
                    // The peer verifies the whole file after the last chunk, so this error may mean
                    // that the file is corrupt.
                    if is_last && !is_transient(&error) {
                        self.check_for_corruption(&snapshot.snapshot).await;
                    }
                    return Err(error);
                }
            }
        }
    }

    async fn send_chunk(
        &self,
        message: &SnapshotMessage,
        bytes: Bytes,
        is_last: bool,
    ) -> Result<SnapshotReply, RpcError> {
        // The peer responds to the last chunk only after it has verified and installed the
        // snapshot.
        let call = Call {
            kind: RpcKind::RAFT_SNAPSHOT,
            lane: Lane::Bulk,
            body: bytes,
            deadline: if is_last {
                self.network.install_deadline
            } else {
                self.network.chunk_deadline
            },
        };
        self.call(call, message).await
    }

    /// An id that is equal for equal snapshot files, derived from this node's Raft id, the last
    /// entry and the length. The receiver detects a collision by the length and the last entry, or
    /// else by the final checksum. The next attempt then starts over.
    fn transfer_id(&self, snapshot: &MachineSnapshot) -> u64 {
        let (term, index) = snapshot
            .meta
            .last_log_id
            .map_or((0, 0), |id| (id.leader_id.term, id.index));
        let words = [self.network.own_id, term, index, snapshot.snapshot.bytes];
        let bytes = words.map(u64::to_le_bytes).concat();
        let high = u64::from(crc32c::crc32c(&bytes));
        let low = u64::from(crc32c::crc32c_append(crc32c::crc32c(b"transfer"), &bytes));
        high << 32 | low
    }

    async fn check_for_corruption(&self, file: &SnapshotFile) {
        let dir = self.network.machine.dir().clone();
        let path = file.path.clone();
        let checked = self
            .network
            .machine
            .files()
            .run(move |()| dir.check_for_corruption(&path));
        checked.await.unwrap_or_default();
    }

    async fn read_chunk(&self, file: &SnapshotFile, offset: u64) -> Result<Bytes, RpcError> {
        let dir = self.network.machine.dir().clone();
        let file = file.clone();
        let most = u64::try_from(self.network.chunk_bytes).unwrap_or(u64::MAX);
        let read = self.network.machine.files().run(move |()| {
            let length = file.bytes.saturating_sub(offset).min(most);
            let mut bytes = vec![0; usize::try_from(length).unwrap_or(0)];
            let source = dir.open_file(&file.path).map_err(|e| e.to_string())?;
            source
                .read_exact_at(&mut bytes, offset)
                .map_err(|e| e.to_string())?;
            Ok::<_, String>(Bytes::from(bytes))
        });
        // A newer snapshot may have replaced the file. openraft then starts over with the new one.
        let failed = |e: String| RpcError::Refused(format!("cannot read the snapshot: {e}"));
        read.await
            .map_err(|e| failed(e.to_string()))?
            .map_err(failed)
    }
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> AppendResponse {
        self.append(rpc, &option).await
    }

    /// Pipelines AppendEntries requests.
    ///
    /// The transport preserves request order only within one connection. After a reconnect, a
    /// request may overtake its predecessor and get a log conflict for a gap that the predecessor
    /// then fills. Such a conflict is reported as a lost connection, or openraft would conclude
    /// that the follower has lost acknowledged entries.
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendResponse>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let peer: &'s Self = self;
        let max_in_flight = || peer.max_in_flight();
        let calls = Box::pin(pipelined(
            input,
            peer.network.commit_linger,
            max_in_flight,
            move |rpc| {
                let last = rpc.last_log_id();
                let option = option.clone();
                async move { (last, peer.append(rpc, &option).await) }
            },
        ));
        let results = stream::unfold(Some((calls, None)), move |state| async move {
            let (mut calls, matched) = state?;
            let (last, response) = calls.next().await?;
            match response {
                Ok(Ok(upto)) if upto == last => Some((response, Some((calls, upto)))),
                Ok(Err(AppendError::Conflict { log_id, .. })) if Some(log_id) <= matched => {
                    tracing::debug!(peer = %peer.name, ?matched, "an append overtook the one before it");
                    let peer = peer.name.clone();
                    Some((Err(failure(&RpcError::ConnectionLost { peer })), None))
                }
                // Requests sent after a failed or partly accepted one depend on entries that the
                // follower lacks.
                _ => Some((response, None)),
            }
        });
        Box::pin(async move { Ok(Box::pin(results) as BoxStream<'s, _>) })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.request_vote(RpcKind::RAFT_VOTE, rpc, &option).await
    }

    /// Must be implemented: openraft's default grants every pre-vote.
    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.request_vote(RpcKind::RAFT_PRE_VOTE, rpc, &option)
            .await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: MachineSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let send = timeout(option.hard_ttl(), self.send(vote, snapshot));
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = send => match sent {
                Ok(Ok(response)) => Ok(response),
                Ok(Err(error)) => Err(failure(&error).into()),
                Err(_) => {
                    let text = format!("no snapshot transfer within {:?}", option.hard_ttl());
                    Err(StreamingError::Unreachable(Unreachable::from_string(text)))
                }
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let message = TransferMessage {
            target: self.target,
            from: req.from_leader().into(),
            to: *req.to_node_id(),
            last: req.last_log_id().copied().map(Into::into),
        };
        let call = Call::control(RpcKind::RAFT_TRANSFER, option.hard_ttl());
        let reply: TransferReply = self.call(call, &message).await.map_err(|e| failure(&e))?;
        Ok(match reply {
            TransferReply::Accepted => Ok(()),
            TransferReply::VoteChanged { expected, actual } => {
                Err(TransferLeaderError::VoteChanged {
                    expected: expected.into(),
                    actual: actual.into(),
                })
            }
            TransferReply::LogNotFlushed { expected, actual } => {
                Err(TransferLeaderError::LogNotFlushed {
                    expected: expected.map(Into::into),
                    actual: actual.map(Into::into),
                })
            }
        })
    }

    fn backoff(&self) -> Option<Backoff> {
        let (first, most) = BACKOFF;
        let next = move |pause: &Duration| Some((*pause * 2).min(most));
        Some(Backoff::new(std::iter::successors(Some(first), next)))
    }
}
