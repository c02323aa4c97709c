//! One member of a key-value store that may be larger than memory. It takes commands on stdin.
//!
//! ```text
//! disk_store NAME DATA_DIR a=127.0.0.1:17121,b=127.0.0.1:17122,c=127.0.0.1:17123
//! ```
//!
//! The member listens on its own address in the list. A member that joins later lists itself and a
//! running one. `RAFT_SECRET` holds the shared secret; only a member on loopback may omit it. The
//! process prints `started`, replies to each command with one line, and shuts down at the end of
//! its input. A failed command replies `error MESSAGE`.
//!
//! | command              | reply                                                    |
//! |:---------------------|:---------------------------------------------------------|
//! | `put KEY VALUE`      | `ok`                                                     |
//! | `get KEY`            | `value VALUE` or `none`                                  |
//! | `fill FIRST COUNT`   | `ok`, after it has put `COUNT` numbered values of 16 kB  |
//! | `scan`               | the number of keys, and the bytes of their values        |
//! | `applied`            | the number of commands that this process has applied     |
//! | `add NAME=HOST:PORT` | `ok`, once that member has caught up                     |
use std::error::Error;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rivven_raft_store::{
    Bytes, DiskNode, DiskState, DiskTable, InitialMember, RaftNode, RaftNodeConfig,
    RaftNodeOptions, RaftStoreError,
};
use rivven_transport::Listener;

const USAGE: &str = "usage: disk_store NAME DATA_DIR NAME=IP:PORT,NAME=IP:PORT,...";
const VALUE_BYTES: usize = 16_000;
const BATCH: usize = 64;

static APPLIED: AtomicU64 = AtomicU64::new(0);

struct Store;

impl DiskState for Store {
    type Command = (String, Bytes);
    type Output = ();

    fn apply(table: &mut DiskTable<'_>, (key, value): Self::Command) -> Result<(), RaftStoreError> {
        APPLIED.fetch_add(1, Ordering::Relaxed);
        table.insert(key, value)?;
        Ok(())
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    if args.is_empty() {
        println!("{USAGE}");
        return Ok(());
    }
    run(&args)
}

pub(crate) fn run(args: &[String]) -> Result<(), Box<dyn Error>> {
    let [name, data_dir, members] = args else {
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

async fn start(name: &str, dir: &str, members: &str) -> Result<DiskNode<Store>, Box<dyn Error>> {
    let initial_members = InitialMember::parse_list(members)?;
    let own = initial_members.iter().find(|m| m.name.as_str() == name);
    let address = own.ok_or("NAME is not in the member list")?.address.clone();
    let secret = match std::env::var("RAFT_SECRET") {
        Ok(secret) => secret,
        Err(_) if address.is_loopback() => "a secret for loopback only".to_owned(),
        Err(_) => return Err("set RAFT_SECRET to a secret of at least 16 bytes".into()),
    };
    let config = RaftNodeConfig {
        node_id: name.to_owned(),
        data_dir: dir.into(),
        initial_members,
        // Bulk writes keep the disk busy, so a sync can take longer than the default timeout.
        ..RaftNodeConfig::default().wan()
    };
    let builder = RaftNode::builder(config).listen(Listener::with_secret(address, secret)?);
    // The newest log entries are also kept in memory, 32 MiB of them by default.
    let mut options = RaftNodeOptions::default();
    options.limits.tail_cache_bytes = 4 * 1024 * 1024;
    Ok(builder.options(options).start_on_disk().await?)
}

async fn execute(node: &DiskNode<Store>, line: &str) -> Result<String, Box<dyn Error>> {
    let client = node.client().with_deadline(Duration::from_secs(60));
    let words: Vec<&str> = line.trim().splitn(3, ' ').collect();
    match *words.as_slice() {
        ["put", key, value] => {
            client
                .propose((key.into(), value.to_owned().into()))
                .await?
        }
        ["get", key] => {
            let key = key.to_owned();
            return Ok(match client.read(|table| table.get(key)).await? {
                Some(value) => format!("value {}", String::from_utf8_lossy(&value)),
                None => "none".to_owned(),
            });
        }
        ["fill", first, count] => {
            let (first, count): (usize, usize) = (first.parse()?, count.parse()?);
            let end = first.saturating_add(count);
            for start in (first..end).step_by(BATCH) {
                let puts = (start..end).take(BATCH).map(|number| {
                    let key = format!("{number:010}");
                    (key.clone(), key.repeat(VALUE_BYTES / key.len()).into())
                });
                for outcome in client.propose_batch(puts.collect()).await? {
                    outcome?;
                }
            }
        }
        ["scan"] => {
            let scan = client.read(|table| {
                let (mut keys, mut bytes) = (0, 0);
                for pair in table.with_prefix("")? {
                    (keys, bytes) = (keys + 1, bytes + pair?.1.len());
                }
                Ok(format!("{keys} {bytes}"))
            });
            return Ok(scan.await?);
        }
        ["applied"] => return Ok(APPLIED.load(Ordering::Relaxed).to_string()),
        ["add", member] => {
            // The new member gets a copy of the whole state first.
            let patient = node
                .raft()
                .client()
                .with_deadline(Duration::from_secs(3600));
            patient.add_member(member).await?;
        }
        _ => return Err(format!("unknown command {line:?}").into()),
    }
    Ok("ok".to_owned())
}
