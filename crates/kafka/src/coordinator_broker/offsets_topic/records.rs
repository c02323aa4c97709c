//! The keys and values of `__consumer_offsets`, as Kafka's group coordinator writes them.

use std::sync::Arc;

use bytes::Bytes;
use rivven_coordinator::consumer_groups::{
    ClassicGroup, CommittedOffset, ConsumerMember, Group, GroupId, GroupsState, InstanceId,
    MemberId, MemberState, Partitions,
};
use rivven_core_types::{PartitionId, RackId, TopicName};

use crate::broker::snapshot::ClusterSnapshot;
use crate::protocol::reader::within_limit;
use crate::protocol::writer::Writer;

/// The version of the values of offsets and classic groups. It is the last one without tagged
/// fields, and so the one that most tools can read.
const CLASSIC_VERSION: i16 = 3;
/// The version of the values of the consumer protocol (KIP-848).
const CONSUMER_VERSION: i16 = 0;
/// The tagged fields of a member of that protocol: one field, `ClassicMemberMetadata`, which is null.
const NOT_CLASSIC: [u8; 4] = [1, 0, 1, 0];

/// What a record says about its group.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Offset(TopicName, u32),
    ClassicGroup,
    ConsumerGroup,
    Member(MemberId),
    TargetEpoch,
    Target(MemberId),
    Assignment(MemberId),
}

impl Subject {
    pub(super) const OF_CONSUMER_GROUP: [Self; 2] = [Self::ConsumerGroup, Self::TargetEpoch];

    pub(super) fn of_member(id: &MemberId) -> [Self; 3] {
        [Self::Member, Self::Target, Self::Assignment].map(|subject| subject(id.clone()))
    }

    pub(super) fn key(&self, group: &GroupId) -> Bytes {
        let mut out = Writer::bare(false);
        out.i16(match self {
            Self::Offset(..) => 1,
            Self::ClassicGroup => 2,
            Self::ConsumerGroup => 3,
            Self::Member(_) => 5,
            Self::TargetEpoch => 6,
            Self::Target(_) => 7,
            Self::Assignment(_) => 8,
        });
        out.string(group.as_str());
        match self {
            Self::Offset(topic, index) => out.string(topic.as_str()).i32(index.cast_signed()),
            Self::Member(id) | Self::Target(id) | Self::Assignment(id) => out.string(id.as_str()),
            Self::ClassicGroup | Self::ConsumerGroup | Self::TargetEpoch => &mut out,
        };
        out.into_bytes()
    }
}

/// The groups at one log index, and the names of their topics.
#[derive(Debug, Default)]
pub(super) struct Source {
    pub(super) groups: Arc<GroupsState>,
    pub(super) cluster: Arc<ClusterSnapshot>,
}

impl Source {
    /// The subjects that have a value. The offsets of a deleted topic have none.
    pub(super) fn subjects(&self, group: &Group) -> Vec<Subject> {
        let offsets = group.offsets().filter_map(|(partition, _)| {
            let topic = self.cluster.topic_by_id(&partition.topic)?;
            Some(Subject::Offset(topic.name.clone(), partition.index.get()))
        });
        let mut subjects: Vec<_> = offsets.collect();
        subjects.extend(group.classic().map(|_| Subject::ClassicGroup));
        if let Some(consumer) = group.consumer() {
            subjects.extend(Subject::OF_CONSUMER_GROUP);
            subjects.extend(consumer.members().flat_map(|m| Subject::of_member(&m.id)));
        }
        subjects
    }

    /// The offset, if `subject` is one.
    pub(super) fn offset<'a>(
        &self,
        group: &'a Group,
        subject: &Subject,
    ) -> Option<&'a CommittedOffset> {
        let Subject::Offset(topic, index) = subject else {
            return None;
        };
        group.offset(&PartitionId::new(
            self.cluster.topic(topic.as_str())?.id,
            *index,
        ))
    }

    /// The record's value, or `None` for a tombstone.
    pub(super) fn value(&self, group: Option<&Group>, subject: &Subject) -> Option<Bytes> {
        let group = group?;
        let member = |id| group.consumer()?.member(id);
        let is_classic = matches!(subject, Subject::Offset(..) | Subject::ClassicGroup);
        let mut value = Writer::bare(!is_classic);
        let out = value.i16(if is_classic {
            CLASSIC_VERSION
        } else {
            CONSUMER_VERSION
        });
        match subject {
            Subject::Offset(..) => {
                let found = self.offset(group, subject)?;
                out.i64(found.offset).i32(found.epoch_for_clients());
                out.string(&found.metadata).i64(found.committed_at.0);
            }
            Subject::ClassicGroup => classic_group(out, group, group.classic()?),
            Subject::ConsumerGroup => {
                out.i32(group.consumer().map(|_| group.epoch().get())?);
            }
            Subject::TargetEpoch => {
                out.i32(group.consumer()?.target_epoch().get());
            }
            Subject::Member(id) => subscription(out, member(id)?),
            Subject::Target(id) => partitions(out, &member(id)?.target),
            Subject::Assignment(id) => assignment(out, member(id)?),
        }
        match subject {
            Subject::Member(id) if !group.consumer()?.is_classic(id) => value.raw(&NOT_CLASSIC),
            _ => value.end_struct(),
        };
        Some(value.into_bytes())
    }
}

fn millis(value: u32) -> i32 {
    i32::try_from(value).unwrap_or(i32::MAX)
}

fn unless_empty(text: &str) -> Option<&str> {
    Some(within_limit(text)).filter(|text| !text.is_empty())
}

fn classic_group(out: &mut Writer, group: &Group, classic: &ClassicGroup) {
    let is_empty = classic.member_count() == 0;
    out.string(within_limit(classic.protocol_type()))
        .i32(group.epoch().get());
    out.nullable_string(unless_empty(classic.protocol()).filter(|_| !is_empty));
    out.nullable_string(classic.leader().map(MemberId::as_str));
    // Write the time of the group's last change of phase. The replicated state records only when a
    // group became empty, so a group with members gets -1 for unknown.
    out.i64(if is_empty { group.empty_since().0 } else { -1 });
    out.count(classic.member_count());
    for member in classic.members() {
        out.string(member.id.as_str());
        out.nullable_string(member.instance.as_ref().map(InstanceId::as_str));
        out.string(within_limit(&member.client.id))
            .string(within_limit(&member.client.host));
        out.i32(millis(member.rebalance_timeout_ms))
            .i32(millis(member.session_timeout_ms));
        let chosen = member
            .protocols
            .iter()
            .find(|(name, _)| name == classic.protocol());
        for bytes in [
            chosen.map_or(&[][..], |(_, bytes)| bytes),
            &member.assignment,
        ] {
            out.count(bytes.len()).raw(bytes);
        }
    }
}

fn subscription(out: &mut Writer, member: &ConsumerMember) {
    out.nullable_string(member.instance.as_ref().map(InstanceId::as_str));
    out.nullable_string(member.rack.as_ref().map(RackId::as_str));
    out.string(&member.client.id).string(&member.client.host);
    out.count(member.topics.len());
    for topic in member.topics.iter() {
        out.string(topic.as_str());
    }
    out.string(&member.pattern)
        .i32(millis(member.rebalance_timeout_ms));
    out.nullable_string(unless_empty(&member.assignor));
}

fn assignment(out: &mut Writer, member: &ConsumerMember) {
    out.i32(member.epoch.get()).i32(member.previous_epoch.get());
    out.i8(match member.state {
        MemberState::Stable => 0,
        MemberState::Unrevoked => 1,
        MemberState::Unreleased => 2,
    });
    partitions(out, &member.assigned);
    partitions(out, &member.revoking);
}

fn partitions(out: &mut Writer, partitions: &Partitions) {
    out.structs(partitions.by_topic(), |out, (topic, indexes)| {
        out.raw(topic.as_bytes()).count(indexes.len());
        for index in indexes {
            out.i32(index.cast_signed());
        }
    });
}
