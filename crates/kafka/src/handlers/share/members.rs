//! ShareGroupHeartbeat and ShareGroupDescribe.

use std::ops::Range;

use kafka_protocol::ResponseError as Kafka;
use rivven_auth::Operation;
use rivven_coordinator::share_groups::{
    Heartbeat, HeartbeatResponse, ShareCatalog, ShareError, ShareGroup,
};

use super::{millis, refused, service, write_error};
use crate::access::{Resource, Rights};
use crate::broker::snapshot::ClusterSnapshot;
use crate::handlers::authorized::{Refused, operations};
use crate::handlers::{Context, Handled, Outcome, Reply, groups};
use crate::protocol::api::Call;
use crate::protocol::requests::GroupIdsRequest;
use crate::protocol::requests::share::HeartbeatRequest;
use crate::protocol::writer::Writer;

/// Kafka's name of its only assignor for share groups.
const ASSIGNOR: &str = "simple";
/// The approximate size of one subscribed topic in a description.
const TOPIC_BYTES: usize = 512;

pub(in crate::handlers) async fn heartbeat(
    context: Context,
    call: Call,
    request: HeartbeatRequest,
) -> Handled {
    let result = beat(&context, call, &request).await;
    let (mut out, mut outcome) = (Writer::new(call), Outcome::Ok);
    write_error(
        out.not_throttled(),
        &mut outcome,
        &request.group,
        result.as_ref().err(),
    );
    match &result {
        Ok(beat) => out
            .string(&request.member)
            .i32(beat.epoch)
            .i32(millis(beat.interval)),
        Err(_) => out.nullable_string(None).i32(0).i32(0),
    };
    // Every response carries the assignment, so a lost response needs no special handling.
    if let Some(beat) = result.ok().filter(|beat| beat.epoch != Heartbeat::LEAVE) {
        out.i8(1).structs(beat.assignment, |out, (topic, indexes)| {
            write_indexes(out.raw(topic.as_bytes()), indexes);
        });
        out.end_struct();
    } else {
        out.i8(-1);
    }
    Ok(Reply::write(out.finish()?, outcome))
}

async fn beat(
    context: &Context,
    call: Call,
    request: &HeartbeatRequest,
) -> Result<HeartbeatResponse, Refused> {
    let rights = context.rights(call);
    rights.require(Operation::Read, Resource::Group(&request.group))?;
    let mut beat = Heartbeat::new(&request.group, &request.member, request.epoch);
    if let Some(topics) = &request.topics {
        topics
            .iter()
            .try_for_each(|name| rights.require(Operation::Describe, Resource::Topic(name)))?;
        beat = beat.subscribe(topics.iter().map(|name| name.as_str()));
    }
    let client = groups::client(context, &request.client_id);
    (beat.member.client_id, beat.member.client_host) = (client.id, client.host);
    beat.member.rack = request.rack.as_ref().map(ToString::to_string);
    Ok(service(context)?
        .coordinator()
        .await?
        .heartbeat(beat)
        .await?)
}

fn write_indexes(out: &mut Writer, indexes: Range<u32>) {
    out.count(indexes.len());
    for index in indexes {
        out.i32(index.cast_signed());
    }
}

pub(in crate::handlers) async fn describe(
    context: Context,
    call: Call,
    request: GroupIdsRequest,
) -> Handled {
    let service = service(&context).cloned();
    let state = async { service.clone()?.read().await }.await;
    let named = request
        .groups
        .iter()
        .filter_map(|id| state.as_ref().ok()?.group(id));
    let bytes = named
        .flat_map(ShareGroup::members)
        .map(|m| TOPIC_BYTES * m.topics.len())
        .sum();
    let (rights, cluster) = (context.rights(call), context.broker.cluster());
    let build = move || {
        let find = |id: &str| -> Result<_, Refused> {
            rights.require(Operation::Describe, Resource::Group(id))?;
            if id.is_empty() {
                return Err(refused(Kafka::InvalidGroupId, "the group id is empty"));
            }
            let group = state
                .clone()?
                .group(id)
                .ok_or(ShareError::GroupNotFound)?
                .clone();
            require_topics(&group, &rights)?;
            Ok((group, service.clone()?))
        };
        let (mut out, mut outcome) = (Writer::new(call), Outcome::Ok);
        out.not_throttled().structs(&request.groups, |out, id| {
            let found = find(id);
            write_error(out, &mut outcome, id, found.as_ref().err());
            out.string(id);
            match &found {
                Ok((group, service)) => write_group(out, group, service.catalog(), &cluster),
                Err(_) => _ = out.string("").i32(0).i32(0).string("").count(0),
            }
            let is_asked = request.include_operations && found.is_ok();
            out.i32(operations(is_asked, &rights, Resource::Group(id)));
        });
        Ok(Reply::write(out.finish()?, outcome))
    };
    context.respond(bytes, build).await
}

fn require_topics(group: &ShareGroup, rights: &Rights) -> Result<(), Refused> {
    let mut topics = group.members().flat_map(|member| &member.topics);
    Ok(topics.try_for_each(|name| rights.require(Operation::Describe, Resource::Topic(name)))?)
}

fn write_group(
    out: &mut Writer,
    group: &ShareGroup,
    catalog: &dyn ShareCatalog,
    cluster: &ClusterSnapshot,
) {
    out.string(group.state_name())
        .i32(group.epoch())
        .i32(group.epoch())
        .string(ASSIGNOR);
    out.structs(group.members(), |out, member| {
        out.string(&member.id)
            .nullable_string(member.rack.as_deref())
            .i32(group.epoch());
        out.string(&member.client_id)
            .string(&member.client_host)
            .count(member.topics.len());
        for topic in &member.topics {
            out.string(topic);
        }
        out.structs(
            group.assignment(member, catalog),
            |out, (topic, indexes)| {
                let name = cluster.topic_by_id(&topic).map_or("", |t| t.name.as_str());
                write_indexes(out.raw(topic.as_bytes()).string(name), indexes);
            },
        );
        out.end_struct();
    });
}
