//! The features that a run combines.

use std::collections::BTreeSet;

use clap::ValueEnum;
use rivven_core_types::Rng;

use crate::sim::world::trace::mix;

/// Separates this random stream from the others of a seed.
const STREAM: u64 = 0xfea7;

/// A feature of the product, with its clients, its faults and its checks. None needs or excludes another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Feature {
    /// Two consumer groups
    Groups,
    /// Clients consume, transform and produce in transactions
    Transactions,
    /// A share group
    Queues,
    /// A compacted topic
    Compaction,
    /// Tiered topics in a faulty bucket
    Tiering,
    /// Backups in a faulty bucket, which are restored into new clusters at the end
    Backups,
    /// A link copies from a faulty source
    Mirrors,
    /// Five nodes, an eager balancer, and outages that outlast its repair delay
    Healing,
    /// Five nodes in three racks, which fail as a whole
    Racks,
    /// `backup restore` on one node or on all
    Restores,
    /// Reassignments of the partitions that clients write
    Moves,
    /// Nodes join and leave
    Members,
}

/// Which features a run has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Features {
    /// Those of one fixed mode, which the other options select.
    OfMode,
    /// Those that the seed draws.
    Drawn,
    /// Exactly these.
    Named(BTreeSet<Feature>),
}

impl Feature {
    /// A seed first draws how likely each feature is, so that runs with few and with nearly all of them are common.
    pub(super) fn draw(seed: u64) -> BTreeSet<Self> {
        let mut rng = Rng::new(mix(seed, STREAM));
        let quarters = 1 + rng.below(3);
        let all = Self::value_variants().iter().copied();
        all.filter(|_| rng.below(4) < quarters).collect()
    }

    /// Its name on the command line.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hundred_seeds_have_each_pair_together_and_apart() {
        let drawn: Vec<_> = (1..=100).map(Feature::draw).collect();
        for a in Feature::value_variants() {
            for b in Feature::value_variants().iter().filter(|b| *b != a) {
                let cases: BTreeSet<_> = drawn
                    .iter()
                    .map(|set| (set.contains(a), set.contains(b)))
                    .collect();
                assert_eq!(cases.len(), 4, "{a:?} and {b:?}");
            }
        }
    }
}
