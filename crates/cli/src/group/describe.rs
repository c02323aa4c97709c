//! `describe`: shows the members and the lag of a group.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::{Buf as _, Bytes};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::consumer_group_describe_response::{Assignment, Member};
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, DescribeGroupsRequest,
    DescribeGroupsResponse,
};
use rivven_cluster::types::Gather as _;
use serde::Serialize;

use super::activity::Activity;
use super::output::{self, Row, render};
use super::positions::{Leaders, TopicPartition, committed};
use super::{Outcome, share};
use crate::kafka_client::{Client, ClientError, Result, check, text};

pub(super) const CONSUMER_DESCRIBE_VERSION: i16 = 1;
pub(super) const CLASSIC_DESCRIBE_VERSION: i16 = 5;
/// The state that DescribeGroups reports for an unknown group before version 6 (KIP-1043).
const DEAD: &str = "Dead";
/// The state of a group without members.
pub(super) const EMPTY: &str = "Empty";

/// A group as its coordinator describes it.
#[derive(Debug, Serialize)]
pub(super) struct Described {
    group: String,
    #[serde(rename = "type")]
    kind: &'static str,
    pub(super) state: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    epoch: Option<i32>,
    assignor: String,
    pub(super) members: Vec<MemberRow>,
}

#[derive(Debug, Serialize)]
pub(super) struct MemberRow {
    member: String,
    instance: Option<String>,
    client: String,
    host: String,
    rack: Option<String>,
    epoch: Option<i32>,
    /// The member's current assignment.
    assigned: BTreeMap<String, Vec<i32>>,
    /// The member's target assignment, if it differs from the current one.
    #[serde(skip_serializing_if = "Option::is_none")]
    target: Option<BTreeMap<String, Vec<i32>>>,
}

impl Row for MemberRow {
    const HEAD: &'static [&'static str] = &[
        "MEMBER",
        "INSTANCE",
        "CLIENT",
        "EPOCH",
        "PARTITIONS",
        "TARGET",
    ];

    fn cells(&self) -> Vec<String> {
        let count = |map: &BTreeMap<String, Vec<i32>>| map.values().map(Vec::len).sum::<usize>();
        let assigned = count(&self.assigned);
        vec![
            output::or_dash(&self.member),
            output::or_dash(self.instance.as_deref().unwrap_or_default()),
            output::or_dash(&self.client),
            output::number(self.epoch),
            assigned.to_string(),
            self.target.as_ref().map_or(assigned, count).to_string(),
        ]
    }
}

/// A group's progress in one partition.
#[derive(Debug, Serialize)]
struct PartitionRow {
    topic: String,
    partition: i32,
    committed: Option<i64>,
    end: Option<i64>,
    /// The lag in records. `None` without a committed offset, which is different from 0.
    lag: Option<i64>,
    /// The records between a committed offset outside the log and the log.
    skipped: i64,
    /// The age of the oldest batch that is not fully consumed.
    time_lag_ms: Option<i64>,
    /// One of the members that read the partition. A share group may have several.
    member: Option<String>,
    #[serde(skip)]
    readers: usize,
}

impl Row for PartitionRow {
    const HEAD: &'static [&'static str] = &[
        "TOPIC",
        "PARTITION",
        "COMMITTED",
        "END",
        "LAG",
        "TIME-LAG",
        "MEMBER",
    ];

    fn cells(&self) -> Vec<String> {
        vec![
            self.topic.clone(),
            self.partition.to_string(),
            output::number(self.committed),
            output::number(self.end),
            output::lag(output::number(self.lag), self.skipped),
            output::duration(self.time_lag_ms),
            match self.readers {
                0 | 1 => output::or_dash(self.member.as_deref().unwrap_or_default()),
                count => format!("({count} members)"),
            },
        ]
    }
}

#[derive(Debug, Serialize)]
struct Report {
    #[serde(flatten)]
    group: Described,
    /// The total lag of the partitions whose lag is known. `None` if there is no such partition.
    lag: Option<i64>,
    /// The number of partitions with unknown lag, because no offset is committed or the leader does
    /// not respond.
    lag_unknown: usize,
    activity: Option<Activity>,
    partitions: Vec<PartitionRow>,
}

/// Describes the groups that exist, and reports those that do not.
pub(super) fn run(client: &mut Client, groups: &[String], json: bool) -> Result<Outcome> {
    let (mut reports, mut missing) = (Vec::new(), Vec::new());
    for group in groups {
        match report(client, group) {
            Ok(report) => reports.push(report),
            // An invalid name, such as an empty shell variable, does not prevent describing the
            // other groups.
            Err(error) if is_of_group(&error) => missing.push(error.to_string()),
            Err(error) => return Err(error),
        }
    }
    let refused = (!missing.is_empty()).then(|| missing.join("; "));
    let text = match json {
        true => output::json(&reports)?,
        false => render_reports(&reports),
    };
    Ok(Outcome { text, refused })
}

/// Whether the error concerns only one group, so that others can still be described.
fn is_of_group(error: &ClientError) -> bool {
    match error {
        ClientError::BadInput(_) => true,
        ClientError::Refused { code, .. } => *code == ResponseError::InvalidGroupId.code(),
        _ => false,
    }
}

fn render_reports(reports: &[Report]) -> String {
    let mut said = String::new();
    for (at, report) in reports.iter().enumerate() {
        let group = &report.group;
        let epoch = group.epoch.map(|epoch| format!(", epoch {epoch}"));
        let assignor = match group.assignor.as_str() {
            "" => String::new(),
            assignor => format!(", assignor {}", output::or_dash(assignor)),
        };
        // Writing to a String cannot fail.
        writeln!(
            said,
            "{}GROUP {}: {} ({}{}{assignor}), {} members, lag {}{}",
            if at == 0 { "" } else { "\n" },
            output::or_dash(&group.group),
            group.state,
            group.kind,
            epoch.unwrap_or_default(),
            group.members.len(),
            output::number(report.lag),
            match report.lag_unknown {
                0 => String::new(),
                n => format!(" and {n} partitions unknown"),
            },
        )
        .unwrap_or_default();
        said.extend(report.activity.as_ref().map(Activity::render));
        if !group.members.is_empty() {
            said.push('\n');
            said.push_str(&render(&group.members));
        }
        if !report.partitions.is_empty() {
            said.push('\n');
            said.push_str(&render(&report.partitions));
        }
    }
    said
}

fn report(client: &mut Client, name: &str) -> Result<Report> {
    let group = describe(client, name)?;
    let [committed, lags] = match group.kind {
        share::KIND => share::offsets(client, name)?,
        _ => [committed(client, name)?, BTreeMap::new()],
    };
    let mut readers: BTreeMap<TopicPartition, Vec<&str>> = BTreeMap::new();
    for member in &group.members {
        for (topic, indexes) in &member.assigned {
            for index in indexes {
                readers
                    .entry((topic.clone(), *index))
                    .or_default()
                    .push(&member.member);
            }
        }
    }
    let all: BTreeSet<TopicPartition> = committed.keys().chain(readers.keys()).cloned().gather();
    let topics = all.iter().map(|(topic, _)| topic.clone()).gather();
    let leaders = Leaders::of(client, &topics)?;
    let extents = leaders.extents(client, &all)?;
    // Records that retention has deleted do not count as unread.
    let unread = committed.iter().filter_map(|(at, done)| {
        let log = extents.get(at)?;
        (log.end? > *done).then(|| (at.clone(), log.start.unwrap_or(0).max(*done)))
    });
    let times = leaders.times_at(client, &unread.gather())?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = now.map_or(0, |now| i64::try_from(now.as_millis()).unwrap_or(i64::MAX));
    let mut partitions = Vec::new();
    for at in all {
        let done = committed.get(&at).copied();
        let log = extents.get(&at).copied().unwrap_or_default();
        let lag = done.and_then(|done| log.lag(&at, done, lags.get(&at).copied()));
        let time_lag_ms = match lag {
            Some(0) => Some(0),
            _ => times
                .get(&at)
                .map(|since| now.saturating_sub(*since).max(0)),
        };
        partitions.push(PartitionRow {
            committed: done,
            skipped: done.map_or(0, |done| log.skipped(done)),
            end: log.end,
            lag,
            time_lag_ms,
            member: readers
                .get(&at)
                .and_then(|all| all.last())
                .map(|id| (*id).to_owned()),
            readers: readers.get(&at).map_or(0, Vec::len),
            topic: at.0,
            partition: at.1,
        });
    }
    let known: Vec<i64> = partitions.iter().filter_map(|p| p.lag).collect();
    Ok(Report {
        lag: (!known.is_empty()).then(|| known.iter().sum()),
        lag_unknown: partitions.len() - known.len(),
        activity: Activity::of(client, name)?,
        group,
        partitions,
    })
}

/// Describes a group that is of any kind.
pub(super) fn describe(client: &mut Client, name: &str) -> Result<Described> {
    let request = ConsumerGroupDescribeRequest::default().with_group_ids(vec![text(name).into()]);
    let code = |response: &ConsumerGroupDescribeResponse| {
        response.groups.first().map_or(0, |group| group.error_code)
    };
    let found = client.at_coordinator(name, CONSUMER_DESCRIBE_VERSION, &request, code)?;
    if code(&found) == ResponseError::GroupIdNotFound.code() {
        return classic(client, name);
    }
    if code(&found) == ResponseError::TopicAuthorizationFailed.code() {
        return Err(ClientError::Denied(format!(
            "{} lacks the right Describe on a topic that group {name} reads",
            client.who()
        )));
    }
    check(code(&found), || format!("group {name}"))?;
    let missing = || ClientError::Failed("the response contains no group".to_owned());
    let group = found.groups.into_iter().next().ok_or_else(missing)?;
    Ok(Described {
        group: name.to_owned(),
        kind: "consumer",
        state: group.group_state.to_string(),
        epoch: Some(group.group_epoch),
        assignor: group.assignor_name.to_string(),
        members: group.members.into_iter().map(member).collect(),
    })
}

fn by_topic(assignment: Assignment) -> BTreeMap<String, Vec<i32>> {
    let topics = assignment.topic_partitions.into_iter();
    topics
        .map(|topic| (topic.topic_name.to_string(), topic.partitions))
        .gather()
}

fn member(member: Member) -> MemberRow {
    let assigned = by_topic(member.assignment);
    let target = by_topic(member.target_assignment);
    MemberRow {
        member: member.member_id.to_string(),
        instance: member.instance_id.map(|id| id.to_string()),
        client: member.client_id.to_string(),
        host: member.client_host.to_string(),
        rack: member.rack_id.map(|rack| rack.to_string()),
        epoch: Some(member.member_epoch),
        target: (target != assigned).then_some(target),
        assigned,
    }
}

fn share_group(client: &mut Client, name: &str) -> Result<Described> {
    let group = share::describe(client, name)?;
    check(group.error_code, || format!("group {name}"))?;
    let members = group.members.into_iter().map(|member| MemberRow {
        member: member.member_id.to_string(),
        instance: None,
        client: member.client_id.to_string(),
        host: member.client_host.to_string(),
        rack: member.rack_id.map(|rack| rack.to_string()),
        epoch: Some(member.member_epoch),
        assigned: (member.assignment.topic_partitions.into_iter())
            .map(|topic| (topic.topic_name.to_string(), topic.partitions))
            .gather(),
        target: None,
    });
    Ok(Described {
        group: name.to_owned(),
        kind: share::KIND,
        state: group.group_state.to_string(),
        epoch: Some(group.group_epoch),
        assignor: group.assignor_name.to_string(),
        members: members.collect(),
    })
}

fn classic(client: &mut Client, name: &str) -> Result<Described> {
    let request = DescribeGroupsRequest::default().with_groups(vec![text(name).into()]);
    let code = |response: &DescribeGroupsResponse| {
        response.groups.first().map_or(0, |group| group.error_code)
    };
    let found = client.at_coordinator(name, CLASSIC_DESCRIBE_VERSION, &request, code)?;
    check(code(&found), || format!("group {name}"))?;
    let group = found.groups.into_iter().next();
    let Some(group) = group.filter(|group| group.group_state.as_str() != DEAD) else {
        if share::exists(client, name)? {
            return share_group(client, name);
        }
        let missing = format!("group {name} does not exist; list shows the groups");
        return Err(ClientError::BadInput(missing));
    };
    let members = group.members.into_iter().map(|member| MemberRow {
        member: member.member_id.to_string(),
        instance: member.group_instance_id.map(|id| id.to_string()),
        client: member.client_id.to_string(),
        host: member.client_host.to_string(),
        rack: None,
        epoch: None,
        assigned: assignment(member.member_assignment).unwrap_or_default(),
        target: None,
    });
    Ok(Described {
        group: name.to_owned(),
        kind: "classic",
        state: group.group_state.to_string(),
        epoch: None,
        assignor: group.protocol_data.to_string(),
        members: members.collect(),
    })
}

/// Decodes a classic consumer's assignment: a version, the topics with their partitions, then user
/// data. A client supplies these bytes, so malformed input returns `None`.
fn assignment(mut bytes: Bytes) -> Option<BTreeMap<String, Vec<i32>>> {
    let mut topics = BTreeMap::new();
    let _version = bytes.try_get_i16().ok()?;
    for _ in 0..bytes.try_get_i32().ok()? {
        let length = usize::try_from(bytes.try_get_i16().ok()?).ok()?;
        let name = (length <= bytes.len()).then(|| bytes.split_to(length))?;
        let name = String::from_utf8(name.to_vec()).ok()?;
        let mut partitions = Vec::new();
        for _ in 0..bytes.try_get_i32().ok()? {
            partitions.push(bytes.try_get_i32().ok()?);
        }
        topics.insert(name, partitions);
    }
    Some(topics)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clients_assignment_is_read_and_garbage_is_none() {
        let mut bytes = vec![0, 1, 0, 0, 0, 1, 0, 1, b't', 0, 0, 0, 2];
        bytes.extend([0, 0, 0, 3, 0, 0, 0, 5, 0xff]);
        let whole = assignment(Bytes::from(bytes.clone())).unwrap();
        assert_eq!(whole, BTreeMap::from([("t".to_owned(), vec![3, 5])]));
        for length in 0..bytes.len() - 1 {
            assert_eq!(assignment(Bytes::from(bytes[..length].to_vec())), None);
        }
        // A count that no length backs ends at the bytes' end and reserves nothing.
        let hostile: &[u8] = &[0, 1, 0x7f, 0xff, 0xff, 0xff];
        assert_eq!(assignment(Bytes::copy_from_slice(hostile)), None);
        assert_eq!(
            assignment(Bytes::from_static(&[0, 0, 0xff, 0xff, 0xff, 0xff])),
            Some(BTreeMap::new())
        );
    }
}
