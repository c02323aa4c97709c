//! The coordinator of share groups, which runs on a Raft leader.

mod service;
mod turns;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::coordination::{Coordinator as _, Driver};
use rivven_core_types::{
    BoxFuture, Clock, Gather as _, PartitionId, Proposer, RaftGroupId, Term, TopicId,
};

use crate::command::{self, Action, Op, OpResult};
use crate::error::{ShareError, require};
use crate::group::{Assignment, Member};
use crate::ports::{ShareCatalog, ShareStore};
use crate::progress::Progress;
use crate::state::{ShareState, ShareWatch};
use service::{Outcome, Service};

/// The maximum length of a group id, as in Kafka.
const MAX_GROUP_ID_BYTES: usize = 32_767;
/// The maximum size of a member with its subscription.
const MAX_MEMBER_BYTES: usize = 256 << 10;
/// The maximum number of partitions or topics in one reset or deletion.
const MAX_ITEMS: usize = 100_000;
/// Maximum size of the progress in one response, in bytes. The claims that do not fit must be
/// repeated.
const MAX_LOADED_BYTES: usize = 2 << 20;
/// How often [`ShareCoordinator::run_on_raft`] confirms its leadership.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(2);

/// A member's heartbeat.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Heartbeat {
    /// The group id.
    pub group: String,
    /// The member. Its topics count only if `subscribes` is set.
    pub member: Member,
    /// Whether the heartbeat sets the subscription. A join must.
    pub subscribes: bool,
    /// The epoch of the last response, or else [`Self::JOIN`] or [`Self::LEAVE`].
    pub epoch: i32,
}

impl Heartbeat {
    /// The epoch with which a member joins.
    pub const JOIN: i32 = 0;
    /// The epoch with which a member leaves.
    pub const LEAVE: i32 = -1;

    /// A heartbeat that leaves the subscription as it is.
    pub fn new(group: &str, member: &str, epoch: i32) -> Self {
        Self {
            group: group.to_owned(),
            member: Member {
                id: member.to_owned(),
                ..Member::default()
            },
            subscribes: false,
            epoch,
        }
    }

    /// Sets the subscription.
    #[must_use]
    pub fn subscribe<'a>(mut self, topics: impl IntoIterator<Item = &'a str>) -> Self {
        self.member.topics = topics.into_iter().map(str::to_owned).collect();
        self.subscribes = true;
        self
    }
}

/// The response to a [`Heartbeat`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct HeartbeatResponse {
    /// The epoch for the next heartbeat.
    pub epoch: i32,
    /// When to send it.
    pub interval: Duration,
    /// The member's partitions.
    pub assignment: Assignment,
}

/// Keeps the members and the progress of share groups in a Raft log. Clones refer to the same
/// coordinator.
///
/// Spawn [`Self::run_on_raft`]. Or spawn [`Self::run`], and call [`Self::lead`] and [`Self::resign`].
#[derive(Clone)]
pub struct ShareCoordinator {
    driver: Arc<Driver<Service>>,
    state: ShareWatch,
    catalog: Arc<dyn ShareCatalog>,
}

impl std::fmt::Debug for ShareCoordinator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ShareCoordinator").finish_non_exhaustive()
    }
}

impl ShareCoordinator {
    /// Creates a coordinator. The state machine of `raft_group` must publish to `state`.
    pub fn new(
        proposer: Arc<dyn Proposer>,
        raft_group: RaftGroupId,
        state: ShareWatch,
        catalog: Arc<dyn ShareCatalog>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let service = Service::new(state.clone(), Arc::clone(&catalog), Arc::clone(&clock));
        let driver = Arc::new(Driver::new(service, proposer, raft_group, clock));
        Self {
            driver,
            state,
            catalog,
        }
    }

    /// Runs the timers and proposals. Never returns: abort it at shutdown.
    pub async fn run(&self) {
        self.driver.run().await;
    }

    /// Like [`Self::run`], and leads while `leader_term` returns the Raft node's term.
    pub async fn run_on_raft(&self, leader_term: impl Fn() -> Option<Term> + Sync) {
        let follow = self
            .driver
            .follow_leadership(&leader_term, CONFIRM_INTERVAL);
        tokio::join!(self.run(), follow);
    }

    /// Starts serving. All earlier commits must have been applied. Raise `generation` from 0 whenever
    /// leader epochs may have gone back, as in a recovery from a lost quorum.
    pub fn lead(&self, generation: u64) {
        self.driver.step(|service, now| {
            service.terms.generation = generation;
            service.lead(now);
        });
    }

    /// Stops serving.
    pub fn resign(&self) {
        self.driver.step(|service, _| service.resign());
    }

    /// Whether it serves requests.
    pub fn is_leading(&self) -> bool {
        self.driver.access(|service| service.is_leading)
    }

    /// The latest state that this node has applied.
    pub fn state(&self) -> Arc<ShareState> {
        self.state.current()
    }

    /// Limits the state together with `other_bytes` of other state. The default is 256 MiB. At the
    /// limit, leaders deliver no new records, and still store acknowledgements.
    pub fn set_state_limit(&self, max_bytes: usize, other_bytes: usize) {
        self.driver.access(|Service { terms, .. }| {
            (terms.max_bytes, terms.other_bytes) = (max_bytes as u64, other_bytes as u64);
        });
    }

    /// Lets a member join, stay or leave. Only a change is written to the log.
    pub async fn heartbeat(&self, beat: Heartbeat) -> Result<HeartbeatResponse, ShareError> {
        let Heartbeat {
            group: id,
            mut member,
            subscribes,
            epoch,
        } = beat;
        let joins = epoch == Heartbeat::JOIN;
        require(
            !id.is_empty() && !member.id.is_empty(),
            "the group id and the member id must be set",
        )?;
        require(epoch >= Heartbeat::LEAVE, "the member epoch is below -1")?;
        require(
            !joins || subscribes && !member.topics.is_empty(),
            "a member must join with a subscription",
        )?;
        require(
            member.bytes() <= MAX_MEMBER_BYTES,
            "a member with its subscription may take 256 KiB",
        )?;
        if epoch == Heartbeat::LEAVE {
            // One of its topics may have been created since its last heartbeat.
            let state = self.state();
            let known = state.group(&id).and_then(|it| it.members.get(&member.id));
            let topics = known.map_or(&[][..], |known| &known.topics);
            self.act_and_subscribe(&id, Some(Action::Leave(member.id)), topics)
                .await?;
            return Ok(HeartbeatResponse {
                epoch,
                interval: Duration::ZERO,
                assignment: Assignment::new(),
            });
        }
        self.is_leading()
            .then_some(())
            .ok_or(ShareError::NotCoordinator)?;
        member.topics.sort_unstable();
        member.topics.dedup();
        let find = |member: &str| {
            let group = self.state().group(&id)?.clone();
            Some((group.members.get(member)?.clone(), group))
        };
        let mut found = find(&member.id);
        let is_changed = match &found {
            None if !joins => return Err(ShareError::UnknownMember),
            None => true,
            Some((_, group)) if epoch > group.epoch => return Err(ShareError::FencedMemberEpoch),
            Some((known, _)) => {
                // Clients send the rack only once.
                member.rack = member.rack.take().or_else(|| known.rack.clone());
                subscribes && *known != member
            }
        };
        let topics = match &found {
            Some((known, _)) if !subscribes => &known.topics,
            _ => &member.topics,
        };
        let join = is_changed.then(|| Action::Join(member.clone()));
        if join.is_some() || !self.new_topics(&id, topics).is_empty() {
            self.act_and_subscribe(&id, join, topics).await?;
            found = find(&member.id);
        }
        let (member, group) = found.ok_or(ShareError::UnknownMember)?;
        let settings = self.catalog.settings(&id);
        let timeout = settings.session_timeout;
        self.driver
            .step(|service, now| service.touch(&id, &member.id, now + timeout));
        Ok(HeartbeatResponse {
            epoch: group.epoch,
            interval: settings.heartbeat_interval.min(timeout / 2),
            assignment: group.assignment(&member, &*self.catalog),
        })
    }

    /// Sets start offsets, and forgets all deliveries in those partitions. The group must have no
    /// members, and is created if necessary. The offsets refer to the logs in their
    /// [current epochs](ShareCatalog::leader_epochs).
    pub async fn reset_offsets(
        &self,
        group: &str,
        offsets: Vec<(PartitionId, i64)>,
    ) -> Result<(), ShareError> {
        self.reset_offsets_ahead(group, offsets, |_| false).await
    }

    /// Like [`Self::reset_offsets`]. In a partition for which `is_ahead` holds, the log has yet to reach the offset, so
    /// a change of its leader does not take the group back.
    pub async fn reset_offsets_ahead(
        &self,
        group: &str,
        offsets: Vec<(PartitionId, i64)>,
        is_ahead: impl Fn(PartitionId) -> bool,
    ) -> Result<(), ShareError> {
        self.reset(group, offsets, is_ahead, |_| u32::MAX).await
    }

    /// Like [`Self::reset_offsets_ahead`], for offsets from another cluster. A topic may have grown since they
    /// were read. So in a topic that is new to the group, the partitions above the highest named one count as
    /// added, and are read from their beginning.
    pub async fn copy_offsets(
        &self,
        group: &str,
        offsets: Vec<(PartitionId, i64)>,
        is_ahead: impl Fn(PartitionId) -> bool,
    ) -> Result<(), ShareError> {
        let mut counts = BTreeMap::new();
        for (id, _) in &offsets {
            let count = counts.entry(id.topic).or_insert(0);
            *count = id.index.get().saturating_add(1).max(*count);
        }
        let known = |topic| counts.get(&topic).copied().unwrap_or(0);
        self.reset(group, offsets, is_ahead, known).await
    }

    /// `max_count` limits the number of partitions that is recorded for a new topic.
    async fn reset(
        &self,
        group: &str,
        offsets: Vec<(PartitionId, i64)>,
        is_ahead: impl Fn(PartitionId) -> bool,
        max_count: impl Fn(TopicId) -> u32,
    ) -> Result<(), ShareError> {
        require(
            offsets.len() <= MAX_ITEMS,
            "a reset may name 100,000 partitions",
        )?;
        require(
            offsets.iter().all(|(_, start)| *start >= 0),
            "a start offset is negative",
        )?;
        let partitions = offsets.iter().map(|(partition, _)| *partition).collect();
        let mut epochs = self.catalog.leader_epochs(partitions).await?;
        epochs.retain(|partition, _| !is_ahead(*partition));
        if !offsets.iter().all(|(p, _)| self.catalog.has_topic(p.topic)) {
            return Err(ShareError::UnknownPartition);
        }
        let topics: BTreeSet<_> = offsets.iter().map(|(p, _)| p.topic).gather();
        let topics = topics.into_iter().map(|id| self.catalog.topic_name(id));
        let topics: Vec<_> = topics.collect();
        let action = if epochs.is_empty() {
            Action::Reset(offsets)
        } else {
            let starts = offsets.into_iter();
            let starts = starts.map(|(p, start)| (p, start, epochs.get(&p).copied()));
            Action::ResetInEpochs(starts.collect())
        };
        let mut new = self.new_topics(group, &topics);
        for (topic, count) in &mut new {
            *count = max_count(*topic).min(*count);
        }
        self.act_and_record(group, Some(action), new).await
    }

    /// Like [`Self::reset_offsets`], with the progress from a backup, which keeps the acknowledgements and
    /// delivery counts. The logs must have the same records. No node may run version 0.1.6 or earlier.
    pub async fn restore_progress(
        &self,
        group: &str,
        all: Vec<(PartitionId, Progress)>,
    ) -> Result<(), ShareError> {
        const STEP_BYTES: usize = 512 << 10;
        let topics: BTreeSet<_> = all.iter().map(|(partition, _)| partition.topic).gather();
        let topics: Vec<_> = topics
            .into_iter()
            .map(|id| self.catalog.topic_name(id))
            .collect();
        let (mut step, mut bytes) = (Vec::new(), 0);
        for (partition, mut progress) in all {
            if bytes >= STEP_BYTES {
                self.act_and_subscribe(
                    group,
                    Some(Action::Restore(std::mem::take(&mut step))),
                    &[],
                )
                .await?;
                bytes = 0;
            }
            // A restored log has other leader epochs.
            progress.epochs.clear();
            bytes += progress.bytes();
            step.push((partition, progress));
        }
        self.act_and_subscribe(group, Some(Action::Restore(step)), &topics)
            .await
    }

    /// Forgets the progress in these topics. The group must have no members.
    pub async fn delete_offsets(
        &self,
        group: &str,
        topics: Vec<TopicId>,
    ) -> Result<(), ShareError> {
        require(
            topics.len() <= MAX_ITEMS,
            "a deletion may name 100,000 topics",
        )?;
        self.act(group, Action::DeleteOffsets(topics)).await
    }

    /// Forgets the progress in these partitions. The other partitions of their topics keep only their
    /// start offsets. The group must have no members, and no node may run version 0.1.4.
    pub async fn delete_partition_offsets(
        &self,
        group: &str,
        partitions: &BTreeSet<PartitionId>,
    ) -> Result<(), ShareError> {
        let state = self.state();
        let old = state.group(group).ok_or(ShareError::GroupNotFound)?;
        let topics: BTreeSet<_> = partitions.iter().map(|id| id.topic).gather();
        let mut starts = Vec::new();
        let mut counts = BTreeSet::new();
        for (id, progress) in old.partitions() {
            if topics.contains(&id.topic) && !partitions.contains(&id) {
                starts.push((id, progress.start(), progress.last_epoch()));
                counts.extend(old.topics.get(&id.topic).map(|count| (id.topic, *count)));
            }
        }
        require(
            topics.len() + starts.len() <= MAX_ITEMS,
            "a deletion may affect 100,000 partitions",
        )?;
        if !starts.is_empty() {
            // Near the size limit, the deletion would succeed and the reset would not.
            state.admit(1, self.driver.access(|service| service.terms), true)?;
        }
        // The log only has a deletion of whole topics. These are one entry, so a crash cannot separate them.
        let actions = [
            Action::DeleteOffsets(Vec::from_iter(topics)),
            Action::ResetInEpochs(starts),
            Action::Subscribe(Vec::from_iter(counts)),
        ];
        let ops = actions.map(|action| (group.to_owned(), action));
        let results = self.commit(ops.into()).await?;
        results.into_iter().try_for_each(|result| result.map(drop))
    }

    /// Deletes a group without members.
    pub async fn delete_group(&self, group: &str) -> Result<(), ShareError> {
        self.act(group, Action::Delete).await
    }

    async fn act(&self, group: &str, action: Action) -> Result<(), ShareError> {
        self.act_and_subscribe(group, Some(action), &[]).await
    }

    fn new_topics(&self, group: &str, topics: &[String]) -> Vec<(TopicId, u32)> {
        if !self.catalog.is_upgraded() {
            return Vec::new();
        }
        let group = self.state().group(group).cloned().unwrap_or_default();
        group.new_topics(topics, &*self.catalog)
    }

    /// Records in the same entry which partitions `topics` have, so that the group gets all records
    /// of later ones.
    async fn act_and_subscribe(
        &self,
        group: &str,
        action: Option<Action>,
        topics: &[String],
    ) -> Result<(), ShareError> {
        let new = self.new_topics(group, topics);
        self.act_and_record(group, action, new).await
    }

    async fn act_and_record(
        &self,
        group: &str,
        action: Option<Action>,
        new_topics: Vec<(TopicId, u32)>,
    ) -> Result<(), ShareError> {
        let is_valid = (1..=MAX_GROUP_ID_BYTES).contains(&group.len());
        require(is_valid, "a group id has 1 to 32,767 bytes")?;
        let new = Some(new_topics).filter(|new| !new.is_empty());
        let actions = action.into_iter().chain(new.map(Action::Subscribe));
        let ops: Vec<_> = actions.map(|action| (group.to_owned(), action)).collect();
        if ops.is_empty() {
            return Ok(());
        }
        let mut results = self.commit(ops).await?.into_iter();
        results.next().ok_or(ShareError::Unavailable)?.map(drop)
    }

    async fn commit(&self, ops: Vec<Op>) -> Outcome {
        let outcome = self.driver.step(|service, _| service.propose(ops));
        outcome.await.unwrap_or(Err(ShareError::Unavailable))
    }

    /// Serves the claims and writes of a partition leader.
    async fn serve(&self, ops: Vec<Op>) -> Outcome {
        self.is_leading()
            .then_some(())
            .ok_or(ShareError::NotCoordinator)?;
        let (mut checked, mut admitted) = (Vec::new(), Vec::new());
        for (group, action) in ops {
            let claimed = match action {
                // Refuse a claim for a topic that this node does not know yet, because the cleanup
                // would treat that topic as deleted.
                Action::Claim(p, _) if !self.catalog.has_topic(p.topic) => {
                    Err(ShareError::UnknownPartition)
                }
                Action::Claim(..) if self.state().group(&group).is_none() => {
                    Err(ShareError::GroupNotFound)
                }
                Action::Claim(partition, _) => Ok(Some((group.clone(), partition))),
                Action::Write { .. } | Action::WriteWithCounts { .. } => Ok(None),
                _ => Err(ShareError::InvalidRequest(
                    "a leader may only claim and write".to_owned(),
                )),
            };
            admitted.extend(claimed.is_ok().then_some((group, action)));
            checked.push(claimed);
        }
        let results = if admitted.is_empty() {
            Vec::new()
        } else {
            self.commit(admitted).await?
        };
        let (state, mut results, mut room) = (self.state(), results.into_iter(), MAX_LOADED_BYTES);
        let complete = |claimed: Result<Option<(String, PartitionId)>, ShareError>| -> OpResult {
            let claimed = claimed?;
            let mut reply = results.next().ok_or(ShareError::Unavailable)??;
            if let Some((group, partition)) = claimed {
                let record = state
                    .record(&group, partition)
                    .filter(|r| r.claim == reply.claim);
                let progress = record.ok_or(ShareError::Unavailable)?.progress.as_ref();
                let bytes = progress.map_or(0, Progress::bytes);
                room = room.checked_sub(bytes).ok_or(ShareError::Unavailable)?;
                let is_new = state.group(&group).is_some_and(|g| g.predates(partition));
                let from_start = is_new.then(|| Progress::at(0));
                reply.progress = progress.cloned().or(from_start);
            }
            Ok(reply)
        };
        Ok(checked.into_iter().map(complete).collect())
    }
}

impl ShareStore for ShareCoordinator {
    fn call(&self, request: Bytes) -> BoxFuture<'_, Result<Bytes, ShareError>> {
        Box::pin(async move {
            let ops =
                command::decode(&request).map_err(|e| ShareError::InvalidRequest(e.to_string()))?;
            command::encode(&self.serve(ops).await?).map_err(|_| ShareError::Unavailable)
        })
    }
}
