//! The cluster that is written.

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::{BoxFuture, Bytes, Offset, PartitionId, RecordBatch, TopicId, TopicName};

use super::cut::CutState;
use super::fact::{Fact, Facts};
use super::source::Fetched;
use super::values::{Group, GroupConfigs, Rule, Topic};
use super::{Answers, MirrorError, Offsets};

/// Stores everything of one link. Topics and partitions are named by their ids at the source.
///
/// Each call must end within a deadline of its own. A change is durable when its call succeeds. If a
/// call fails or is dropped, its change may still take effect, but not after a later call for the same
/// data has begun. After [`Sink::promote`], every change must fail.
///
/// Until then, nothing else may append to a mirror topic or end its transactions.
///
/// A sink that takes only records needs the seven methods without a default.
pub trait Sink: Send + Sync {
    /// Returns the link's topics and state.
    fn mirrors(&self) -> BoxFuture<'_, Result<Mirrors, MirrorError>>;

    /// Says why the sink cannot take a topic config. That config is then reported and left out.
    fn check_config(&self, _key: &str, _value: &str) -> Result<(), MirrorError> {
        Ok(())
    }

    /// The value that the sink takes in place of one that [`Sink::check_config`] has refused.
    fn nearest_config(&self, _key: &str, _value: &str) -> Option<String> {
        None
    }

    /// Says why the sink cannot store a group's offsets. That group is then reported and left out.
    fn check_group(&self, _group: &Group) -> Result<(), MirrorError> {
        Ok(())
    }

    /// Like [`Sink::check_config`], for a group's config.
    fn check_group_config(&self, _key: &str, _value: &str) -> Result<(), MirrorError> {
        Ok(())
    }

    /// Checks a group's config, and returns its value as [`Sink::group_configs`] would spell it.
    fn stored_group_config(&self, key: &str, value: &str) -> Result<String, MirrorError> {
        self.check_group_config(key, value)?;
        Ok(value.to_owned())
    }

    /// Creates a mirror topic, or gives it these partitions and configs. It also stores the source's
    /// `cluster_id`. It must fail if another topic has the name.
    fn put_topic(&self, cluster_id: String, topic: Topic)
    -> BoxFuture<'_, Result<(), MirrorError>>;

    /// Returns the state of logs. A new log has all offsets at 0, and an empty checkpoint.
    fn logs(&self, partitions: Vec<PartitionId>) -> BoxFuture<'_, Answers<LocalLog>>;

    /// Replaces the checkpoints of logs. Each has at most 256 bytes, and rarely changes.
    fn save(&self, checkpoints: BTreeMap<PartitionId, Bytes>) -> BoxFuture<'_, Answers<()>>;

    /// Appends to logs. An append must fail unless its first batch begins at the log end. One that
    /// fails may leave its first batches in the log.
    fn append(&self, appends: BTreeMap<PartitionId, Append>) -> BoxFuture<'_, Answers<()>>;

    /// Reads committed batches as [`crate::Source::fetch`] does. [`crate::verify`] and a reversed link
    /// need it. Without it, a copier detects a loss at the source only by leader epochs, and a dropped tombstone
    /// or marker only by the time.
    fn read(
        &self,
        _partition: PartitionId,
        _offset: Offset,
        _max_bytes: usize,
    ) -> BoxFuture<'_, Result<Fetched, MirrorError>> {
        Box::pin(async { Err(unreadable()) })
    }

    /// Makes a log end at `end`, which is 0 or the end of one of its batches or lies in a gap. With 0,
    /// its start becomes 0 too. It must keep the removed records for the operator. It may remove more,
    /// which is then copied again.
    fn truncate(
        &self,
        partition: PartitionId,
        end: Offset,
    ) -> BoxFuture<'_, Result<(), MirrorError>>;

    /// Lists all groups, each with its offsets in this link's topics.
    fn groups(&self) -> BoxFuture<'_, Result<Vec<Group>, MirrorError>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Stores these offsets without a leader epoch, and these configs. It keeps the groups' others. It must
    /// fail instead of changing a group that has members. An offset in [`Group::committed_here`] or
    /// [`Group::left_over`] stays there, and any other leaves those sets.
    fn commit(&self, _groups: Vec<Group>) -> BoxFuture<'_, Result<(), MirrorError>> {
        unsupported("store offsets")
    }

    /// Lists the configs of all groups, also of those that have nothing else. By default they come from [`Sink::groups`].
    fn group_configs(&self) -> BoxFuture<'_, Result<GroupConfigs, MirrorError>> {
        Box::pin(async {
            let groups = self.groups().await?.into_iter();
            Ok(groups.map(|group| (group.name, group.configs)).collect())
        })
    }

    /// Removes these configs of a group. Only a sink that implements [`Sink::remember`] is asked for that.
    fn remove_group_configs(
        &self,
        _group: String,
        _keys: Vec<String>,
    ) -> BoxFuture<'_, Result<(), MirrorError>> {
        unsupported("remove group configs")
    }

    /// Deletes these offsets, and keeps the groups' others.
    fn delete_offsets(&self, _groups: Vec<Group>) -> BoxFuture<'_, Result<(), MirrorError>> {
        unsupported("delete offsets")
    }

    /// Lists all ACLs and quotas.
    fn rules(&self) -> BoxFuture<'_, Result<Vec<Rule>, MirrorError>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Creates or replaces a rule, together with [`Rule::is_mirrored`].
    fn put_rule(&self, _rule: Rule) -> BoxFuture<'_, Result<(), MirrorError>> {
        unsupported("store rules")
    }

    /// Whether [`Sink::put_rule`] has created this rule, and [`Sink::remove_rule`] has not removed it. If it is gone
    /// all the same, an operator has revoked it, and the link does not grant it again.
    fn has_created(&self, _rule: &Rule) -> bool {
        false
    }

    /// Removes a rule.
    fn remove_rule(&self, _rule: Rule) -> BoxFuture<'_, Result<(), MirrorError>> {
        unsupported("remove rules")
    }

    /// Whether the sink's own compaction has worked on the present records of a mirror topic.
    fn has_cleaned(&self, _topic: TopicId) -> BoxFuture<'_, Result<bool, MirrorError>> {
        Box::pin(async { Ok(false) })
    }

    /// Stores facts for as long as the link exists. Without them, whatever is deleted in the sink is copied again.
    fn remember(&self, _facts: Facts) -> BoxFuture<'_, Result<(), MirrorError>> {
        Box::pin(async { Ok(()) })
    }

    /// Returns what [`Sink::remember`] has stored.
    fn recall(&self, _fact: &Fact) -> Option<u64> {
        None
    }

    /// Returns what [`Sink::save_cut`] has stored. A stored cut becomes [`CutState::Awaited`] when a log
    /// is truncated or a topic is created. A partition that was added to a topic since is in it as an empty log.
    fn cut(&self) -> BoxFuture<'_, Result<CutState, MirrorError>> {
        Box::pin(async { Ok(CutState::Unavailable) })
    }

    /// Replaces the cut. Returns `false` if its records are not all durable yet, or if some are deleted or
    /// compacted already.
    ///
    /// The sink must stay able to go back to a stored cut. So it must not delete records from a
    /// [`crate::CutPoint::start`] on, nor compact them from [`crate::CutPoint::stable`] on.
    /// If a full disk forces it to, [`Sink::promote_at`] must fail.
    ///
    /// While it awaits a cut, it should delete and compact nothing. Otherwise a copy that lags may never get one.
    /// It makes the deletions that it has held back once the next state allows them.
    fn save_cut(&self, _cut: CutState) -> BoxFuture<'_, Result<bool, MirrorError>> {
        unsupported("store cuts")
    }

    /// Like [`Sink::promote`], but first truncates these logs as [`Sink::truncate`] does. It must remove no
    /// more than that. If it fails, it must have done either nothing, or enough to finish by itself.
    fn promote_at(&self, _ends: Offsets) -> BoxFuture<'_, Result<Offsets, MirrorError>> {
        unsupported("go back to a cut")
    }

    /// Like [`Sink::promote`], for these topics only. They move to [`Mirrors::promoted`].
    fn promote_topics(
        &self,
        _topics: Vec<TopicId>,
        _expected: Offsets,
    ) -> BoxFuture<'_, Result<Offsets, MirrorError>> {
        unsupported("promote single topics")
    }

    /// Ends the link in one step, and stores and returns the end of every log. It must fail if a log
    /// that `expected` lists ends elsewhere.
    ///
    /// Before a log takes other writes, it must abort its open transactions and forget its producers.
    /// Otherwise a new producer that gets the id of a copied one would be taken for it.
    fn promote(&self, expected: Offsets) -> BoxFuture<'_, Result<Offsets, MirrorError>>;
}

/// The topics and the state of a link in the sink.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Mirrors {
    /// The source's cluster id, once [`Sink::put_topic`] has stored it.
    pub cluster_id: Option<String>,
    /// The mirror topics, as they were last put.
    pub topics: Vec<Topic>,
    /// The names of all other topics of the sink.
    pub other_topics: BTreeSet<TopicName>,
    /// The offsets that [`Sink::promote`] has stored.
    pub cut_over: Option<Offsets>,
    /// While the link runs: its topics that [`Sink::promote_topics`] has made writable.
    pub promoted: Vec<Topic>,
    /// Their cut-over offsets, as far as they are known.
    pub promoted_ends: Offsets,
    /// The promoted partitions whose cut-over offsets are not known yet.
    pub unsettled: BTreeSet<PartitionId>,
    /// The names of the topics that any link has promoted. No link changes a right on them.
    pub moved_topics: BTreeSet<TopicName>,
}

/// The state of a log in the sink.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LocalLog {
    /// The log start offset.
    pub start: Offset,
    /// The last stable offset. The records below it are durable, and their transactions have ended.
    pub stable: Offset,
    /// The log end offset.
    pub end: Offset,
    /// The bytes that [`Sink::save`] has stored last.
    pub checkpoint: Bytes,
    /// The first offset inside the log whose record the sink knows to have lost. It prevents a promotion.
    pub gap: Option<Offset>,
}

impl LocalLog {
    /// Creates the state of a log without a gap.
    pub const fn new(start: Offset, stable: Offset, end: Offset, checkpoint: Bytes) -> Self {
        Self {
            start,
            stable,
            end,
            checkpoint,
            gap: None,
        }
    }
}

/// A change to one log.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Append {
    /// Each batch begins where the one before it ends, and empty batches stand for removed offsets.
    /// The sink may stamp its own leader epoch on them, and must change nothing else.
    pub batches: Vec<RecordBatch>,
    /// After the append, the log start offset rises to this one. It may lie inside a batch.
    pub start: Offset,
}

/// The error of a sink that does not implement [`Sink::read`].
pub(crate) fn unreadable() -> MirrorError {
    MirrorError::new("this sink cannot be read")
}

fn unsupported<T>(what: &'static str) -> BoxFuture<'static, Result<T, MirrorError>> {
    Box::pin(async move { Err(MirrorError::new(format!("this sink cannot {what}"))) })
}
