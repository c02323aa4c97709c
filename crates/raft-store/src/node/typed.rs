//! Replicates a serde value: the [`ReplicatedState`] trait, and the typed node and client.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::limits::MAX_COMMAND_BYTES;
use rivven_core_types::{LogIndex, ProposeError, Proposed, Term, wire};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cluster::client::RaftClient;
use crate::cluster::forward::not_encoded;
use crate::cluster::upgrade::reads;
use crate::error::RaftStoreError;
use crate::node::RaftNode;
use crate::node::live::Live;
use crate::node::state_watch::StateWatch;
use crate::node::typed_machine::decode_state;
use crate::runtime::{RaftInstant, timeout_at};
use crate::schema::record::{self, Encoded, FIRST_VERSION, PLAIN, Record};

/// A value that Raft replicates by applying the same commands in the same order on every member.
///
/// Pass the initial value to [`RaftNodeBuilder::state`](crate::RaftNodeBuilder::state).
///
/// Commands, outputs and snapshots are encoded with postcard, which is positional. You can rename
/// fields and variants, and append enum variants, but upgrade every member before you propose one.
/// Any other change needs a new [`STATE_VERSION`](Self::STATE_VERSION) or
/// [`COMMAND_VERSION`](Self::COMMAND_VERSION), or the node refuses to start with
/// [`RaftStoreError::SchemaChanged`]. Outputs have no version.
///
/// Serde attributes that need a self-describing format (`flatten`, `tag`, `untagged`,
/// `skip_serializing_if`) do not work. Such a command is refused. Such a state gets no snapshot, so
/// its log is kept; [`RaftHandle::snapshot_failure`](crate::RaftHandle::snapshot_failure) names the
/// field.
///
/// While a clone of the state is cheap, commands are applied to a copy, so that readers do not wait
/// for them. A clone must therefore equal its original and share nothing mutable with it.
///
/// A snapshot is encoded in memory on an I/O thread. The first command that is applied meanwhile
/// clones the state. For a state too large for that, implement
/// [`StateMachine`](crate::StateMachine).
///
/// [`RaftHandle::state_hash`](crate::RaftHandle::state_hash) hashes the encoded state. It is
/// comparable across members only if equal states encode equally, as `BTreeMap` does and `HashMap`
/// does not.
pub trait ReplicatedState: Clone + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// A change of the state. At most 4 MiB when encoded.
    type Command: Serialize + DeserializeOwned + Send;
    /// What the proposer of a command receives.
    type Output: Serialize + DeserializeOwned + Send;

    /// The version of the state's type, which every snapshot records. Raise it when the type
    /// changes, and implement [`migrate_state`](Self::migrate_state). A build never reads a later
    /// version than its own.
    ///
    /// All members change the version at one log entry, once every voter that responds has it. Until
    /// then a member of the earlier version leads, and an upgraded member's own state is provisional.
    const STATE_VERSION: u32 = FIRST_VERSION;
    /// The version of the command type, which every log entry records. Raise it when the type
    /// changes, and implement [`migrate_command`](Self::migrate_command). While a member has a
    /// lower version, a command is written under that version if it means the same there and the
    /// member decodes it. Any other command is refused until the member is upgraded.
    const COMMAND_VERSION: u32 = FIRST_VERSION;
    /// Whether the members compare digests of their states; see
    /// [`RaftHandle::state_mismatch`](crate::RaftHandle::state_mismatch). The order within
    /// collections and strings does not count.
    /// Turn it off if the state has serialized fields that may differ between
    /// members, or if commands must never wait for a pass over the whole state.
    const COMPARES_STATE: bool = true;
    /// Whether `apply`, each read, and a clone or an encoding of the whole state take at most some milliseconds.
    /// Commands are then applied on an async worker, which saves two thread switches per write.
    const IS_QUICK: bool = false;

    /// Applies a committed command.
    ///
    /// The result must depend only on the state and the command: no clocks, random numbers, I/O or
    /// `HashMap` iteration order. Reject an invalid command through the output. A panic fails
    /// every member that applies the command, until it runs a build that does not panic.
    fn apply(&mut self, command: Self::Command) -> Self::Output;

    /// Called before each [`apply`](Self::apply) with the command's position in the log. Store it
    /// in the state if `apply` needs it, for example as a fencing token or a revision. The index is
    /// the same on every member and grows with each command, though not always by one.
    fn before_apply(&mut self, _index: LogIndex, _term: Term) {}

    /// Converts a snapshot with a lower [`STATE_VERSION`](Self::STATE_VERSION): decode `old` as the
    /// type of its version, and build the current state from that. It also converts the state that
    /// an earlier upgrade has written into the log, and that of a leader which is not upgraded yet.
    ///
    /// # Errors
    /// The reason why it cannot be converted. The node then stops and changes nothing.
    fn migrate_state(_old: Encoded<'_>) -> Result<Self, String> {
        Err("`ReplicatedState::migrate_state` is not implemented".to_owned())
    }

    /// Converts a command with a lower [`COMMAND_VERSION`](Self::COMMAND_VERSION). The result must
    /// have the effect that the command had in the build that wrote it.
    ///
    /// # Errors
    /// As [`migrate_state`](Self::migrate_state).
    fn migrate_command(_old: Encoded<'_>) -> Result<Self::Command, String> {
        Err("`ReplicatedState::migrate_command` is not implemented".to_owned())
    }
}

/// A state that answers queries of clients outside its group; see
/// [`RemoteClient::query`](crate::RemoteClient::query). Members enable it with
/// [`RaftNodeBuilder::answer_queries`](crate::RaftNodeBuilder::answer_queries).
pub trait QueryableState: ReplicatedState {
    /// A question about the state.
    type Query: Serialize + DeserializeOwned + Send;
    /// The response to a query. A little under 8 MiB at most when encoded.
    type Answer: Serialize + DeserializeOwned + Send;

    /// Answers a query. Commands wait meanwhile, so keep it short.
    fn query(&self, query: Self::Query) -> Self::Answer;
}

/// Decodes the output of an applied command.
pub(super) fn decode_output<T: DeserializeOwned>(proposed: Proposed) -> Result<T, ProposeError> {
    let Proposed { index, result } = proposed;
    wire::decode(PLAIN, &result, usize::MAX).map_err(|error| ProposeError::Unknown {
        reason: format!("entry {index} was applied, but its output is unreadable: {error}"),
    })
}

/// Decodes or migrates the state that a leader has sent.
pub(super) fn decode_fetched<S: ReplicatedState>(record: &[u8]) -> Result<S, ProposeError> {
    let record = Record::parse(record).map_err(|error| error.to_string());
    let state = record.and_then(|record| decode_state(record.value));
    state.map_err(|reason| ProposeError::NotUnderstood { reason })
}

/// Proposes typed commands and reads the state, on any member. Cheap to clone and to move into
/// tasks.
pub struct TypedClient<S> {
    raw: RaftClient,
    live: Arc<Live<S>>,
}

impl<S> Clone for TypedClient<S> {
    fn clone(&self) -> Self {
        Self {
            raw: self.raw.clone(),
            live: Arc::clone(&self.live),
        }
    }
}

impl<S> fmt::Debug for TypedClient<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TypedClient").field(&self.raw).finish()
    }
}

impl<S: ReplicatedState> TypedClient<S> {
    /// Returns a client whose calls have this deadline instead of 10 s.
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self {
            raw: self.raw.with_deadline(deadline),
            live: Arc::clone(&self.live),
        }
    }

    /// Proposes a command and returns its output once the leader has applied it.
    ///
    /// # Errors
    /// As [`RaftClient::propose`]. After [`ProposeError::Unknown`] the command may or may not be
    /// applied. After any other error it is not applied.
    pub async fn propose(&self, command: S::Command) -> Result<S::Output, ProposeError> {
        let command = Self::encode(command)?;
        decode_output(self.raw.propose(command).await?)
    }

    /// Proposes commands as consecutive log entries and returns one outcome for each.
    ///
    /// # Errors
    /// As [`RaftClient::propose_batch`].
    pub async fn propose_batch(
        &self,
        commands: Vec<S::Command>,
    ) -> Result<Vec<Result<S::Output, ProposeError>>, ProposeError> {
        let commands: Result<Vec<_>, _> = commands.into_iter().map(Self::encode).collect();
        let outcomes = self.raw.propose_batch(commands?).await?.into_iter();
        Ok(outcomes.map(|one| one.and_then(decode_output)).collect())
    }

    /// Reads linearizably: `query` sees every command that completed on any member before this
    /// call. Commands may wait while `query` runs, so keep it short.
    ///
    /// Until the group has switched to this build's [`STATE_VERSION`](ReplicatedState::STATE_VERSION),
    /// each read fetches the leader's state and migrates it.
    ///
    /// # Errors
    /// As [`RaftClient::read_barrier`]. [`ProposeError::Unavailable`] also if the state must be
    /// fetched and encodes to 8 MiB or more.
    pub async fn read<T>(&self, query: impl FnOnce(&S) -> T) -> Result<T, ProposeError> {
        let until = RaftInstant::after(self.raw.deadline);
        let mut client = self.raw.clone();
        loop {
            let generation = self.live.generation();
            client.read_barrier().await?;
            let upgrade = self.raw.link.upgrade.as_deref();
            if let Some(upgrade) = upgrade.filter(|it| it.lineage.is_provisional()) {
                if let Some(record) = reads::leaders_state(&client, upgrade, until).await? {
                    return Ok(query(&decode_fetched(&record)?));
                }
            } else {
                let reading = timeout_at(until, self.live.read()).await;
                let reading = reading.map_err(|_| ProposeError::Unavailable {
                    reason: "a command was still being applied at the deadline".to_owned(),
                })?;
                // If the generation has changed, a restart of the Raft core may have reset the state
                // to a snapshot that is older than the read barrier. Try again in that case.
                if reading.generation == generation {
                    return Ok(reading.with(query));
                }
            }
            client.deadline = until.left();
        }
    }

    /// Reads this member's state without contacting the leader. The state may be stale, even
    /// right after a proposal on this member, and provisional during an upgrade.
    ///
    /// If the state is too large to clone for each batch, this blocks while a command is applied.
    /// On a multi-thread runtime other tasks go on meanwhile. Reads can be nested.
    pub fn read_local<T>(&self, query: impl FnOnce(&S) -> T) -> T {
        self.live.read_blocking().with(query)
    }

    /// Watches this member's state.
    pub fn watch(&self) -> StateWatch<S> {
        StateWatch::new(Arc::clone(&self.live), self.raw.handle.watch_status())
    }

    fn encode(command: S::Command) -> Result<Bytes, ProposeError> {
        let plain = record::plain(&command, MAX_COMMAND_BYTES).map_err(not_encoded)?;
        Ok(record::join(S::COMMAND_VERSION, &[], plain))
    }
}

/// A running node that replicates an `S`; see
/// [`RaftNodeBuilder::state`](crate::RaftNodeBuilder::state). Dropping it stops the node.
pub struct TypedNode<S> {
    node: RaftNode,
    client: TypedClient<S>,
}

impl<S> fmt::Debug for TypedNode<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TypedNode").field(&self.node).finish()
    }
}

impl<S: ReplicatedState> TypedNode<S> {
    pub(crate) fn new(node: RaftNode, live: Arc<Live<S>>) -> Self {
        let raw = node.client();
        let client = TypedClient { raw, live };
        Self { node, client }
    }

    /// A client for other tasks, for batches and for other deadlines.
    pub fn client(&self) -> TypedClient<S> {
        self.client.clone()
    }

    /// The underlying node, for its status, its endpoint and membership changes.
    pub const fn raft(&self) -> &RaftNode {
        &self.node
    }

    /// Waits until the group has a leader and this node has caught up with it.
    ///
    /// # Errors
    /// As [`RaftClient::ready`].
    pub async fn ready(&self, deadline: Duration) -> Result<(), RaftStoreError> {
        self.node.ready(deadline).await
    }

    /// Proposes a command and waits up to 10 s for its output.
    ///
    /// # Errors
    /// As [`TypedClient::propose`].
    pub async fn propose(&self, command: S::Command) -> Result<S::Output, ProposeError> {
        self.client.propose(command).await
    }

    /// Reads the state linearizably, within 10 s.
    ///
    /// # Errors
    /// As [`TypedClient::read`].
    pub async fn read<T>(&self, query: impl FnOnce(&S) -> T) -> Result<T, ProposeError> {
        self.client.read(query).await
    }

    /// Reads this member's state, which may be stale; see [`TypedClient::read_local`].
    pub fn read_local<T>(&self, query: impl FnOnce(&S) -> T) -> T {
        self.client.read_local(query)
    }

    /// Watches this member's state.
    pub fn watch(&self) -> StateWatch<S> {
        self.client.watch()
    }

    /// Stops the node; see [`RaftNode::shutdown`].
    pub async fn shutdown(&mut self) {
        self.node.shutdown().await;
    }

    /// Stops the node and deletes its group's files.
    ///
    /// # Errors
    /// As [`RaftNode::delete`].
    pub async fn delete(&mut self) -> Result<(), RaftStoreError> {
        self.node.delete().await
    }

    pub(crate) fn into_raft(self) -> RaftNode {
        self.node
    }
}
