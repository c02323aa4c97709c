//! The commands for replicas and leaders, which any running node serves on its admin port.

use rivven_cluster::types::{NodeName, TopicName};
use serde_json::{Value, json};

use super::admin_client::{AdminArgs, AdminClient};
use super::cluster::resolve;
use super::confirm::{self, Confirm};
use super::console::Console;
use super::failure::Failure;
use super::progress::{self, WaitArgs, Work};

#[derive(Debug, clap::Subcommand)]
pub(super) enum PlacementArgs {
    /// Show what a rebalance would move, and how even the cluster is
    #[command(after_help = "Examples:\n  rivven-node plan --admin node-1:9094")]
    Plan {
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Show what is in progress: draining, rebalancing, reassignments
    #[command(after_help = "Examples:\n  rivven-node placement --wait --timeout 1h30m")]
    Placement {
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Balance replicas and leaders in waves
    #[command(
        after_help = "Examples:\n  rivven-node rebalance --wait\n  rivven-node rebalance --stop"
    )]
    Rebalance {
        /// Start no more moves
        #[arg(long, alias = "cancel", conflicts_with_all = ["wait", "timeout"])]
        stop: bool,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Move everything off a node, or replace it if it is dead
    #[command(
        after_help = "Examples:\n  rivven-node drain node-3 --wait\n  rivven-node drain node-3 --stop"
    )]
    Drain {
        /// The name or the broker id of the node
        node: NodeName,
        /// End the drain, so that the node may be given replicas again
        #[arg(long, alias = "cancel", conflicts_with_all = ["wait", "timeout"])]
        stop: bool,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Move one partition to the given nodes
    #[command(after_help = "Examples:
  rivven-node reassign orders 0 node-2 node-3 node-4 --wait
  rivven-node reassign orders 0 --cancel")]
    Reassign {
        /// The topic
        topic: TopicName,
        /// The index of the partition
        #[arg(allow_negative_numbers = true)]
        partition: u32,
        /// Its new replicas by name or broker id, the preferred leader first
        #[arg(
            value_name = "NODE",
            value_delimiter = ',',
            required_unless_present = "cancel"
        )]
        nodes: Vec<NodeName>,
        /// Cancel the partition's reassignment
        #[arg(long, alias = "stop", conflicts_with_all = ["nodes", "wait", "timeout"])]
        cancel: bool,
        #[command(flatten)]
        confirm: Confirm,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Elect the preferred replicas that are in sync
    #[command(after_help = "Examples:\n  rivven-node elect-preferred --admin node-1:9094")]
    ElectPreferred {
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Add partitions to a topic; they can never be taken away
    #[command(after_help = "Examples:\n  rivven-node add-partitions orders 12")]
    AddPartitions {
        /// The topic
        topic: TopicName,
        /// The number of partitions that the topic has afterwards
        #[arg(allow_negative_numbers = true)]
        total: u32,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

impl PlacementArgs {
    pub(super) const fn admin(&self) -> &AdminArgs {
        match self {
            Self::Plan { admin }
            | Self::ElectPreferred { admin }
            | Self::AddPartitions { admin, .. } => admin,
            Self::Placement { wait }
            | Self::Rebalance { wait, .. }
            | Self::Drain { wait, .. }
            | Self::Reassign { wait, .. } => &wait.admin,
        }
    }

    /// The path and query of the request. For a change, also the JSON object that describes it.
    pub(super) fn request(&self, json: bool) -> (String, Option<Value>) {
        let format = if json { "?format=json" } else { "" };
        let (target, change) = match self {
            Self::Plan { .. } => return (format!("/placement/plan{format}"), None),
            Self::Placement { .. } => return (format!("/placement{format}"), None),
            Self::Rebalance { stop, .. } => (
                format!("rebalance?active={}", !stop),
                json!({"rebalancing": !stop}),
            ),
            Self::Drain { node, stop, .. } => (
                format!("drain?node={node}&draining={}", !stop),
                json!({"node": node.as_str(), "draining": !stop}),
            ),
            Self::Reassign {
                topic,
                partition,
                nodes,
                ..
            } => {
                let nodes: Vec<&str> = nodes.iter().map(NodeName::as_str).collect();
                let list = nodes.join(",");
                (
                    format!("reassign?topic={topic}&partition={partition}&nodes={list}"),
                    json!({"topic": topic.as_str(), "partition": partition, "nodes": nodes}),
                )
            }
            Self::ElectPreferred { .. } => ("elect-preferred".to_owned(), json!({})),
            Self::AddPartitions { topic, total, .. } => (
                format!("add-partitions?topic={topic}&total={total}"),
                json!({"topic": topic.as_str(), "partitions": total}),
            ),
        };
        (format!("/placement/{target}"), Some(change))
    }

    /// The work to follow, if `--wait` was given.
    pub(super) fn awaited(&self) -> Option<(Work, &WaitArgs)> {
        let (work, args) = match self {
            Self::Placement { wait, .. } => (Work::All, wait),
            Self::Rebalance { wait, .. } => (Work::Rebalance, wait),
            Self::Drain { node, wait, .. } => (Work::Drain(node.to_string()), wait),
            Self::Reassign {
                topic,
                partition,
                wait,
                ..
            } => (Work::Reassign(format!("{topic}-{partition}")), wait),
            _ => return None,
        };
        args.wait.then_some((work, args))
    }
}

/// The question before a reassignment that leaves fewer replicas. A node that cannot tell the
/// present ones leaves the decision to the controller.
fn question(client: &AdminClient, topic: &TopicName, index: u32, count: usize) -> Option<String> {
    let path = format!("/api/partitions?topic={topic}&offset={index}&limit=1");
    let page: Value = client.get_json(&path).ok()?;
    let partition = Some(&page["items"][0]).filter(|item| item["partition"] == index)?;
    let replicas = partition["replicas"].as_array()?.iter();
    let replicas: Vec<&str> = replicas.filter_map(Value::as_str).collect();
    (count < replicas.len()).then(|| {
        let (now, names) = (replicas.len(), replicas.join(", "));
        format!("{topic}-{index} has {now} replicas: {names}. Keep only {count}?")
    })
}

pub(super) fn execute(mut args: PlacementArgs, console: Console) -> Result<(), Failure> {
    let client = args.admin().client()?;
    match &mut args {
        PlacementArgs::Drain { node, .. } => resolve(&client, std::slice::from_mut(node))?,
        PlacementArgs::Reassign {
            topic,
            partition,
            nodes,
            cancel: false,
            confirm,
            ..
        } => {
            resolve(&client, nodes)?;
            if confirm.asks()
                && let Some(question) = question(&client, topic, *partition, nodes.len())
            {
                confirm::ask(console, &question)?;
            }
        }
        _ => {}
    }
    let awaited = args.awaited();
    match args.request(console.is_json()) {
        (target, Some(mut change)) => {
            let text = client.post(&target)?;
            change["message"] = text.trim_end().into();
            console.print(&change, || text);
        }
        (target, None) if awaited.is_none() => console.write(&client.get(&target)?),
        (_, None) => {}
    }
    match awaited {
        Some((work, wait)) => progress::follow(&client, &work, wait.timeout, console),
        None => Ok(()),
    }
}
