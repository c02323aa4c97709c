//! What a run does, apart from what its seed draws.

use super::features::{Feature, Features};

/// The options of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SwarmOptions {
    /// Unless they are those of a mode, they replace `members`, `moves` and the options from `compaction` to `buckets`.
    pub features: Features,
    /// Simulated seconds with faults. If too little has happened by then, the run continues with no
    /// faults except the crashes that it still needs.
    pub seconds: u64,
    /// Whether faults occur at all.
    pub faults: bool,
    /// Whether to keep the story, the run's readable event log.
    pub story: bool,
    /// The steps of the nemesis to inject; all of them if `None`.
    pub only: Option<Vec<u64>>,
    /// Replaces the seed's faults with one power loss after this many syncs of one node's disk,
    /// even while the cluster forms. An odd number affects only that node, an even number all
    /// nodes.
    pub power_lost_after_syncs: Option<u64>,
    /// Whether nodes join and leave permanently in a third of the seeds.
    pub members: bool,
    /// Whether the partitions that clients write are reassigned too.
    pub moves: bool,
    /// Whether clients write one compacted topic instead. Such a run has no group members, and is
    /// not extended for too little activity.
    pub compaction: bool,
    /// Whether clients consume, transform and produce in transactions instead. Such a run has no
    /// group members, and is not extended for too little activity. It excludes `compaction`.
    pub transactions: bool,
    /// Whether a share group also reads the input and the output. It needs `transactions`.
    pub queues: bool,
    /// Whether a link copies from a faulty source. Such a run has no group members, and is not extended
    /// for too little activity.
    pub mirrors: bool,
    /// Whether outputs are tiered, and the cluster is backed up and restored. It needs `transactions`.
    pub buckets: bool,
    /// Whether the round trip exceeds the Raft heartbeat interval. Such a run is not extended for
    /// too little activity.
    pub distance: bool,
    /// Replaces the kinds of faults that the seed draws with these of `fault_names`. Such a
    /// run is not extended for too little activity.
    pub kinds: Option<Vec<String>>,
}

impl Default for SwarmOptions {
    fn default() -> Self {
        Self {
            features: Features::OfMode,
            seconds: 30,
            faults: true,
            story: false,
            only: None,
            power_lost_after_syncs: None,
            members: false,
            moves: false,
            compaction: false,
            transactions: false,
            queues: false,
            mirrors: false,
            buckets: false,
            distance: false,
            kinds: None,
        }
    }
}

impl SwarmOptions {
    /// These options, with the features that `seed` has.
    pub(super) fn for_seed(&self, seed: u64) -> Self {
        let features = match &self.features {
            Features::OfMode => return self.clone(),
            Features::Drawn => Feature::draw(seed),
            Features::Named(features) => features.clone(),
        };
        Self {
            members: features.contains(&Feature::Members),
            moves: features.contains(&Feature::Moves),
            compaction: features.contains(&Feature::Compaction),
            transactions: features.contains(&Feature::Transactions),
            queues: features.contains(&Feature::Queues),
            mirrors: features.contains(&Feature::Mirrors),
            buckets: false,
            features: Features::Named(features),
            ..self.clone()
        }
    }

    /// Whether the run combines features, and this is one of them.
    pub(super) fn mixes_in(&self, feature: Feature) -> bool {
        matches!(&self.features, Features::Named(features) if features.contains(&feature))
    }

    /// Whether the run combines features, instead of having a fixed mode.
    pub const fn is_mixed(&self) -> bool {
        !matches!(self.features, Features::OfMode)
    }

    pub(super) fn has_groups(&self) -> bool {
        self.has_usual_clients() || self.mixes_in(Feature::Groups)
    }

    pub(super) fn has_tiering(&self) -> bool {
        self.buckets || self.mixes_in(Feature::Tiering)
    }

    pub(super) fn has_backups(&self) -> bool {
        self.buckets || self.mixes_in(Feature::Backups)
    }

    /// Whether the clients are the usual ones, which include group members and compact nothing.
    pub(super) const fn has_usual_clients(&self) -> bool {
        !self.is_mixed() && !self.compaction && !self.transactions && !self.mirrors
    }

    pub(super) const fn has_faults(&self) -> bool {
        self.faults && self.power_lost_after_syncs.is_none()
    }
}
