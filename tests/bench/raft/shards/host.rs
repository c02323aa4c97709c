//! A `GroupHost` process that runs its own writers. It answers each line of its input with a number.
//! `tests/bench/dragonboat` takes the first three commands too.
//!
//! | Command | Effect | Answer |
//! |:--|:--|:--|
//! | `create GROUPS` | Creates the groups on all hosts | Their number |
//! | `leaders` | Notes the groups that this host leads | Their number |
//! | `write WRITERS MILLIS KEYS BYTES` | Writes random keys to random ones of those | Writes per second |
//! | `fill WRITERS EACH BYTES` | Each writer writes distinct keys to one of those | Writes per second |
//! | `syncs`, `bytes` | None | The syncs so far, the size of all states |

use std::collections::HashMap;
use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use rivven_core_types::Rng;
use rivven_raft_store::{
    Bytes, DiskState, DiskTable, GroupHost, InitialMember, OnDisk, ProposeError, RaftGroupId,
    RaftNode, RaftNodeConfig, RaftNodeOptions, RaftStoreError, RemoteClient, ReplicatedState,
};
use rivven_transport::Listener;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::counting_vfs::Counting;

const DEADLINE: Duration = Duration::from_secs(120);

type Outcome<T> = Result<T, Box<dyn Error>>;
type Put = (u64, Bytes);

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Map(HashMap<u64, Bytes>);

impl ReplicatedState for Map {
    type Command = Put;
    type Output = ();

    fn apply(&mut self, (key, value): Put) {
        self.0.insert(key, value);
    }
}

struct Table;

impl DiskState for Table {
    type Command = Put;
    type Output = ();

    fn apply(table: &mut DiskTable<'_>, (key, value): Put) -> Result<(), RaftStoreError> {
        table.insert(key.to_be_bytes(), value).map(drop)
    }
}

/// Either kind of state.
trait State: Sized + Send + Sync + 'static {
    fn put(
        client: &RemoteClient<Self>,
        put: Put,
    ) -> impl Future<Output = Result<(), ProposeError>> + Send;
}

impl State for Map {
    async fn put(client: &RemoteClient<Self>, put: Put) -> Result<(), ProposeError> {
        client.propose(put).await
    }
}

impl State for OnDisk<Table> {
    async fn put(client: &RemoteClient<Self>, put: Put) -> Result<(), ProposeError> {
        client.propose(put).await
    }
}

/// Runs `--host STATE NAME DIR FOUNDERS` until standard input closes.
pub(crate) fn run(arguments: &[String]) -> Outcome<()> {
    let [state, name, dir, founders] = arguments else {
        return Err("--host STATE NAME DIR FOUNDERS".into());
    };
    let config = RaftNodeConfig {
        node_id: name.clone(),
        data_dir: dir.into(),
        initial_members: InitialMember::parse_list(founders)?,
        ..RaftNodeConfig::default().wan()
    };
    let own = config
        .initial_members
        .iter()
        .find(|it| it.name.as_str() == name);
    let address = own.ok_or("not a founder")?.address.clone();
    let listener = Listener::with_secret(address, "a secret for measurements on loopback")?;
    let options = RaftNodeOptions {
        vfs: Arc::new(Counting),
        ..RaftNodeOptions::default()
    };
    let builder = RaftNode::builder(config.clone())
        .options(options)
        .listen(listener);
    let runtime = Runtime::new()?;
    if state == "disk" {
        let host = runtime.block_on(builder.start_host_on_disk::<Table>())?;
        serve(&runtime, &host.with_deadline(DEADLINE), &config)
    } else {
        let host = runtime.block_on(builder.state(Map::default()).start_host())?;
        serve(&runtime, &host.with_deadline(DEADLINE), &config)
    }
}

fn serve<S: State>(runtime: &Runtime, host: &GroupHost<S>, config: &RaftNodeConfig) -> Outcome<()> {
    let names = Vec::from_iter(config.initial_members.iter().map(|it| &it.name));
    let mut led: Arc<[RemoteClient<S>]> = Arc::new([]);
    let mut answer = async |command: &str, numbers: &[u32]| -> Outcome<String> {
        Ok(match (command, numbers) {
            ("create", &[groups]) => {
                host.directory().ready(DEADLINE).await?;
                try_join_all((1..=groups).map(|id| host.create(RaftGroupId::new(id), &names)))
                    .await?;
                groups.to_string()
            }
            ("leaders", []) => {
                let mut groups = host.groups().await?;
                groups.retain(|it| {
                    it.leader
                        .as_ref()
                        .is_some_and(|name| name.as_str() == config.node_id)
                });
                led = groups
                    .iter()
                    .map(|it| host.client(it.id).with_deadline(DEADLINE))
                    .collect();
                led.len().to_string()
            }
            ("write", &[writers, millis, keys, bytes]) => {
                let time = Duration::from_millis(millis.into());
                write(&led, writers, time, keys, value(bytes))
                    .await?
                    .to_string()
            }
            ("fill", &[writers, each, bytes]) => {
                fill(&led, writers, each, value(bytes)).await?.to_string()
            }
            ("syncs", []) => Counting::syncs().to_string(),
            ("bytes", []) => host
                .groups()
                .await?
                .iter()
                .map(|it| it.bytes)
                .sum::<u64>()
                .to_string(),
            _ => return Err(format!("unknown command {command}").into()),
        })
    };
    println!("started");
    for line in std::io::stdin().lines() {
        let line = line?;
        let mut words = line.split(' ');
        let command = words.next().unwrap_or_default();
        let numbers = words.map(str::parse).collect::<Result<Vec<_>, _>>()?;
        println!("{}", runtime.block_on(answer(command, &numbers))?);
    }
    Ok(())
}

fn value(bytes: u32) -> Bytes {
    let mut rng = Rng::new(1);
    (0..bytes)
        .map(|_| rng.next_u64().to_le_bytes()[0])
        .collect()
}

/// Only the writes that are acknowledged within `time` count.
async fn write<S: State>(
    groups: &Arc<[RemoteClient<S>]>,
    writers: u32,
    time: Duration,
    keys: u32,
    value: Bytes,
) -> Outcome<f64> {
    let began = Instant::now();
    let mut tasks = JoinSet::new();
    for writer in 0..writers {
        let groups = Arc::clone(groups);
        let value = value.clone();
        tasks.spawn(async move {
            let mut rng = Rng::new(writer.into());
            let mut done = 0_u32;
            while began.elapsed() < time {
                let at = usize::try_from(rng.below(groups.len() as u64)).unwrap_or(0);
                S::put(&groups[at], (rng.below(keys.into()), value.clone())).await?;
                done += u32::from(began.elapsed() < time);
            }
            Ok(done)
        });
    }
    Ok(total(tasks).await? / time.as_secs_f64())
}

async fn fill<S: State>(
    groups: &[RemoteClient<S>],
    writers: u32,
    each: u32,
    value: Bytes,
) -> Outcome<f64> {
    let began = Instant::now();
    let mut tasks = JoinSet::new();
    for (writer, group) in (0..writers).zip(groups.iter().cycle()) {
        let group = group.clone();
        let value = value.clone();
        tasks.spawn(async move {
            for key in writer * each..(writer + 1) * each {
                S::put(&group, (key.into(), value.clone())).await?;
            }
            Ok(each)
        });
    }
    Ok(total(tasks).await? / began.elapsed().as_secs_f64())
}

async fn total(writers: JoinSet<Result<u32, ProposeError>>) -> Result<f64, ProposeError> {
    let counts = writers.join_all().await;
    counts.into_iter().map(|count| count.map(f64::from)).sum()
}
