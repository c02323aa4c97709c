//! Many groups on three nodes: their threads, their leaders and their cost when idle.

use std::error::Error;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use rivven_core_types::test_util::{Figure, Target};
use rivven_harness::{Failure, free_address, wait};
use rivven_raft_store::{InitialMember, KvCommand, RaftGroupId, RaftNode, RaftNodeConfig};
use rivven_transport::Listener;

use crate::member::Member;

const GROUPS: u32 = 256;
const LIMIT: Duration = Duration::from_secs(120);
/// How long the idle nodes are observed, and how long they get to become idle.
const IDLE: Duration = Duration::from_secs(10);

/// Runs `--groups NAME DIR MEMBERS` until standard input closes.
pub(crate) fn run(arguments: &[String]) -> Result<(), Box<dyn Error>> {
    let [name, dir, members] = arguments else {
        return Err("--groups NAME DIR MEMBERS".into());
    };
    let config = RaftNodeConfig {
        node_id: name.clone(),
        data_dir: dir.into(),
        initial_members: InitialMember::parse_list(members)?,
        ..RaftNodeConfig::default()
    };
    let own = config
        .initial_members
        .iter()
        .find(|m| m.name.as_str() == name);
    let address = own.ok_or("not a member")?.address.clone();
    let listener = Listener::with_secret(address, "a secret for measurements on loopback")?;
    let runtime = tokio::runtime::Runtime::new()?;
    let first = RaftNode::builder(config.clone()).listen(listener);
    let mut groups = vec![runtime.block_on(first.start())?];
    println!("started");
    for line in std::io::stdin().lines() {
        match line?.as_str() {
            "start" => {
                for group in (1..GROUPS).map(RaftGroupId::new) {
                    let builder = RaftNode::builder(config.clone()).beside(&groups[0], group);
                    groups.push(runtime.block_on(builder.start())?);
                }
            }
            "write" => {
                let write = async |group: &RaftNode| {
                    let (client, put) = (group.client(), KvCommand::put("k", "v").encode()?);
                    let began = Instant::now();
                    // The command is idempotent, so an unknown outcome can be retried.
                    while let Err(error) = client.propose(put.clone()).await {
                        if began.elapsed() > LIMIT {
                            return Err(error.into());
                        }
                    }
                    Ok::<_, Box<dyn Error>>(())
                };
                runtime.block_on(try_join_all(groups.iter().map(write)))?;
            }
            _ => {}
        }
        println!(
            "{}",
            groups.iter().filter(|g| g.handle().is_leader()).count()
        );
    }
    Ok(())
}

fn print(metric: &str, value: f64, unit: &str, most: Option<f64>, baseline: Option<f64>) {
    let (case, target) = (
        &format!("{GROUPS} groups on three nodes"),
        most.map(Target::AtMost),
    );
    Figure {
        case,
        metric,
        value,
        unit,
        target,
        baseline,
    }
    .print();
}

fn highest(nodes: &[Member], of: impl Fn(&Member) -> Result<f64, Failure>) -> Result<f64, Failure> {
    nodes
        .iter()
        .try_fold(0.0, |most, node| Ok(of(node)?.max(most)))
}

/// The per cent of a core that the busiest node uses.
async fn idle_cpu(nodes: &[Member]) -> Result<f64, Failure> {
    wait::pause(IDLE).await;
    let before: Result<Vec<_>, _> = nodes.iter().map(Member::cpu_seconds).collect();
    wait::pause(IDLE).await;
    let mut most: f64 = 0.0;
    for (node, before) in nodes.iter().zip(before?) {
        most = most.max(node.cpu_seconds()? - before);
    }
    Ok(100.0 * most / IDLE.as_secs_f64())
}

fn most_leaders(nodes: &mut [Member]) -> Result<f64, Failure> {
    nodes
        .iter_mut()
        .try_fold(0.0, |most, node| Ok(node.number("leaders")?.max(most)))
}

fn milliseconds_to_write(node: &mut Member) -> Result<f64, Failure> {
    let began = Instant::now();
    node.ask("write")?;
    Ok(began.elapsed().as_secs_f64() * 1000.0)
}

/// The baselines are those of the same nodes with one group.
pub(crate) async fn groups() -> Result<(), Failure> {
    let dir = tempfile::Builder::new().prefix("bench-raft-").tempdir()?;
    let members = format!(
        "a={},b={},c={}",
        free_address()?,
        free_address()?,
        free_address()?
    );
    let start = |name| Member::start("--groups", name, dir.path(), &members);
    let mut nodes = vec![start("a")?, start("b")?, start("c")?];
    nodes[0].ask("write")?;
    let cpu_of_one = idle_cpu(&nodes).await?;
    let threads = |node: &Member| node.status("Threads:");
    let megabytes = |node: &Member| Ok(node.status("VmRSS:")? / 1000.0);
    let (threads_of_one, memory_of_one) = (highest(&nodes, threads)?, highest(&nodes, megabytes)?);

    let began = Instant::now();
    for node in &mut nodes {
        node.ask("start")?;
    }
    nodes[0].ask("write")?;
    print(
        "time to start, form and write to all",
        began.elapsed().as_secs_f64(),
        "s",
        None,
        None,
    );
    print(
        "CPU of an idle node",
        idle_cpu(&nodes).await?,
        "%",
        Some(10.0),
        Some(cpu_of_one),
    );
    print(
        "threads of a node",
        highest(&nodes, threads)?,
        "threads",
        None,
        Some(threads_of_one),
    );
    print(
        "memory of a node",
        highest(&nodes, megabytes)?,
        "MB",
        None,
        Some(memory_of_one),
    );
    let even = f64::from(GROUPS.div_ceil(3));
    print(
        "most leaders on one node",
        most_leaders(&mut nodes)?,
        "groups",
        Some(even),
        None,
    );
    print(
        "one write to each idle group",
        milliseconds_to_write(&mut nodes[0])?,
        "ms",
        None,
        None,
    );

    wait::pause(IDLE).await;
    nodes.pop();
    let failover = milliseconds_to_write(&mut nodes[0])?;
    print(
        "one write to each group after kill -9 of a node",
        failover,
        "ms",
        None,
        None,
    );
    print(
        "CPU of an idle node with one down",
        idle_cpu(&nodes).await?,
        "%",
        None,
        None,
    );
    print(
        "most leaders with one node down",
        most_leaders(&mut nodes)?,
        "groups",
        None,
        None,
    );
    Ok(())
}
