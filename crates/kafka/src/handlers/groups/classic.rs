//! JoinGroup, SyncGroup, Heartbeat, LeaveGroup.

use bytes::{Buf, BufMut, Bytes};
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::{
    HeartbeatResponse, JoinGroupResponse, LeaveGroupResponse, SyncGroupResponse,
};
use kafka_protocol::protocol::StrBytes;
use rivven_coordinator::consumer_groups::{
    ClassicHeartbeat, ClientInfo, Epoch, GroupError, JoinRequest, Joined, LeaveRequest, Leaving,
    MAX_GROUP_MEMBERS, MemberId, Request, Response, SyncRequest, Synced,
};
use rivven_core_types::BoxFuture;

use super::{client, done, fresh_id, group_id, instance_id, member_id, refuse, require_read, text};
use crate::handlers::{Context, Outcome, Pending, Reply};
use crate::protocol::api::Call;
use crate::protocol::reader::MAX_STRING_BYTES;
use crate::protocol::requests::{
    HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest, SyncGroupRequest,
};

/// Maximum rebalance timeout, regardless of the member's request: one day.
const MAX_REBALANCE_TIMEOUT_MS: u32 = 86_400_000;
/// Maximum number of assignors of a member. The coordinator compares each with all others.
const MAX_PROTOCOLS: usize = 64;

fn at_most(max: usize, count: usize, what: &str) -> Result<(), GroupError> {
    if count <= max {
        return Ok(());
    }
    Err(GroupError::InvalidRequest(format!(
        "{count} {what}; at most {max} are allowed"
    )))
}

/// Sends a valid request to the coordinator, or passes on its validation error.
fn call_if_valid(
    context: &Context,
    request: Result<Request, GroupError>,
) -> Result<BoxFuture<'static, Response>, GroupError> {
    request.map(|request| context.broker.groups().call(request))
}

pub(in crate::handlers) fn join(
    context: &Context,
    call: Call,
    request: JoinGroupRequest,
) -> Pending {
    if let Err(denied) = require_read(context, call, &request.group) {
        let response = join_error(call.version, denied.code(), StrBytes::default());
        return refuse(call, &response, denied, &request.group);
    }
    let (requested_member, group) = (request.member.clone(), request.group.clone());
    let random = context.broker.groups().random_id();
    let client = client(context, &request.client_id);
    let asked = join_request(request, client, random, call.version).map(Request::Join);
    let reply = call_if_valid(context, asked);
    Box::pin(async move {
        let outcome = match reply {
            Err(error) => Err(error),
            Ok(reply) => match reply.await {
                Response::Joined(outcome) => outcome,
                _ => Err(GroupError::LoadInProgress),
            },
        };
        let ended = Outcome::of_group(outcome.as_ref().err(), &group);
        let response = join_response(call.version, requested_member, outcome);
        Reply::encode(call, &response, ended)
    })
}

fn join_request(
    request: JoinGroupRequest,
    client: ClientInfo,
    random: [u8; 16],
    version: i16,
) -> Result<JoinRequest, GroupError> {
    at_most(MAX_PROTOCOLS, request.protocols.len(), "assignors")?;
    // Limit the names' length. They appear in the responses to other members, whose older protocol
    // versions could not hold a longer name.
    for name in request
        .protocols
        .iter()
        .map(|(name, _)| name)
        .chain([&request.protocol_type])
    {
        at_most(MAX_STRING_BYTES, name.len(), "bytes in a protocol name")?;
    }
    let ms = |value: i32| u32::try_from(value).unwrap_or(0);
    let protocols = request.protocols.into_iter();
    Ok(JoinRequest {
        group: group_id(&request.group)?,
        member: member_id(&request.member)?,
        fresh_id: fresh_id(&client, random),
        instance: instance_id(request.instance.as_ref())?,
        client,
        session_timeout_ms: ms(request.session_timeout_ms),
        rebalance_timeout_ms: ms(request.rebalance_timeout_ms).min(MAX_REBALANCE_TIMEOUT_MS),
        protocol_type: request.protocol_type.to_string(),
        protocols: protocols.map(|(n, m)| (n.to_string(), m)).collect(),
        knows_member_id_required: version >= 4,
        knows_skip_assignment: version >= 9,
    })
}

fn join_response(
    version: i16,
    requested_member: StrBytes,
    outcome: Result<Joined, GroupError>,
) -> JoinGroupResponse {
    let response = JoinGroupResponse::default();
    match outcome {
        Ok(joined) => {
            let members = joined.members.into_iter().map(|(id, instance, metadata)| {
                let member = JoinGroupResponseMember::default()
                    .with_member_id(text(id.as_str()))
                    .with_metadata(metadata);
                if version >= 5 {
                    member.with_group_instance_id(instance.map(|i| text(i.as_str())))
                } else {
                    member
                }
            });
            let response = response
                .with_generation_id(joined.generation.get())
                .with_protocol_name(Some(text(&joined.protocol)))
                .with_leader(text(&joined.leader))
                .with_member_id(text(joined.member.as_str()))
                .with_members(members.collect());
            let response = if version >= 9 {
                response.with_skip_assignment(joined.skip_assignment)
            } else {
                response
            };
            if version >= 7 {
                response.with_protocol_type(Some(text(&joined.protocol_type)))
            } else {
                response
            }
        }
        Err(error) => {
            let member = match &error {
                GroupError::MemberIdRequired(id) => text(id.as_str()),
                _ => requested_member,
            };
            join_error(version, error.code(), member)
        }
    }
}

fn join_error(version: i16, code: i16, member: StrBytes) -> JoinGroupResponse {
    // Before version 7 the protocol name must not be null.
    JoinGroupResponse::default()
        .with_error_code(code)
        .with_generation_id(-1)
        .with_protocol_name((version < 7).then(StrBytes::default))
        .with_member_id(member)
}

pub(in crate::handlers) fn sync(
    context: &Context,
    call: Call,
    request: SyncGroupRequest,
) -> Pending {
    if let Err(denied) = require_read(context, call, &request.group) {
        let response = SyncGroupResponse::default().with_error_code(denied.code());
        return refuse(call, &response, denied, &request.group);
    }
    let asked = sync_request(request).map(Request::Sync);
    let (reply, rights) = (call_if_valid(context, asked), context.rights(call));
    Box::pin(async move {
        let mut outcome = match reply {
            Err(error) => Err(error),
            Ok(reply) => match reply.await {
                Response::Synced(outcome) => outcome,
                _ => Err(GroupError::LoadInProgress),
            },
        };
        // In a group with KIP-848 members the coordinator computes the assignment, which would tell
        // the member which of the topics that it named exist.
        if let Ok(synced) = &mut outcome
            && rights.are_limited()
            && synced.protocol_type == "consumer"
            && let Some(visible) = keep_topics(&synced.assignment, |name| rights.sees_topic(name))
        {
            synced.assignment = visible;
        }
        let ended = Outcome::of_group(outcome.as_ref().err(), "");
        let response = sync_response(call.version, outcome);
        Reply::encode(call, &response, ended)
    })
}

/// Returns a consumer's assignment with only the topics that `keeps` accepts, or `None` if it is
/// malformed.
fn keep_topics(assignment: &[u8], keeps: impl Fn(&str) -> bool) -> Option<Bytes> {
    let mut rest = assignment;
    let version = rest.try_get_i16().ok()?;
    let (mut count, mut topics) = (0_u32, Vec::new());
    for _ in 0..rest.try_get_u32().ok()? {
        let topic = rest;
        let length = usize::from(rest.try_get_u16().ok()?);
        let (name, mut partitions) = rest.split_at_checked(length)?;
        let indexes = usize::try_from(partitions.try_get_u32().ok()?).ok()?;
        rest = partitions.get(indexes.checked_mul(size_of::<i32>())?..)?;
        if keeps(str::from_utf8(name).ok()?) {
            count += 1;
            topics.put_slice(&topic[..topic.len() - rest.len()]);
        }
    }
    let parts = [
        &version.to_be_bytes()[..],
        &count.to_be_bytes(),
        &topics,
        rest,
    ];
    Some(parts.concat().into())
}

fn sync_request(request: SyncGroupRequest) -> Result<SyncRequest, GroupError> {
    at_most(MAX_GROUP_MEMBERS, request.assignments.len(), "assignments")?;
    let assignments = request.assignments.into_iter();
    Ok(SyncRequest {
        group: group_id(&request.group)?,
        member: member_id(&request.member)?.ok_or(GroupError::UnknownMember)?,
        instance: instance_id(request.instance.as_ref())?,
        generation: Epoch::new(request.generation),
        protocol_type: request.protocol_type.map(|t| t.to_string()),
        protocol: request.protocol.map(|t| t.to_string()),
        assignments: assignments
            // Skip an assignment whose member id is invalid, just as one for an unknown member is
            // ignored.
            .filter_map(|(id, bytes)| Some((MemberId::new(id.as_str()).ok()?, bytes)))
            .collect(),
    })
}

fn sync_response(version: i16, outcome: Result<Synced, GroupError>) -> SyncGroupResponse {
    let response = SyncGroupResponse::default();
    match outcome {
        // The Java consumer treats `COORDINATOR_LOAD_IN_PROGRESS` as unexpected here, and throws it
        // from `poll`.
        Err(GroupError::LoadInProgress) => {
            response.with_error_code(GroupError::RebalanceInProgress.code())
        }
        Err(error) => response.with_error_code(error.code()),
        Ok(synced) => {
            let response = response.with_assignment(synced.assignment);
            if version >= 5 {
                response
                    .with_protocol_type(Some(text(&synced.protocol_type)))
                    .with_protocol_name(Some(text(&synced.protocol)))
            } else {
                response
            }
        }
    }
}

pub(in crate::handlers) fn heartbeat(
    context: &Context,
    call: Call,
    request: HeartbeatRequest,
) -> Pending {
    if let Err(denied) = require_read(context, call, &request.group) {
        let response = HeartbeatResponse::default().with_error_code(denied.code());
        return refuse(call, &response, denied, &request.group);
    }
    let asked = || {
        Ok(Request::ClassicHeartbeat(ClassicHeartbeat {
            group: group_id(&request.group)?,
            member: member_id(&request.member)?.ok_or(GroupError::UnknownMember)?,
            instance: instance_id(request.instance.as_ref())?,
            generation: Epoch::new(request.generation),
        }))
    };
    let reply = call_if_valid(context, asked());
    Box::pin(async move {
        let outcome = match reply {
            Err(error) => Err(error),
            Ok(reply) => done(reply.await),
        };
        let code = outcome.as_ref().map_or_else(GroupError::code, |()| 0);
        let response = HeartbeatResponse::default().with_error_code(code);
        Reply::encode(call, &response, Outcome::of_codes([code]))
    })
}

pub(in crate::handlers) fn leave(
    context: &Context,
    call: Call,
    request: LeaveGroupRequest,
) -> Pending {
    if let Err(denied) = require_read(context, call, &request.group) {
        let response = LeaveGroupResponse::default().with_error_code(denied.code());
        return refuse(call, &response, denied, &request.group);
    }
    let asked = || {
        at_most(MAX_GROUP_MEMBERS, request.members.len(), "members")?;
        let leaving = |(member, instance): &(StrBytes, Option<StrBytes>)| {
            Ok(Leaving {
                member: member_id(member)?,
                instance: instance_id(instance.as_ref())?,
            })
        };
        let members: Result<Vec<Leaving>, GroupError> =
            request.members.iter().map(leaving).collect();
        Ok(Request::Leave(LeaveRequest {
            group: group_id(&request.group)?,
            members: members?,
        }))
    };
    let reply = call_if_valid(context, asked());
    Box::pin(async move {
        let outcome = match reply {
            Err(error) => Err(error),
            Ok(reply) => match reply.await {
                Response::Left(outcome) => outcome,
                _ => Err(GroupError::LoadInProgress),
            },
        };
        let code = |outcome: &Result<(), GroupError>| {
            outcome.as_ref().map_or_else(GroupError::code, |()| 0)
        };
        let response = LeaveGroupResponse::default();
        let response = match &outcome {
            Err(error) => response.with_error_code(error.code()),
            Ok(results) if call.version < 3 => {
                response.with_error_code(results.first().map_or(0, code))
            }
            Ok(results) => {
                let members = request.members.iter().zip(results);
                let members = members.map(|((member, instance), outcome)| {
                    MemberResponse::default()
                        .with_member_id(member.clone())
                        .with_group_instance_id(instance.clone())
                        .with_error_code(code(outcome))
                });
                response.with_members(members.collect())
            }
        };
        let ended = Outcome::of_group(outcome.as_ref().err(), "");
        Reply::encode(call, &response, ended)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_assignment_loses_only_the_topics_that_its_member_may_not_describe() {
        let assignment = |topics: &[&[u8]]| {
            let count = u32::try_from(topics.len()).unwrap().to_be_bytes();
            [b"\0\x03", &count[..], &topics.concat(), b"\0\0\0\x01u"].concat()
        };
        let own: &[u8] = b"\0\x03own\0\0\0\x01\0\0\0\x07";
        let other: &[u8] = b"\0\x05other\0\0\0\0";
        let both = assignment(&[other, own]);
        assert_eq!(keep_topics(&both, |_| true).unwrap(), both);
        let kept = keep_topics(&both, |name| name == "own");
        assert_eq!(kept.unwrap(), assignment(&[own]));
        assert_eq!(keep_topics(&both[..12], |_| true), None);
    }
}
