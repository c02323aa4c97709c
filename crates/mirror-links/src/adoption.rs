//! Makes writable topics mirrors again: to reverse a link, or to call a promotion off.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use rivven_core_types::{LogIndex, Offset, PartitionId, TopicName, UnixMillis};
use rivven_metadata::{AdoptedTopic, ClusterState, TopicRecord};
use rivven_mirror::{
    Group, MirrorError, Notice, Shortfall, Topic, has_stray_records, recopied_checkpoint,
    reopened_checkpoint, reversed_checkpoint,
};

use crate::cuts::{Ends, ends_of_cluster};
use crate::host::Node;
use crate::shared::{Result, effective, is_upgraded, name_of, named};
use crate::sink;
use crate::source::{LinkSource, Origin};

/// A local topic that a link takes over.
pub(crate) struct Adoption {
    pub(crate) topic: AdoptedTopic,
    pub(crate) stray_records: u64,
    /// A sentence for each loss that `stray_records` does not count.
    pub(crate) deletions: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Reverse,
    Reopen,
}

/// When two topics last parted, and where. A partition that was added later parted at 0.
type Parting = (UnixMillis, Vec<Option<Offset>>);

/// The later of the promotions on the two sides, or why the topic must not become a mirror.
fn last_parting(
    state: &ClusterState,
    local: &TopicRecord,
    source: &Topic,
    origin: Option<&Origin>,
    purpose: Purpose,
) -> std::result::Result<Option<Parting>, &'static str> {
    let own = state
        .mirrors()
        .topic(local.id)
        .filter(|own| own.source == source.id);
    let here = own.and_then(|own| own.promoted_at).map(|at| {
        let ends = state
            .mirrors()
            .partitions_of(local.id)
            .map(|(_, it)| it.cut_over);
        (at, Vec::from_iter(ends))
    });
    let Some(origin) = origin.filter(|origin| origin.topic == local.id) else {
        return Ok(here);
    };
    let at = origin
        .promoted_at
        .ok_or("it is still a mirror at the source; promote that link, or fail over")?;
    match here.filter(|(own, _)| *own > at) {
        // This topic has since been copied back, so the operator has probably mixed up the clusters.
        Some(_) if purpose == Purpose::Reverse => Err(
            "it was last promoted in this cluster; reverse the link in the other one, or call that promotion off with `mirror reopen`",
        ),
        Some(later) => Ok(Some(later)),
        None => Ok(Some((at, origin.cut_over.clone()))),
    }
}

/// A sentence on skipped records among the `shared` offsets, which the link does not copy again.
fn lasting_gap(state: &ClusterState, id: PartitionId, shared: &Range<Offset>) -> Option<String> {
    let mut chains = state.bucket().partition(id)?.remote.chains.iter();
    let gap = chains.find(|it| it.is_hollow() && it.start < shared.end && shared.start < it.end)?;
    Some(format!(
        "{} keeps the gap at offset {} that `bucket skip` has left here; the link stalls because of it, and \
         `mirror status` then says how to fill it",
        name_of(state, id),
        gap.start
    ))
}

/// A sentence on a log that may lack some of the `shared` offsets. A salvage ends in an unclean recovery, and
/// leaves no other trace.
fn possible_gap(state: &ClusterState, id: PartitionId, shared: &Range<Offset>) -> Option<String> {
    state
        .last_unclean_election(&id)
        .filter(|_| !shared.is_empty())?;
    Some(format!(
        "{} was salvaged, truncated or elected uncleanly here, and the link does not compare the records that it \
         keeps; run `mirror verify` before you promote it",
        name_of(state, id)
    ))
}

/// Finds the local topics that share their history with one of `topics`.
pub(crate) async fn adoptions(
    node: &Node,
    source: &dyn LinkSource,
    topics: &[Topic],
    purpose: Purpose,
) -> Result<BTreeMap<TopicName, Adoption>> {
    let origins = source.origins(topics.to_vec()).await?;
    let state = node.cluster_state();
    let refusal = |topic: &Topic, reason: &str| {
        MirrorError::new(format!("cannot make {} a mirror: {reason}", topic.name))
    };
    let mut pairs = Vec::new();
    for topic in topics {
        let local = state.topic(&topic.name);
        let Some(local) = local.filter(|local| !state.mirrors().is_read_only(local.id)) else {
            continue;
        };
        let parting = last_parting(&state, local, topic, origins.get(&topic.id), purpose);
        let Some(parting) = parting.map_err(|reason| refusal(topic, reason))? else {
            continue;
        };
        if topic.partitions < local.partitions {
            return Err(refusal(
                topic,
                "it has more partitions here; add them at the source",
            ));
        }
        pairs.push((topic, local, parting));
    }
    let here = pairs.iter().flat_map(|(_, local, _)| local.partition_ids());
    let mut logs = sink::logs::of_cluster(node, here.collect()).await;
    let mut cleaned = Ends::new();
    if is_upgraded(&state) {
        let here = pairs.iter().flat_map(|(_, local, _)| local.partition_ids());
        cleaned = ends_of_cluster(node, &state, here).await;
    }
    let there = pairs.iter().flat_map(|(topic, ..)| topic.partition_ids());
    let mut bounds = source.bounds(there.collect()).await;

    let mut adopted = BTreeMap::new();
    for (topic, local, (at, ends)) in pairs {
        let mut checkpoints = Vec::new();
        let mut stray_records = 0;
        let mut deletions = Vec::new();
        let mut shared_offsets = 0;
        let ends = ends
            .into_iter()
            .chain(std::iter::repeat(Some(Offset::ZERO)));
        for (id, cut_over) in local.partition_ids().zip(ends) {
            let unknown =
                |what: &str| refusal(topic, &format!("{what} for partition {}", id.index.get()));
            let cut_over =
                cut_over.ok_or_else(|| unknown("no leader has reported the promotion"))?;
            let log = logs
                .remove(&id)
                .ok_or_else(|| unknown("this cluster has no answer"))?;
            let log = log.map_err(|error| refusal(topic, &error))?;
            let theirs = bounds.remove(&PartitionId::new(topic.id, id.index.get()));
            let theirs = theirs.ok_or_else(|| unknown("the source has no answer"))?;
            let theirs = theirs.map_err(|error| refusal(topic, &error.to_string()))?;
            // A log that was compacted only here lacks records of the source, so it shares nothing.
            let is_thinned = cleaned
                .get(&id)
                .is_some_and(|own| own.cleaned_to > own.start);
            let policy = topic.configs.get("cleanup.policy");
            let keeps_all = policy.is_none_or(|policy| !policy.contains("compact"));
            // In the opposite case, the source's policy would delete old values that only this log has.
            let compacts_here = effective(&state, Some(local), "cleanup.policy")
                .is_some_and(|it| it.contains("compact"));
            let is_recopied = if keeps_all {
                is_thinned
            } else {
                !compacts_here
            };
            let shared_end = if is_recopied { Offset::ZERO } else { cut_over };
            let shared = theirs.start..shared_end.min(theirs.end);
            let Shortfall { before, after, .. } =
                Shortfall::between(&shared, &(log.start..log.end));
            stray_records += after.end.since(after.start);
            shared_offsets += after.start.since(before.end);
            deletions.extend((!before.is_empty()).then(|| format!(
                "this deletes {} records of {} for good, from offset {} on, because the source no longer has them",
                before.end.since(before.start),
                name_of(&state, id),
                before.start
            )));
            deletions.extend(lasting_gap(&state, id, &shared));
            deletions.extend(possible_gap(&state, id, &shared));
            let first = if is_recopied {
                recopied_checkpoint(cut_over, at)?
            } else {
                reversed_checkpoint(cut_over, at)?
            };
            let was_promoted_here = state
                .mirrors()
                .topic(local.id)
                .is_some_and(|it| it.source == topic.id && it.promoted_at == Some(at));
            checkpoints.push(match state.mirrors().partition(id) {
                Some(promoted) if was_promoted_here => {
                    reopened_checkpoint(&first, &promoted.checkpoint)?
                }
                _ => first,
            });
        }
        if shared_offsets > 0
            && topic
                .configs
                .get("cleanup.policy")
                .is_some_and(|it| it.contains("compact"))
        {
            deletions.push(format!(
                "{} is compacted, so its logs may be set aside whole and copied again; that is up to {shared_offsets} \
                 further records, and includes any that the source never got",
                topic.name
            ));
        }
        let adoption = Adoption {
            topic: AdoptedTopic::new(local.id, topic.id, checkpoints),
            stray_records,
            deletions,
        };
        adopted.insert(topic.name.clone(), adoption);
    }
    Ok(adopted)
}

/// Names the source's groups that will get offsets which they lack here. The link cannot see that before it has these topics.
pub(crate) fn returning_offsets<'a>(
    node: &Node,
    topics: impl Iterator<Item = &'a Topic>,
    source: &[Group],
) -> Vec<Notice> {
    let state = node.cluster_state();
    let local_ids: BTreeMap<_, _> = topics
        .filter_map(|it| Some((it.id, state.topic(&it.name)?.id)))
        .collect();
    let consumers = node.applied_groups();
    let queues = node.applied_shares();
    let mut present = BTreeSet::<(&str, PartitionId)>::new();
    for group in consumers.groups() {
        present.extend(group.offsets().map(|(id, _)| (group.id().as_str(), *id)));
    }
    for (name, group) in queues.groups() {
        present.extend(group.partitions().map(|(id, _)| (name, id)));
    }
    let local =
        |id: &PartitionId| Some(PartitionId::new(*local_ids.get(&id.topic)?, id.index.get()));
    let lacks_some = |group: &&Group| {
        group
            .offsets
            .keys()
            .filter_map(local)
            .any(|id| !present.contains(&(group.name.as_str(), id)))
    };
    source
        .iter()
        .filter(lacks_some)
        .map(|it| Notice::OffsetsReturn {
            group: it.name.clone(),
        })
        .collect()
}

/// A note on the local topics that a reversal or a reopening leaves as they are.
pub(crate) fn left_out(
    state: &ClusterState,
    adopted: &BTreeMap<TopicName, Adoption>,
) -> Option<String> {
    const MAX_NAMES: usize = 100;
    let writable = state
        .topics()
        .filter(|it| !state.mirrors().is_read_only(it.id));
    let names = writable
        .filter(|it| !adopted.contains_key(&it.name))
        .map(|it| it.name.as_str());
    let names = Vec::from_iter(names.take(MAX_NAMES)).join(", ");
    (!names.is_empty()).then(|| format!(
"these topics stay as they are, with their offsets: {names}; an application that uses one of them and a new mirror skips or \
             repeats input, so take all its topics back together, or reset its group"
))
}

/// Aborts this cluster's transactions that were open in a topic when it became a mirror. Their records there are set
/// aside, or ended by the source, so the rest must not commit.
pub(crate) async fn abort_transactions(node: &Node, link: LogIndex) -> Result<()> {
    let state = node.cluster_state();
    let is_mirror = |id: PartitionId| {
        let topic = state.mirrors().topic(id.topic);
        topic.is_some_and(|topic| topic.link == link && topic.promoted_at.is_none())
    };
    for record in node.applied_transactions().active() {
        if record
            .open
            .as_ref()
            .is_some_and(|open| open.partitions().any(is_mirror))
        {
            node.abort_transaction(&record.id).await?;
        }
    }
    Ok(())
}

/// Fails while a link's mirror topics may have records that the operator was told would be set aside.
pub(crate) async fn check_set_aside(node: &Node, name: &str) -> Result<()> {
    let link = named(node, name).await?;
    let state = node.cluster_state();
    let mirrors = state.mirrors();
    let topics = mirrors
        .topics_of(link.id)
        .filter(|(id, _)| mirrors.is_read_only(*id));
    let mut partitions = topics.flat_map(|(id, _)| mirrors.partitions_of(id));
    match partitions.find(|(_, record)| has_stray_records(&record.checkpoint)) {
        Some((id, _)) => Err(MirrorError::new(format!(
            "{} may have records that exist nowhere else, and are not set aside yet; let the link run, or fail over \
             to keep them",
            name_of(&state, id)
        ))),
        None => Ok(()),
    }
}
