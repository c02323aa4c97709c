//! A replicated key-value store: three nodes, one state machine of our own.
use std::collections::BTreeMap;
use std::time::Duration;

use rivven_raft_store::{InitialMember, RaftNode, RaftNodeConfig, ReplicatedState};
use rivven_transport::Listener;
use serde::{Deserialize, Serialize};

const MEMBERS: &str = "a=127.0.0.1:17101,b=127.0.0.1:17102,c=127.0.0.1:17103";
const SECRET: &str = "at least 16 bytes, the same on every node";

#[derive(Clone, Default, Serialize, Deserialize)]
struct Store(BTreeMap<String, u64>);

#[derive(Serialize, Deserialize)]
enum Command {
    Put(String, u64),
    Delete(String),
}

impl ReplicatedState for Store {
    type Command = Command;
    type Output = Option<u64>;

    fn apply(&mut self, command: Command) -> Option<u64> {
        match command {
            Command::Put(key, value) => self.0.insert(key, value),
            Command::Delete(key) => self.0.remove(&key),
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (dir, mut nodes) = (tempfile::tempdir()?, Vec::new());
    // In production, each pass of this loop is a process on its own host.
    for member in InitialMember::parse_list(MEMBERS)? {
        let config = RaftNodeConfig {
            node_id: member.name.to_string(),
            data_dir: dir.path().join(member.name.as_str()),
            initial_members: InitialMember::parse_list(MEMBERS)?,
            ..RaftNodeConfig::default()
        };
        let listener = Listener::with_secret(member.address, SECRET)?;
        let builder = RaftNode::builder(config).state(Store::default());
        nodes.push(builder.listen(listener).start().await?);
    }
    nodes[0].ready(Duration::from_secs(30)).await?;

    // Any member accepts writes and linearizable reads.
    nodes[1].propose(Command::Put("answer".into(), 42)).await?;
    let value = nodes[2].read(|s| s.0.get("answer").copied()).await?;
    assert_eq!(value, Some(42));
    println!("answer = {value:?}");

    for node in &mut nodes {
        node.shutdown().await;
    }
    Ok(())
}
