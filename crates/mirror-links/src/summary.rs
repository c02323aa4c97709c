//! Builds the status of a link from its last round and from the progress of the leaders.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use rivven_core_types::{BrokerId, Gather as _, LogIndex, Offset, UnixMillis, Unpoisoned as _};
use rivven_metadata::{ClusterState, LinkCut, MirrorLink, TopicRecord};
use rivven_mirror::{Completeness, MirrorError, Notice};

use crate::host::Node;
use crate::messages::{NodeProgress, Request, TopicProgress};
use crate::peers::ask_each;
use crate::settings::LinkSettings;
use crate::shared::{Result, Running, Sample, Shared, leader, leads, named, selected, topics};
use crate::status::{LinkProblem, LinkState, LinkStatus, MirroredTopic};
use crate::wording;

const ASK_DEADLINE: Duration = Duration::from_secs(1);
/// The number of samples over which the rates are taken.
const SAMPLES: usize = 15;
/// The most names in a list.
const MAX_NAMES: usize = 100;
/// A link has caught up while its records, and its offsets, are at most so many seconds old.
const CURRENT_RECORDS: u64 = 2;
const CURRENT_OFFSETS: u64 = 30;
/// Offsets that are missing or old for so many seconds are a problem, once the records have been copied.
const OLD_OFFSETS: u64 = 60;
/// A problem is logged once it has lasted so many seconds. An election causes shorter ones.
const LASTING: u64 = 5;
/// The notes of a promotion are shown for so long, so that the command which has asked for it can print them.
const PROMOTION_NOTES: Duration = Duration::from_secs(15);

const UNSURVEYED: &str = "the link has not reached its source since it last started, so it cannot name the topics, groups and rights that it lacks";

type Nodes = BTreeMap<BrokerId, NodeProgress>;

pub(crate) fn seconds_since(node: &Node, then: UnixMillis) -> u64 {
    u64::try_from(node.clock().wall().0.saturating_sub(then.0) / 1_000).unwrap_or(0)
}

/// The progress of the partitions that this node leads.
pub(crate) fn of_leader(node: &Node, link: LogIndex) -> NodeProgress {
    let (state, mut own) = (node.cluster_state(), NodeProgress::default());
    let Some((leading, logs)) = Shared::of(node).leading(link).zip(node.logs()) else {
        return own;
    };
    let copies = leading.copies.lock().unpoisoned();
    own.fetched_bytes = copies.fetched_bytes;
    for (record, topic) in
        topics(&state, link).filter(|(it, _)| state.mirrors().is_read_only(it.id))
    {
        let ids = record.partition_ids().zip(topic.partition_ids());
        for (local, id) in ids.filter(|(local, _)| leads(node, &state, *local)) {
            let (sum, index) = (own.topics.entry(record.id).or_default(), id.index.get());
            if let Some(log) = logs.status(local) {
                sum.copied += log.high_watermark.since(log.log_start);
                sum.open_transactions.extend(
                    (logs.last_stable_offset(local) < Some(log.high_watermark)).then_some(index),
                );
            }
            let Some(progress) = copies.progress.get(&id) else {
                continue;
            };
            if let Some(lag) = progress.lag {
                (sum.with_lag, sum.lag) = (sum.with_lag + 1, sum.lag.saturating_add(lag));
            }
            if let Some(then) = progress.complete_as_of {
                (sum.with_age, sum.age) =
                    (sum.with_age + 1, sum.age.max(seconds_since(node, then)));
            }
            if let Some(error) = progress.error.as_ref().filter(|_| !progress.is_halted()) {
                sum.errors.entry(error.to_string()).or_default().push(index);
            }
        }
    }
    own
}

async fn ask_leaders(node: &Node, link: &MirrorLink) -> Nodes {
    let (state, mut requests) = (node.cluster_state(), BTreeMap::new());
    for (topic, _) in state
        .mirrors()
        .topics_of(link.id)
        .filter(|_| link.promoted_at.is_none())
    {
        let leaders = state
            .mirrors()
            .partitions_of(topic)
            .filter_map(|(id, _)| leader(&state, id));
        requests.extend(leaders.map(|to| (to, link.id)));
    }
    let answers = ask_each(node, Request::Progress, requests, ASK_DEADLINE).await;
    answers
        .into_iter()
        .filter_map(|(broker, answer)| Some((broker, answer.ok()?)))
        .gather()
}

/// Asks the leaders, and notes what the rates and the findings need.
pub(crate) async fn sample(node: &Node, link: &MirrorLink, settings: &LinkSettings) {
    let (nodes, at) = (ask_leaders(node, link).await, node.clock().now());
    let mut all = Shared::of(node).running.lock().unpoisoned();
    let running = all.entry(link.id).or_default();
    let status = build(node, link, settings.clone(), running, &nodes);
    let gained = |(broker, now): (_, &NodeProgress)| {
        now.fetched_bytes
            .checked_sub(running.nodes.get(broker)?.fetched_bytes)
    };
    let bytes = nodes.iter().filter_map(gained).sum();
    let before = running.samples.back().zip(running.stalled_since);
    let was_lasting = before.is_some_and(|(last, since)| last.at.since(since).as_secs() >= LASTING);
    match (status.problems.first(), was_lasting) {
        (Some(problem), false) if status.stalled_seconds >= LASTING => {
            tracing::warn!(
                link = link.name,
                problem = problem.message,
                "a mirror link does not copy everything"
            );
        }
        (None, true) => tracing::info!(link = link.name, "a mirror link has no problem any more"),
        _ => {}
    }
    let has_problem = status
        .problems
        .iter()
        .any(|it| it.code != "left_behind" || status.state.has_ended());
    running.stalled_since = has_problem.then(|| running.stalled_since.unwrap_or(at));
    let lacks_offsets = status.lag_seconds.is_some() && status.offsets_age_seconds.is_none();
    running.lacks_offsets_since = lacks_offsets.then(|| running.lacks_offsets_since.unwrap_or(at));
    running.samples.push_back(Sample {
        at,
        lag: status.lag_records,
        bytes,
    });
    running
        .samples
        .drain(..running.samples.len().saturating_sub(SAMPLES));
    running.nodes = nodes;
}

pub(crate) fn all(node: &Node) -> Result<Vec<LinkStatus>> {
    let (state, mut all) = (
        node.cluster_state(),
        Shared::of(node).running.lock().unpoisoned(),
    );
    let brief = |link: &MirrorLink| {
        let running = &*all.entry(link.id).or_default();
        let status = build(node, link, LinkSettings::of(link)?, running, &running.nodes);
        Ok(LinkStatus {
            topics: Vec::new(),
            ..status
        })
    };
    state.mirrors().links().map(brief).collect()
}

pub(crate) async fn current(node: &Node, name: &str) -> Result<LinkStatus> {
    let link = named(node, name).await?;
    let (settings, nodes) = (LinkSettings::of(&link)?, ask_leaders(node, &link).await);
    Ok(build(
        node,
        &link,
        settings,
        Shared::of(node)
            .running
            .lock()
            .unpoisoned()
            .entry(link.id)
            .or_default(),
        &nodes,
    ))
}

fn build(
    node: &Node,
    link: &MirrorLink,
    settings: LinkSettings,
    running: &Running,
    nodes: &Nodes,
) -> LinkStatus {
    let (state, has_ended) = (node.cluster_state(), link.promoted_at.is_some());
    let report = running
        .report
        .as_ref()
        .filter(|report| report.cut_over.is_some() == has_ended);
    let mut notices = report
        .map(|report| report.notices.clone())
        .unwrap_or_default();
    let (mut rows, mut copied_records, mut open_transactions) = (BTreeMap::new(), 0, Vec::new());
    for (record, _) in selected(&state, link.id, &settings) {
        let parts: Vec<&TopicProgress> = nodes
            .values()
            .filter_map(|own| own.topics.get(&record.id))
            .collect();
        for part in &parts {
            copied_records += part.copied;
            open_transactions.extend(
                part.open_transactions
                    .iter()
                    .map(|index| format!("{}-{index}", record.name)),
            );
            add_errors(record, part, &mut notices);
        }
        rows.insert(&record.name, row(&state, record, &parts));
    }
    if !has_ended {
        // A topic that was promoted alone is no copy any more.
        notices.retain(|notice| {
            let row = notice.topic().and_then(|name| rows.get(name));
            let stays = matches!(notice, Notice::LeftBehind { .. } | Notice::Overtaken { .. });
            stays || row.is_none_or(|row| row.cut_over.is_empty())
        });
    }
    for notice in &notices {
        if let Notice::Diverged { topic, partition } | Notice::Stale { topic, partition } = notice
            && let Some(row) = rows.get_mut(topic).filter(|_| !has_ended)
        {
            row.stopped.push(*partition);
        }
    }
    let topics: Vec<MirroredTopic> = rows.into_values().collect();
    let known_ends = report
        .and_then(|report| report.cut_over.as_ref())
        .map_or(0, BTreeMap::len);
    let has_all_ends =
        !has_ended || known_ends >= topics.iter().map(|topic| topic.cut_over.len()).sum();
    let (problems, notes) = divide(link, has_all_ends, notices);
    let wait_for = report
        .and_then(|report| report.offsets_wait_for)
        .and_then(|id| {
            let topic = state.topic_by_id(&state.mirrors().local_id(link.id, id.topic)?)?;
            Some(format!("{}-{}", topic.name, id.index.get()))
        });
    let mirrors = || {
        topics
            .iter()
            .filter(|topic| has_ended || topic.cut_over.is_empty())
    };
    let lag_records = mirrors().try_fold(0, |sum: u64, topic| {
        Some(sum.saturating_add(topic.lag_records?))
    });
    let lag_seconds = mirrors().try_fold(0, |most: u64, topic| Some(most.max(topic.lag_seconds?)));
    let users = running.inventory.users.iter();
    open_transactions.truncate(MAX_NAMES);
    let mut status = LinkStatus {
        name: link.name.clone(),
        state: LinkState::Copying,
        settings,
        source_cluster: link.source_cluster.clone(),
        topic_count: topics.len(),
        partition_count: topics.iter().map(|topic| topic.partitions as usize).sum(),
        group_count: report.map_or(0, |report| report.groups),
        copied_records,
        lag_records: lag_records.filter(|_| !topics.is_empty()),
        lag_seconds: lag_seconds.filter(|_| !topics.is_empty()),
        bytes_per_second: rate(&running.samples).unwrap_or(0),
        seconds_left: lag_records.and_then(|lag| seconds_left(&running.samples, lag)),
        offsets_age_seconds: report
            .and_then(|report| report.offsets_as_of)
            .map(|then| seconds_since(node, then)),
        offsets_wait_for: wait_for,
        open_transactions,
        problems: wording::problems(problems.iter()),
        stalled_seconds: running
            .stalled_since
            .map_or(0, |since| node.clock().now().since(since).as_secs()),
        notes: wording::sentences(notes.iter()),
        missing_users: users
            .filter(|user| state.security().user(user).is_none())
            .take(MAX_NAMES)
            .cloned()
            .collect(),
        topics,
        cut: None,
    };
    status
        .notes
        .extend(deselected(&state, link, &status.settings));
    status
        .notes
        .extend(outside_the_cut(&state, link, &status.settings));
    if !has_ended && report.is_some_and(|it| !it.has_reached_source) {
        status.notes.push(UNSURVEYED.to_owned());
    }
    status.notes.extend(sibling(&state, link));
    status
        .notes
        .extend(running.inventory.other_defaults(&state));
    if let Some((at, notes)) = &running.promotion
        && node.clock().now().since(*at) < PROMOTION_NOTES
    {
        status.notes.retain(|note| !notes.contains(note));
        status.notes.extend_from_slice(notes);
    }
    let completeness = report.map(|report| report.completeness).unwrap_or_default();
    status.state = state_of(link, &status, completeness);
    let lacked = running
        .lacks_offsets_since
        .map(|since| node.clock().now().since(since).as_secs());
    status.problems.extend(old_offsets(&status, lacked));
    status
}

/// `lacked` is the number of seconds for which the link has had its records, but no offsets.
fn old_offsets(status: &LinkStatus, lacked: Option<u64>) -> Option<LinkProblem> {
    let is_due = status.state == LinkState::Copying && status.lag_seconds.is_some();
    let age = status
        .offsets_age_seconds
        .or(lacked)
        .filter(|age| is_due && *age >= OLD_OFFSETS)?;
    let mut message = match status.offsets_age_seconds {
        Some(_) => format!("the groups' offsets are {age} s old"),
        None => format!("no offset of a group has been copied for {age} s"),
    };
    message.extend(
        status
            .offsets_wait_for
            .as_ref()
            .map(|it| format!(", because they wait for {it}")),
    );
    Some(LinkProblem {
        code: "old_offsets".to_owned(),
        message,
    })
}

/// A note on the selected topics that the link's cut lacks, because the source did not list them.
fn outside_the_cut(
    state: &ClusterState,
    link: &MirrorLink,
    settings: &LinkSettings,
) -> Option<String> {
    let mirrors = state.mirrors();
    let LinkCut::Stored(_) = mirrors.cut(link.id)? else {
        return None;
    };
    let is_outside = |topic: &&TopicRecord| {
        mirrors.is_read_only(topic.id)
            && topic
                .partition_ids()
                .any(|id| mirrors.cut_log(id).is_none())
    };
    let topics = selected(state, link.id, settings)
        .into_iter()
        .map(|(record, _)| record);
    let names = topics.filter(is_outside).map(|topic| topic.name.as_str());
    let names = Vec::from_iter(names.take(MAX_NAMES)).join(", ");
    (!names.is_empty()).then(|| format!("the link's cut leaves these topics out, so their part of a transaction may be missing: {names}"))
}

/// A note on another running link from the same source.
fn sibling(state: &ClusterState, link: &MirrorLink) -> Option<String> {
    let runs = |it: &MirrorLink| it.promoted_at.is_none();
    let mut others = state.mirrors().links().filter(|it| it.id != link.id);
    let other =
        others.find(|it| runs(it) && runs(link) && it.source_cluster == link.source_cluster)?;
    Some(format!(
        "the link {} copies the same source on its own; in a failover, an application with topics in both may skip or \
         repeat input, even with --whole-transactions",
        other.name
    ))
}

/// A note on the mirror topics that the link no longer selects.
fn deselected(state: &ClusterState, link: &MirrorLink, settings: &LinkSettings) -> Option<String> {
    let config = settings.config();
    let topics = state
        .mirrors()
        .topics_of(link.id)
        .filter(|(_, topic)| topic.promoted_at == link.promoted_at)
        .filter_map(|(id, _)| state.topic_by_id(&id));
    let names = topics
        .map(|topic| topic.name.as_str())
        .filter(|name| !config.selects(name));
    let names = Vec::from_iter(names.take(MAX_NAMES)).join(", ");
    (!names.is_empty()).then(|| format!("these copies and their groups' offsets are out of date, because the link no longer selects them: {names}"))
}

/// Adds a leader's errors, unless the source no longer has the topic, which is a notice already.
fn add_errors(topic: &TopicRecord, progress: &TopicProgress, notices: &mut Vec<Notice>) {
    for (error, indexes) in &progress.errors {
        if !notices.contains(&Notice::TopicGone {
            topic: topic.name.clone(),
        }) {
            notices.extend(indexes.iter().map(|index| Notice::Failed {
                action: format!("copy {}-{index}", topic.name),
                error: MirrorError::new(error),
            }));
        }
    }
}

/// Returns the notices that need an operator, and the others that still matter.
fn divide(
    link: &MirrorLink,
    has_all_ends: bool,
    mut notices: Vec<Notice>,
) -> (Vec<Notice>, Vec<Notice>) {
    let has_ended = link.promoted_at.is_some();
    notices.retain(|notice| match notice {
        Notice::LeftBehind { .. } => has_all_ends,
        Notice::Failed { .. } => !link.is_paused,
        Notice::Overtaken { .. } => true,
        _ => !has_ended,
    });
    notices.into_iter().partition(|notice| match notice {
        Notice::LeftBehind { .. } => !link.is_failover,
        Notice::Resyncing { .. }
        | Notice::Reversing { .. }
        | Notice::OffsetsAwaited { .. }
        | Notice::LacksStart { .. }
        | Notice::Unchecked { .. } => false,
        notice => !has_ended && notice.prevents_promotion(),
    })
}

fn row(state: &ClusterState, record: &TopicRecord, parts: &[&TopicProgress]) -> MirroredTopic {
    let covers_all = |count: fn(&&TopicProgress) -> u32| {
        parts.iter().map(count).sum::<u32>() >= record.partitions
    };
    let promoted = state
        .mirrors()
        .partitions_of(record.id)
        .filter(|(_, p)| p.promoted_in.is_some());
    MirroredTopic {
        name: record.name.to_string(),
        partitions: record.partitions,
        lag_records: parts
            .iter()
            .map(|part| part.lag)
            .reduce(u64::saturating_add)
            .filter(|_| covers_all(|part| part.with_lag)),
        lag_seconds: parts
            .iter()
            .map(|part| part.age)
            .max()
            .filter(|_| covers_all(|part| part.with_age)),
        stopped: Vec::new(),
        cut_over: promoted.map(|(_, p)| p.cut_over.map(Offset::get)).collect(),
    }
}

fn state_of(link: &MirrorLink, status: &LinkStatus, completeness: Completeness) -> LinkState {
    // Newer offsets cannot come before a transaction has ended, however well the link works.
    let waits_for_source =
        (status.offsets_wait_for.as_ref()).is_some_and(|it| status.open_transactions.contains(it));
    let offsets_limit = if waits_for_source {
        OLD_OFFSETS
    } else {
        CURRENT_OFFSETS
    };
    let is_within = |age: Option<u64>, limit| age.is_some_and(|age| age <= limit);
    match link {
        MirrorLink {
            is_failover: true, ..
        } => LinkState::FailedOver,
        MirrorLink {
            promoted_at: Some(_),
            ..
        } => LinkState::Promoted,
        MirrorLink {
            is_paused: true, ..
        } => LinkState::Paused,
        _ if status.problems.iter().any(|it| it.code != "left_behind") => LinkState::Stalled,
        _ if completeness >= Completeness::Following
            && is_within(status.lag_seconds, CURRENT_RECORDS)
            && is_within(status.offsets_age_seconds, offsets_limit) =>
        {
            LinkState::CaughtUp
        }
        _ => LinkState::Copying,
    }
}

fn rate(samples: &VecDeque<Sample>) -> Option<u64> {
    let millis = samples.back()?.at.since(samples.front()?.at).as_millis();
    let bytes: u64 = samples.iter().skip(1).map(|sample| sample.bytes).sum();
    u64::try_from((u128::from(bytes) * 1_000).checked_div(millis)?).ok()
}

/// Extrapolates the fall of the lag since its recent peak, so that new records at the source count.
fn seconds_left(samples: &VecDeque<Sample>, lag: u64) -> Option<u64> {
    let (peak, last) = (
        samples.iter().max_by_key(|sample| sample.lag)?,
        samples.back()?,
    );
    let (fall, millis) = (peak.lag? - last.lag?, last.at.since(peak.at).as_millis());
    u64::try_from(
        (u128::from(lag) * millis)
            .checked_div(fall.into())?
            .div_ceil(1_000),
    )
    .ok()
}
