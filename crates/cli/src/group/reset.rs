//! `reset`: changes the committed offsets of an empty group.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::OffsetCommitRequest;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use rivven_cluster::types::Gather as _;
use serde::Serialize;

use super::describe::{EMPTY, describe};
use super::output::{self, Row, render};
use super::positions::{EARLIEST, LATEST, Leaders, TopicPartition, committed};
use super::{ResetTo, TopicChoice, share};
use crate::kafka_client::{Client, ClientError, Operation, Resource, Result, text};

const OFFSET_COMMIT_VERSION: i16 = 8;
/// The generation id of a commit that does not come from a member.
const NO_MEMBER: i32 = -1;

/// One partition's reset.
#[derive(Debug, Serialize, PartialEq, Eq)]
struct Step {
    topic: String,
    partition: i32,
    from: Option<i64>,
    to: i64,
}

impl Row for Step {
    const HEAD: &'static [&'static str] = &["TOPIC", "PARTITION", "FROM", "TO", "CHANGE"];

    fn cells(&self) -> Vec<String> {
        let change = self.from.map(|from| format!("{:+}", self.to - from));
        vec![
            self.topic.clone(),
            self.partition.to_string(),
            output::number(self.from),
            self.to.to_string(),
            output::number(change),
        ]
    }
}

#[derive(Serialize)]
struct Report<'a> {
    group: &'a str,
    executed: bool,
    partitions: &'a [Step],
}

pub(super) fn run(
    client: &mut Client,
    group: &str,
    to: ResetTo,
    topics: &[TopicChoice],
    execute: bool,
    wants_share: bool,
    json: bool,
) -> Result<String> {
    let exists = exists_empty(client, group)?;
    let is_share = if exists {
        share::exists(client, group)?
    } else {
        wants_share
    };
    if wants_share && !is_share {
        return Err(ClientError::BadInput(format!(
            "{group} is a consumer group; choose another id, or delete that group first"
        )));
    }
    let committed = committed(client, group)?;
    let steps = plan(client, group, to, topics, &committed)?;
    if execute {
        apply(client, group, is_share, &steps)?;
    }
    if json {
        let report = Report {
            group,
            executed: execute,
            partitions: &steps,
        };
        return output::json(&report);
    }
    let end = if execute {
        format!("{} offsets of {group} are reset\n", steps.len())
    } else {
        "nothing is changed; add --execute to do it\n".to_owned()
    };
    let start = match to {
        ResetTo::Time(millis) => jiff::Timestamp::from_millisecond(millis).ok(),
        _ => None,
    };
    let start = start.map(|time| format!("to the first records at or after {time} (UTC)\n"));
    let new = match (exists, is_share) {
        (true, _) => String::new(),
        (false, true) => format!("{group} is a new share group\n"),
        (false, false) => format!("{group} is a new consumer group; a queue needs --share\n"),
    };
    Ok(render(&steps) + &start.unwrap_or_default() + &new + &end)
}

/// Whether the group exists. Rejects one that has members, because they keep their own positions and
/// would overwrite the reset. If a member joins after this check, the coordinator rejects the commit.
fn exists_empty(client: &mut Client, group: &str) -> Result<bool> {
    let described = match describe(client, group) {
        // The group does not exist yet. Committing offsets creates it.
        Err(ClientError::BadInput(_)) => return Ok(false),
        described => described?,
    };
    if described.state == EMPTY {
        return Ok(true);
    }
    Err(ClientError::Failed(format!(
        "group {group} is {} with {} members; stop them first (one that crashed stays until its session ends, \
         or until remove-member removes it)",
        described.state,
        described.members.len()
    )))
}

fn plan(
    client: &mut Client,
    group: &str,
    to: ResetTo,
    topics: &[TopicChoice],
    committed: &BTreeMap<TopicPartition, i64>,
) -> Result<Vec<Step>> {
    let bad = ClientError::BadInput;
    let names: BTreeSet<String> = if topics.is_empty() {
        committed.keys().map(|(topic, _)| topic.clone()).gather()
    } else {
        topics.iter().map(|t| t.name.to_string()).gather()
    };
    if names.is_empty() {
        let none = format!("group {group} has no committed offset; name the topics with --topic");
        return Err(bad(none));
    }
    let leaders = Leaders::of(client, &names)?;
    let mut chosen: BTreeSet<TopicPartition> = BTreeSet::new();
    if topics.is_empty() {
        chosen.extend(leaders.0.keys().cloned());
    }
    for topic in topics {
        let name = topic.name.as_str();
        let known: BTreeSet<i32> = leaders
            .0
            .keys()
            .filter(|at| at.0 == name)
            .map(|at| at.1)
            .gather();
        if known.is_empty() {
            let metadata = client.metadata(&[name.to_owned()])?;
            client.require_visible(&metadata)?;
            return Err(bad(format!("there is no topic {name}")));
        }
        if let Some(index) = topic.partitions.iter().find(|index| !known.contains(index)) {
            return Err(bad(format!("topic {name} has no partition {index}")));
        }
        let all = topic.partitions.is_empty();
        let wanted = known
            .iter()
            .filter(|index| all || topic.partitions.contains(index));
        chosen.extend(wanted.map(|index| (name.to_owned(), *index)));
    }
    let starts = leaders.list_offsets(client, &chosen, EARLIEST)?;
    let ends = leaders.list_offsets(client, &chosen, LATEST)?;
    let timed = match to {
        ResetTo::Time(time) => leaders.list_offsets(client, &chosen, time)?,
        _ => BTreeMap::new(),
    };
    let mut steps = Vec::new();
    for at in chosen {
        let offset = |offsets: &BTreeMap<TopicPartition, Option<i64>>| offsets.get(&at).copied();
        let bounds = offset(&starts).flatten().zip(offset(&ends).flatten());
        let no_response =
            || ClientError::Failed(format!("the leader of {}-{} does not respond", at.0, at.1));
        let (start, end) = bounds.ok_or_else(no_response)?;
        let from = committed.get(&at).copied();
        let wanted = match to {
            ResetTo::Earliest => start,
            ResetTo::Latest => end,
            ResetTo::Offset(offset) => offset,
            // If no record is at or after that time, use the end of the log.
            ResetTo::Time(_) => offset(&timed).ok_or_else(no_response)?.unwrap_or(end),
            ResetTo::Shift(by) => match from {
                Some(from) => from.saturating_add(by),
                // A partition without a committed offset cannot be shifted.
                None => continue,
            },
        };
        steps.push(Step {
            from,
            // `start` and `end` come from separate requests. If the topic was recreated in between,
            // `start` may exceed `end`, so `clamp` could panic.
            to: wanted.min(end).max(start),
            topic: at.0,
            partition: at.1,
        });
    }
    if steps.is_empty() {
        let none = format!("group {group} has no committed offset there that could be shifted");
        return Err(bad(none));
    }
    Ok(steps)
}

/// Returns the error code of each partition.
fn commit(client: &mut Client, group: &str, steps: &[Step]) -> Result<Vec<(TopicPartition, i16)>> {
    let topics = steps.chunk_by(|a, b| a.topic == b.topic).map(|run| {
        let partitions = run.iter().map(|step| {
            OffsetCommitRequestPartition::default()
                .with_partition_index(step.partition)
                .with_committed_offset(step.to)
                .with_committed_leader_epoch(-1)
                .with_committed_metadata(Some(text("")))
        });
        let name = run.first().map_or("", |step| step.topic.as_str());
        OffsetCommitRequestTopic::default()
            .with_name(text(name).into())
            .with_partitions(partitions.collect())
    });
    let request = OffsetCommitRequest::default()
        .with_group_id(text(group).into())
        .with_generation_id_or_member_epoch(NO_MEMBER)
        .with_topics(topics.collect());
    let code = |response: &kafka_protocol::messages::OffsetCommitResponse| {
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        let mut codes = partitions.map(|partition| partition.error_code);
        codes.find(|code| *code != 0).unwrap_or(0)
    };
    let response = client.at_coordinator(group, OFFSET_COMMIT_VERSION, &request, code)?;
    if code(&response) == ResponseError::UnknownMemberId.code() {
        let changed = if client.was_repeated() {
            "an earlier response was lost; use describe to see whether the offsets were reset"
        } else {
            "nothing is changed"
        };
        let joined = format!("a member has joined group {group}; {changed}");
        return Err(ClientError::Failed(joined));
    }
    let codes = response.topics.iter().flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(|p| ((topic.name.to_string(), p.partition_index), p.error_code))
    });
    Ok(codes.collect())
}

fn apply(client: &mut Client, group: &str, is_share: bool, steps: &[Step]) -> Result<()> {
    let codes = if is_share {
        let starts: Vec<_> = steps
            .iter()
            .map(|s| (&*s.topic, s.partition, s.to))
            .collect();
        share::reset(client, group, &starts)?
    } else {
        commit(client, group, steps)?
    };
    let mut refused = Vec::new();
    for ((name, index), code) in codes.into_iter().filter(|(_, code)| *code != 0) {
        let why = client.explain(code, None, Operation::Read, Resource::Topic(&name));
        refused.push(format!("{name}-{index} ({why})"));
    }
    if refused.is_empty() {
        return Ok(());
    }
    let (done, refused) = (
        steps.len().saturating_sub(refused.len()),
        refused.join(", "),
    );
    let partly = format!("{done} offsets of {group} are reset; these are not: {refused}");
    Err(ClientError::Failed(partly))
}
