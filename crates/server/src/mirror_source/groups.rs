//! A source's consumer groups and share groups. Each broker is asked about those that it coordinates.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, DescribeGroupsRequest, DescribeShareGroupOffsetsRequest, GroupId,
    ListGroupsRequest, OffsetFetchRequest,
};
use kafka_protocol::protocol::{Request as _, StrBytes};
use rivven_cluster::mirror::{Group, GroupKind, LinkConfig, MirrorError, Offsets};
use rivven_cluster::types::{Address, Gather as _, Offset};

use super::connections::{Result, check};
use super::routes::{Cluster, Routes};
use super::{configs, queues};

const GROUPS_PER_REQUEST: usize = 100;
/// The first version of OffsetFetch for several groups, which Kafka has from 3.0 on.
const BATCHED_OFFSET_FETCH: i16 = 8;
const CLASSIC: &str = "classic";
const CONSUMER: &str = "consumer";
const SHARE: &str = "share";
const STREAMS: &str = "streams";
const STREAMS_CAVEAT: &str = "uses the streams group protocol (KIP-1071), which this cluster lacks; start its application here with group.protocol=classic";

pub(super) async fn list(cluster: &Cluster, config: LinkConfig) -> Result<Vec<Group>> {
    let routes = cluster.current().await?;
    // No broker lists the groups of a partition without a leader.
    let offsets_topic = routes
        .ids
        .get("__consumer_offsets")
        .and_then(|id| routes.topics.get(id));
    if offsets_topic.is_some_and(|topic| {
        topic
            .partitions
            .iter()
            .any(|p| !routes.brokers.contains_key(&p.leader_id.0))
    }) {
        return Err(MirrorError::new("some of them have no coordinator"));
    }
    let of_broker = |to| {
        Coordinator {
            cluster,
            routes: &routes,
            to,
            groups: BTreeMap::new(),
        }
        .read(&config)
    };
    let lists = try_join_all(routes.brokers.values().map(of_broker)).await?;
    let mut by_name: BTreeMap<_, _> = lists.into_iter().flatten().gather();

    // A queue is configured before its first worker starts, and no coordinator knows it until then.
    let configured = configs::configured_groups(cluster).await?;
    let is_unread = |id: &&GroupId| {
        config.selects_group(id)
            && by_name
                .get(*id)
                .is_none_or(|group| group.configs.is_empty())
    };
    let unread = configured
        .iter()
        .filter(is_unread)
        .map(|id| id.as_str())
        .collect();
    for (name, configs) in configs::of_groups(cluster, unread).await? {
        let new = || Group::new(&name, GroupKind::Share, Offsets::new());
        let group = by_name
            .entry(GroupId(name.clone().into()))
            .or_insert_with(new);
        match configs {
            Ok(configs) => group.configs = configs,
            Err(error) => group.error = Some(error),
        }
    }
    Ok(by_name.into_values().collect())
}

/// One broker, and what is known of its groups so far.
struct Coordinator<'a> {
    cluster: &'a Cluster,
    routes: &'a Routes,
    to: &'a Address,
    groups: BTreeMap<GroupId, Group>,
}

/// One partition in a response with offsets.
struct Position<'a> {
    topic: &'a str,
    index: i32,
    code: i16,
    offset: i64,
    metadata: Option<StrBytes>,
}

impl Coordinator<'_> {
    /// An error concerns only its group. One that was deleted since it was listed just has no offsets.
    fn check_group(&mut self, code: i16, id: &GroupId) {
        if code != ResponseError::GroupIdNotFound.code()
            && let Err(error) = check(code, format_args!("Describe on the group {}", id.0))
            && let Some(group) = self.groups.get_mut(id)
        {
            group.error = Some(error);
        }
    }

    async fn read(mut self, config: &LinkConfig) -> Result<BTreeMap<GroupId, Group>> {
        let listing = self
            .cluster
            .connections
            .call(self.to, 4..=5, ListGroupsRequest::default())
            .await?;
        check(listing.error_code, "Describe on the cluster")?;
        let mut by_type = BTreeMap::<String, Vec<GroupId>>::new();
        for listed in listing.groups {
            let group_type = if listed.group_type.is_empty() {
                CLASSIC.to_owned()
            } else {
                listed.group_type.to_lowercase()
            };
            let kind = if group_type == SHARE {
                GroupKind::Share
            } else {
                GroupKind::Consumer
            };
            let mut group = Group::new(listed.group_id.as_str(), kind, Offsets::new());
            group.has_members = !matches!(listed.group_state.as_str(), "Empty" | "Dead");
            group.caveat = (group_type == STREAMS).then(|| STREAMS_CAVEAT.to_owned());
            if config.selects_group(&group.name) {
                by_type
                    .entry(group_type)
                    .or_default()
                    .push(listed.group_id.clone());
                self.groups.insert(listed.group_id, group);
            }
        }
        for (group_type, ids) in &by_type {
            for part in ids.chunks(GROUPS_PER_REQUEST) {
                self.read_part(group_type, part).await?;
            }
        }
        Ok(self.groups)
    }

    async fn read_part(&mut self, group_type: &str, ids: &[GroupId]) -> Result<()> {
        if group_type == SHARE {
            self.read_start_offsets(ids).await?;
        } else {
            self.read_subscriptions(group_type, ids).await?;
            // While a transaction is committing offsets, the earlier ones are safe to copy.
            let unstable = self.read_offsets(ids, true).await?;
            self.read_offsets(&unstable, false).await?;
        }
        if group_type != CLASSIC {
            let mut configs =
                configs::of_groups(self.cluster, ids.iter().map(|id| id.as_str()).collect())
                    .await?;
            for id in ids {
                if let Some(group) = self.groups.get_mut(id) {
                    match configs.remove(&group.name).transpose() {
                        Ok(configs) => group.configs = configs.unwrap_or_default(),
                        Err(error) => group.error = Some(error),
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns whether the offset is stable. A group with one that is not counts as having members.
    fn note(&mut self, id: &GroupId, position: Position<'_>) -> bool {
        let Some(partition) = self.routes.partition(position.topic, position.index) else {
            return true;
        };
        let is_stable = position.code != ResponseError::UnstableOffsetCommit.code();
        if is_stable {
            self.check_group(position.code, id);
        }
        let Some(group) = self.groups.get_mut(id) else {
            return true;
        };
        group.subscribed.insert(partition.topic);
        group.has_members |= !is_stable;
        if let Ok(offset) = Offset::new(position.offset)
            && is_stable
        {
            group.offsets.insert(partition, offset);
            match position.metadata.filter(|text| !text.is_empty()) {
                Some(text) => group.metadata.insert(partition, text.to_string()),
                None => group.metadata.remove(&partition),
            };
        }
        is_stable
    }

    /// Returns the groups that have an unstable offset.
    async fn read_offsets(
        &mut self,
        ids: &[GroupId],
        requires_stable: bool,
    ) -> Result<Vec<GroupId>> {
        let (connections, mut unstable) = (&self.cluster.connections, Vec::new());
        let version = connections
            .version(self.to, OffsetFetchRequest::KEY, 7..=BATCHED_OFFSET_FETCH)
            .await?;
        // The two forms of the response have different types with the same fields.
        macro_rules! note_all {
            ($id:expr, $group:expr) => {
                self.check_group($group.error_code, $id);
                for topic in $group.topics {
                    for one in topic.partitions {
                        let (index, code, offset) =
                            (one.partition_index, one.error_code, one.committed_offset);
                        let (topic, metadata) = (topic.name.as_str(), one.metadata);
                        if !self.note(
                            $id,
                            Position {
                                topic,
                                index,
                                code,
                                offset,
                                metadata,
                            },
                        ) {
                            unstable.push($id.clone());
                        }
                    }
                }
            };
        }
        let request = OffsetFetchRequest::default().with_require_stable(requires_stable);
        if version < BATCHED_OFFSET_FETCH {
            for id in ids {
                let request = request.clone().with_group_id(id.clone()).with_topics(None);
                let group = connections
                    .call(self.to, version..=version, request)
                    .await?;
                note_all!(id, group);
            }
        } else if !ids.is_empty() {
            let one = |id: &GroupId| {
                OffsetFetchRequestGroup::default()
                    .with_group_id(id.clone())
                    .with_topics(None)
            };
            let request = request.with_groups(ids.iter().map(one).collect());
            for group in connections
                .call(self.to, version..=version, request)
                .await?
                .groups
            {
                note_all!(&group.group_id, group);
            }
        }
        unstable.dedup();
        Ok(unstable)
    }

    async fn read_start_offsets(&mut self, ids: &[GroupId]) -> Result<()> {
        let one = |id: &GroupId| {
            DescribeShareGroupOffsetsRequestGroup::default()
                .with_group_id(id.clone())
                .with_topics(None)
        };
        let request =
            DescribeShareGroupOffsetsRequest::default().with_groups(ids.iter().map(one).collect());
        for group in self
            .cluster
            .connections
            .call(self.to, 0..=0, request)
            .await?
            .groups
        {
            self.check_group(group.error_code, &group.group_id);
            let mut epochs = BTreeMap::new();
            for topic in group.topics {
                for one in topic.partitions {
                    let id = self
                        .routes
                        .partition(&topic.topic_name, one.partition_index);
                    epochs.extend(id.map(|id| (id, one.leader_epoch)));
                    let position = Position {
                        topic: &topic.topic_name,
                        index: one.partition_index,
                        code: one.error_code,
                        offset: one.start_offset,
                        metadata: None,
                    };
                    self.note(&group.group_id, position);
                }
            }
            // Only the offsets of a group that has stopped need to be exact.
            if let Some(group) = self
                .groups
                .get_mut(&group.group_id)
                .filter(|group| !group.has_members)
            {
                queues::skip_finished(self.cluster, self.routes, self.to, group, &epochs).await?;
            }
        }
        Ok(())
    }

    /// Finds the topics that members read, because a member may not have committed yet.
    async fn read_subscriptions(&mut self, group_type: &str, ids: &[GroupId]) -> Result<()> {
        let (connections, mut active, mut read) =
            (&self.cluster.connections, ids.to_vec(), Vec::new());
        active.retain(|id| self.groups.get(id).is_some_and(|group| group.has_members));
        if group_type == CLASSIC && !active.is_empty() {
            let request = DescribeGroupsRequest::default().with_groups(active);
            for group in connections.call(self.to, 4..=5, request).await?.groups {
                self.check_group(group.error_code, &group.group_id);
                let members = group
                    .members
                    .iter()
                    .filter(|_| group.protocol_type.as_str() == CONSUMER);
                let topics = members
                    .filter_map(|member| subscription(&member.member_metadata))
                    .flatten();
                read.push((group.group_id, Vec::from_iter(topics)));
            }
        } else if group_type == CONSUMER && !active.is_empty() {
            let request = ConsumerGroupDescribeRequest::default().with_group_ids(active);
            for group in connections.call(self.to, 0..=1, request).await?.groups {
                self.check_group(group.error_code, &group.group_id);
                let assigned = group
                    .members
                    .iter()
                    .flat_map(|member| &member.target_assignment.topic_partitions);
                read.push((
                    group.group_id,
                    assigned.map(|topic| topic.topic_name.to_string()).collect(),
                ));
            }
        }
        for (id, topics) in read {
            if let Some(group) = self.groups.get_mut(&id) {
                group
                    .subscribed
                    .extend(topics.iter().filter_map(|name| self.routes.ids.get(name)));
            }
        }
        Ok(())
    }
}

/// The topics in a classic consumer's metadata. Any client can write those bytes, and the generated
/// decoder would allocate as many items as they claim.
fn subscription(metadata: &[u8]) -> Option<Vec<String>> {
    let (count, mut rest) = metadata.get(2..)?.split_first_chunk()?;
    let mut topics = Vec::new();
    for _ in 0..u32::from_be_bytes(*count) {
        let (length, after) = rest.split_first_chunk()?;
        let (name, after) = after.split_at_checked(u16::from_be_bytes(*length).into())?;
        topics.push(String::from_utf8_lossy(name).into_owned());
        rest = after;
    }
    Some(topics)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subscription_is_read_without_trusting_its_count() {
        assert_eq!(
            subscription(b"\0\x03\0\0\0\x02\0\x01a\0\x02bc\xff").unwrap(),
            ["a", "bc"]
        );
        assert_eq!(subscription(b"\0\x03\x7f\xff\xff\xff\0\x01a"), None);
    }
}
