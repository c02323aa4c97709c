//! Chooses the backup of a restore, and checks that it fits this cluster.

use std::time::Duration;

use rivven_consumer_groups::GroupId;
use rivven_metadata::ClusterState;
use rivven_tiered_log::backup::SavedLog;
use rivven_tiered_log::ledger::Restore;

use super::selection::{Planned, select};
use crate::bucket::catalog::{self, Backup};
use crate::bucket::shared::{Attached, Result, current, failed, refused, require_upgrade};
use crate::bucket::{RestoreOptions, RestorePlan, ledger, ownership, summary};

/// The most names in a note.
const MAX_NAMED: usize = 5;
/// How long the plan looks for missing objects. The downloads and the check of the history find the others.
const LISTING_TIME: Duration = Duration::from_secs(12);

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

/// An incremental backup of release 0.1.7 keeps the values that compaction has replaced. If they take a log beyond its
/// `retention.bytes`, retention deletes live keys before the cleaner runs.
fn check_size_limits(backup: &Backup, options: &RestoreOptions) -> Result<()> {
    for topic in &backup.manifest.topics {
        let saved = backup
            .state
            .topics
            .get(&topic.id)
            .map(|(_, configs)| configs);
        let config = |key: &str| {
            let own = options.configs.get(key).or_else(|| saved?.get(key));
            own.or_else(|| backup.state.defaults.get(&format!("log.{key}")))
        };
        let has_both = config("cleanup.policy")
            .is_some_and(|it| it.contains("compact") && it.contains("delete"));
        let limit = config("retention.bytes").and_then(|bytes| bytes.parse::<u64>().ok());
        let is_inflated = |log: &SavedLog| {
            let bytes = log.copy.map_or(0, |copy| copy.bytes());
            limit.is_some_and(|limit| bytes > limit.max(log.cut.local_bytes))
        };
        let is_meant = options
            .topic
            .as_ref()
            .is_none_or(|only| *only == topic.name);
        if is_meant && has_both && topic.logs.iter().any(is_inflated) {
            return Err(refused(format!(
                "with its replaced values, {} exceeds its retention.bytes and would lose keys; add --set retention.bytes=-1, \
                 and set the limit again once it is compacted",
                topic.name
            )));
        }
    }
    Ok(())
}

pub(in crate::bucket) async fn begin(
    bucket: Attached<'_>,
    options: RestoreOptions,
) -> Result<RestorePlan> {
    options.check()?;
    let all = catalog::list(bucket).await?;
    let (id, cluster) = bucket.folder().choose(&all, &options).await?;
    let mut backup = Backup::load(bucket, cluster, id).await?;
    let state = current(bucket.node).await?;
    if options.backup.is_none() {
        let ledger = ledger::read(&state)?;
        bucket.folder().check_choice(&ledger, id, cluster).await?;
        let is_missing = |own: &u64| !all.contains(&(*own, bucket.cluster));
        let is_newer = |own: &u64| cluster != bucket.cluster || id < *own;
        let mut known = ledger.with_missing(&[]).into_iter();
        if let Some(newer) = known.rfind(|own| is_missing(own) && is_newer(own)) {
            return Err(refused(format!(
                "the newer backup {newer} is missing; put it back, or name an older one from `bucket list`"
            )));
        }
    }
    check_size_limits(&backup, &options)?;
    if options.accepts_loss || options.is_drill {
        require_upgrade(&state)?;
    }
    if super::unfinished(&state).is_some() {
        return Err(refused("a restore is running; `bucket status` shows it"));
    }
    if let Some(topic) = state.topics().next().filter(|_| options.topic.is_none()) {
        return Err(refused(format!(
            "a whole backup goes only into a cluster without topics, and this one has {}; name a topic to restore",
            topic.name
        )));
    }
    // The id has 53 bits, which every JSON parser keeps.
    let restore = Restore::new(bucket.random() >> 11, cluster, id, options);
    let topics = select(&state, &mut backup, &restore)?;
    check_room(bucket, &topics).await?;
    let mut notes = Vec::from_iter(check_writable(bucket, &topics).await?);
    if restore.options.backup.is_none() && cluster != bucket.cluster {
        notes.push(format!(
            "this is the newest backup of the cluster {cluster}"
        ));
    }
    notes.extend(check_groups(bucket, &backup, &restore.options)?);
    notes.extend(check_objects(bucket, &backup, &restore.options).await?);
    notes.extend(differences(bucket, &state, &backup, &topics).await?);
    if !restore.options.is_dry_run {
        ledger::update(bucket.node, &mut |ledger, _| {
            Ok(ledger.begin_restore(&restore, topics.len(), bucket.cluster)?)
        })
        .await?;
    }
    Ok(RestorePlan {
        id: restore.id,
        backup: backup.summary(),
        download_bytes: topics.iter().map(Planned::download_bytes).sum(),
        notes,
    })
}

/// Only a cluster that can write a loan may read history in place.
async fn check_writable(bucket: Attached<'_>, topics: &[Planned]) -> Result<Option<String>> {
    if ledger::read(&bucket.node.cluster_state())?.is_marked {
        return Ok(None);
    }
    let Err(error) = ownership::mark(bucket).await else {
        return Ok(None);
    };
    let mut partitions = topics.iter().flat_map(|topic| &topic.partitions);
    if partitions.any(|partition| !partition.remote.chains.is_empty()) {
        return Err(failed(format!(
            "this cluster cannot write to the bucket ({error}); if that is read-only, add `--set remote.storage.enable=false`"
        )));
    }
    Ok(Some("this cluster cannot write to the bucket, so the backup must not be pruned during the restore".to_owned()))
}

/// Offsets are stored only for a group without members.
fn check_groups(
    bucket: Attached<'_>,
    backup: &Backup,
    options: &RestoreOptions,
) -> Result<Option<String>> {
    let groups = bucket.node.groups().applied_state();
    let queues = bucket.node.share_groups().applied_state();
    let has_members = |name: &&String| {
        let group = GroupId::new(name).ok().and_then(|id| groups.group(&id));
        group.is_some_and(|group| group.member_count() > 0)
            || queues
                .group(name)
                .is_some_and(|queue| queue.members().len() > 0)
    };
    let names = backup.state.groups.keys().chain(backup.state.queues.keys());
    let busy = names.filter(has_members).map(String::as_str);
    match note(
        "these groups have members, which must stop before their offsets are restored",
        busy,
    ) {
        Some(reason) if options.topic.is_some() => Err(refused(reason)),
        note => Ok(note),
    }
}

/// Looks whether the bucket lists all objects.
async fn check_objects(
    bucket: Attached<'_>,
    backup: &Backup,
    options: &RestoreOptions,
) -> Result<Option<String>> {
    let listing = bucket
        .folder()
        .missing(backup.manifest.chains().copied().collect());
    let Ok(missing) = tokio::time::timeout(LISTING_TIME, listing).await else {
        return Ok(Some(
            "there were too many objects to look for missing ones in advance".to_owned(),
        ));
    };
    let mut places = Vec::new();
    for (chain, offsets) in missing?.into_iter().take(MAX_NAMED + 1) {
        let has_it = |log: &SavedLog| log.chains().any(|its| *its == chain);
        for topic in backup
            .manifest
            .topics
            .iter()
            .filter(|topic| topic.logs.iter().any(has_it))
        {
            let last = offsets.end.get() - 1;
            places.push(format!(
                "{}-{} from offset {} to {last}",
                topic.name, chain.partition.index, offsets.start
            ));
        }
    }
    match note(
        "these records are missing from the bucket",
        places.iter().map(String::as_str),
    ) {
        Some(reason) if !options.accepts_loss => Err(refused(format!(
            "{reason}; put their objects back, or add --accept-loss to restore the rest"
        ))),
        note => Ok(note),
    }
}

/// What will differ from the backup.
async fn differences(
    bucket: Attached<'_>,
    state: &ClusterState,
    backup: &Backup,
    topics: &[Planned],
) -> Result<Vec<String>> {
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
            "these topics have one replica, which `set-replicas` changes",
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
    Ok(notes.into_iter().flatten().collect())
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
