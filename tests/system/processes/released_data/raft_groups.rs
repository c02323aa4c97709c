//! The Raft groups that an application of a release's `rivven-raft-store` has left.

use std::collections::BTreeMap;
use std::path::Path;

use rivven_raft_store::{
    DiskNode, DiskState, DiskTable, InitialMember, KvCommand, RaftGroupId, RaftNode,
    RaftNodeConfig, RaftNodeOptions, RaftStoreError, offline,
};
use rivven_transport::Listener;
use serde_json::Value;

use super::{extract, lock_port};
use crate::processes::LIMIT;

type Pairs = BTreeMap<String, String>;

/// The lock for the members' ports, which follow it.
const LOCK_PORT: u16 = 10_234;
const SECRET: &str = "a secret for tests on loopback";

/// The state of `tests/data/released/raft_groups.rs`. A command appends its text to a key's value,
/// so one that is applied twice shows. Without a text it removes the key.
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

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

fn all_pairs(table: &DiskTable<'_>) -> Result<Pairs, RaftStoreError> {
    let mut pairs = Pairs::new();
    for pair in table.with_prefix("")? {
        let (key, value) = pair?;
        pairs.insert(text(&key), text(&value));
    }
    Ok(pairs)
}

/// What the groups must hold.
struct Expected {
    map: Pairs,
    disks: Vec<Pairs>,
}

/// One member of every group. Group 0 is the built-in map, and the others have a state on disk.
struct Host {
    name: String,
    map: RaftNode,
    disks: Vec<DiskNode<Texts>>,
}

impl Host {
    /// Each group's store must be intact, and need both its snapshot and its log.
    async fn start(root: &Path, members: &[InitialMember], index: usize, disks: usize) -> Self {
        let name = members[index].name.to_string();
        let config = RaftNodeConfig {
            node_id: name.clone(),
            data_dir: root.join(&name),
            initial_members: members.to_vec(),
            ..RaftNodeConfig::default().wan()
        };
        let id = |group: usize| RaftGroupId::new(group.try_into().unwrap());
        let vfs = RaftNodeOptions::default().vfs;
        for group in 0..=disks {
            let report = offline::inspect(&vfs, &config.data_dir, id(group)).unwrap();
            assert!(report.problems.is_empty(), "{report:?}");
            assert!(report.purged.is_some(), "{report:?}");
            assert!(report.entries > 0, "{report:?}");
        }
        let listener = Listener::with_secret(members[index].address.clone(), SECRET).unwrap();
        let builder = RaftNode::builder(config.clone()).listen(listener);
        let mut host = Self {
            name,
            map: builder.start().await.unwrap(),
            disks: Vec::new(),
        };
        for group in 1..=disks {
            let builder = RaftNode::builder(config.clone()).beside(&host.map, id(group));
            host.disks.push(builder.start_on_disk().await.unwrap());
        }
        host
    }

    async fn check(&self, expected: &Expected) {
        self.map.ready(LIMIT).await.unwrap();
        for (key, value) in &expected.map {
            let found = self.map.kv_get(key.as_bytes()).await.unwrap();
            let found = found.map(|found| text(&found));
            assert_eq!(found.as_ref(), Some(value), "{key} on {}", self.name);
        }
        for (node, pairs) in self.disks.iter().zip(&expected.disks) {
            let client = node.client().with_deadline(LIMIT);
            let found = client.read(all_pairs).await.unwrap();
            let group = node.raft().handle().group();
            assert_eq!(found, *pairs, "{group:?} on {}", self.name);
        }
    }

    /// Adds a key to the map, and extends the first value of each state on disk.
    async fn write(&self, expected: &mut Expected) {
        let key = format!("through-{}", self.name);
        let put = KvCommand::put(key.clone(), "new").encode().unwrap();
        let client = self.map.client().with_deadline(LIMIT);
        client.propose(put).await.unwrap();
        expected.map.insert(key, "new".to_owned());
        for (node, pairs) in self.disks.iter().zip(&mut expected.disks) {
            let (key, value) = pairs.iter_mut().next().unwrap();
            let client = node.client().with_deadline(LIMIT);
            let command = (key.clone(), Some(self.name.clone()));
            client.propose(command).await.unwrap();
            value.push_str(&self.name);
        }
    }

    async fn shutdown(mut self) {
        for disk in &mut self.disks {
            disk.shutdown().await;
        }
        self.map.shutdown().await;
    }
}

/// Every member has every key, remembers the client sessions, and takes writes.
async fn open_without_loss(commit: &str) {
    let _lock = lock_port(LOCK_PORT).await;
    let dir = tempfile::tempdir().unwrap();
    let contents: Value = extract(&format!("{commit}-raft"), dir.path(), &["a", "b", "c"]);
    let mut expected = Expected {
        map: serde_json::from_value(contents["map"].clone()).unwrap(),
        disks: serde_json::from_value(contents["disks"].clone()).unwrap(),
    };
    let members = InitialMember::parse_list(contents["members"].as_str().unwrap()).unwrap();
    let mut hosts = Vec::new();
    for index in 0..members.len() {
        hosts.push(Host::start(dir.path(), &members, index, expected.disks.len()).await);
    }
    for host in &hosts {
        host.check(&expected).await;
    }

    // A member that has lost a session would apply its command again, and so change a key.
    let client = hosts[0].map.client().with_deadline(LIMIT);
    for command in contents["repeatable"].as_array().unwrap() {
        let command: Vec<u8> = serde_json::from_value(command.clone()).unwrap();
        client.propose(command.into()).await.unwrap();
    }
    for host in &hosts {
        host.write(&mut expected).await;
    }
    for host in &hosts {
        host.check(&expected).await;
    }
    for host in hosts {
        host.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn raft_groups_of_f6558830_open_whole() {
    open_without_loss("f6558830").await;
}
