//! What a seed draws before its cluster starts. It does not depend on the nodes' timing, so a seed
//! keeps its kinds of outages when the product changes.

use rivven_core_types::Rng;

use crate::sim::world::settings::Settings;

/// What goes back in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// All nodes, to backups of different times.
    All,
    /// All nodes, to backups for which all had stopped.
    AllStopped,
    /// All nodes but one, which has no backup and is named as missing.
    AllButOne,
    /// A majority of the voters, and some learners.
    Majority,
    /// One node.
    One,
    /// One node with the only replica of a partition. Its backup has an open V1 transaction that is
    /// aborted later, and the same producer continues.
    OnlyReplica,
    /// One node's `logs` directory. Only a topic that is deleted during the outage has grown since.
    OlderLogs,
}

/// Each kind with its weight and the fewest nodes that it needs.
const KINDS: [(Kind, usize, u16); 7] = [
    (Kind::All, 4, 1),
    (Kind::AllStopped, 1, 1),
    (Kind::AllButOne, 2, 2),
    (Kind::Majority, 2, 2),
    (Kind::One, 2, 2),
    (Kind::OnlyReplica, 2, 2),
    (Kind::OlderLogs, 2, 4),
];
const NODES: [u16; 10] = [1, 2, 3, 3, 3, 4, 4, 4, 5, 5];

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) nodes: u16,
    pub(super) rounds: Vec<Kind>,
    pub(super) settings: Settings,
}

impl Plan {
    pub(super) fn draw(seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x7e57_07e5);
        let (first, fewest) = draw_kind(&mut rng, u16::MAX);
        let sizes = NODES.into_iter().filter(|nodes| *nodes >= fewest);
        let nodes = one_of(&mut rng, sizes).unwrap_or(fewest);
        let mut rounds = vec![first];
        if one_in(&mut rng, 5) {
            rounds.push(draw_kind(&mut rng, nodes).0);
        }
        let checkpoints_often = one_in(&mut rng, 2);
        Self {
            nodes,
            rounds,
            settings: Settings::draw(&mut rng, checkpoints_often),
        }
    }
}

/// A kind that `nodes` allow, and the fewest nodes that it needs.
fn draw_kind(rng: &mut Rng, nodes: u16) -> (Kind, u16) {
    let possible = KINDS.into_iter().filter(|(.., fewest)| *fewest <= nodes);
    let weighted =
        possible.flat_map(|(kind, weight, fewest)| std::iter::repeat_n((kind, fewest), weight));
    one_of(rng, weighted).unwrap_or((Kind::All, 1))
}

pub(super) fn one_in(rng: &mut Rng, cases: u64) -> bool {
    rng.below(cases) == 0
}

pub(super) fn one_of<T>(rng: &mut Rng, items: impl IntoIterator<Item = T>) -> Option<T> {
    let items: Vec<T> = items.into_iter().collect();
    let at = rng.below(u64::try_from(items.len()).ok()?);
    items.into_iter().nth(usize::try_from(at).ok()?)
}

pub(super) fn shuffled<T>(rng: &mut Rng, items: impl IntoIterator<Item = T>) -> Vec<T> {
    let mut items: Vec<T> = items.into_iter().collect();
    rng.shuffle(&mut items);
    items
}
