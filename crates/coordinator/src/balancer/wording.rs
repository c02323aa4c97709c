//! The balancer's decisions and obstacles in words.

use std::time::Duration;

use rivven_core_types::{BrokerId, MoveReason, PartitionId};
use rivven_placement::balancer::{Hold, Obstacle};

use super::BalancerWait;
use crate::controller::names::{Names, purpose};

/// Maximum number of nodes that a wait names.
const MAX_NODES: usize = 10;

/// Rounds up, so that freeing what a message names is enough.
pub(super) fn size(bytes: u64) -> String {
    match bytes {
        0..0x10_0000 => format!("{} KiB", bytes.div_ceil(1 << 10)),
        0x10_0000..0x2_8000_0000 => format!("{} MiB", bytes.div_ceil(1 << 20)),
        _ => format!("{} GiB", bytes.div_ceil(1 << 30)),
    }
}

fn time(time: Duration) -> String {
    match time.as_secs().max(1) {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds => format!("{} min", seconds.div_ceil(60)),
    }
}

fn replicas(count: u64) -> String {
    format!("{count} replica{}", if count == 1 { "" } else { "s" })
}

/// A copy that its target holds back.
pub(super) fn held(
    names: Names<'_>,
    node: BrokerId,
    example: &PartitionId,
    count: u64,
    missing: u64,
) -> BalancerWait {
    let (name, example) = (names.node(node), names.partition(example));
    let message = format!(
        "{name} has no space for {} that it is to copy: it lacks {} for {example}.",
        replicas(count),
        size(missing)
    );
    BalancerWait::new("no_space", vec![name], message, true, Some(missing))
}

pub(super) fn maintenance(names: Names<'_>, node: BrokerId, left: Duration) -> BalancerWait {
    let name = names.node(node);
    let message = format!(
        "{name} is in maintenance for another {}, and is not repaired until then.",
        time(left)
    );
    BalancerWait::new("maintenance", vec![name], message, false, None)
}

/// A copy that has nothing to copy from.
pub(super) fn no_leader(names: Names<'_>, example: &PartitionId) -> BalancerWait {
    let message = format!(
        "The move of {} has no leader to copy from.",
        names.partition(example)
    );
    BalancerWait::new("no_leader", Vec::new(), message, true, None)
}

/// A goal for which no move is possible now.
fn unmet(names: Names<'_>, reason: MoveReason, node: BrokerId, cause: Hold) -> BalancerWait {
    let name = names.node(node);
    let goal = match reason {
        MoveReason::Repair => format!("A replica of {name} is not rebuilt"),
        MoveReason::Relieve => format!("The disk of {name} is not relieved"),
        MoveReason::Rack => format!("A replica of {name} stays in a crowded rack"),
        MoveReason::Traffic => format!("{name} stays hot"),
        _ => format!("{name} stays below its share"),
    };
    let partition = |id, what: &str| format!("{} {what}", names.partition(&id));
    let other = |id, what: &str| format!("{} {what}", names.node(id));
    let (code, why) = match cause {
        Hold::NoSource(id) => ("no_leader", partition(id, "has no leader to copy from")),
        Hold::UnknownSize(id) => ("unknown_size", partition(id, "has not reported its size")),
        Hold::Pinned(id) => (
            "pinned",
            partition(id, "is pinned, or an operator moves it"),
        ),
        Hold::UnderMinIsr(id) => ("under_min_isr", partition(id, "is under min ISR")),
        Hold::Busy(id) => ("busy", partition(id, "is moving, or is not fully in sync")),
        Hold::Resting(id) => ("resting", partition(id, "rests after a move")),
        Hold::Racks(id) => (
            "racks",
            partition(id, "would have most replicas in one rack"),
        ),
        Hold::Unsettled(id) => (
            "restarting",
            other(
                id,
                "is down, slow, behind or in maintenance, or was seen up only briefly",
            ),
        ),
        Hold::NoSpace(id) => ("disk_limit", other(id, "has too little free space")),
        _ => ("no_move", "no allowed move would help".to_owned()),
    };
    BalancerWait::new(
        code,
        vec![name],
        format!("{goal}, because {why}."),
        false,
        None,
    )
}

pub(super) fn obstacle(names: Names<'_>, obstacle: &Obstacle) -> BalancerWait {
    let wait = |code, node: Option<BrokerId>, is_stuck, message| {
        BalancerWait::new(
            code,
            node.into_iter().map(|id| names.node(id)).collect(),
            message,
            is_stuck,
            None,
        )
    };
    match *obstacle {
        Obstacle::Held {
            reason,
            node,
            cause,
        } => unmet(names, reason, node, cause),
        Obstacle::Delay { reason, node, left } => {
            let (name, left) = (names.node(node), time(left));
            wait(
                "delay",
                Some(node),
                false,
                match reason {
                    MoveReason::Repair if names.0.is_active(node) => format!(
                        "{name} has replicas out of sync. The first is due to be rebuilt in {left}."
                    ),
                    MoveReason::Relieve => format!(
                        "{name} deletes the replicas that have left. Its disk is judged again in {left}."
                    ),
                    MoveReason::Traffic => {
                        format!("{name} is hot. Leaders are due to move in {left}.")
                    }
                    MoveReason::Repair => {
                        format!("{name} is down. Its replicas are due to be rebuilt in {left}.")
                    }
                    _ => format!(
                        "{name} holds less than its share. It is due to be filled in {left}."
                    ),
                },
            )
        }
        Obstacle::Outage { ref down } => {
            let nodes: Vec<String> = down
                .iter()
                .take(MAX_NODES)
                .map(|id| names.node(*id))
                .collect();
            let message = format!(
                "Nothing is repaired, because more than a third of the nodes or a whole rack is down ({}). \
                 The network is the likely cause. If the nodes are lost for good, drain them.",
                nodes.join(", ")
            );
            BalancerWait::new("outage", nodes, message, false, None)
        }
        Obstacle::NoSpace {
            reason,
            replicas: count,
            bytes,
            example,
            node,
            missing,
        } => {
            let (name, example) = (names.node(node), names.partition(&example));
            let message = format!(
                "No disk has space for {} ({}) that should move {}: {name} lacks {} for {example}.",
                replicas(count),
                size(bytes),
                purpose(reason),
                size(missing)
            );
            BalancerWait::new(
                "no_space",
                vec![name],
                message,
                !matches!(reason, MoveReason::Relieve | MoveReason::Rack),
                Some(missing),
            )
        }
        Obstacle::NoNode {
            reason,
            replicas: count,
            example,
        } => {
            let (count, example) = (replicas(count), names.partition(&example));
            let message = format!(
                "No node can take {count} that should move {}, such as that of {example}.",
                purpose(reason)
            );
            wait("no_node", None, reason == MoveReason::Repair, message)
        }
        Obstacle::Pinned { example } => {
            let example = names.partition(&example);
            let message = format!(
                "Pinned partitions and those that an operator is moving are not repaired, such as {example}."
            );
            wait("pinned", None, true, message)
        }
        Obstacle::HotPartition { partition, node } => {
            let (name, partition) = (names.node(node), names.partition(&partition));
            wait(
                "hot_partition",
                Some(node),
                false,
                format!("{partition} alone makes {name} hot, so no move helps."),
            )
        }
        Obstacle::Upgrading => wait(
            "upgrading",
            None,
            false,
            "Only repairs and relief run, because the nodes run different versions.".to_owned(),
        ),
        _ => wait(
            "operator",
            None,
            false,
            "Balancing waits until the drain or the rebalance has ended.".to_owned(),
        ),
    }
}
