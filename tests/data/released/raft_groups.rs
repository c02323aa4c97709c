//! Writes the data directories of three members of four Raft groups of `rivven-raft-store`, and
//! `contents.json`, which lists their keys. Group 0 is the built-in map with client sessions. The
//! others have a state on disk.
//!
//! Usage: `raft_groups DIRECTORY`. It is built against a release, as README.md says.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use rivven_cluster::raft::{
    DiskNode, DiskState, DiskTable, InitialMember, KvCommand, KvStateMachine, RaftGroupId,
    RaftNode, RaftNodeConfig, RaftNodeOptions, RaftStoreError, RemoteClient,
};
use rivven_cluster::transport::Listener;
use serde_json::json;

type Error = Box<dyn std::error::Error>;
type Pairs = BTreeMap<String, String>;

/// Raft membership stores these addresses, so the test uses them too.
const MEMBERS: &str = "a=127.0.0.1:10235,b=127.0.0.1:10236,c=127.0.0.1:10237";
const SECRET: &str = "a secret for tests on loopback";
const DISK_GROUPS: usize = 3;
const COMMANDS_PER_ROUND: usize = 60;
/// Fewer than a round has commands, so that each round changes some keys twice.
const KEYS_PER_ROUND: usize = 50;
const LIMIT: Duration = Duration::from_secs(60);

/// A command appends its text to a key's value, so one that is applied twice shows. Without a text
/// it removes the key. The test has the same type.
struct Texts;

impl DiskState for Texts {
    type Command = (String, Option<String>);
    type Output = ();

    fn apply(table: &mut DiskTable<'_>, (key, text): Self::Command) -> Result<(), RaftStoreError> {
        let old = table.remove(&key)?.unwrap_or_default();
        if let Some(text) = text {
            table.insert(key, [&old[..], text.as_bytes()].concat())?;
        }
        Ok(())
    }
}

/// One member of every group.
struct Host {
    map: RaftNode,
    disks: Vec<DiskNode<Texts>>,
}

impl Host {
    async fn start(root: &Path, member: InitialMember) -> Result<Self, Error> {
        let config = RaftNodeConfig {
            node_id: member.name.to_string(),
            data_dir: root.join(member.name.as_str()),
            initial_members: InitialMember::parse_list(MEMBERS)?,
            ..RaftNodeConfig::default().wan()
        };
        let mut options = RaftNodeOptions::default();
        options.limits.logs_kept_behind_snapshot = 0;
        options.limits.purge_batch_entries = 1;
        let listener = Listener::with_secret(member.address, SECRET)?;
        let builder = RaftNode::builder(config.clone()).options(options);
        let map = builder.listen(listener).start().await?;
        let mut disks = Vec::new();
        for group in 1..=DISK_GROUPS {
            let group = RaftGroupId::new(group.try_into()?);
            let builder = RaftNode::builder(config.clone()).beside(&map, group);
            disks.push(builder.start_on_disk().await?);
        }
        Ok(Self { map, disks })
    }

    fn groups(&self) -> impl Iterator<Item = &RaftNode> {
        std::iter::once(&self.map).chain(self.disks.iter().map(DiskNode::raft))
    }

    /// Waits until this member has applied all that is committed.
    async fn catch_up(&self) -> Result<(), Error> {
        for group in self.groups() {
            group.ready(LIMIT).await?;
            group.client().with_deadline(LIMIT).read_barrier().await?;
        }
        Ok(())
    }

    async fn shutdown(&mut self) {
        for disk in &mut self.disks {
            disk.shutdown().await;
        }
        self.map.shutdown().await;
    }
}

async fn snapshot(group: &RaftNode) -> Result<(), Error> {
    let applied = Some(group.client().with_deadline(LIMIT).read_barrier().await?);
    let handle = group.handle();
    handle.trigger_snapshot().await?;
    let taken = handle.wait_status(LIMIT, "a snapshot", |status| status.snapshot >= applied);
    taken.await?;
    Ok(())
}

/// What the groups must hold.
#[derive(Default)]
struct Contents {
    map: Pairs,
    disks: [Pairs; DISK_GROUPS],
    /// Commands of client sessions, which must not be applied again.
    repeatable: Vec<Vec<u8>>,
}

impl Contents {
    /// Changes every group. The keys overlap those of the round before.
    async fn write(&mut self, host: &Host, round: usize) -> Result<(), Error> {
        host.catch_up().await?;
        let key = |n: usize| format!("key-{:03}", round * KEYS_PER_ROUND / 2 + n % KEYS_PER_ROUND);
        for (group, (node, pairs)) in host.disks.iter().zip(&mut self.disks).enumerate() {
            for n in 0..COMMANDS_PER_ROUND {
                let text = (n % 7 != group).then(|| format!("[{group} {round} {n}]"));
                match &text {
                    Some(text) => pairs.entry(key(n)).or_default().push_str(text),
                    None => drop(pairs.remove(&key(n))),
                }
                let client = node.client().with_deadline(LIMIT);
                client.propose((key(n), text)).await?;
            }
        }
        let listener = Listener::with_secret("127.0.0.1:0", SECRET)?;
        let client = RemoteClient::<KvStateMachine>::connect("writer", MEMBERS, listener).await?;
        let client = client.with_deadline(LIMIT);
        for n in 0..COMMANDS_PER_ROUND {
            let value = format!("[{round} {n}]");
            client
                .execute(KvCommand::put(key(n), value.clone()))
                .await?;
            self.map.insert(key(n), value);
        }
        client.shutdown().await;
        self.write_repeatable(&host.map, round.try_into()?).await
    }

    /// Sets a key in a session whose id is known, and then overwrites it. A `RemoteClient` draws its
    /// id at random, so this encodes the command as docs/internals/formats.md specifies.
    async fn write_repeatable(&mut self, map: &RaftNode, client: u8) -> Result<(), Error> {
        let key = format!("session-{client}");
        // The version, the client id, and zero for both sequence numbers and the log index.
        let header = [&[1][..], &[client; 16], &[0; 3]].concat();
        let length = u32::try_from(header.len())?.to_le_bytes();
        let put = KvCommand::put(key.clone(), "of the session").encode()?;
        let command = [&[2][..], &1_u32.to_le_bytes(), &length, &header, &put].concat();
        map.propose(command.clone().into()).await?;
        if map.kv_get(key.as_bytes()).await?.is_none() {
            return Err("the command of the session has set no key".into());
        }
        let overwrite = KvCommand::put(key.clone(), "overwritten").encode()?;
        map.propose(overwrite).await?;
        self.map.insert(key, "overwritten".to_owned());
        self.repeatable.push(command);
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let root = std::env::args_os()
        .nth(1)
        .ok_or("usage: raft_groups DIRECTORY")?;
    let root = Path::new(&root);
    let mut hosts = Vec::new();
    for member in InitialMember::parse_list(MEMBERS)? {
        hosts.push(Host::start(root, member).await?);
    }
    let mut contents = Contents::default();
    contents.write(&hosts[0], 0).await?;
    for host in &hosts {
        host.catch_up().await?;
        for group in host.groups() {
            snapshot(group).await?;
        }
    }
    contents.write(&hosts[0], 1).await?;

    // Member c misses the last rounds. In the last group, the others purge the entries that it lacks.
    hosts[2].catch_up().await?;
    hosts[2].shutdown().await;
    contents.write(&hosts[0], 2).await?;
    for host in &hosts[..2] {
        snapshot(host.disks[DISK_GROUPS - 1].raft()).await?;
    }
    contents.write(&hosts[0], 3).await?;
    hosts[1].catch_up().await?;
    hosts[0].shutdown().await;

    let listed = json!({
        "members": MEMBERS,
        "map": contents.map,
        "disks": contents.disks,
        "repeatable": contents.repeatable,
    });
    std::fs::write(root.join("contents.json"), listed.to_string())?;
    // Member b does not shut down, so its states on disk lack the entries since their last sync.
    std::process::exit(0)
}
