//! Converts the cluster metadata into the input of the placement crate.

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::{
    BrokerId, FencedState, Gather as _, NodeName, PartitionId, PartitionState, TopicId, limits,
};
use rivven_metadata::{BrokerRecord, ClusterState, TopicRecord};
use rivven_placement::balancer::{self, Cluster, Condition, Node, Partition, Settings};
use rivven_placement::{
    Assignment, ClusterView, Goals, Limiting, Move, NodeLoad, NodeState, PartitionPlacer, Phase,
    PlacedPartition, PlacementError, Plan, Shortage, ViewNode, plan,
};

/// The brokers as placement nodes. A fenced broker keeps its replicas, since it may return, but
/// receives no new ones. The same holds for a broker that is slow, is in maintenance or has a full disk. A broker that is
/// both fenced and draining cannot hand over its replicas, so they count as lost.
fn view(state: &ClusterState, low_disks: &BTreeSet<BrokerId>) -> ClusterView {
    let node = |broker: &BrokerRecord| {
        let takes_replicas = state.may_lead(broker.id) && !low_disks.contains(&broker.id);
        ViewNode {
            id: broker.id,
            rack: broker.info.rack.clone(),
            weight: if takes_replicas {
                broker.info.weight
            } else {
                0
            },
            state: if is_gone(state, broker) {
                NodeState::Gone
            } else if state.is_draining(broker.id) {
                NodeState::Draining
            } else {
                NodeState::Active
            },
        }
    };
    ClusterView {
        nodes: state.brokers().map(node).collect(),
    }
}

/// Whether a broker is active, and not about to stop for planned work.
pub(crate) fn is_staying(state: &ClusterState, broker: &BrokerRecord) -> bool {
    broker.is_active() && !state.is_in_maintenance(broker.id)
}

/// The sizes of the partition logs, and the brokers that are low on disk space.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sizes {
    pub(crate) known: BTreeMap<PartitionId, u64>,
    /// The size assumed for partitions that are not in `known`.
    pub(crate) unknown: u64,
    /// The brokers whose disks are too full to accept records.
    pub(crate) low_disks: BTreeSet<BrokerId>,
}

impl Sizes {
    fn of(&self, id: &PartitionId) -> u64 {
        self.known.get(id).copied().unwrap_or(self.unknown)
    }
}

fn assignment(state: &ClusterState, sizes: &Sizes) -> Assignment {
    let placed = |partition: &PartitionState| {
        let replicas = state.settled_replicas(partition).to_vec();
        PlacedPartition {
            id: partition.id,
            // Plans keep the replication factor. Only an explicit reassignment changes it.
            replication_factor: replicas.len(),
            replicas,
            bytes: sizes.of(&partition.id),
        }
    };
    Assignment {
        partitions: state.partitions().map(placed).collect(),
        version: state.applied().get(),
    }
}

/// Plans the moves that the cluster needs now.
pub(crate) fn plan_for(state: &ClusterState, goals: &Goals, sizes: &Sizes) -> Plan {
    let mut plan = plan(
        &assignment(state, sizes),
        &view(state, &sizes.low_disks),
        goals,
    );
    leave_full_out(state, &mut plan);
    plan
}

/// Plans a rebalance with the balancer's planner. It comes after the repairs and drains that are due.
pub(crate) fn rebalance_plan(state: &ClusterState, goals: &Goals, sizes: &Sizes) -> Plan {
    let forced = Goals {
        racks: false,
        balance: false,
        leaders: false,
        ..goals.clone()
    };
    let view = view(state, &sizes.low_disks);
    let mut plan = plan(&assignment(state, sizes), &view, &forced);
    let node = |known: ViewNode| {
        let mut node = Node::new(known.id);
        node.rack = known.rack;
        node.weight = known.weight;
        if known.state != NodeState::Active {
            node.condition = Condition::Draining;
        } else if !state.is_active(known.id) {
            node.condition = Condition::Down;
        }
        node
    };
    let partition = |record: &PartitionState| {
        let mut partition = Partition::new(record.id, state.settled_replicas(record), 0);
        partition.in_sync.clone_from(&record.isr);
        partition.bytes = sizes.known.get(&record.id).copied();
        partition
    };
    // The disks are left out, so that a move which does not fit waits and is reported.
    let cluster = Cluster::new(
        view.nodes.into_iter().map(node),
        state.partitions().map(partition),
    );
    let mut settings = Settings::default();
    settings.rack_mode = goals.rack_mode;
    settings.max_partitions_per_node = goals.max_partitions_per_node;
    settings.fill_min_bytes = state.balancer_options().fill_min_bytes;
    balancer::rebalance(&mut plan, &cluster, &settings);
    for step in &mut plan.moves {
        step.bytes = sizes.of(&step.partition);
    }
    leave_full_out(state, &mut plan);
    plan
}

/// Removes from `plan` the moves of partitions at the maximum replication factor, and reports them
/// as a `Shortage` (a goal that cannot be met). A move temporarily adds a replica, so it would be
/// rejected every time. An operator must remove a replica first.
fn leave_full_out(state: &ClusterState, plan: &mut Plan) {
    let needed = |step: &Move| {
        let partition = state.partition(&step.partition)?;
        let in_progress = state.reassignment(&step.partition);
        let original = in_progress.map_or(&partition.replicas, |r| &r.original);
        let target = step.apply(state.settled_replicas(partition));
        let adding = target.iter().filter(|b| !original.contains(b)).count();
        Some(original.len() + adding)
    };
    let mut full: Option<Shortage> = None;
    plan.moves.retain(|step| {
        let Some(needed) = needed(step).filter(|n| *n > limits::MAX_REPLICATION_FACTOR) else {
            return true;
        };
        let shortage = full.get_or_insert_with(|| Shortage {
            limiting: Limiting::Replicas,
            needed: to_u64(needed),
            available: to_u64(limits::MAX_REPLICATION_FACTOR),
            replicas: 0,
            example: Some(step.partition),
        });
        shortage.replicas += 1;
        false
    });
    plan.shortages.extend(full);
}

fn to_u64(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}

/// Whether the broker's replicas count as lost: the broker is removed, or is both inactive and
/// draining.
fn is_gone(state: &ClusterState, broker: &BrokerRecord) -> bool {
    // A removed broker never returns with its data.
    let unwanted = broker.state == FencedState::Removed || state.is_draining(broker.id);
    unwanted && !broker.is_active()
}

/// The running reassignments, as one move per replica still to be copied. A move to a broker that
/// is removed, or inactive and draining, can never finish, so it is left out and can be planned
/// again. A new replica that is already in sync is left out too, even if its reassignment still
/// waits for such a broker.
pub(crate) fn in_flight(state: &ClusterState, sizes: &Sizes) -> Vec<Move> {
    let mut moves = Vec::new();
    for (id, reassignment) in state.reassignments() {
        let (target, original) = (&reassignment.target, &reassignment.original);
        let mut leaving = original.iter().filter(|b| !target.contains(b));
        let partition = state.partition(id);
        let has_arrived = |to: &BrokerId| partition.is_some_and(|p| p.isr.contains(to));
        let arrives = |to: &&BrokerId| {
            let broker = state.broker(**to);
            !has_arrived(to) && broker.is_some_and(|b| !is_gone(state, b))
        };
        let adding = target.iter().filter(|b| !original.contains(b));
        for to in adding.filter(arrives) {
            moves.push(Move {
                partition: *id,
                from: leaving.next().copied(),
                to: *to,
                phase: Phase::Drain,
                bytes: sizes.of(id),
            });
        }
    }
    moves
}

/// Whether the partition's reassignment waits for an inactive broker, which may take indefinitely
/// long.
pub(crate) fn waits_for_absent(state: &ClusterState, id: &PartitionId) -> bool {
    let (Some(in_progress), Some(partition)) = (state.reassignment(id), state.partition(id)) else {
        return false;
    };
    let lacks = |b: &BrokerId| !partition.isr.contains(b) && !state.is_active(*b);
    in_progress.target.iter().any(lacks)
}

/// The replica and preferred-leader counts of each broker once the running reassignments are
/// complete, without the topic `except`. It visits only the partitions of that topic and of the
/// reassignments, so that creating a topic does not get slower as the cluster grows.
fn loads(state: &ClusterState, except: Option<TopicId>) -> BTreeMap<BrokerId, NodeLoad> {
    let current = |broker: &BrokerRecord| {
        let load = NodeLoad {
            replicas: to_u64(state.replica_count(broker.id)),
            leaders: to_u64(state.preferred_leader_count(broker.id)),
        };
        (broker.id, load)
    };
    let mut loads: BTreeMap<BrokerId, NodeLoad> = state.brokers().map(current).gather();
    let mut adjust = |replicas: &[BrokerId], by: i64| {
        for (place, broker) in replicas.iter().enumerate() {
            let load = loads.entry(*broker).or_default();
            load.replicas = load.replicas.saturating_add_signed(by);
            load.leaders = load
                .leaders
                .saturating_add_signed(by * i64::from(place == 0));
        }
    };
    for (id, reassignment) in state.reassignments() {
        if let Some(partition) = state.partition(id) {
            adjust(&reassignment.target, 1);
            adjust(&partition.replicas, -1);
        }
    }
    for partition in except
        .into_iter()
        .flat_map(|id| state.partitions_of_topic(id))
    {
        adjust(state.settled_replicas(partition), -1);
    }
    loads
}

/// Gives `placer` the brokers that may receive replicas and their loads. `grown` is a topic that is
/// getting more partitions; the placer also receives its existing assignment. `fenced` are the
/// inactive brokers that may receive replicas too.
pub(crate) fn populate<'a>(
    placer: &mut PartitionPlacer,
    state: &'a ClusterState,
    grown: Option<&TopicRecord>,
    fenced: &[BrokerId],
) -> Result<BTreeMap<&'a NodeName, BrokerId>, PlacementError> {
    let loads = loads(state, grown.map(|topic| topic.id));
    let mut ids = BTreeMap::new();
    let usable = |b: &&BrokerRecord| {
        (is_staying(state, b) || fenced.contains(&b.id)) && !state.is_draining(b.id)
    };
    for broker in state.brokers().filter(usable) {
        placer.add_node(&broker.info);
        let load = loads.get(&broker.id).copied().unwrap_or_default();
        placer.add_load(&broker.info.name, load);
        ids.insert(&broker.info.name, broker.id);
    }
    if let Some(topic) = grown {
        for partition in state.partitions_of_topic(topic.id) {
            let name = |id: &BrokerId| Some(state.broker(*id)?.info.name.clone());
            let replicas: Vec<NodeName> = state
                .settled_replicas(partition)
                .iter()
                .filter_map(name)
                .collect();
            placer.adopt(topic.name.as_str(), partition.id.index.get(), &replicas)?;
        }
    }
    Ok(ids)
}

/// The partitions whose preferred replica is in sync but is not the leader.
pub(crate) fn led_by_another(state: &ClusterState) -> impl Iterator<Item = &PartitionState> {
    state.partitions().filter(|partition| {
        partition.replicas.first().is_some_and(|first| {
            partition.leader.is_some_and(|leader| leader != *first)
                && partition.isr.contains(first)
                && state.may_lead(*first)
                && !state.is_draining(*first)
        })
    })
}

/// The draining brokers that still hold replicas.
pub(crate) fn still_draining(state: &ClusterState) -> BTreeSet<BrokerId> {
    let draining = state.draining().copied();
    draining
        .filter(|broker| state.partitions_of(*broker).next().is_some())
        .gather()
}

/// Maximum number of leaderships that a broker gains each time leaders are balanced or restored, so
/// that its clients do not all arrive at once.
const MAX_LEADERS_PER_BROKER: usize = 100;

/// Returns a filter that accepts each broker at most `MAX_LEADERS_PER_BROKER` times, to limit the
/// leaderships that it gains at once.
pub(crate) fn paced() -> impl FnMut(BrokerId) -> bool {
    let mut given: BTreeMap<BrokerId, usize> = BTreeMap::new();
    move |broker| {
        let count = given.entry(broker).or_default();
        *count += 1;
        *count <= MAX_LEADERS_PER_BROKER
    }
}
