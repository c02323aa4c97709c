//! What the calls for links return.

use serde::{Deserialize, Serialize};

use crate::settings::LinkSettings;

/// What a link does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LinkState {
    /// It is more than a few seconds behind, or does not know its lag yet.
    Copying,
    /// It lacks only the last 2 s of records. Its offsets are at most 30 s old, or wait for a transaction.
    CaughtUp,
    /// It has a problem. What is not affected goes on.
    Stalled,
    /// An operator has paused it.
    Paused,
    /// It has ended with all records.
    Promoted,
    /// It has ended without its source.
    FailedOver,
}

impl LinkState {
    /// The state in words.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Copying => "copying",
            Self::CaughtUp => "caught up",
            Self::Stalled => "stalled",
            Self::Paused => "paused",
            Self::Promoted => "promoted",
            Self::FailedOver => "failed over",
        }
    }

    /// Whether the link's topics take writes.
    pub const fn has_ended(self) -> bool {
        matches!(self, Self::Promoted | Self::FailedOver)
    }
}

/// The state of a link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LinkStatus {
    /// Its name.
    pub name: String,
    /// What it does.
    pub state: LinkState,
    /// Its settings.
    pub settings: LinkSettings,
    /// The source's cluster id.
    pub source_cluster: String,
    /// The number of its topics.
    pub topic_count: usize,
    /// The number of their partitions.
    pub partition_count: usize,
    /// The number of groups whose offsets it copies.
    pub group_count: usize,
    /// The number of offsets in its logs.
    pub copied_records: u64,
    /// The number of offsets that they lacked when the source last answered, if that is known of all.
    pub lag_records: Option<u64>,
    /// They have all that the source had so long ago. `None` until each has caught up under its leader.
    pub lag_seconds: Option<u64>,
    /// The recent rate of the copy.
    pub bytes_per_second: u64,
    /// An estimate of the time until it has caught up. `None` if the lag does not shrink.
    pub seconds_left: Option<u64>,
    /// The groups have the offsets that they had at the source so long ago.
    pub offsets_age_seconds: Option<u64>,
    /// A partition whose records or open transaction newer offsets wait for.
    pub offsets_wait_for: Option<String>,
    /// The first of the partitions in which a failover would abort a transaction.
    pub open_transactions: Vec<String>,
    /// What keeps something from being copied.
    pub problems: Vec<LinkProblem>,
    /// How long it has had a problem without a break.
    pub stalled_seconds: u64,
    /// What is left out, and needs no action.
    pub notes: Vec<String>,
    /// The first of the source's users that do not exist here. Passwords cannot be copied.
    pub missing_users: Vec<String>,
    /// Its topics, sorted by name.
    pub topics: Vec<MirroredTopic>,
    /// The point at which its transactions are whole. `None` if its source offers none.
    #[serde(default, with = "only_in_text")]
    pub cut: Option<CutStatus>,
}

/// The point to which a link can go back, so that each transaction is whole.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CutStatus {
    /// How long ago the source was at that point. `None` until the copy has reached one.
    pub age_seconds: Option<u64>,
    /// The number of copied offsets beyond it, if that is known.
    pub records_after: Option<u64>,
}

/// For a field that the asked node fills in. It takes no bytes between nodes, so older ones can still answer.
mod only_in_text {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(crate) fn serialize<T: Serialize, S: Serializer>(
        value: &T,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        if to.is_human_readable() {
            value.serialize(to)
        } else {
            to.serialize_unit()
        }
    }

    pub(crate) fn deserialize<'a, T, D>(from: D) -> Result<T, D::Error>
    where
        T: Deserialize<'a> + Default,
        D: Deserializer<'a>,
    {
        if from.is_human_readable() {
            T::deserialize(from)
        } else {
            Ok(T::default())
        }
    }
}

/// Something that a link does not copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LinkProblem {
    /// `failed` (it is retried), `diverged`, `stale`, `left_behind`, `old_offsets` or `not_copied`.
    pub code: String,
    /// A sentence for the operator.
    pub message: String,
}

/// A topic of a link.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MirroredTopic {
    /// Its name.
    pub name: String,
    /// The number of its partitions.
    pub partitions: u32,
    /// See [`LinkStatus::lag_records`].
    pub lag_records: Option<u64>,
    /// See [`LinkStatus::lag_seconds`].
    pub lag_seconds: Option<u64>,
    /// The partitions that wait for a resync.
    pub stopped: Vec<u32>,
    /// After the promotion, where the copied records of each partition end. `None` while it has no leader.
    pub cut_over: Vec<Option<i64>>,
}

/// What a new link would copy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LinkPlan {
    /// The source's cluster id.
    pub source_cluster: String,
    /// The topics, sorted by name.
    pub topics: Vec<PlannedTopic>,
    /// The consumer groups.
    pub groups: Vec<String>,
    /// The share groups.
    pub share_groups: Vec<String>,
    /// The number of ACLs.
    pub acls: usize,
    /// The number of quotas.
    pub quotas: usize,
    /// The bytes that all new replicas would take, if the source tells its sizes.
    pub needed_bytes: Option<u64>,
    /// The free bytes of all nodes, if they are known.
    pub free_bytes: Option<u64>,
    /// The source's users that do not exist here.
    pub missing_users: Vec<String>,
    /// What would be left out.
    pub notes: Vec<String>,
    /// Why the link cannot be added.
    pub obstacles: Vec<String>,
}

/// A topic that a new link would copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PlannedTopic {
    /// Its name.
    pub name: String,
    /// The number of its partitions.
    pub partitions: u32,
    /// The size of one copy.
    pub bytes: Option<u64>,
    /// If a reversed link takes over the local topic, the number of its offsets beyond the cut-over.
    pub stray_records: Option<u64>,
}

/// How far a comparison of both sides has come.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Verification {
    /// The number of partitions.
    pub partitions: usize,
    /// How many of them are done.
    pub done: usize,
    /// The number of offsets that were compared.
    pub compared_records: u64,
    /// The number of further offsets at the source.
    pub missing_records: u64,
    /// A sentence for each partition that differs or could not be compared.
    pub differences: Vec<String>,
}
