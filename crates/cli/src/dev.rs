//! `dev`: runs one node or a small cluster, without a configuration.

mod advertise;
mod relay;
mod supervisor;
mod temporary;
mod topics;

use std::net::IpAddr;
use std::path::PathBuf;

use rivven_cluster::types::Address;
use rivven_kafka_client::reach;
use serde_json::json;

pub(super) use supervisor::stop_with_parent;

use super::console::{Console, table};
use super::dev_layout::{DEFAULT_PORT, LISTEN_VARIABLE, Layout, MAX_NODES, Node};
use super::failure::Failure;

/// Run a node or a small cluster for development and tests, without a configuration
///
/// The nodes listen on loopback without authentication, and create topics on first use. Topics get up to 3
/// replicas, and are as durable as on any other node. Once the nodes are ready, the command prints their
/// addresses, process ids and logs, and the commands to paste next. The first line on standard output is
/// `Ready.`. With --json it is one object, with `bootstrap`, `admin`, `data_dir` and `nodes`.
///
/// A data directory keeps its number of nodes, from 1 to 9, in dev.json. The ports may change between runs.
/// Delete the directory to start afresh. Each node logs to node.log, and node.log.1 is the log of the
/// previous run. If XDG_DATA_HOME is set, it replaces ~/.local/share.
///
/// Ctrl-C or SIGTERM stops all nodes, and they also stop if the command is killed. If a node exits, the
/// command keeps the others running and prints how to bring it back. You must stop a node yourself if you
/// have brought it back that way.
///
/// RIVVEN_* variables tune the nodes. Those for names, addresses, paths, mode, transport, security,
/// listeners and access are ignored, so that the variables of a real node cannot lead to its data.
#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "Examples:
  rivven-node dev
  rivven-node dev --nodes 3
  rivven-node dev --port 19092 --data-dir ./data
  rivven-node dev --temporary --port 0 --topic orders:3 --json")]
pub(super) struct DevArgs {
    /// The number of nodes, each a process [default: as many as --data-dir holds, or 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=MAX_NODES))]
    nodes: Option<u16>,
    /// Where to keep data and logs [default: ~/.local/share/rivven/dev-N for N nodes]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Keep the data in a new directory, and delete it at the end
    #[arg(long, conflicts_with = "data_dir")]
    temporary: bool,
    /// The first node's Kafka port. Its peer and admin ports follow; each further node adds 100. With 0, all
    /// ports are free ones
    #[arg(long, default_value_t = DEFAULT_PORT)]
    port: u16,
    /// Create this topic unless it exists, such as orders, orders:3 or users:1:cleanup.policy=compact
    #[arg(long, value_name = "NAME[:PARTITIONS][:KEY=VALUE]", value_parser = topics::parse)]
    topic: Vec<topics::Topic>,
    /// Where the Kafka and admin ports listen. Whoever reaches them has all rights
    #[arg(long, value_name = "IP", env = LISTEN_VARIABLE, hide_env_values = true, default_value = "127.0.0.1")]
    listen: IpAddr,
    /// The Kafka address that clients are sent to, as behind a port mapping; one for each node
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', value_parser = reach::address)]
    advertise: Vec<Address>,
    /// Stop when standard input is closed, as a pipe is when the test that holds it ends
    #[arg(long)]
    stop_with_stdin: bool,
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Clone, clap::Subcommand)]
enum Action {
    Advertise(advertise::AdvertiseArgs),
}

pub(super) fn run(args: DevArgs, console: Console) -> Result<(), Failure> {
    if let Some(Action::Advertise(args)) = args.action {
        return advertise::run(args, console);
    }
    crate::configs::check_distinct("the topic", args.topic.iter().map(|topic| &*topic.name))?;
    let temporary = args
        .temporary
        .then(temporary::Directory::create)
        .transpose()?;
    let root = temporary
        .as_ref()
        .map(temporary::Directory::path)
        .or(args.data_dir);
    let mut layout = Layout::plan(args.nodes, root, args.port)?;
    layout.listen_on(args.listen);
    if !args.advertise.is_empty() {
        layout.advertise(&args.advertise)?;
    }
    let has_free_ports = args.port == 0;
    if has_free_ports {
        layout.choose_free_ports()?;
    }
    layout.validate(console)?;
    if !has_free_ports {
        layout.check_ports()?;
    }
    let _lock = layout.create()?;
    if !args.listen.is_loopback() {
        console.note(&format!(
            "note: dev listens on {} without authentication",
            args.listen
        ));
    }
    let plan = supervisor::Plan {
        topics: args.topic,
        has_free_ports,
        stops_with_stdin: args.stop_with_stdin,
    };
    supervisor::run(layout, plan, console, |layout, pids| {
        announce(layout, pids, args.temporary, console)
    })
}

/// Says that the nodes are ready, and what to do next.
fn announce(layout: &Layout, pids: &[u32], is_temporary: bool, console: Console) {
    let nodes = || layout.nodes.iter().zip(pids);
    let list = |address: fn(&Node) -> String| {
        let all: Vec<String> = layout.nodes.iter().map(address).collect();
        all.join(",")
    };
    let bootstrap = list(|n| n.bootstrap().to_string());
    let admin = list(|n| n.admin.to_string());
    let page = format!("http://{}/", layout.nodes[0].admin);
    // Commands find a single node on the default ports by themselves. With several nodes, they get
    // all addresses, so that they still work after one is killed.
    let flag = |name: &str, variable: &str, value: &str| {
        let is_default = layout.nodes.len() == 1
            && layout.nodes[0].kafka == ([127, 0, 0, 1], DEFAULT_PORT).into();
        if is_default && std::env::var_os(variable).is_none() {
            String::new()
        } else {
            format!(" --{name} {value}")
        }
    };
    let to_kafka = flag("bootstrap", "RIVVEN_BOOTSTRAP", &bootstrap);
    let program = program();
    let commands = [
        format!("{program} topic create hello{to_kafka}"),
        format!("echo 'a first record' | {program} topic produce hello{to_kafka}"),
        format!("{program} topic consume hello --until-end{to_kafka}"),
        format!("{program} status{}", flag("admin", "RIVVEN_ADMIN", &admin)),
        format!("kcat -b {bootstrap} -C -t hello -e"),
    ];
    let described = nodes().map(|(node, pid)| {
        json!({
            "name": node.name, "pid": pid, "kafka": node.bootstrap().to_string(), "admin": node.admin,
            "config": node.config().to_string_lossy(), "log": node.log().to_string_lossy(),
        })
    });
    let result = json!({
        "data_dir": layout.root.to_string_lossy(), "bootstrap": bootstrap, "admin": admin,
        "page": page, "nodes": described.collect::<Vec<_>>(), "commands": commands,
    });
    console.print(&result, || {
        let rows = nodes().map(|(n, pid)| {
            let log = n.log().display().to_string();
            vec![
                n.name.clone(),
                n.bootstrap().to_string(),
                n.admin.to_string(),
                pid.to_string(),
                log,
            ]
        });
        // Not the first node, which serves the status page above, and whose port other tools get.
        let failover = match pids {
            [_, _, .., last] => format!("To try a failover: kill -9 {last}\n"),
            _ => String::new(),
        };
        let root = layout.root.display();
        let fate = match is_temporary {
            true => format!("The data in {root} is then deleted."),
            false => format!("The data stays in {root}; delete that directory to start afresh."),
        };
        format!(
            "Ready.\n\n{}\nStatus page: {page}\n\nPaste into another terminal:\n  {}\n\n{failover}\
             Ctrl-C stops. {fate}",
            table(&["NODE", "KAFKA", "ADMIN", "PID", "LOG"], rows),
            commands.join("\n  "),
        )
    });
}

/// This program, as a shell in any directory finds it.
pub(super) fn program() -> String {
    let called = std::env::args_os().next().map(PathBuf::from);
    let on_path = called.filter(|path| path.components().count() == 1);
    let path = on_path.or_else(|| std::env::current_exe().ok());
    quote(
        &path
            .unwrap_or_else(|| "rivven-node".into())
            .to_string_lossy(),
    )
}

/// Quotes a word for a POSIX shell, if it needs that.
pub(super) fn quote(word: &str) -> String {
    if word
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c))
    {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}
