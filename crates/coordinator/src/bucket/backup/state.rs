//! All that a backup holds besides records. It names no node, so it fits a cluster of any size.

use std::collections::BTreeMap;

use rivven_core_types::{Bytes, EpochEnd, Gather as _, PartitionId, ProducerId, TopicId, wire};
use rivven_metadata::security::{Acl, QuotaChange, ScramCredential};
use rivven_metadata::{ClusterState, ConfigResource, Configs};
use rivven_mirror_links::{Moves, offsets_at_cut};
use rivven_share_groups::Progress;
use serde::{Deserialize, Serialize};

use super::cut::Moment;
use super::keys::key;
use crate::ClusterCoordinator;
use crate::bucket::ports::Ports;
use crate::bucket::shared::{Result, failed, refused};
use crate::bucket::{BackupSchedule, BackupSummary};
use crate::environment::blocking;

const VERSION: u8 = 1;
const MAX_BYTES: usize = 1 << 31;

pub(in crate::bucket) type Users = BTreeMap<String, Vec<ScramCredential>>;

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::bucket) struct SavedState {
    pub(in crate::bucket) next_producer_id: ProducerId,
    /// The replication factor and the overrides of each topic.
    pub(in crate::bucket) topics: BTreeMap<TopicId, (u32, Configs)>,
    pub(in crate::bucket) defaults: Configs,
    /// The committed offsets of each consumer group, with their metadata.
    pub(in crate::bucket) groups: BTreeMap<String, Vec<(PartitionId, i64, String)>>,
    pub(in crate::bucket) queues: BTreeMap<String, Vec<(PartitionId, Progress)>>,
    pub(in crate::bucket) rules: Rules,
}

/// What only the restore of a whole cluster takes.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(in crate::bucket) struct Rules {
    pub(in crate::bucket) group_configs: BTreeMap<String, Configs>,
    pub(in crate::bucket) acls: Vec<Acl>,
    pub(in crate::bucket) quotas: Vec<QuotaChange>,
    pub(in crate::bucket) user_count: usize,
    /// The encrypted [`Users`], if there are any.
    sealed_users: Vec<u8>,
    pub(in crate::bucket) schedule: Option<BackupSchedule>,
}

impl SavedState {
    pub(super) async fn of(node: &ClusterCoordinator, moment: &Moment) -> Result<Self> {
        let state = &moment.state;
        let rules = Rules::of(node, state).await?;
        let topics = state.topics().map(|topic| {
            let factor = state.replication_factor(topic);
            let min_isr = node.config().replication.min_isr.min(factor);
            let mut overrides =
                state
                    .configs()
                    .topic_overrides(topic.id, &state.topic_config(topic), min_isr);
            overrides.retain(|key, _| !key.ends_with("throttled.replicas"));
            (topic.id, (factor, overrides))
        });
        let groups = moment.groups.groups().map(|group| {
            let offsets = group
                .offsets()
                .map(|(id, committed)| (*id, committed.offset, committed.metadata.to_string()));
            (group.id().as_str().to_owned(), offsets.collect())
        });
        let count = |topic| state.topic_by_id(&topic).map_or(0, |it| it.partitions);
        let queues = moment.shares.groups().map(|(name, group)| {
            let positions = group.positions(count).into_iter();
            let all = positions.map(|(id, it)| (id, it.clone()));
            (name.to_owned(), all.collect())
        });
        let mut saved = Self {
            next_producer_id: state.next_producer_id(),
            topics: topics.gather(),
            defaults: state.configs().get(&ConfigResource::Cluster).clone(),
            groups: groups.gather(),
            queues: queues.gather(),
            rules,
        };
        saved.go_back_in_mirrors(moment);
        saved.stay_within_mirrors(moment);
        Ok(saved)
    }

    /// A mirror can be shorter than its offsets while its link copies records again. Nothing does that after a
    /// restore, so the groups would skip the new records at those offsets.
    fn stay_within_mirrors(&mut self, moment: &Moment) {
        let end_of = |id: &PartitionId| {
            let is_mirror = moment.state.mirrors().is_read_only(id.topic);
            Some(moment.cuts.get(id).filter(|_| is_mirror)?.end)
        };
        for (id, offset, _) in self.groups.values_mut().flatten() {
            if let Some(end) = end_of(id) {
                *offset = end.get().min(*offset);
            }
        }
        for (id, progress) in self.queues.values_mut().flatten() {
            if let Some(end) = end_of(id) {
                let epoch = progress.last_epoch().unwrap_or_default();
                progress.reconcile(EpochEnd { epoch, end });
            }
        }
    }

    /// Gives the groups the offsets of the links' cuts, at which the backup has the mirror topics. A group that
    /// runs in this cluster, or that its link excludes, keeps its own, as far as the backup has their records.
    fn go_back_in_mirrors(&mut self, moment: &Moment) {
        let mirrors = &moment.mirrors;
        let moves = Moves::of(&moment.state);
        for group in moment.groups.groups() {
            let saved = self
                .groups
                .entry(group.id().as_str().to_owned())
                .or_default();
            saved.retain_mut(|(id, offset, _)| {
                let Some(whole) = mirrors.cut_log(*id) else {
                    return true;
                };
                *offset = whole.end.get().min(*offset);
                group.offset(id).is_some_and(|it| !it.is_marked())
                    || !moves.copies(group.id().as_str(), id.topic)
            });
        }
        for (name, group) in moment.shares.groups() {
            let saved = self.queues.entry(name.to_owned()).or_default();
            saved.retain_mut(|(id, progress)| {
                let Some(whole) = mirrors.cut_log(*id) else {
                    return true;
                };
                if moves.has_moved(name, group, id.topic) {
                    return true;
                }
                *progress = Progress::at(progress.start().min(whole.end.get()));
                // At offset 0 it can skip nothing, even if the cut lacks it.
                progress.start() == 0 || !moves.copies(name, id.topic)
            });
        }
        for topic in moment.state.topics() {
            for ((id, name), at_cut) in offsets_at_cut(&moment.state, topic.id) {
                let offset = at_cut.offset.get();
                if at_cut.is_share {
                    let saved = self.queues.entry(name.to_owned()).or_default();
                    if saved.iter().all(|(own, _)| *own != id) {
                        saved.push((id, Progress::at(offset)));
                    }
                    continue;
                }
                let saved = self.groups.entry(name.to_owned()).or_default();
                if saved.iter().all(|(own, ..)| *own != id) {
                    saved.push((id, offset, at_cut.metadata));
                }
            }
        }
    }

    pub(in crate::bucket) fn describe(&self, summary: &mut BackupSummary) {
        summary.groups = self.groups.len() + self.queues.len();
        summary.users = self.rules.user_count;
        summary.acls = self.rules.acls.len();
    }

    pub(super) fn encode(&self) -> Result<Bytes> {
        Ok(wire::encode(VERSION, self, MAX_BYTES)?)
    }

    pub(in crate::bucket) fn decode(bytes: &[u8]) -> Result<Self> {
        Ok(wire::decode(VERSION, bytes, MAX_BYTES)?)
    }
}

impl Rules {
    async fn of(node: &ClusterCoordinator, state: &ClusterState) -> Result<Self> {
        let security = state.security();
        let mut rules = Self {
            user_count: security.user_count(),
            ..Self::default()
        };
        if let Some(key) = key(node, rules.user_count)? {
            let users: Users = security
                .users()
                .map(|user| {
                    (
                        user.name().to_owned(),
                        user.credentials().cloned().collect(),
                    )
                })
                .gather();
            let plain = wire::encode(VERSION, &users, MAX_BYTES)?.into();
            let sealed =
                blocking::run(&node.ports().io, "rivven-backup", move || key.seal(plain)).await?;
            rules.sealed_users = sealed.ok_or_else(|| failed("cannot encrypt the users"))?;
        }
        for (resource, overrides) in state.configs().iter() {
            if let ConfigResource::Group(name) = resource {
                rules.group_configs.insert(name.clone(), overrides.clone());
            }
        }
        for (entity, rates) in security.quotas().iter() {
            rules.quotas.extend(
                rates
                    .iter()
                    .flat_map(|(key, rate)| QuotaChange::new(entity.clone(), key, Some(rate))),
            );
        }
        rules.acls = security.acls().iter().cloned().collect();
        rules.schedule = Ports::of(node).service().schedule()?;
        Ok(rules)
    }

    pub(in crate::bucket) async fn users(&self, node: &ClusterCoordinator) -> Result<Users> {
        let Some(key) = key(node, self.user_count)? else {
            return Ok(Users::new());
        };
        let sealed = self.sealed_users.clone();
        let plain =
            blocking::run(&node.ports().io, "rivven-backup", move || key.open(sealed)).await?;
        let plain = plain.ok_or_else(|| refused("the backup's users were encrypted with another key than that in bucket.backup_key_file"))?;
        Ok(wire::decode(VERSION, &plain, MAX_BYTES)?)
    }
}
