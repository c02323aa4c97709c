//! An application's own types on a standalone node: snapshots that cannot be read, changed types,
//! and a panic in `apply`.

use std::io;
use std::sync::{Arc, Mutex};

use rivven_core_types::test_util::MemVfs;
use rivven_core_types::{LogIndex, Term, Vfs as _};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::support::{self, DEADLINE};
use crate::runtime::guard;
use crate::{
    ApplyStop, Bytes, CommittedEntry, Encoded, FrozenState, KvCommand, ProposeError, RaftHandle,
    RaftNode, RaftNodeConfig, RaftNodeOptions, RaftState, RaftStatus, RaftStoreError,
    ReplicatedState, RestoreError, StateMachine, TypedNode,
};

fn standalone() -> RaftNodeConfig {
    RaftNodeConfig {
        standalone: true,
        ..support::config("a")
    }
}

async fn start<S: ReplicatedState + Default>(vfs: &MemVfs) -> Result<TypedNode<S>, RaftStoreError> {
    let mut options = support::options(vfs, 1);
    options.limits.logs_kept_behind_snapshot = 0;
    options.limits.purge_batch_entries = 1;
    let builder = RaftNode::builder(standalone()).options(options);
    builder.state(S::default()).start().await
}

async fn refusal<S: ReplicatedState + Default>(vfs: &MemVfs) -> String {
    start::<S>(vfs).await.unwrap_err().to_string()
}

/// Takes a snapshot of all that is applied.
pub(super) async fn snapshot(handle: &RaftHandle) {
    let applied = Some(handle.read_barrier(DEADLINE).await.unwrap());
    handle.trigger_snapshot().await.unwrap();
    let covered = |status: &RaftStatus| status.snapshot >= applied;
    let waited = handle.wait_status(DEADLINE, "a snapshot", covered);
    waited.await.unwrap();
}

/// A list whose elements may not survive a snapshot.
#[derive(Clone, Default, Serialize, Deserialize)]
struct List<T>(Vec<T>);

impl<T> ReplicatedState for List<T>
where
    T: Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static,
{
    type Command = ();
    type Output = usize;

    fn apply(&mut self, (): ()) -> usize {
        self.0.push(T::default());
        self.0.len()
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Skipping {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    note: Option<String>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Holder {
    value: Untagged,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Number(u64),
    #[default]
    Nothing,
}

async fn keeps_its_log<S>(cause: &str)
where
    S: ReplicatedState<Command = (), Output = usize> + Default,
{
    let vfs = MemVfs::new();
    let mut node = start::<S>(&vfs).await.unwrap();
    assert_eq!(node.propose(()).await, Ok(1));
    let handle = node.raft().handle();
    handle.trigger_snapshot().await.unwrap();
    // The clock is paused, so this times out as soon as the node is idle.
    let written = handle.wait_status(DEADLINE / 30, "a snapshot", |s| s.snapshot.is_some());
    written.await.unwrap_err();
    let failure = handle.snapshot_failure().unwrap();
    assert!(failure.contains(cause), "{failure}");
    let files = vfs.read_dir("/data/raft/snapshots".as_ref()).unwrap();
    assert!(files.is_empty(), "{files:?}");
    assert_eq!(node.propose(()).await, Ok(2));
    node.shutdown().await;
    assert_eq!(start::<S>(&vfs).await.unwrap().propose(()).await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_cannot_be_read_back_is_dropped_and_its_cause_is_named() {
    keeps_its_log::<List<Skipping>>("Skipping::note is omitted").await;
    keeps_its_log::<List<Holder>>("[].value needs a self-describing format").await;
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Sum(u64);

#[derive(Serialize, Deserialize)]
enum Change {
    Add(u64),
    Subtract(u64),
}

impl ReplicatedState for Sum {
    type Command = Change;
    type Output = u64;

    fn apply(&mut self, change: Change) -> u64 {
        self.0 = match change {
            Change::Add(n) => self.0 + n,
            Change::Subtract(n) => self.0.checked_sub(n).expect("below zero"),
        };
        self.0
    }
}

/// A later build of [`Sum`], with a further field and a variant in the middle.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Later<const STATE: u32, const COMMAND: u32> {
    value: u64,
    index: u64,
}

#[derive(Serialize, Deserialize)]
enum LaterChange {
    Add(u64),
    Multiply(u64),
    Subtract(u64),
}

impl<const STATE: u32, const COMMAND: u32> ReplicatedState for Later<STATE, COMMAND> {
    type Command = LaterChange;
    type Output = u64;
    const STATE_VERSION: u32 = STATE;
    const COMMAND_VERSION: u32 = COMMAND;

    fn before_apply(&mut self, index: LogIndex, _: Term) {
        self.index = index.get();
    }

    fn apply(&mut self, change: LaterChange) -> u64 {
        self.value = match change {
            LaterChange::Add(n) => self.value + n,
            LaterChange::Multiply(n) => self.value * n,
            LaterChange::Subtract(n) => self.value.saturating_sub(n),
        };
        self.value
    }

    fn migrate_state(old: Encoded<'_>) -> Result<Self, String> {
        let Sum(value) = old.decode()?;
        Ok(Self { value, index: 0 })
    }

    fn migrate_command(old: Encoded<'_>) -> Result<LaterChange, String> {
        Ok(match old.decode()? {
            Change::Add(n) => LaterChange::Add(n),
            Change::Subtract(n) => LaterChange::Subtract(n),
        })
    }
}

#[tokio::test(start_paused = true)]
async fn changed_types_are_migrated_with_a_new_version_and_refused_without() {
    let vfs = MemVfs::new();
    let mut node = start::<Sum>(&vfs).await.unwrap();
    node.propose(Change::Add(100)).await.unwrap();
    snapshot(&node.raft().handle()).await;
    assert_eq!(node.propose(Change::Subtract(30)).await, Ok(70));
    node.shutdown().await;

    let error = refusal::<Later<1, 1>>(&vfs).await;
    assert!(error.contains("raise `STATE_VERSION` above 1"), "{error}");
    let error = refusal::<Later<2, 1>>(&vfs).await;
    assert!(
        error.contains("Subtract in LaterChange has moved"),
        "{error}"
    );

    let mut node = start::<Later<2, 2>>(&vfs).await.unwrap();
    assert_eq!(node.propose(LaterChange::Multiply(2)).await, Ok(140));
    let applied = node.raft().client().read_barrier().await.unwrap();
    assert_eq!(node.read_local(|state| state.index), applied.get());
    node.shutdown().await;
    let error = refusal::<Sum>(&vfs).await;
    assert!(
        error.contains("COMMAND_VERSION 2, and this build has 1"),
        "{error}"
    );

    let mut node = start::<Later<2, 2>>(&vfs).await.unwrap();
    snapshot(&node.raft().handle()).await;
    node.shutdown().await;
    let error = refusal::<Sum>(&vfs).await;
    assert!(
        error.contains("STATE_VERSION 2, and this build has 1"),
        "{error}"
    );
    let node = start::<Later<2, 2>>(&vfs).await.unwrap();
    assert_eq!(node.read(|state| state.value).await, Ok(140));
}

#[tokio::test(start_paused = true)]
async fn a_standalone_node_switches_its_state_version_when_it_starts() {
    let vfs = MemVfs::new();
    let mut node = start::<Sum>(&vfs).await.unwrap();
    node.propose(Change::Add(100)).await.unwrap();
    node.shutdown().await;
    let mut node = start::<Later<2, 2>>(&vfs).await.unwrap();
    node.shutdown().await;
    let error = refusal::<Sum>(&vfs).await;
    let expected = "switches the group to STATE_VERSION 2, and this build has 1";
    assert!(error.contains(expected), "{error}");
    let node = start::<Later<2, 2>>(&vfs).await.unwrap();
    let added = node.raft().propose(vec![1, 0, 1].into()).await.unwrap();
    assert_eq!(added.result, [1, 101][..]);
}

#[tokio::test(start_paused = true)]
async fn a_state_watch_is_a_stream_that_begins_at_its_creation() {
    use std::panic::{RefUnwindSafe, UnwindSafe};

    use futures_util::{FutureExt as _, StreamExt as _};
    const fn has_auto_traits(_: &(impl Send + Sync + Unpin + UnwindSafe + RefUnwindSafe)) {}

    let mut node = start::<Sum>(&MemVfs::new()).await.unwrap();
    let mut watch = node.watch();
    has_auto_traits(&watch);
    node.propose(Change::Add(1)).await.unwrap();
    assert_eq!(watch.next().now_or_never(), Some(Some(())));
    // A cancelled wait loses no change, and a read marks one as seen.
    assert_eq!(watch.next().now_or_never(), None);
    node.propose(Change::Add(1)).await.unwrap();
    assert_eq!(watch.next().now_or_never(), Some(Some(())));
    assert_eq!(watch.next().now_or_never(), None);
    node.propose(Change::Add(1)).await.unwrap();
    assert_eq!(watch.read(|sum| sum.0), 3);
    assert_eq!(watch.next().now_or_never(), None);
    node.propose(Change::Add(1)).await.unwrap();
    node.shutdown().await;
    assert_eq!(watch.count().await, 1);
}

#[tokio::test(start_paused = true)]
async fn an_unversioned_state_has_the_released_encoding_and_needs_no_schema_file() {
    let vfs = MemVfs::new();
    let mut node = start::<Sum>(&vfs).await.unwrap();
    let added = node.raft().propose(vec![1, 0, 77].into()).await.unwrap();
    assert_eq!(added.result, [1, 77][..]);
    snapshot(&node.raft().handle()).await;
    node.shutdown().await;
    let files = vfs.read_dir("/data/raft/snapshots".as_ref()).unwrap();
    let file = vfs.read_file(&files[0], 4096).unwrap();
    let frame = [0, 2, 0, 0, 0, 2, 0, 0, 0, 1, 77];
    assert!(file.windows(frame.len()).any(|bytes| bytes == frame));

    // The first build to record its types must be one that can read the directory.
    vfs.remove_file("/data/raft/schema-0".as_ref()).unwrap();
    let error = refusal::<Later<1, 1>>(&vfs).await;
    assert!(error.contains("changed without a new version"), "{error}");
    let node = start::<Sum>(&vfs).await.unwrap();
    assert_eq!(node.read(|state| state.0).await, Ok(77));
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_apply_fails_the_node_until_a_corrected_build_starts() {
    let vfs = MemVfs::new();
    let mut node = start::<Sum>(&vfs).await.unwrap();
    let (handle, mut watch) = (node.raft().handle(), node.watch());
    node.propose(Change::Subtract(1)).await.unwrap_err();
    let failed = |status: &RaftStatus| status.state == RaftState::Failed;
    let status = handle.wait_status(DEADLINE, "the failure", failed).await;
    let failure = status.unwrap().failure.unwrap();
    assert!(failure.contains("panicked: below zero"), "{failure}");
    assert_eq!(handle.status().state, RaftState::Failed);
    assert!(watch.changed().await.is_err());
    let refused = node.read(|state| state.0).await;
    assert!(matches!(refused, Err(ProposeError::Unavailable { .. })));
    node.shutdown().await;
    let error = refusal::<Sum>(&vfs).await;
    assert!(error.contains("below zero"), "{error}");
    let node = start::<Later<2, 2>>(&vfs).await.unwrap();
    assert_eq!(node.propose(LaterChange::Add(1)).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn the_threshold_alone_triggers_a_snapshot_unless_the_state_is_large() {
    let config = RaftNodeConfig {
        snapshot_threshold: 10,
        ..standalone()
    };
    let options = RaftNodeOptions {
        limits: crate::RaftLimits::default(),
        ..support::options(&MemVfs::new(), 1)
    };
    let builder = RaftNode::builder(config).options(options);
    let node = builder.start().await.unwrap();
    let handle = node.handle();
    // Incompressible, for builds with the feature `compression`.
    let mut rng = rivven_core_types::Rng::new(1);
    let mut outcomes = Vec::new();
    for bytes in [8, 8, 140_000, 8, 160_000] {
        let before = handle.status().snapshot;
        let put = |key| {
            let noise = (0..bytes / 8).flat_map(|_| rng.next_u64().to_le_bytes());
            let put = KvCommand::put(vec![key], noise.collect::<Vec<_>>());
            put.encode().unwrap()
        };
        node.propose_batch((0..10).map(put).collect())
            .await
            .unwrap();
        let taken = handle.wait_status(DEADLINE / 30, "a snapshot", |s| s.snapshot > before);
        outcomes.push(taken.await.is_ok());
    }
    assert_eq!(outcomes, [true, true, true, false, true]);
}

#[tokio::test(start_paused = true)]
async fn shutdown_leaves_no_task_even_in_the_middle_of_a_snapshot() {
    let tasks = || {
        tokio::runtime::Handle::current()
            .metrics()
            .num_alive_tasks()
    };
    let vfs = MemVfs::new();
    for expected in 1..=3 {
        let mut node = start::<Sum>(&vfs).await.unwrap();
        assert_eq!(node.propose(Change::Add(1)).await, Ok(expected));
        node.raft().handle().trigger_snapshot().await.unwrap();
        // A cancelled call must not make the next one return early.
        assert!(futures_util::FutureExt::now_or_never(node.shutdown()).is_none());
        node.shutdown().await;
        assert_eq!(tasks(), 0);
    }
}

/// A state without content, whose `restore` reports each call and then waits for a permit.
#[derive(Clone)]
struct Slow {
    entered: tokio::sync::mpsc::UnboundedSender<()>,
    permits: Arc<Mutex<std::sync::mpsc::Receiver<()>>>,
}

impl StateMachine for Slow {
    fn apply(&mut self, batch: &[CommittedEntry]) -> Result<Vec<Bytes>, ApplyStop> {
        Ok(vec![Bytes::new(); batch.len()])
    }

    fn freeze(&self) -> Arc<dyn FrozenState> {
        Arc::new(self.clone())
    }

    fn restore(&self, _: &mut dyn io::Read) -> Result<Box<dyn StateMachine>, RestoreError> {
        self.entered.send(()).unwrap();
        guard(&self.permits).recv().expect("no permit");
        Ok(Box::new(self.clone()))
    }

    fn hash(&self) -> u64 {
        0
    }
}

impl FrozenState for Slow {
    fn write_to(&self, _: &mut dyn io::Write) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn commands_are_applied_while_a_snapshot_is_verified() {
    let (entered, mut restoring) = tokio::sync::mpsc::unbounded_channel();
    let (permit, permits) = std::sync::mpsc::channel();
    let permits = Arc::new(Mutex::new(permits));
    let options = RaftNodeOptions {
        io: Arc::new(crate::ThreadExecutor),
        ..support::options(&MemVfs::new(), 1)
    };
    // The start restores the initial state.
    permit.send(()).unwrap();
    let builder = RaftNode::builder(standalone()).options(options);
    let builder = builder.state_machine(Slow { entered, permits });
    let mut node = builder.start().await.unwrap();
    restoring.recv().await.unwrap();
    node.propose(Bytes::new()).await.unwrap();
    let handle = node.handle();
    handle.trigger_snapshot().await.unwrap();
    restoring.recv().await.unwrap();
    node.propose(Bytes::new()).await.unwrap();
    assert_eq!(handle.status().snapshot, None);
    permit.send(()).unwrap();
    let written = handle.wait_status(DEADLINE, "a snapshot", |s| s.snapshot.is_some());
    written.await.unwrap();
    node.shutdown().await;
}
