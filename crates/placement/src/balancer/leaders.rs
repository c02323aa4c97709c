//! Evens out the leaders of each topic and of the cluster. Filling and a rebalance both use it.

use std::collections::BTreeMap;

use rivven_core_types::{MoveReason, TopicId};

use super::Condition;
use super::model::{Freedom, Model, traffic_of};
use super::shares::Standing;
use super::traffic::hot_above;
use crate::plan::leaders::{Candidates, even_out};

/// Partitions whose leaders should be even. Outside it, `leaders` is the node of each partition.
struct Group {
    partitions: Vec<usize>,
    /// The nodes that lead one of them or could, sorted.
    nodes: Vec<usize>,
    weights: Vec<u32>,
}

/// The changes that an attempt chooses from.
#[derive(Clone, Copy)]
enum Choice {
    /// All of them. A busy node may then take a leadership and give another one away.
    Any,
    /// Those that leave their node cool even if it gives none away. `total` is the traffic of all nodes.
    Cool { total: u64 },
}

impl Choice {
    fn candidates(self, model: &Model<'_>, partition: usize) -> impl Iterator<Item = usize> {
        let leader = model.replicas[partition][0];
        let rate = traffic_of(&model.cluster.partitions[partition]);
        candidates(model, partition).filter(move |node| match self {
            Self::Cool { total } if *node != leader && rate > 0 => {
                model.nodes[*node].traffic.saturating_add(rate) <= hot_above(model, *node, total)
            }
            _ => true,
        })
    }
}

/// Plans the changes, and returns whether there are any.
pub(super) fn plan(model: &mut Model<'_>) -> bool {
    let total = model.total(|load| load.traffic);
    // The first attempt may choose only busy partitions, whose changes it must then take back.
    attempt(model, Choice::Any) || attempt(model, Choice::Cool { total })
}

fn attempt(model: &mut Model<'_>, choice: Choice) -> bool {
    let mut by_topic: BTreeMap<TopicId, Vec<usize>> = BTreeMap::new();
    for (partition, known) in model.cluster.partitions.iter().enumerate() {
        // A node that is away gets its leaderships back when it returns.
        let first = model.replicas[partition].first();
        if first.is_some_and(|node| model.nodes[*node].node.condition == Condition::Up) {
            by_topic.entry(known.id.topic).or_default().push(partition);
        }
    }
    let all = Group::new(model, by_topic.values().flatten().copied().collect());
    let topics = Vec::from_iter(
        by_topic
            .into_values()
            .map(|partitions| Group::new(model, partitions)),
    );
    let before = Vec::from_iter(
        model
            .replicas
            .iter()
            .map(|nodes| nodes.first().copied().unwrap_or(0)),
    );
    let mut leaders = before.clone();
    for topic in &topics {
        topic.level(model, choice, &mut leaders);
    }
    let mut totals = all.standings(&leaders);
    for topic in &topics {
        topic.round_towards(model, choice, &all, &mut totals, &mut leaders);
    }
    all.level(model, choice, &mut leaders);
    keep_cool(model, &before, &mut leaders);
    let errors = |leaders: &[usize]| {
        let of_topics: u64 = topics.iter().map(|topic| topic.error(leaders)).sum();
        (all.error(leaders), of_topics)
    };
    // The steps above may undo each other. Only a better result counts, so the changes come to an end.
    if errors(&leaders) >= errors(&before) {
        return false;
    }
    for partition in all.partitions {
        if leaders[partition] != before[partition] {
            model.lead(partition, leaders[partition], MoveReason::Fill);
        }
    }
    true
}

/// The present leader of a partition, and the nodes that could take over.
fn candidates(model: &Model<'_>, partition: usize) -> impl Iterator<Item = usize> {
    let is_free =
        model.freedom[partition] == Freedom::Resting || model.restraint(partition).is_none();
    let replicas = &model.replicas[partition];
    replicas
        .iter()
        .copied()
        .filter(move |node| *node == replicas[0] || is_free && model.may_lead(*node))
}

impl Group {
    fn new(model: &Model<'_>, partitions: Vec<usize>) -> Self {
        let mut nodes = Vec::from_iter(
            partitions
                .iter()
                .flat_map(|partition| candidates(model, *partition)),
        );
        nodes.sort_unstable();
        nodes.dedup();
        let weights = nodes
            .iter()
            .map(|node| model.nodes[*node].node.weight)
            .collect();
        Self {
            partitions,
            nodes,
            weights,
        }
    }

    fn place(&self, node: usize) -> usize {
        self.nodes.partition_point(|other| *other < node)
    }

    fn standings(&self, leaders: &[usize]) -> Vec<Standing> {
        let weight: f64 = self.weights.iter().copied().map(f64::from).sum();
        let unit = self.partitions.len() as f64 / weight.max(1.0);
        let empty = |weight: &u32| Standing::counted(0, unit * f64::from(*weight));
        let mut standings = Vec::from_iter(self.weights.iter().map(empty));
        for partition in &self.partitions {
            standings[self.place(leaders[*partition])].has += 1;
        }
        standings
    }

    fn error(&self, leaders: &[usize]) -> u64 {
        self.standings(leaders)
            .iter()
            .map(|node| node.error().pow(2))
            .sum()
    }

    fn level(&self, model: &Model<'_>, choice: Choice, leaders: &mut [usize]) {
        let standings = self.standings(leaders);
        if standings.iter().all(|node| node.error() == 0) {
            return;
        }
        let choices = |partition: usize, leader: usize| {
            let candidates = choice.candidates(model, partition);
            let others = candidates.filter(move |node| *node != leader);
            std::iter::once(leader).chain(others)
        };
        let mut all = Candidates::default();
        for partition in &self.partitions {
            all.push(choices(*partition, leaders[*partition]).map(|node| self.place(node)));
        }
        let counts = standings.iter().map(|node| node.has).collect();
        for (index, chosen) in even_out(counts, self.weights.clone(), all) {
            let partition = self.partitions[index];
            if let Some(node) = choices(partition, leaders[partition]).nth(chosen) {
                leaders[partition] = node;
            }
        }
    }

    /// Makes the changes that bring `totals`, the standings of `all`, closer and leave this group as even.
    fn round_towards(
        &self,
        model: &Model<'_>,
        choice: Choice,
        all: &Self,
        totals: &mut [Standing],
        leaders: &mut [usize],
    ) {
        let mut own = self.standings(leaders);
        for partition in self.partitions.iter().copied() {
            let from = leaders[partition];
            let helps = |to: &usize| {
                *to != from
                    && totals[all.place(from)]
                        .after_giving(1, totals[all.place(*to)])
                        .is_lt()
                    && own[self.place(from)]
                        .after_giving(1, own[self.place(*to)])
                        .is_le()
            };
            let helpful = choice.candidates(model, partition).filter(helps);
            if let Some(to) = helpful.min_by_key(|to| totals[all.place(*to)].surplus()) {
                leaders[partition] = to;
                own[self.place(from)].has -= 1;
                own[self.place(to)].has += 1;
                totals[all.place(from)].has -= 1;
                totals[all.place(to)].has += 1;
            }
        }
    }
}

/// Takes back the changes that would make a node hot, because the goal of traffic would undo them.
fn keep_cool(model: &Model<'_>, before: &[usize], leaders: &mut [usize]) {
    let total = model.total(|load| load.traffic);
    let rate = |partition: usize| traffic_of(&model.cluster.partitions[partition]);
    let mut traffic = Vec::from_iter(model.nodes.iter().map(|load| load.traffic));
    let shift = |traffic: &mut [u64], partition: usize, from: usize, to: usize| {
        traffic[from] = traffic[from].saturating_sub(rate(partition));
        traffic[to] = traffic[to].saturating_add(rate(partition));
    };
    let mut changed =
        Vec::from_iter((0..before.len()).filter(|p| leaders[*p] != before[*p] && rate(*p) > 0));
    for partition in &changed {
        shift(
            &mut traffic,
            *partition,
            before[*partition],
            leaders[*partition],
        );
    }
    // A leadership that goes back may make its old node hot in turn.
    loop {
        let count = changed.len();
        changed.retain(|partition| {
            let to = leaders[*partition];
            let is_cool = traffic[to] <= hot_above(model, to, total);
            if !is_cool {
                shift(&mut traffic, *partition, to, before[*partition]);
                leaders[*partition] = before[*partition];
            }
            is_cool
        });
        if changed.len() == count {
            return;
        }
    }
}
