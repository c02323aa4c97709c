//! A single-process controller with fixed assignments and manual failover.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use rivven_core_types::{
    Address, AlterPartitionOutcome, AlterPartitionProposal, Bind, BrokerId, NodeEpoch, NodeName,
    OsVfs, PartitionId, PartitionState, PeerIdentity, Reply, RpcError, RpcHandler, RpcKind,
    RpcRequest, Unpoisoned, Vfs,
};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::checksummed;
use crate::driver::api::setup_error::SetupError;
use crate::driver::manager::network::{self, Network};
use state::{Broker, LogEnd, State};

mod client;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;
mod state;

pub(super) use client::ControllerClient;

/// The node name of the controller's endpoint.
const NAME: &str = "static-controller";
const STATE_FILE: &str = "controller-state";
const LOCK_FILE: &str = "controller-lock";
/// How long the controller holds a broker's long poll when its state does not change.
const POLL_WAIT: Duration = Duration::from_millis(250);
/// Deadline for a broker to register, and for an elected leader to confirm that it has taken over.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A `REPLICA_CONTROL` request.
#[derive(Debug, Serialize, Deserialize)]
struct Request {
    broker: BrokerId,
    /// A random number that distinguishes the broker's processes.
    boot_id: u64,
    action: Action,
}

#[derive(Debug, Serialize, Deserialize)]
enum Action {
    Register {
        address: Address,
        /// The partitions whose logs are non-empty and lost nothing.
        intact: BTreeSet<PartitionId>,
    },
    /// Waits for a controller state whose version is above `applied`. `leaderless` reports the
    /// broker's log ends of partitions without a leader.
    Poll {
        applied: u64,
        leaderless: Vec<LogEnd>,
    },
    Alter(Vec<AlterPartitionProposal>),
}

#[derive(Debug, Serialize, Deserialize)]
enum Response {
    /// All brokers, and the partitions assigned to the caller.
    State(State),
    Unchanged,
    Altered(Vec<AlterPartitionOutcome>),
}

/// A controller with fixed replica assignments. It records ISR changes and lets the application
/// elect another in-sync leader.
///
/// All replicas of a partition must use the same controller, either in its process or through
/// [`StaticController::listen`]. It syncs every change to its directory before any replica learns
/// of it, so leader epochs are never reused after a restart. It is not replicated, and it does not
/// detect failures. The crate's README lists its guarantees.
///
/// Clones refer to the same controller.
#[derive(Clone)]
pub struct StaticController(Arc<Shared>);

struct Shared {
    dir: PathBuf,
    /// Held while a change is decided and saved.
    writer: Mutex<Writer>,
    /// The saved state.
    state: watch::Sender<Arc<State>>,
    /// The state version that each broker has applied.
    applied: watch::Sender<BTreeMap<BrokerId, u64>>,
    network: Network,
}

struct Writer {
    /// The lock on the directory; `None` after shutdown.
    lock: Option<File>,
    log_ends: BTreeMap<(BrokerId, PartitionId), LogEnd>,
}

impl std::fmt::Debug for StaticController {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "StaticController({})", self.0.dir.display())
    }
}

impl StaticController {
    /// Opens the controller whose state is in `dir`, creating the directory if necessary. The call
    /// blocks while it reads the state.
    ///
    /// # Errors
    /// [`SetupError::ControllerStorage`] if another controller has the directory open, or if the
    /// state is unreadable or corrupt.
    pub fn open(dir: impl AsRef<Path>) -> Result<Self, SetupError> {
        let dir = dir.as_ref().to_owned();
        let (lock, state) = load(&dir).map_err(|source| storage_error(&dir, source))?;
        Ok(Self(Arc::new(Shared {
            dir,
            writer: Mutex::new(Writer {
                lock: Some(lock),
                log_ends: BTreeMap::new(),
            }),
            state: watch::Sender::new(Arc::new(state)),
            applied: watch::Sender::new(BTreeMap::new()),
            network: Network::default(),
        })))
    }

    /// Assigns a partition to `replicas`. A write with acks=all needs `min_isr` of them in sync.
    ///
    /// The partition gets its first leader when all its replicas have started: the one with the
    /// most complete log, or the first one listed if the logs are equal. Repeating an assignment,
    /// as after a restart, changes nothing.
    ///
    /// # Errors
    /// The replicas are not 1 to 15 distinct brokers, `min_isr` is 0 or exceeds their number, the
    /// partition has a different assignment, or the state cannot be saved.
    pub async fn assign(
        &self,
        partition: PartitionId,
        replicas: impl IntoIterator<Item = BrokerId>,
        min_isr: u32,
    ) -> Result<(), SetupError> {
        let replicas = replicas.into_iter().collect();
        self.change(move |state, _| state.assign(partition, replicas, min_isr))
            .await
    }

    /// Makes an in-sync replica the leader in a new leader epoch, and waits until it has taken over.
    ///
    /// The previous leader leaves the ISR and rejoins when it has caught up. It can no longer
    /// commit records, even if it has not learned of the election.
    ///
    /// # Errors
    /// [`SetupError::NotInSync`] if `leader` may lack committed records. [`SetupError::TimedOut`] if
    /// it does not confirm within 30 seconds; the election stands, and another can follow.
    pub async fn elect(&self, partition: PartitionId, leader: BrokerId) -> Result<(), SetupError> {
        self.change(move |state, _| state.elect(partition, leader))
            .await?;
        let version = self.state().version;
        let mut applied = self.0.applied.subscribe();
        let confirmed = applied.wait_for(|applied| applied.get(&leader) >= Some(&version));
        if tokio::time::timeout(TIMEOUT, confirmed).await.is_ok() {
            return Ok(());
        }
        Err(SetupError::TimedOut {
            what: format!("broker {leader} to take over as the leader of {partition}"),
            waited: TIMEOUT,
        })
    }

    /// The partition's current leader, ISR and epochs; `None` if it is not assigned.
    pub fn partition(&self, partition: PartitionId) -> Option<PartitionState> {
        self.state().partitions.get(&partition).cloned()
    }

    /// Serves managers in other processes, and returns the bound address. They connect with
    /// [`remote_controller`](crate::ReplicationManagerBuilder::remote_controller).
    ///
    /// # Errors
    /// Binding fails, or the controller is listening already.
    pub async fn listen(&self, listener: impl Bind) -> Result<SocketAddr, SetupError> {
        let endpoint = network::bind(&listener, network::parse_name(NAME)?).await?;
        let set = self.0.network.set(Arc::clone(&endpoint), true);
        set.map_err(|_| SetupError::invalid("the controller is listening already"))?;
        endpoint.serve(Arc::new(Handler(Arc::downgrade(&self.0))));
        Ok(endpoint.local_addr())
    }

    /// Closes the endpoint and releases the directory. Later changes fail.
    pub async fn shutdown(&self) {
        let this = self.clone();
        // Unlock the file explicitly. Closing it is not enough, because a child process that is
        // being started shares the descriptor.
        let release = move || this.writer().lock.take().map(|lock| lock.unlock());
        let _released = tokio::task::spawn_blocking(release).await;
        self.0.network.shutdown().await;
    }

    fn state(&self) -> Arc<State> {
        Arc::clone(&self.0.state.borrow())
    }

    fn writer(&self) -> MutexGuard<'_, Writer> {
        self.0.writer.lock().unpoisoned()
    }

    /// Runs `step` on a copy of the state, saves the copy if it changed, and then publishes it.
    /// Dropping the future does not interrupt this sequence.
    async fn change<T: Send + 'static>(
        &self,
        step: impl FnOnce(&mut State, &mut Writer) -> Result<T, SetupError> + Send + 'static,
    ) -> Result<T, SetupError> {
        let stopped = || SetupError::invalid("the controller has shut down");
        let this = self.clone();
        let work = move || {
            let mut writer = this.writer();
            if writer.lock.is_none() {
                return Err(stopped());
            }
            let before = this.state();
            let mut state = State::clone(&before);
            let result = step(&mut state, &mut writer)?;
            if state != *before {
                state.version += 1;
                let dir = &this.0.dir;
                checksummed::encode(&state)
                    .and_then(|bytes| OsVfs.write_file_atomically(&dir.join(STATE_FILE), &bytes))
                    .map_err(|source| storage_error(dir, source))?;
                this.0.state.send_replace(Arc::new(state));
            }
            Ok(result)
        };
        let joined = tokio::task::spawn_blocking(work).await;
        joined.map_err(|_| stopped())?
    }

    /// Handles a request of the node `name`.
    async fn respond(&self, name: NodeName, request: Request) -> Result<Response, SetupError> {
        let (id, boot_id) = (request.broker, request.boot_id);
        match request.action {
            Action::Register { address, intact } => {
                let broker = Broker {
                    name,
                    address,
                    boot_id,
                    node_epoch: NodeEpoch::default(),
                };
                self.change(move |state, writer| {
                    writer.log_ends.retain(|(broker, _), _| *broker != id);
                    state.register(id, broker, &intact)
                })
                .await?;
                Ok(self.state_for(id))
            }
            Action::Alter(proposals) => {
                let alter = move |state: &mut State, _: &mut Writer| {
                    check_sender(state, id, &name, boot_id)?;
                    let decide = |proposal: &AlterPartitionProposal| AlterPartitionOutcome {
                        partition: proposal.partition,
                        result: state.alter(id, proposal),
                    };
                    Ok(Response::Altered(proposals.iter().map(decide).collect()))
                };
                self.change(alter).await
            }
            Action::Poll {
                applied,
                leaderless,
            } => {
                let sender = name.clone();
                self.change(move |state, writer| {
                    check_sender(state, id, &sender, boot_id)?;
                    for log in leaderless {
                        if state.partitions.contains_key(&log.partition) {
                            writer.log_ends.insert((id, log.partition), log);
                            state.recover(log.partition, &writer.log_ends)?;
                        }
                    }
                    Ok(())
                })
                .await?;
                self.0.applied.send_modify(|all| {
                    all.insert(id, applied);
                });
                let mut states = self.0.state.subscribe();
                let changed = states.wait_for(|state| state.version > applied);
                if tokio::time::timeout(POLL_WAIT, changed).await.is_err() {
                    return Ok(Response::Unchanged);
                }
                Ok(self.state_for(id))
            }
        }
    }

    fn state_for(&self, broker: BrokerId) -> Response {
        let mut state = State::clone(&self.state());
        state.partitions.retain(|_, p| p.is_replica(broker));
        Response::State(state)
    }
}

fn check_sender(state: &State, id: BrokerId, name: &NodeName, boot: u64) -> Result<(), SetupError> {
    let registered = state.brokers.get(&id);
    if registered.is_some_and(|broker| broker.boot_id == boot && broker.name == *name) {
        return Ok(());
    }
    Err(SetupError::invalid(format!(
        "this process is not registered as broker {id}: another process has taken the id, or the \
         controller has lost its state"
    )))
}

fn load(dir: &Path) -> io::Result<(File, State)> {
    std::fs::create_dir_all(dir)?;
    if let Some(parent) = dir.parent().filter(|p| !p.as_os_str().is_empty()) {
        OsVfs.sync_dir(parent)?;
    }
    let lock = File::create(dir.join(LOCK_FILE))?;
    lock.try_lock().map_err(|error| match error {
        std::fs::TryLockError::WouldBlock => io::Error::other("another controller is using it"),
        std::fs::TryLockError::Error(error) => error,
    })?;
    // A crash may have interrupted the last save between its rename and its sync.
    OsVfs.sync_dir(dir)?;
    match std::fs::read(dir.join(STATE_FILE)) {
        Ok(bytes) => Ok((lock, checksummed::decode(&bytes)?)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok((lock, State::default())),
        Err(error) => Err(error),
    }
}

fn storage_error(dir: &Path, source: io::Error) -> SetupError {
    let path = dir.to_owned();
    SetupError::ControllerStorage { path, source }
}

/// Serves the controller's endpoint. A strong reference would form a cycle.
struct Handler(Weak<Shared>);

impl RpcHandler for Handler {
    fn handle(&self, peer: &PeerIdentity, request: RpcRequest) -> Reply {
        if request.kind != RpcKind::REPLICA_CONTROL {
            return Reply::Now(Err(RpcError::UnknownKind { kind: request.kind }));
        }
        let (shared, name) = (self.0.upgrade(), peer.name.clone());
        Reply::Later(Box::pin(async move {
            let controller = StaticController(shared.ok_or(RpcError::Shutdown)?);
            let request = network::decode(&request.body)?;
            let response = controller.respond(name, request).await;
            network::encode(&response.map_err(|error| RpcError::Refused(error.to_string()))?)
        }))
    }
}
