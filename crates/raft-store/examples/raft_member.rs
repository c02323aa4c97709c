//! One member of a replicated key-value store, as a process that takes commands on stdin.
//!
//! ```text
//! raft_member NAME DATA_DIR a=127.0.0.1:17111,b=127.0.0.1:17112,c=127.0.0.1:17113
//! ```
//!
//! The member listens on its own address in the list. `RAFT_SECRET` holds the shared secret; only
//! a member on loopback may omit it. The process prints `started`, replies to each command with
//! one line, and shuts down at the end of its input. A failed command replies `error MESSAGE`.
//!
//! | command              | reply                                                    |
//! |:---------------------|:---------------------------------------------------------|
//! | `put KEY VALUE`      | `ok`                                                     |
//! | `get KEY`            | `value VALUE` or `none`                                  |
//! | `status`             | `status state=Follower leader=a term=1 voters=a,b,c`     |
//! | `ready SECONDS`      | `ok`                                                     |
//! | `add NAME=HOST:PORT` | `ok`                                                     |
//! | `remove NAME`        | `ok`                                                     |
use std::error::Error;
use std::time::Duration;

use rivven_raft_store::{InitialMember, KvCommand, KvResult, RaftNode, RaftNodeConfig};
use rivven_transport::Listener;

const USAGE: &str = "usage: raft_member NAME DATA_DIR NAME=IP:PORT,NAME=IP:PORT,...";

fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [name, data_dir, members] = args.as_slice() else {
        if args.is_empty() {
            println!("{USAGE}");
            return Ok(());
        }
        return Err(USAGE.into());
    };
    // The node runs on the runtime's threads, so this thread may block on stdin.
    let runtime = tokio::runtime::Runtime::new()?;
    let started = runtime.block_on(start(name, data_dir, members));
    let mut node = started.map_err(|error| error.to_string())?;
    println!("started");
    for line in std::io::stdin().lines() {
        match runtime.block_on(execute(&node, &line?)) {
            Ok(reply) => println!("{reply}"),
            Err(error) => println!("error {error}"),
        }
    }
    runtime.block_on(node.shutdown());
    Ok(())
}

async fn start(name: &str, data_dir: &str, members: &str) -> Result<RaftNode, Box<dyn Error>> {
    let initial_members = InitialMember::parse_list(members)?;
    let own = initial_members.iter().find(|m| m.name.as_str() == name);
    let address = own.ok_or("NAME is not in the member list")?.address.clone();
    let secret = match std::env::var("RAFT_SECRET") {
        Ok(secret) => secret,
        Err(_) if address.is_loopback() => "a secret for loopback only".to_owned(),
        Err(_) => return Err("set RAFT_SECRET to a secret of at least 16 bytes".into()),
    };
    let config = RaftNodeConfig {
        node_id: name.to_string(),
        standalone: false,
        data_dir: data_dir.into(),
        heartbeat_interval_ms: 50,
        election_timeout_min_ms: 150,
        election_timeout_max_ms: 300,
        snapshot_threshold: 10000,
        initial_members,
    };
    let mut node = RaftNode::with_config(config).await?;
    node.listen(Listener::with_secret(address, secret)?);
    node.start().await?;
    Ok(node)
}

async fn execute(node: &RaftNode, line: &str) -> Result<String, Box<dyn Error>> {
    let words: Vec<&str> = line.trim().splitn(3, ' ').collect();
    match words.as_slice() {
        ["put", key, value] => {
            let command = KvCommand::put(key.to_string(), value.to_string());
            let proposed = node.propose(command.encode()?).await?;
            if KvResult::decode(&proposed.result)? == KvResult::TooLarge {
                return Err("the key, the value or the store is too large".into());
            }
        }
        ["get", key] => {
            return Ok(match node.kv_get(key.as_bytes()).await? {
                Some(value) => format!("value {}", String::from_utf8_lossy(&value)),
                None => "none".to_owned(),
            });
        }
        ["status"] => {
            let status = node.handle().status();
            let (state, term) = (status.state, status.term);
            let leader = status.leader.as_ref().map_or("-", |name| name.as_str());
            let mut voters: Vec<_> = status.voters.iter().map(|m| m.name.as_str()).collect();
            voters.sort_unstable();
            let voters = voters.join(",");
            return Ok(format!(
                "status state={state:?} leader={leader} term={term} voters={voters}"
            ));
        }
        ["ready", seconds] => node.ready(Duration::from_secs(seconds.parse()?)).await?,
        ["add", member] => node.client().add_member(member).await?,
        ["remove", name] => node.client().remove_member(name).await?,
        _ => return Err(format!("unknown command {line:?}").into()),
    }
    Ok("ok".to_owned())
}
