//! Moves replicas to nodes that lack their share. Filling and a rebalance both use it.
//!
//! It evens out three measures, which rank in this order: the bytes, each topic's replicas, and all
//! replicas. A move improves one of them and worsens none of a higher rank, so the moves come to an end.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use rivven_core_types::MoveReason;

use super::Hold;
use super::model::Model;
use super::shares::{SHORT_DIVISOR, Shares, Standing, factor, has_share};

/// A node may always be off its share of bytes by that share divided by this.
const SLACK_DIVISOR: u64 = 25;

/// Maximum number of passes over the measures. A move for one may call for a move for another.
const MAX_PASSES: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Measure {
    Bytes,
    Topic(usize),
    Replicas,
}

/// The partitions of a topic that have the same number of replicas.
#[derive(Debug, Clone, Copy)]
struct Topic {
    factor: usize,
    partitions: u32,
}

#[derive(Debug, Clone, Copy)]
struct Replica {
    topic: usize,
    partition: usize,
    bytes: u64,
    /// Whether this plan has put it here. It then stays.
    is_new: bool,
}

struct Spread<'a, 'm> {
    model: &'a mut Model<'m>,
    shares: &'a Shares,
    topics: Vec<Topic>,
    /// Each node's replicas, sorted by topic.
    held: Vec<Vec<Replica>>,
    holds: BTreeMap<usize, Hold>,
}

/// Plans the copies to the nodes that are `due`. Returns what keeps each from a move that would help.
pub(super) fn plan(model: &mut Model<'_>, shares: &Shares, due: &[usize]) -> BTreeMap<usize, Hold> {
    let mut spread = Spread::new(model, shares);
    for _ in 0..MAX_PASSES {
        let before = spread.model.proposal.copies.len();
        spread.holds.clear();
        // These moves choose their topics and sizes, so they usually leave nothing for the others to do.
        spread.level(Measure::Replicas, due);
        for topic in spread.doubtful_topics(due) {
            spread.level(Measure::Topic(topic), due);
        }
        spread.level(Measure::Bytes, due);
        if spread.model.proposal.copies.len() == before || !spread.model.has_searches() {
            break;
        }
    }
    spread.holds
}

impl<'a, 'm> Spread<'a, 'm> {
    fn new(model: &'a mut Model<'m>, shares: &'a Shares) -> Self {
        let mut indexes = BTreeMap::new();
        let mut topics = Vec::new();
        let mut held = vec![Vec::new(); model.nodes.len()];
        for (partition, known) in model.cluster.partitions.iter().enumerate() {
            let factor = factor(model, partition);
            let topic = *indexes
                .entry((known.id.topic, factor))
                .or_insert(topics.len());
            if topic == topics.len() {
                topics.push(Topic {
                    factor,
                    partitions: 0,
                });
            }
            topics[topic].partitions += 1;
            for node in &model.replicas[partition] {
                held[*node].push(Replica {
                    topic,
                    partition,
                    bytes: model.bytes_of(partition),
                    is_new: !known.replicas.contains(&model.nodes[*node].node.id),
                });
            }
        }
        for replicas in &mut held {
            replicas.sort_by_key(|replica| replica.topic);
        }
        Self {
            model,
            shares,
            topics,
            held,
            holds: BTreeMap::new(),
        }
    }

    fn of_topic(&self, node: usize, topic: usize) -> &[Replica] {
        let held = &self.held[node];
        let rest = &held[held.partition_point(|replica| replica.topic < topic)..];
        &rest[..rest
            .iter()
            .take_while(|replica| replica.topic == topic)
            .count()]
    }

    fn in_topic(&self, node: usize, topic: usize, has: usize) -> Standing {
        let topic = self.topics[topic];
        let share = self.shares.fractions(topic.factor)[node] * f64::from(topic.partitions);
        Standing::counted(has as u64, share)
    }

    fn standing(&self, measure: Measure, node: usize) -> Standing {
        match measure {
            Measure::Replicas => self.shares.of_replicas(self.model, node),
            Measure::Topic(topic) => self.in_topic(node, topic, self.of_topic(node, topic).len()),
            Measure::Bytes => {
                let load = &self.model.nodes[node];
                let share = load.byte_share;
                // Two nodes can trade replicas only if the first move may leave them a little uneven.
                let trade = self.model.mean_bytes.saturating_mul(5) / 4;
                let slack = trade.clamp(share / SLACK_DIVISOR, share / SHORT_DIVISOR);
                let slack = slack.max(self.model.settings.fill_min_bytes);
                Standing {
                    has: load.bytes,
                    low: share.saturating_sub(slack),
                    high: share.saturating_add(slack),
                }
            }
        }
    }

    /// The topics that may be uneven. Comparing all nodes for each small topic would take too long.
    fn doubtful_topics(&self, due: &[usize]) -> Vec<usize> {
        let mut largest = BTreeMap::new();
        let mut doubtful = Vec::new();
        for topic in &self.topics {
            let fractions = due
                .iter()
                .map(|node| self.shares.fractions(topic.factor)[*node]);
            let fraction = *largest
                .entry(topic.factor)
                .or_insert_with(|| fractions.fold(0.0, f64::max));
            doubtful.push(Standing::counted(0, fraction * f64::from(topic.partitions)).low > 0);
        }
        if self.model.is_requested {
            for node in due {
                for replicas in self.held[*node].chunk_by(|a, b| a.topic == b.topic) {
                    let topic = replicas[0].topic;
                    doubtful[topic] |= self.in_topic(*node, topic, replicas.len()).error() > 0;
                }
            }
        }
        (0..doubtful.len())
            .filter(|topic| doubtful[*topic])
            .collect()
    }

    fn level(&mut self, measure: Measure, due: &[usize]) {
        if !self.model.has_searches() {
            return;
        }
        let members = (0..self.held.len()).filter(|node| has_share(&self.model.nodes[*node]));
        let mut donors = Vec::from_iter(members);
        for to in due {
            self.take(
                measure,
                *to,
                &donors,
                |own| own.has < own.low,
                |donor| donor.surplus() > 0,
            );
        }
        // A node that is being filled takes no more than its share, however uneven the others are.
        if measure != Measure::Replicas && !self.model.is_requested {
            return;
        }
        let is_over = |donor: Standing| donor.has > donor.high;
        let mut takers = due.to_vec();
        takers.sort_by_cached_key(|node| self.standing(Measure::Replicas, *node).surplus());
        for to in takers {
            donors.retain(|node| is_over(self.standing(measure, *node)));
            if donors.is_empty() {
                break;
            }
            self.take(measure, to, &donors, |own| own.surplus() < 0, is_over);
        }
    }

    /// While `to` `wants` more, asks the best of the `donors` that `spares` something for one replica.
    fn take(
        &mut self,
        measure: Measure,
        to: usize,
        donors: &[usize],
        wants: fn(Standing) -> bool,
        spares: fn(Standing) -> bool,
    ) {
        if !self.model.has_searches() || !wants(self.standing(measure, to)) {
            return;
        }
        let rank = |this: &Self, from: usize| {
            let donor = this.standing(measure, from);
            // Racks never forbid a move within one.
            let is_near = this.model.nodes[from].rack == this.model.nodes[to].rack;
            let others = [Measure::Replicas, Measure::Bytes]
                .map(|other| this.standing(other, from).surplus());
            spares(donor).then_some((
                donor.has > donor.high,
                is_near,
                donor.surplus(),
                others,
                from,
            ))
        };
        let mut queue: BinaryHeap<_> = donors.iter().filter_map(|from| rank(self, *from)).collect();
        while wants(self.standing(measure, to))
            && let Some((.., from)) = queue.pop()
            && self.model.search()
        {
            match self.choose(measure, from, to) {
                Ok(replica) => {
                    self.copy(replica, from, to);
                    queue.extend(rank(self, from));
                }
                Err(Hold::NoUsefulMove) => {}
                Err(cause) => {
                    let known = self.holds.entry(to).or_insert(cause);
                    *known = more_hopeful(*known, cause);
                    // Asking every donor would use up the searches of the nodes that have space.
                    if self.model.nodes[to].missing(0, self.model.balance_percent()) > 0 {
                        break;
                    }
                }
            }
        }
    }

    /// The best replica to move for `measure`.
    fn choose(&self, measure: Measure, from: usize, to: usize) -> Result<Replica, Hold> {
        let model = &*self.model;
        let giver = self.standing(Measure::Bytes, from);
        let taker = self.standing(Measure::Bytes, to);
        let lacks = model.nodes[to].byte_share.saturating_sub(taker.has);
        let surplus = giver.has.saturating_sub(model.nodes[from].byte_share);
        let count = self.standing(Measure::Replicas, to);
        let spare = self.standing(Measure::Replicas, from);
        // The sizes at which the two nodes reach their shares of bytes and of replicas together.
        let to_take = lacks / count.low.saturating_sub(count.has).max(1);
        let to_give = surplus / spare.has.saturating_sub(spare.low).max(1);
        let ideal = to_take.midpoint(to_give);
        // Tiny replicas free nothing, and a huge one would only make the two nodes change places.
        let useful = giver.has / model.nodes[from].replicas.max(1) / 4
            ..=surplus.saturating_add(lacks) / 10 * 9;
        let candidates = match measure {
            Measure::Topic(topic) => self.of_topic(from, topic),
            _ => &self.held[from],
        };
        let mut best = None;
        let mut cause = Hold::NoUsefulMove;
        let mut own = self.held[to].iter().peekable();
        for replicas in candidates.chunk_by(|a, b| a.topic == b.topic) {
            let topic = replicas[0].topic;
            // Both lists are sorted by topic.
            let passed = std::iter::from_fn(|| own.next_if(|replica| replica.topic <= topic));
            let ours = self.in_topic(
                to,
                topic,
                passed.filter(|replica| replica.topic == topic).count(),
            );
            let theirs = self.in_topic(from, topic, replicas.len());
            let skews_topic = theirs.after_giving(1, ours).is_gt();
            for replica in replicas.iter().filter(|replica| !replica.is_new) {
                let rank = match measure {
                    Measure::Bytes => (
                        i128::from(!skews_topic),
                        Reverse(replica.bytes.abs_diff(lacks.min(surplus))),
                    ),
                    _ => (
                        theirs.surplus() - ours.surplus(),
                        Reverse(replica.bytes.abs_diff(ideal)),
                    ),
                };
                if best.is_some_and(|(other, _)| rank <= other) {
                    continue;
                }
                // One cause is enough.
                if !is_final(cause)
                    && model.nodes[to].missing(replica.bytes, model.balance_percent()) > 0
                {
                    continue;
                }
                let bytes = giver.after_giving(replica.bytes, taker);
                let helps = match measure {
                    Measure::Bytes => bytes.is_lt() && useful.contains(&replica.bytes),
                    _ => bytes.is_le() && !skews_topic,
                };
                if !helps
                    || !model.may_take(replica.partition, from, to)
                    || model.narrows(replica.partition, from, to)
                {
                    continue;
                }
                match model.hindrance(replica.partition, from, to) {
                    Some(hold) => cause = more_hopeful(cause, hold),
                    None => best = Some((rank, *replica)),
                }
            }
        }
        best.map(|(_, replica)| replica).ok_or(cause)
    }

    fn copy(&mut self, replica: Replica, from: usize, to: usize) {
        self.model
            .copy(replica.partition, from, to, MoveReason::Fill);
        self.held[from].retain(|other| other.partition != replica.partition);
        let place = self.held[to].partition_point(|other| other.topic <= replica.topic);
        self.held[to].insert(
            place,
            Replica {
                is_new: true,
                ..replica
            },
        );
    }
}

/// Whether waiting is of no use.
pub(super) const fn is_final(cause: Hold) -> bool {
    matches!(cause, Hold::NoUsefulMove | Hold::Pinned(_))
}

const fn more_hopeful(known: Hold, new: Hold) -> Hold {
    if is_final(known) { new } else { known }
}
