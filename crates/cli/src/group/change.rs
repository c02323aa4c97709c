//! Deletes groups and offsets, and removes members.

use std::collections::BTreeSet;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::{DeleteGroupsRequest, LeaveGroupRequest, OffsetDeleteRequest};
use rivven_cluster::types::Gather as _;
use serde::Serialize;

use super::describe::describe;
use super::positions::TopicPartition;
use super::{Action, TopicChoice, Who};
use super::{output, positions, share};
use crate::console::{counted, or_dash, short_table};
use crate::kafka_client::{Client, ClientError, Operation, Resource, Result, check, text};

const DELETE_GROUPS_VERSION: i16 = 2;
const OFFSET_DELETE_VERSION: i16 = 0;
const LEAVE_GROUP_VERSION: i16 = 5;

fn done(lines: String, json: bool, value: &impl Serialize) -> Result<String> {
    if json { output::json(value) } else { Ok(lines) }
}

/// The question before a deletion, with the committed offsets that it deletes.
pub(super) fn question(client: &mut Client, action: &Action) -> Result<Option<String>> {
    let mut rows = Vec::new();
    let mut add = |group: &str, (topic, index): &TopicPartition, offset: i64| {
        rows.push(vec![
            or_dash(group),
            format!("{topic}-{index}"),
            offset.to_string(),
        ]);
    };
    let what = match action {
        Action::Delete { groups } => {
            let groups: BTreeSet<&String> = groups.iter().gather();
            for group in &groups {
                describe(client, group)?;
                for (at, offset) in positions::committed(client, group)? {
                    add(group, &at, offset);
                }
            }
            format!("{} with ", counted(groups.len(), "group"))
        }
        Action::DeleteOffsets { group, topics } => {
            let committed = positions::committed(client, group)?;
            let chosen = choose(group, topics, committed.keys())?;
            for (at, offset) in committed.iter().filter(|(at, _)| chosen.contains(at)) {
                add(group, at, *offset);
            }
            String::new()
        }
        _ => return Ok(None),
    };
    let offsets = counted(rows.len(), "committed offset");
    let shown = short_table(&["GROUP", "PARTITION", "OFFSET"], rows.into_iter());
    Ok(Some(format!("{shown}Delete {what}{offsets}?")))
}

/// Deletes the groups in order, or none if a name is unknown. Stops at the first failure, whose
/// message lists the groups already deleted.
pub(super) fn delete(client: &mut Client, groups: &[String], json: bool) -> Result<String> {
    for group in groups {
        describe(client, group).map_err(|error| match error {
            ClientError::BadInput(why) => ClientError::BadInput(format!("not deleted: {why}")),
            other => other,
        })?;
    }
    let mut deleted: Vec<&String> = Vec::new();
    for group in groups {
        if deleted.contains(&group) {
            continue;
        }
        let request = DeleteGroupsRequest::default().with_groups_names(vec![text(group).into()]);
        let code = |response: &kafka_protocol::messages::DeleteGroupsResponse| {
            response
                .results
                .first()
                .map_or(0, |result| result.error_code)
        };
        let response = client.at_coordinator(group, DELETE_GROUPS_VERSION, &request, code);
        let before = |outcome: &str| match deleted.as_slice() {
            [] => format!("group {group} {outcome}"),
            deleted => format!("{deleted:?} are deleted, and group {group} {outcome}"),
        };
        let response = response.map_err(|error| {
            let outcome = match error {
                ClientError::Denied(_) if !client.was_repeated() => "is not deleted",
                _ => "may or may not be deleted",
            };
            ClientError::Failed(format!("{}: {error}", before(outcome)))
        })?;
        // An earlier attempt, whose response was lost, may have deleted the group.
        let is_deleted =
            client.was_repeated() && code(&response) == ResponseError::GroupIdNotFound.code();
        if !is_deleted {
            let checked = check(code(&response), || before("is not deleted"));
            // Other groups may be deleted by now, so this is never bad input.
            checked.map_err(|error| ClientError::Failed(error.to_string()))?;
        }
        deleted.push(group);
    }
    let lines = deleted.iter().map(|group| format!("{group} is deleted\n"));
    done(lines.collect(), json, &deleted)
}

#[derive(Serialize)]
struct Forgotten {
    topic: String,
    partition: i32,
}

pub(super) fn delete_offsets(
    client: &mut Client,
    group: &str,
    topics: &[TopicChoice],
    json: bool,
) -> Result<String> {
    let committed = positions::committed(client, group)?;
    let chosen = choose(group, topics, committed.keys())?;
    let chosen: Vec<_> = chosen.into_iter().collect();
    let codes = if !share::exists(client, group)? {
        delete_committed(client, group, &chosen)?
    } else if topics.iter().all(|topic| topic.partitions.is_empty()) {
        share::delete_offsets(client, group, &chosen)?
    } else {
        let rule = "a share group deletes the offsets of whole topics; name no partitions";
        return Err(ClientError::BadInput(rule.to_owned()));
    };
    let (mut deleted, mut kept) = (Vec::new(), Vec::new());
    for ((topic, partition), code) in codes {
        if code == 0 {
            deleted.push(Forgotten { topic, partition });
        } else {
            let why = client.explain(code, None, Operation::Read, Resource::Topic(&topic));
            kept.push(format!("{topic}-{partition} ({why})"));
        }
    }
    if !kept.is_empty() {
        let (deleted, kept) = (deleted.len(), kept.join(", "));
        let partly = format!("{deleted} offsets of {group} are deleted; these are not: {kept}");
        return Err(ClientError::Failed(partly));
    }
    let lines = format!("{} offsets of {group} are deleted\n", deleted.len());
    done(lines, json, &deleted)
}

/// Returns the error code of each partition.
fn delete_committed(
    client: &mut Client,
    group: &str,
    chosen: &[TopicPartition],
) -> Result<Vec<(TopicPartition, i16)>> {
    let asked = chosen.chunk_by(|a, b| a.0 == b.0).map(|run| {
        let partitions = run
            .iter()
            .map(|(_, index)| OffsetDeleteRequestPartition::default().with_partition_index(*index));
        let name = run.first().map_or("", |(topic, _)| topic.as_str());
        OffsetDeleteRequestTopic::default()
            .with_name(text(name).into())
            .with_partitions(partitions.collect())
    });
    let request = OffsetDeleteRequest::default()
        .with_group_id(text(group).into())
        .with_topics(asked.collect());
    let response =
        client.at_coordinator(group, OFFSET_DELETE_VERSION, &request, |a| a.error_code)?;
    check(response.error_code, || format!("group {group}"))?;
    let codes = response.topics.iter().flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(|p| ((topic.name.to_string(), p.partition_index), p.error_code))
    });
    Ok(codes.collect())
}

/// Selects the committed partitions that `topics` names. A choice that matches none is an error.
fn choose<'a>(
    group: &str,
    topics: &[TopicChoice],
    committed: impl Iterator<Item = &'a TopicPartition>,
) -> Result<BTreeSet<TopicPartition>> {
    let committed: BTreeSet<&TopicPartition> = committed.gather();
    let mut chosen = BTreeSet::new();
    for choice in topics {
        let name = choice.name.as_str();
        let of_topic = || committed.iter().filter(|(topic, _)| topic == name);
        let known = |index: &&i32| of_topic().any(|(_, known)| known == *index);
        let missing = match choice.partitions.iter().find(|index| !known(index)) {
            Some(index) => format!("{name}-{index}"),
            None if of_topic().next().is_none() => format!("topic {name}"),
            None => String::new(),
        };
        if !missing.is_empty() {
            return Err(ClientError::BadInput(format!(
                "group {group} has no committed offset of {missing}; nothing is deleted"
            )));
        }
        let all = choice.partitions.is_empty();
        let wanted = of_topic().filter(|(_, index)| all || choice.partitions.contains(index));
        chosen.extend(wanted.map(|at| (*at).clone()));
    }
    Ok(chosen)
}

#[derive(Serialize)]
struct Removed<'a> {
    group: &'a str,
    removed: &'a str,
}

pub(super) fn remove_member(
    client: &mut Client,
    group: &str,
    who: &Who,
    json: bool,
) -> Result<String> {
    let identity = MemberIdentity::default().with_reason(Some(text("removed by an operator")));
    let (identity, name) = match who {
        Who::Member(id) => (identity.with_member_id(text(id)), id),
        Who::Instance(id) => (identity.with_group_instance_id(Some(text(id))), id),
    };
    let request = LeaveGroupRequest::default()
        .with_group_id(text(group).into())
        .with_members(vec![identity]);
    let code = if share::exists(client, group)? {
        share::remove_member(client, group, name)?
    } else {
        let response =
            client.at_coordinator(group, LEAVE_GROUP_VERSION, &request, |a| a.error_code)?;
        match response.error_code {
            0 => response.members.first().map_or(0, |m| m.error_code),
            code => code,
        }
    };
    let is_unknown = code == ResponseError::UnknownMemberId.code();
    // An earlier attempt, whose response was lost, may have removed the member.
    if is_unknown && !client.was_repeated() {
        let none = format!("group {group} has no member {name}; describe shows its members");
        return Err(ClientError::BadInput(none));
    }
    if !is_unknown {
        check(code, || format!("{name} is not removed from {group}"))?;
    }
    let removed = Removed {
        group,
        removed: name,
    };
    done(format!("{name} is removed from {group}\n"), json, &removed)
}

#[cfg(test)]
mod tests {
    use rivven_cluster::types::TopicName;

    use super::*;

    fn choice(name: &str, partitions: &[i32]) -> TopicChoice {
        TopicChoice {
            name: TopicName::new(name).unwrap(),
            partitions: partitions.to_vec(),
        }
    }

    #[test]
    fn a_topic_may_be_named_twice_and_what_is_not_there_is_refused() {
        let committed: Vec<TopicPartition> = vec![
            ("t".into(), 0),
            ("t".into(), 1),
            ("t".into(), 2),
            ("u".into(), 0),
        ];
        let chosen = |topics: &[TopicChoice]| choose("g", topics, committed.iter());
        let twice = chosen(&[choice("t", &[0]), choice("t", &[1])]).unwrap();
        assert_eq!(twice, [("t".into(), 0), ("t".into(), 1)].into());
        assert_eq!(chosen(&[choice("t", &[])]).unwrap().len(), 3);
        for (topics, missing) in [
            ([choice("t", &[0]), choice("v", &[])], "topic v"),
            ([choice("t", &[0]), choice("u", &[1])], "u-1"),
        ] {
            let error = chosen(&topics).unwrap_err().to_string();
            assert!(error.contains(missing), "{error}");
        }
    }
}
