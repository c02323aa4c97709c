//! The checks that run throughout a seed, and the condition of a cluster at rest.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rivven_coordinator::{ClusterCoordinator, HealthState};
use rivven_core_types::transaction::IsolationLevel;
use rivven_core_types::{NodeName, Offset, PartitionId};
use rivven_isr::{FetchPartition, ReadRequest};
use rivven_raft_store::RaftStatus;
use tokio::time::sleep;

use super::ledger::Visible;
use super::machines::{NO_FAILURE, name};
use super::plan::one_of;
use super::requests::ask;
use super::run::Run;
use crate::compacted::Broken;
use crate::sim::checks::convergence::eventually;
use crate::sim::checks::health::{are_logs_equal, diagnose, is_healthy, replicated};
use crate::sim::checks::isolation::CommittedRead;
use crate::sim::state::context::Node;
use crate::sim::world::trace::Event;

pub(super) const HEALTHY: &str = "the cluster becomes healthy";
const SAME_STATE: &str = "all nodes have the same state";
const POLL: Duration = Duration::from_millis(50);
const READ_INTERVAL: Duration = Duration::from_millis(200);
const MAX_FETCH_BYTES: usize = 1 << 20;
const VOTERS: usize = 3;

/// The name, applied index and hash of each replicated state. The metadata is first.
fn states(node: &ClusterCoordinator) -> [(&'static str, u64, u64); 3] {
    let (metadata, groups) = (node.cluster_state(), node.groups().applied_state());
    let transactions = node.transactions().applied_state();
    [
        ("metadata", metadata.applied().get(), metadata.hash()),
        ("groups", groups.applied().get(), groups.hash()),
        (
            "transactions",
            transactions.applied().get(),
            transactions.hash(),
        ),
    ]
}

/// Checks that no node fails, and that equal indexes mean equal states.
pub(super) async fn watch_nodes(run: Arc<Run>) {
    while run.require(check_nodes(&run)).is_some() {
        let digests: Vec<_> = run
            .ctx
            .cluster()
            .nodes
            .iter()
            .map(|n| n.disk.digest())
            .collect();
        run.ctx.trace().note(Event::Disk, &digests);
        sleep(POLL).await;
    }
}

fn check_nodes(run: &Run) -> Result<(), Broken> {
    for node in run.ctx.running() {
        let number = node.number + 1;
        if let Some(failure) = node.coordinator.watch_failure().borrow().as_ref() {
            return Err((NO_FAILURE, format!("node {number}: {failure}")));
        }
        for (state, index, hash) in states(&node.coordinator) {
            run.ctx.trace().note(Event::State, &[index, hash]);
            let (known, first) = *run.hashes().entry((state, index)).or_insert((hash, number));
            if known != hash {
                let detail =
                    format!("nodes {first} and {number} differ in the {state} at index {index}");
                return Err((SAME_STATE, detail));
            }
        }
    }
    Ok(())
}

/// A `read_committed` consumer that keeps reading random replicas from their start.
pub(super) async fn read_committed(run: Arc<Run>) {
    let mut rng = run.ctx.fork_rng();
    while run.unbroken().is_some() {
        sleep(READ_INTERVAL).await;
        let Some(node) = one_of(&mut rng, run.ctx.running()) else {
            continue;
        };
        let statuses = node.coordinator.replication().map(|r| r.statuses());
        if let Some(status) = one_of(&mut rng, statuses.into_iter().flatten()) {
            read_replica(&run, &node, status.partition).await;
        }
    }
}

/// Reads a replica up to its last stable offset, and checks the records. Returns them with the
/// position reached.
pub(super) async fn read_replica(
    run: &Run,
    node: &Node,
    partition: PartitionId,
) -> Option<(Visible, Offset)> {
    let replication = node.coordinator.replication()?;
    let own = node.coordinator.session().local?.id;
    let mut read = CommittedRead::at(Offset::ZERO);
    loop {
        let wanted = FetchPartition {
            partition,
            offset: read.next,
            current_leader_epoch: None,
            max_bytes: MAX_FETCH_BYTES,
        };
        let request = ReadRequest::new(vec![wanted], MAX_FETCH_BYTES)
            .with_isolation(IsolationLevel::ReadCommitted)
            .with_rack_brokers([own]);
        let fetched = ask(run, node, replication.read_batches(&request, None)).await;
        let fetched = fetched?.pop()?.ok()?;
        let extended = read.extend(&fetched);
        run.require(extended.map_err(|detail| ("a fetch returns whole batches", detail)))?;
        if read.next == wanted.offset || read.next >= fetched.last_stable_offset {
            break;
        }
    }
    let records = read.records.into_iter();
    let visible = records.map(|(offset, (_, value))| (offset, value.unwrap_or_default()));
    let visible = visible.collect();
    let checked = run.ledger().on_read(partition, &visible);
    let on_node = |(invariant, detail)| (invariant, format!("node {}: {detail}", node.number + 1));
    run.require(checked.map_err(on_node))?;
    Some((visible, read.next))
}

fn voter_names(status: RaftStatus) -> BTreeSet<NodeName> {
    status.voters.into_iter().map(|voter| voter.name).collect()
}

/// The numbers of the voters, according to the first running node.
pub(super) fn voters(run: &Run) -> Vec<usize> {
    let first = run.ctx.running().into_iter().next();
    let names = first.map(|node| voter_names(node.coordinator.raft_status()));
    let names = names.unwrap_or_default();
    let votes = |n: &usize| name(*n).is_some_and(|name| names.contains(&name));
    run.nodes().filter(votes).collect()
}

/// Waits until the cluster is healthy, and every node has its share of all that was acknowledged.
pub(super) async fn settle(run: &Run) -> Option<()> {
    eventually(&run.ctx, || check_at_rest(run)).await;
    run.unbroken()
}

fn check_at_rest(run: &Run) -> Result<(), Broken> {
    let (ctx, running) = (&run.ctx, run.ctx.running());
    let serves = |node: &Node| {
        let node = &node.coordinator;
        node.health().state == HealthState::Healthy && node.transactions().is_enabled()
    };
    if !(is_healthy(ctx) && replicated(ctx) && are_logs_equal(ctx) && running.iter().all(serves)) {
        return Err((HEALTHY, diagnose(ctx)));
    }
    let mut nodes = running.iter().map(|node| &node.coordinator);
    let coordinator = nodes.find(|node| node.transactions().is_coordinator());
    let coordinator = coordinator.ok_or_else(|| (HEALTHY, "no node coordinates".to_owned()))?;
    let of_metadata = voter_names(coordinator.raft_status());
    let of_groups = voter_names(coordinator.groups().raft_status());
    if of_metadata != of_groups || running.len() >= VOTERS && of_groups.len() != VOTERS {
        let detail = format!("the voters are {of_metadata:?}, and {of_groups:?} for the groups");
        return Err((HEALTHY, detail));
    }
    for n in voters(run) {
        let (found, expected) = (states(&running[n].coordinator), states(coordinator));
        if found != expected {
            let detail = format!("node {} has {found:?} instead of {expected:?}", n + 1);
            return Err((SAME_STATE, detail));
        }
    }
    let transactions = coordinator.transactions().applied_state();
    let unfinished = transactions.active().find(|id| !id.decided.is_empty());
    unfinished.map_or(Ok(()), |id| {
        Err(("no transaction stays open", format!("{id:?}")))
    })
}
