//! Chooses the backup and the topics of a restore, and checks that they fit this cluster.

use std::collections::BTreeSet;

use rivven_core_types::{Gather as _, LeaderEpoch, TopicId};
use rivven_metadata::{
    BucketPartition, ClusterState, ConfigChange, ConfigKey, ConfigResource, Configs, Download,
    TieringMode,
};
use rivven_tiered_log::Chain;
use rivven_tiered_log::backup::SavedLog;

use crate::NewTopic;
use crate::bucket::catalog::{self, Backup};
use crate::bucket::ledger::{self, Ledger, Restore};
use crate::bucket::shared::{Attached, Result, failed, refused};
use crate::bucket::{RestoreOptions, RestorePlan, summary};

/// The most names in a note.
const MAX_NAMED: usize = 5;

/// A topic to create.
pub(super) struct Planned {
    pub(super) saved_id: TopicId,
    saved_factor: u32,
    pub(super) new: NewTopic,
    pub(super) configs: Configs,
    pub(super) last_epoch: LeaderEpoch,
    pub(super) partitions: Vec<BucketPartition>,
}

impl Planned {
    fn download_bytes(&self) -> u64 {
        self.partitions
            .iter()
            .flat_map(|partition| &partition.download)
            .flat_map(|download| &download.chains)
            .map(Chain::bytes)
            .sum()
    }
}

fn partition(log: &SavedLog, is_tiered: bool, restore: u64) -> BucketPartition {
    let (mut partition, mut download) = (BucketPartition::default(), Download::default());
    if let Some(first) = log.history.first().filter(|_| is_tiered) {
        (partition.remote.start, partition.remote.chains) = (first.start, log.history.clone());
    }
    download.chains = log
        .chains()
        .skip(partition.remote.chains.len())
        .copied()
        .collect();
    (download.restore, download.end) = (restore, log.cut.end);
    partition.download = Some(download);
    partition
}

/// Narrows `backup` to what the restore takes, and returns its topics.
pub(super) fn select(
    state: &ClusterState,
    backup: &mut Backup,
    restore: &Restore,
) -> Result<Vec<Planned>> {
    let (options, saved) = (&restore.options, &mut backup.state);
    let defaults = differing_defaults(state, &saved.defaults, options);
    if let Some(name) = &options.topic {
        backup.manifest.topics.retain(|topic| topic.name == *name);
        (saved.rules, saved.defaults) = Default::default();
    }
    let has_offsets = options.topic.is_none() || options.has_offsets;
    let ids = BTreeSet::from_iter(
        backup
            .manifest
            .topics
            .iter()
            .filter(|_| has_offsets)
            .map(|topic| topic.id),
    );
    saved
        .groups
        .retain(|_, offsets| offsets.iter().any(|(id, ..)| ids.contains(&id.topic)));
    saved
        .queues
        .retain(|_, all| all.iter().any(|(id, _)| ids.contains(&id.topic)));
    let brokers = u32::try_from(state.brokers().filter(|broker| broker.is_active()).count())
        .unwrap_or(u32::MAX);
    let mut topics = Vec::new();
    for topic in &backup.manifest.topics {
        let (saved_factor, overrides) = saved
            .topics
            .get(&topic.id)
            .cloned()
            .ok_or_else(|| failed("the backup lacks a topic's configs"))?;
        let configs = ConfigChange::setting(
            defaults
                .clone()
                .into_iter()
                .chain(overrides)
                .chain(options.configs.clone())
                .gather(),
        );
        let configs =
            state
                .configs()
                .changed(&ConfigResource::Topic(topic.id), Configs::new(), &configs);
        let configs = configs.map_err(|error| refused(format!("{}: {error}", topic.name)))?;
        let mut new = NewTopic::new(options.new_name.as_ref().unwrap_or(&topic.name).clone());
        (new.partitions, new.replication_factor) = (
            u32::try_from(topic.logs.len()).ok(),
            Some(saved_factor.min(brokers).max(1)),
        );
        let partitions = topic
            .logs
            .iter()
            .map(|log| {
                partition(
                    log,
                    TieringMode::of(&configs) != TieringMode::Off,
                    restore.id,
                )
            })
            .collect();
        let last_epoch = topic
            .logs
            .iter()
            .map(|log| log.cut.leader_epoch)
            .max()
            .unwrap_or_default();
        topics.push(Planned {
            saved_id: topic.id,
            saved_factor,
            new,
            configs,
            last_epoch,
            partitions,
        });
    }
    Ok(topics)
}

/// The topic configs whose defaults will differ from the `saved` ones, with their saved values. As overrides they
/// keep this cluster's defaults from deleting restored records.
fn differing_defaults(state: &ClusterState, saved: &Configs, options: &RestoreOptions) -> Configs {
    let own = state.configs().get(&ConfigResource::Cluster);
    let differing = |key: &ConfigKey| {
        let (then, now) = (saved.get(key.cluster_name()?), own.get(key.cluster_name()?));
        let will_differ = then != now && (options.topic.is_some() || then.is_none());
        let value = then
            .map(String::as_str)
            .or_else(|| key.default_value())
            .filter(|_| will_differ)?;
        Some((key.name().to_owned(), value.to_owned()))
    };
    ConfigKey::TOPIC.iter().filter_map(differing).gather()
}

async fn choose(bucket: Attached<'_>, options: &RestoreOptions) -> Result<Backup> {
    let mut all = catalog::list(bucket).await?;
    all.retain(|(id, _)| options.backup.is_none_or(|wanted| wanted == *id));
    if options.topic.is_some() && all.iter().any(|(_, cluster)| *cluster == bucket.cluster) {
        all.retain(|(_, cluster)| *cluster == bucket.cluster);
    }
    if all.iter().any(|(_, cluster)| *cluster != all[0].1) {
        return Err(refused(
            "several clusters have backups in this bucket; name one from `bucket list`",
        ));
    }
    for (id, cluster) in all.into_iter().rev() {
        let backup = Backup::load(bucket, cluster, id).await?;
        if options.topic.as_ref().is_none_or(|name| {
            backup
                .manifest
                .topics
                .iter()
                .any(|topic| topic.name == *name)
        }) {
            return Ok(backup);
        }
    }
    let id = options
        .backup
        .map(|id| format!(" {id}"))
        .unwrap_or_default();
    let topic = options
        .topic
        .as_ref()
        .map(|name| format!(" with the topic {name}"))
        .unwrap_or_default();
    Err(refused(format!("the bucket has no backup{id}{topic}")))
}

fn note<'a>(what: &str, names: impl Iterator<Item = &'a str>) -> Option<String> {
    let names = Vec::from_iter(names);
    let more = if names.len() > MAX_NAMED {
        ", and others"
    } else {
        ""
    };
    Some(format!(
        "{what}: {}{more}",
        names.chunks(MAX_NAMED).next()?.join(", ")
    ))
}

pub(in crate::bucket) async fn begin(
    bucket: Attached<'_>,
    options: RestoreOptions,
) -> Result<RestorePlan> {
    const BUSY: &str = "a restore is running; `bucket status` shows it";
    if options.topic.is_none() && options.new_name.is_some() {
        return Err(refused("only one topic can get a new name"));
    }
    if options
        .new_name
        .as_ref()
        .is_some_and(|name| name.as_str().starts_with("__"))
    {
        return Err(refused("a name that begins with __ is for internal topics"));
    }
    let (mut backup, state) = (choose(bucket, &options).await?, bucket.current().await?);
    if super::unfinished(&state).is_some() {
        return Err(refused(BUSY));
    }
    if let Some(topic) = state.topics().next().filter(|_| options.topic.is_none()) {
        return Err(refused(format!(
            "a whole backup goes only into a cluster without topics, and this one has {}; name a topic to restore",
            topic.name
        )));
    }
    // The id has 53 bits, which every JSON parser keeps.
    let restore = Restore {
        id: bucket.random() >> 11,
        cluster: backup.cluster,
        backup: backup.id,
        options,
    };
    let topics = select(&state, &mut backup, &restore)?;
    check_room(bucket, &topics).await?;
    let users = backup.state.rules.users(bucket).await?;
    let age = bucket.wall().0.saturating_sub(backup.manifest.time.0);
    let has_expired = |topic: &&Planned| {
        let retention = topic
            .configs
            .get("retention.ms")
            .or_else(|| backup.state.defaults.get("log.retention.ms"));
        state
            .configs()
            .resolve(&topic.configs, 1)
            .options
            .cleanup
            .delete
            && retention
                .and_then(|ms| ms.parse().ok())
                .is_some_and(|ms| (0..age.saturating_mul(10)).contains(&ms))
    };
    let shrunk = topics
        .iter()
        .filter(|topic| topic.new.replication_factor < Some(topic.saved_factor));
    let is_sparse = |topic: &&Planned| topic.saved_factor == 1 && state.broker_count() > 1;
    let notes = [
        note(
            "these topics have one replica, which `topic set-replicas` changes",
            topics
                .iter()
                .filter(is_sparse)
                .map(|topic| topic.new.name.as_str()),
        ),
        note(
            "these topics get fewer replicas, because fewer nodes are active",
            shrunk.map(|topic| topic.new.name.as_str()),
        ),
        note(
            "retention.ms will at once delete what has expired since the backup, in",
            topics
                .iter()
                .filter(has_expired)
                .map(|topic| topic.new.name.as_str()),
        ),
        note(
            "these users exist here, and keep their passwords",
            users
                .keys()
                .map(String::as_str)
                .filter(|name| state.security().user(name).is_some()),
        ),
    ];
    let begin = |ledger: &mut Ledger| {
        if restore.cluster == bucket.cluster && ledger.discarded.contains(&restore.backup) {
            return Err(refused("the backup was just pruned"));
        }
        (ledger.restore.get_or_insert_with(|| restore.clone()).id == restore.id)
            .then_some(())
            .ok_or_else(|| refused(BUSY))
    };
    if !restore.options.is_dry_run {
        ledger::update(bucket, &begin).await?;
    }
    Ok(RestorePlan {
        id: restore.id,
        backup: backup.summary(),
        download_bytes: topics.iter().map(Planned::download_bytes).sum(),
        notes: notes.into_iter().flatten().collect(),
    })
}

/// Checks the topics' names, the limit on partitions, and the disks.
async fn check_room(bucket: Attached<'_>, topics: &[Planned]) -> Result<()> {
    for topic in topics {
        if bucket.node.cluster_state().topic(&topic.new.name).is_some() {
            return Err(refused(format!(
                "the topic {} exists; delete it, or choose another name with --as",
                topic.new.name
            )));
        }
        bucket
            .node
            .validate_topic_with_configs(topic.new.clone(), topic.configs.clone())
            .await
            .map_err(refused)?;
    }
    drop(
        bucket
            .node
            .reserve_partitions(topics.iter().map(|topic| topic.partitions.len()).sum())
            .map_err(refused)?,
    );
    let needed: u64 = topics
        .iter()
        .map(|topic| topic.download_bytes() * u64::from(topic.new.replication_factor.unwrap_or(1)))
        .sum();
    match summary::reports(bucket.node)
        .await
        .iter()
        .map(|report| report.free_bytes)
        .sum::<Option<u64>>()
    {
        Some(free) if free < needed => Err(refused(format!(
            "the replicas need {} MiB, and the nodes have {} MiB free",
            needed >> 20,
            free >> 20
        ))),
        _ => Ok(()),
    }
}
