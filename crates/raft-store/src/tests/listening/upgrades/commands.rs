//! Members with different `COMMAND_VERSION`s.

use serde::{Deserialize, Serialize};

use super::{connect, elect, eventually, propose, restart, start};
use crate::tests::listening::hosts::{ABC, Hosts};
use crate::{Encoded, ProposeError, RaftState, ReplicatedState, TypedNode};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Old(u64);

#[derive(Serialize, Deserialize)]
enum OldCommand {
    Add(u64),
    AddSeconds(u64),
}

impl ReplicatedState for Old {
    type Command = OldCommand;
    type Output = u64;

    fn apply(&mut self, command: OldCommand) -> u64 {
        self.0 += match command {
            OldCommand::Add(n) => n,
            OldCommand::AddSeconds(n) => 1000 * n,
        };
        self.0
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct New(u64);

#[derive(Serialize, Deserialize)]
enum Command {
    Add(u64),
    AddMillis(u64),
    Double,
}

impl ReplicatedState for New {
    type Command = Command;
    type Output = u64;
    const COMMAND_VERSION: u32 = 2;

    fn apply(&mut self, command: Command) -> u64 {
        self.0 += match command {
            Command::Add(n) | Command::AddMillis(n) => n,
            Command::Double => self.0,
        };
        self.0
    }

    /// Decodes as the new type, and so accepts `Double` under the old version.
    fn migrate_command(old: Encoded<'_>) -> Result<Command, String> {
        Ok(match old.decode()? {
            Command::AddMillis(seconds) => Command::AddMillis(1000 * seconds),
            unchanged => unchanged,
        })
    }
}

fn assert_refused<T: std::fmt::Debug>(outcome: Result<T, ProposeError>) {
    let error = outcome.unwrap_err().to_string();
    let expected = "runs a build that cannot apply this command (COMMAND_VERSION 2)";
    assert!(error.contains(expected), "{error}");
}

/// Adds 4 with unchanged commands, and checks that changed ones are refused.
async fn write_unchanged(hosts: &Hosts, node: &TypedNode<New>, sum: u64) {
    let (client, remote) = (node.client(), connect::<New>(hosts).await);
    assert_eq!(propose(node, Command::Add(1)).await, Ok(sum + 1));
    let batch = client.propose_batch(vec![Command::Add(1), Command::Add(1)]);
    assert_eq!(batch.await, Ok(vec![Ok(sum + 2), Ok(sum + 3)]));
    assert_eq!(remote.propose(Command::Add(1)).await, Ok(sum + 4));
    for changed in [|| Command::AddMillis(1), || Command::Double] {
        assert_refused(node.propose(changed()).await);
        assert_refused(client.propose_batch(vec![Command::Add(1), changed()]).await);
        assert_refused(remote.propose(changed()).await);
    }
    remote.shutdown().await;
}

#[tokio::test]
async fn unchanged_commands_are_written_throughout_a_rolling_upgrade_and_others_are_refused() {
    let hosts = Hosts::default();
    let a = start::<Old>(&hosts, "a", ABC).await;
    let b = start::<Old>(&hosts, "b", ABC).await;
    let mut c = start::<Old>(&hosts, "c", ABC).await;
    for node in [&a, &b, &c] {
        propose(node, OldCommand::Add(0)).await.unwrap();
    }

    let a = restart::<New>(&hosts, a).await;
    elect(b.raft(), &[a.raft(), c.raft()]).await;
    write_unchanged(&hosts, &a, 0).await;
    elect(a.raft(), &[b.raft(), c.raft()]).await;
    write_unchanged(&hosts, &a, 4).await;
    let b = restart::<New>(&hosts, b).await;
    write_unchanged(&hosts, &b, 8).await;

    // The last old member is down, and may return with its build.
    c.shutdown().await;
    write_unchanged(&hosts, &b, 12).await;
    let c = restart::<Old>(&hosts, c).await;
    assert_eq!(c.read(|sum| sum.0).await, Ok(16));
    assert_eq!(c.raft().handle().status().state, RaftState::Follower);

    let c = restart::<New>(&hosts, c).await;
    eventually(async || c.propose(Command::Double).await == Ok(32)).await;
}
