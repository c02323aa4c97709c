//! Placement strategies and their configuration.

use std::fmt;
use std::str::FromStr;

use crate::error::PlacementError;

/// Maximum number of characters of an unknown strategy name that its error message quotes.
const MAX_SHOWN_CHARS: usize = 64;

/// The version of the placement algorithms, to be stored with each topic. It increases whenever an
/// algorithm changes so that the same input gives a different placement.
///
/// - 1: the initial version.
/// - 2: [`PlacementStrategy::Balanced`] avoids placing followers on the nodes that lead the fewest
///   partitions, and [`PlacementStrategy::ConsistentHash`] compares 32 hash bits instead of 64.
/// - 3: [`PlacementStrategy::ConsistentHash`] ignores load. Its results of version 2 are those of
///   [`PlacementStrategy::BoundedLoad`].
pub const ALGORITHM_VERSION: u16 = 3;

/// The last version in which `consistent_hash` named [`PlacementStrategy::BoundedLoad`]. No other
/// strategy has changed since.
const BOUNDED_RING_VERSION: u16 = 2;

/// Checks whether this build may add partitions to a topic placed by algorithm `version`.
///
/// Partitions placed by an older version stay where they are, and the current algorithms place the
/// new ones.
///
/// # Errors
/// [`PlacementError::NewerAlgorithm`] if `version` is above [`ALGORITHM_VERSION`].
pub const fn check_version(version: u16) -> Result<(), PlacementError> {
    if version > ALGORITHM_VERSION {
        return Err(PlacementError::NewerAlgorithm {
            found: version,
            known: ALGORITHM_VERSION,
        });
    }
    Ok(())
}

/// Upper bound of [`PlacementConfig::virtual_nodes`].
pub const MAX_VIRTUAL_NODES: u32 = 4_096;
/// Maximum scatter width of [`PlacementStrategy::Copyset`].
pub const MAX_SCATTER_WIDTH: u16 = 1_000;

/// How nodes are chosen for a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum PlacementStrategy {
    /// A hash ring with virtual nodes (Karger et al., STOC 1997) and four probes per partition.
    ///
    /// Unless a limit on load is reached, a partition's nodes depend on no other assignment. Two
    /// placers that differ by one node differ only in the replicas of that node.
    ///
    /// The balance is statistical. With 150 virtual nodes and racks of equal size, a node whose
    /// share is `m` replicas or leaders gets at most `1.1 m + 4 √m`. For `m` of 20 or more, fewer
    /// than one node in 1,000 exceeds that. Use [`Self::Balanced`] to spread few partitions evenly.
    #[default]
    ConsistentHash,
    /// Stripes partitions over the nodes in an order that alternates racks, as Kafka does. A hash
    /// of the topic picks the first node, so that small topics do not pile up. Ignores loads and
    /// weights, but skips nodes of weight 0.
    RoundRobin,
    /// Picks the least loaded nodes relative to their weights, preferring distinct racks.
    LeastLoaded,
    /// Takes racks in turn and picks the least loaded node in each, so that leaders are spread
    /// evenly over the racks.
    RackAware,
    /// Weighted rendezvous hashing (Thaler and Ravishankar, 1998; Resch, 2014). A node's score for
    /// a partition depends neither on other nodes nor on load.
    Rendezvous,
    /// The recommended strategy. The nodes of a rack differ by at most one in their replica counts
    /// and in their leader counts. It balances within the topic first, and across all topics
    /// second.
    Balanced,
    /// Uses few distinct replica sets (Cidon et al., "Copysets", USENIX ATC 2013). Losing as many
    /// nodes as the replication factor then rarely loses a partition. In exchange, a lost node is
    /// rebuilt from fewer peers.
    Copyset {
        /// The minimum number of other nodes that a node shares partitions with, from 1 to
        /// [`MAX_SCATTER_WIDTH`].
        scatter_width: u16,
    },
    /// A hash ring with bounded loads (Mirrokni, Thorup and Zadimoghaddam, "Consistent Hashing with
    /// Bounded Loads", SODA 2018). Where racks allow, no node holds more than 1.1 times its share
    /// of replicas or leads more than its share.
    ///
    /// Bounds this tight make each result depend on the earlier ones: a fresh placer with one more
    /// node places about half of all partitions elsewhere. Store the assignment.
    BoundedLoad,
}

impl PlacementStrategy {
    /// Returns the name and algorithm version to store with a topic that this strategy placed.
    ///
    /// The name and the version are the oldest pair that gives the same placements, so that older
    /// builds can add partitions to the topic whenever they have the algorithm.
    pub fn to_stored(self) -> (String, u16) {
        match self {
            Self::ConsistentHash => (self.to_string(), ALGORITHM_VERSION),
            Self::BoundedLoad => (Self::ConsistentHash.to_string(), BOUNDED_RING_VERSION),
            _ => (self.to_string(), BOUNDED_RING_VERSION),
        }
    }

    /// Returns the strategy that a stored name and algorithm version stand for. Up to version 2,
    /// `consistent_hash` is [`Self::BoundedLoad`].
    ///
    /// # Errors
    /// [`PlacementError::NewerAlgorithm`] or [`PlacementError::UnknownStrategy`].
    pub fn from_stored(name: &str, version: u16) -> Result<Self, PlacementError> {
        check_version(version)?;
        Ok(match name.parse()? {
            Self::ConsistentHash if version <= BOUNDED_RING_VERSION => Self::BoundedLoad,
            strategy => strategy,
        })
    }
}

/// The names of the strategies in configuration files and stored topics, except for
/// [`PlacementStrategy::Copyset`].
const NAMES: [(&str, PlacementStrategy); 7] = [
    ("consistent_hash", PlacementStrategy::ConsistentHash),
    ("round_robin", PlacementStrategy::RoundRobin),
    ("least_loaded", PlacementStrategy::LeastLoaded),
    ("rack_aware", PlacementStrategy::RackAware),
    ("rendezvous", PlacementStrategy::Rendezvous),
    ("balanced", PlacementStrategy::Balanced),
    ("bounded_load", PlacementStrategy::BoundedLoad),
];
const COPYSET: &str = "copyset:";

impl fmt::Display for PlacementStrategy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Self::Copyset { scatter_width } = self {
            return write!(f, "{COPYSET}{scatter_width}");
        }
        let name = NAMES.iter().find(|(_, strategy)| strategy == self);
        f.write_str(name.map_or("", |(name, _)| name))
    }
}

impl FromStr for PlacementStrategy {
    type Err = PlacementError;

    /// Parses the `Display` form, such as `balanced` or `copyset:10`. Any other text gives
    /// [`PlacementError::UnknownStrategy`]. [`PlacementConfig::validate`] checks the scatter width.
    fn from_str(text: &str) -> Result<Self, PlacementError> {
        let known = NAMES.iter().find(|(name, _)| *name == text);
        let copyset = || {
            let width = text.strip_prefix(COPYSET)?.parse().ok()?;
            Some(Self::Copyset {
                scatter_width: width,
            })
        };
        known
            .map(|(_, strategy)| *strategy)
            .or_else(copyset)
            .ok_or_else(|| PlacementError::UnknownStrategy {
                found: text.chars().take(MAX_SHOWN_CHARS).collect(),
            })
    }
}

/// How strictly replicas are spread over racks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RackMode {
    /// Requires one rack per replica, or all racks if there are fewer. Fails otherwise.
    Strict,
    /// Spreads a partition over as many racks as can take a replica. Skips racks whose nodes are
    /// all full, or all over the limit of [`PlacementOptions::max_skew_percent`].
    #[default]
    Prefer,
    /// Ignores racks.
    Off,
}

/// Configuration of a [`crate::PartitionPlacer`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlacementConfig {
    /// How nodes are chosen. Default: [`PlacementStrategy::ConsistentHash`].
    pub strategy: PlacementStrategy,
    /// Whether replicas go to distinct racks before they share one. Default: `true`.
    ///
    /// Nodes without a rack count as one rack, as in Kafka. Distinct racks take precedence over
    /// even load, so the nodes of a small rack carry more, unless `max_partitions_per_node` or
    /// [`PlacementOptions::max_skew_percent`] limits them.
    pub rack_aware: bool,
    /// The number of points on the consistent hash ring for a node of weight 100. Other nodes get
    /// points in proportion to their weight. Default: 150.
    pub virtual_nodes: u32,
    /// Maximum number of replicas on one node, including those that it leads. 0 means no limit.
    /// Default: 0.
    pub max_partitions_per_node: u32,
}

impl Default for PlacementConfig {
    fn default() -> Self {
        Self {
            strategy: PlacementStrategy::ConsistentHash,
            rack_aware: true,
            virtual_nodes: 150,
            max_partitions_per_node: 0,
        }
    }
}

impl PlacementConfig {
    /// Checks that the values are in range.
    ///
    /// # Errors
    /// [`PlacementError::InvalidVirtualNodes`] if `virtual_nodes` is 0 or above
    /// [`MAX_VIRTUAL_NODES`]. [`PlacementError::InvalidScatterWidth`] if the scatter width is 0 or
    /// above [`MAX_SCATTER_WIDTH`].
    pub fn validate(&self) -> Result<(), PlacementError> {
        if !(1..=MAX_VIRTUAL_NODES).contains(&self.virtual_nodes) {
            return Err(PlacementError::InvalidVirtualNodes {
                virtual_nodes: self.virtual_nodes,
                max: MAX_VIRTUAL_NODES,
            });
        }
        match self.strategy {
            PlacementStrategy::Copyset { scatter_width }
                if !(1..=MAX_SCATTER_WIDTH).contains(&scatter_width) =>
            {
                Err(PlacementError::InvalidScatterWidth {
                    scatter_width,
                    max: MAX_SCATTER_WIDTH,
                })
            }
            _ => Ok(()),
        }
    }

    /// Returns the maximum number of replicas per node, or `u64::MAX` without a limit.
    pub(crate) fn cap(&self) -> u64 {
        match self.max_partitions_per_node {
            0 => u64::MAX,
            cap => u64::from(cap),
        }
    }
}

/// Rack options of a [`crate::PartitionPlacer`], in addition to its [`PlacementConfig`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PlacementOptions {
    /// How strictly replicas are spread over racks. `None` means [`RackMode::Prefer`] if
    /// `rack_aware` is set, and [`RackMode::Off`] otherwise.
    pub rack_mode: Option<RackMode>,
    /// With [`RackMode::Prefer`], the percentage by which a node may exceed its weighted share of
    /// all replicas in order to keep a partition's replicas in distinct racks. 0 means no limit.
    /// Default: 0.
    pub max_skew_percent: u32,
}

impl PlacementOptions {
    pub(crate) fn rack_mode(&self, config: &PlacementConfig) -> RackMode {
        let derived = if config.rack_aware {
            RackMode::Prefer
        } else {
            RackMode::Off
        };
        self.rack_mode.unwrap_or(derived)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_the_documented_ones_and_valid() {
        let config = PlacementConfig {
            strategy: PlacementStrategy::ConsistentHash,
            rack_aware: true,
            virtual_nodes: 150,
            max_partitions_per_node: 0,
        };
        assert_eq!(PlacementConfig::default(), config);
        assert_eq!(config.validate(), Ok(()));
        let options = PlacementOptions::default();
        assert_eq!(options.rack_mode(&config), RackMode::Prefer);
    }

    #[test]
    fn strategies_are_written_as_they_are_read() {
        let copyset = PlacementStrategy::Copyset { scatter_width: 10 };
        let all = NAMES.iter().map(|(_, strategy)| *strategy);
        for strategy in all.chain([copyset]) {
            assert_eq!(strategy.to_string().parse(), Ok(strategy));
            let (name, version) = strategy.to_stored();
            assert_eq!(PlacementStrategy::from_stored(&name, version), Ok(strategy));
        }
        assert_eq!(copyset.to_string(), "copyset:10");
        for wrong in ["", "Balanced", "copyset", "copyset:", "copyset:70000"] {
            let error = wrong.parse::<PlacementStrategy>().unwrap_err();
            assert!(error.to_string().contains("rendezvous"), "{error}");
        }
    }

    #[test]
    fn a_stored_strategy_keeps_its_meaning() {
        let read = |version| PlacementStrategy::from_stored("consistent_hash", version);
        assert_eq!(read(1), Ok(PlacementStrategy::BoundedLoad));
        assert_eq!(read(2), Ok(PlacementStrategy::BoundedLoad));
        assert_eq!(read(3), Ok(PlacementStrategy::ConsistentHash));
        read(ALGORITHM_VERSION + 1).unwrap_err();
        let written = PlacementStrategy::BoundedLoad.to_stored();
        assert_eq!(written, ("consistent_hash".to_owned(), 2));
        assert_eq!(PlacementStrategy::Balanced.to_stored().1, 2);
    }

    #[test]
    fn what_a_later_version_has_placed_is_left_to_it() {
        assert_eq!(check_version(1), Ok(()));
        assert_eq!(check_version(ALGORITHM_VERSION), Ok(()));
        assert!(matches!(
            check_version(ALGORITHM_VERSION + 1),
            Err(PlacementError::NewerAlgorithm { .. })
        ));
    }

    #[test]
    fn values_out_of_range_are_refused() {
        for virtual_nodes in [0, MAX_VIRTUAL_NODES + 1] {
            let config = PlacementConfig {
                virtual_nodes,
                ..Default::default()
            };
            assert!(matches!(
                config.validate(),
                Err(PlacementError::InvalidVirtualNodes { .. })
            ));
        }
        for scatter_width in [0, MAX_SCATTER_WIDTH + 1] {
            let config = PlacementConfig {
                strategy: PlacementStrategy::Copyset { scatter_width },
                ..Default::default()
            };
            assert!(matches!(
                config.validate(),
                Err(PlacementError::InvalidScatterWidth { .. })
            ));
        }
    }
}
