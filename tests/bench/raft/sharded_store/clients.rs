//! Outside clients that race for a few keys, and the check of their history.
//!
//! Each write has a unique value and returns the old one. So a write that is lost, or applied twice, shows.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rivven_core_types::{Rng, Unpoisoned as _};
use rivven_harness::check::{History, Model, Operation, check_linearizable_by_key};
use rivven_harness::{Doing as _, Failure, wait};
use rivven_raft_store::{
    Bytes, DiskState, DiskTable, OnDisk, ProposeError, RaftGroupId, RaftStoreError, RemoteClient,
};
use rivven_transport::Listener;
use tokio::task::JoinSet;

use super::{LIMIT, SECRET, SHARDS, ensure};

const CLIENTS_PER_SHARD: u32 = 3;
const MAX_PAUSE_MS: u64 = 200;
const MAX_STEPS: u64 = 10_000_000;
const KEY: Bytes = Bytes::from_static(b"hot");
/// This shard also has values that never change, so that no write undoes damage to them.
pub(super) const COLD_SHARD: u32 = 1;
/// The beginning of their keys.
pub(super) const COLD_MARK: &[u8] = b"a cold key";
/// Together they exceed the 8 MiB after which a state's file is synced.
const COLD_VALUES: u8 = 100;
const COLD_BYTES: usize = 120_000;

/// The example's state, and the model of one of its keys.
struct Store;

impl DiskState for Store {
    type Command = (Bytes, Bytes);
    type Output = Option<Bytes>;

    fn apply(map: &mut DiskTable<'_>, put: Self::Command) -> Result<Self::Output, RaftStoreError> {
        map.insert(put.0, put.1)
    }
}

impl Model for Store {
    type State = Option<Bytes>;
    /// The new value, or `None` for a read.
    type Op = Option<Bytes>;
    type Response = Option<Bytes>;

    fn initial(&self) -> Self::State {
        None
    }

    fn step(
        &self,
        state: &Self::State,
        op: &Self::Op,
        response: Option<&Self::Response>,
    ) -> Option<Self::State> {
        let after = op.as_ref().or(state.as_ref()).cloned();
        response.is_none_or(|old| old == state).then_some(after)
    }
}

#[derive(Default)]
struct Recorder {
    clock: AtomicU64,
    histories: Mutex<BTreeMap<u32, History<Store>>>,
    has_ended: AtomicBool,
}

impl Recorder {
    async fn call(
        &self,
        client: &RemoteClient<()>,
        shard: u32,
        is_write: bool,
    ) -> Result<(), ProposeError> {
        let group = client.group::<OnDisk<Store>>(RaftGroupId::new(shard));
        let now = || self.clock.fetch_add(1, Ordering::SeqCst);
        let called = now();
        let op = is_write.then(|| Bytes::from(called.to_string()));
        let outcome = match &op {
            Some(value) => group.propose((KEY, value.clone())).await,
            None => group.get(KEY).await,
        };
        let returned = match &outcome {
            Ok(old) => Some((old.clone(), now())),
            Err(ProposeError::Unknown { .. }) if is_write => None,
            // Any other error promises that nothing was applied. If the value appears, the check fails.
            Err(_) => return outcome.map(drop),
        };
        let mut histories = self.histories.lock().unpoisoned();
        histories.entry(shard).or_default().push(Operation {
            op,
            called,
            returned,
        });
        outcome.map(drop)
    }
}

pub(super) struct Clients {
    own: RemoteClient<()>,
    recorder: Arc<Recorder>,
    tasks: JoinSet<()>,
}

async fn connect(name: &str, founders: &str) -> Result<RemoteClient<()>, Failure> {
    let listener = Listener::with_secret("127.0.0.1:0", SECRET).doing(|| name.into())?;
    RemoteClient::connect(name, founders, listener)
        .await
        .doing(|| name.into())
}

fn cold_values() -> impl Iterator<Item = (Bytes, Bytes)> {
    (0..COLD_VALUES).map(|n| {
        (
            [COLD_MARK, &[n]].concat().into(),
            vec![n; COLD_BYTES].into(),
        )
    })
}

impl Clients {
    pub(super) async fn start(founders: &str) -> Result<Self, Failure> {
        let mut this = Self {
            own: connect("test", founders).await?,
            recorder: Arc::default(),
            tasks: JoinSet::new(),
        };
        for put in cold_values() {
            this.cold()
                .propose(put)
                .await
                .doing(|| "writing a cold value".into())?;
        }
        for number in 0..CLIENTS_PER_SHARD {
            let client = connect(&format!("client-{number}"), founders).await?;
            for shard in 1..=SHARDS {
                let client = client.clone();
                let recorder = Arc::clone(&this.recorder);
                let mut rng = Rng::new((number * SHARDS + shard).into());
                this.tasks.spawn(async move {
                    while !recorder.has_ended.load(Ordering::Relaxed) {
                        // Calls may fail during a fault.
                        drop(recorder.call(&client, shard, rng.below(3) > 0).await);
                        wait::pause(Duration::from_millis(rng.below(MAX_PAUSE_MS))).await;
                    }
                });
            }
        }
        Ok(this)
    }

    fn cold(&self) -> RemoteClient<OnDisk<Store>> {
        self.own.group(RaftGroupId::new(COLD_SHARD))
    }

    pub(super) async fn write_to_each_shard(&self) -> Result<(), Failure> {
        for shard in 1..=SHARDS {
            let write = async || {
                self.recorder
                    .call(&self.own, shard, true)
                    .await
                    .doing(|| format!("shard {shard}"))
            };
            wait::until("a write", LIMIT, write).await?;
        }
        Ok(())
    }

    pub(super) async fn check_cold_values(&self) -> Result<(), Failure> {
        for (key, value) in cold_values() {
            let read = async || self.cold().get(&key).await.doing(|| format!("{key:?}"));
            let found = wait::until("a read", LIMIT, read).await?;
            ensure(found == Some(value), format!("{key:?} is absent or wrong"))?;
        }
        Ok(())
    }

    /// Stops the clients, and checks all that they have seen.
    pub(super) async fn check(self) -> Result<(), Failure> {
        self.recorder.has_ended.store(true, Ordering::Relaxed);
        self.tasks.join_all().await;
        let histories = self.recorder.histories.lock().unpoisoned();
        let (outcome, shard) = check_linearizable_by_key(&Store, &histories, MAX_STEPS);
        if let Some(shard) = shard {
            return Err(Failure::new(format!(
                "shard {shard}: {outcome:?} in {:?}",
                histories[&shard]
            )));
        }
        let calls = || histories.values().flatten();
        let unknown = calls().filter(|it| it.returned.is_none()).count();
        eprintln!(
            "{} calls are linearizable, {unknown} of them with an unknown outcome",
            calls().count()
        );
        Ok(())
    }
}
