//! `list`: shows every group with its members and its total lag.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, DescribeGroupsRequest, GroupId, ListGroupsRequest,
};
use rivven_cluster::types::Gather as _;
use serde::Serialize;

use super::describe::{CLASSIC_DESCRIBE_VERSION, CONSUMER_DESCRIBE_VERSION, EMPTY};
use super::output::{self, Row, render};
use super::positions::{Leaders, committed_of};
use super::share::{self, LIST_GROUPS_VERSION};
use crate::kafka_client::{Client, ClientError, Result, check, text};

/// Maximum number of groups in one request.
const GROUPS_AT_ONCE: usize = 100;

#[derive(Serialize)]
struct Listed {
    group: String,
    #[serde(rename = "type")]
    kind: String,
    protocol: String,
    state: String,
    members: Option<usize>,
    /// The total lag of the partitions with a committed offset whose leader responds. `None` if
    /// there is no such partition.
    lag: Option<i64>,
    /// The number of partitions with a committed offset whose leader does not respond.
    lag_unknown: usize,
    /// The records between offsets outside the log and the log.
    skipped: i64,
}

impl Row for Listed {
    const HEAD: &'static [&'static str] = &["GROUP", "TYPE", "PROTOCOL", "STATE", "MEMBERS", "LAG"];

    fn cells(&self) -> Vec<String> {
        let names = [&self.group, &self.kind, &self.protocol, &self.state];
        let lag = match (self.lag, self.lag_unknown) {
            (lag, 0) => output::number(lag),
            (Some(lag), _) => format!("{lag}+"),
            (None, _) => "unknown".to_owned(),
        };
        let lag = output::lag(lag, self.skipped);
        let names = names.into_iter().map(|cell| output::or_dash(cell));
        names.chain([output::number(self.members), lag]).collect()
    }
}

fn groups(client: &mut Client, states: &[String]) -> Result<Vec<ListedGroup>> {
    let request = ListGroupsRequest::default()
        .with_states_filter(states.iter().map(|state| text(state)).collect());
    let found = client.at_coordinator_of(None, LIST_GROUPS_VERSION, &request, |a| a.error_code)?;
    check(found.error_code, || "cannot list the groups".to_owned())?;
    Ok(found.groups)
}

/// The groups without members whose names start with `prefix`. There is at least one.
pub(super) fn empty_groups(client: &mut Client, prefix: &str) -> Result<Vec<String>> {
    let all = groups(client, &[EMPTY.to_owned()])?.into_iter();
    let names = all.map(|group| group.group_id.to_string());
    let names: Vec<_> = names.filter(|name| name.starts_with(prefix)).collect();
    if names.is_empty() {
        let message = format!("no group without members starts with {prefix:?}");
        return Err(ClientError::BadInput(message));
    }
    Ok(names)
}

/// The committed offsets in `topic`, by partition, of each group that the client may describe.
pub(crate) fn offsets_in(
    client: &mut Client,
    topic: &str,
) -> Result<BTreeMap<String, BTreeMap<i32, i64>>> {
    let mut all = BTreeMap::<_, BTreeMap<_, _>>::new();
    for some in groups(client, &[])?.chunks(GROUPS_AT_ONCE) {
        let names: Vec<&str> = some.iter().map(|group| group.group_id.as_str()).collect();
        let mut committed = committed_of(client, &names)?;
        for group in some
            .iter()
            .filter(|group| group.group_type.as_str() == share::KIND)
        {
            if let Some(offsets) = committed.get_mut(group.group_id.as_str()) {
                [*offsets, _] = share::offsets(client, &group.group_id)?;
            }
        }
        for (group, offsets) in committed {
            for ((_, index), offset) in offsets.into_iter().filter(|(at, _)| at.0 == topic) {
                all.entry(group.clone()).or_default().insert(index, offset);
            }
        }
    }
    Ok(all)
}

pub(super) fn run(client: &mut Client, states: &[String], json: bool) -> Result<String> {
    let listed = groups(client, states)?.into_iter().map(|group| Listed {
        group: group.group_id.to_string(),
        kind: group.group_type.to_string(),
        protocol: group.protocol_type.to_string(),
        members: (group.group_state.as_str() == EMPTY).then_some(0),
        state: group.group_state.to_string(),
        lag: None,
        lag_unknown: 0,
        skipped: 0,
    });
    let mut listed: Vec<Listed> = listed.collect();
    for some in listed.chunks_mut(GROUPS_AT_ONCE) {
        count_members(client, some)?;
        add_lag(client, some)?;
    }
    if json {
        return output::json(&listed);
    }
    Ok(render(&listed))
}

fn count_members(client: &mut Client, groups: &mut [Listed]) -> Result<()> {
    let ids = |is_classic: bool| -> Vec<GroupId> {
        let live = groups.iter().filter(|group| group.members.is_none());
        let of_kind = live.filter(|group| group.kind.eq_ignore_ascii_case("classic") == is_classic);
        of_kind.map(|group| text(&group.group).into()).collect()
    };
    let mut counts = BTreeMap::new();
    let request = DescribeGroupsRequest::default().with_groups(ids(true));
    if !request.groups.is_empty() {
        let found = client.at_coordinator_of(None, CLASSIC_DESCRIBE_VERSION, &request, |a| {
            a.groups.first().map_or(0, |group| group.error_code)
        })?;
        let found = found.groups.iter().filter(|group| group.error_code == 0);
        counts.extend(found.map(|group| (group.group_id.to_string(), group.members.len())));
    }
    let request = ConsumerGroupDescribeRequest::default().with_group_ids(ids(false));
    if !request.group_ids.is_empty() {
        let found = client.at_coordinator_of(None, CONSUMER_DESCRIBE_VERSION, &request, |a| {
            a.groups.first().map_or(0, |group| group.error_code)
        })?;
        let found = found.groups.iter().filter(|group| group.error_code == 0);
        counts.extend(found.map(|group| (group.group_id.to_string(), group.members.len())));
    }
    for group in groups {
        group.members = group.members.or_else(|| counts.get(&group.group).copied());
    }
    Ok(())
}

fn add_lag(client: &mut Client, groups: &mut [Listed]) -> Result<()> {
    let names: Vec<&str> = groups.iter().map(|group| group.group.as_str()).collect();
    let (mut committed, mut share_lags) = (committed_of(client, &names)?, BTreeMap::new());
    for group in groups.iter_mut().filter(|group| group.kind == share::KIND) {
        // The client may describe only the groups that have an entry.
        if let Some(offsets) = committed.get_mut(&group.group) {
            [
                *offsets,
                *share_lags.entry(group.group.clone()).or_default(),
            ] = share::offsets(client, &group.group)?;
            let described = share::describe(client, &group.group)?;
            group.members = (described.error_code == 0).then_some(described.members.len());
        }
    }
    let partitions: BTreeSet<_> = committed
        .values()
        .flat_map(BTreeMap::keys)
        .cloned()
        .gather();
    let topics = partitions.iter().map(|(topic, _)| topic.clone()).gather();
    let leaders = Leaders::of(client, &topics)?;
    let extents = leaders.extents(client, &partitions)?;
    for group in groups {
        for (at, done) in committed.get(&group.group).into_iter().flatten() {
            let log = extents.get(at).copied().unwrap_or_default();
            group.skipped = group.skipped.saturating_add(log.skipped(*done));
            let of_share = share_lags
                .get(&group.group)
                .and_then(|lags| lags.get(at).copied());
            match log.lag(at, *done, of_share) {
                Some(lag) => group.lag = Some(group.lag.unwrap_or(0).saturating_add(lag)),
                None => group.lag_unknown += 1,
            }
        }
    }
    Ok(())
}
