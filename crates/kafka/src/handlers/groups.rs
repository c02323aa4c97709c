//! The consumer group APIs: membership in both protocols, offsets, and administration.

mod activity;
pub(super) mod classic;
pub(super) mod consumer;
pub(super) mod describe;
pub(super) mod find_coordinator;
pub(super) mod offsets;

use kafka_protocol::protocol::{Encodable, StrBytes};
use rivven_auth::Operation;
use rivven_coordinator::consumer_groups::{
    ClientInfo, Group, GroupError, GroupId, GroupsState, InstanceId, MemberId, Response,
};

use crate::access::{Denied, Resource};
use crate::handlers::{Context, Outcome, Pending, Reply};
use crate::protocol::api::Call;

/// Client ids are truncated to this many bytes.
const MAX_CLIENT_ID_BYTES: usize = 255;

/// Checks that the client may be a member of the group.
fn require_read(context: &Context, call: Call, group: &str) -> Result<(), Denied> {
    let rights = context.rights(call);
    rights.require(Operation::Read, Resource::Group(group))
}

/// Responds with a denial, without asking the coordinator.
fn refuse(call: Call, response: &impl Encodable, denied: Denied, group: &str) -> Pending {
    let outcome = Outcome::of_code(denied.code(), group, &"");
    let reply = Reply::encode(call, response, outcome);
    Box::pin(std::future::ready(reply))
}

fn group_id(text: &str) -> Result<GroupId, GroupError> {
    GroupId::new(text).map_err(|e| GroupError::InvalidGroupId(e.to_string()))
}

/// Parses a member id. A client without one sends an empty string.
fn member_id(text: &str) -> Result<Option<MemberId>, GroupError> {
    if text.is_empty() {
        return Ok(None);
    }
    let id = MemberId::new(text).map_err(|e| GroupError::InvalidRequest(e.to_string()))?;
    Ok(Some(id))
}

fn instance_id(text: Option<&StrBytes>) -> Result<Option<InstanceId>, GroupError> {
    text.map(|text| {
        InstanceId::new(text.as_str()).map_err(|e| GroupError::InvalidRequest(e.to_string()))
    })
    .transpose()
}

/// The client's id and host, for display. The host has Kafka's format, `/ip`.
pub(super) fn client(context: &Context, id: &str) -> ClientInfo {
    let mut end = id.len().min(MAX_CLIENT_ID_BYTES);
    while !id.is_char_boundary(end) {
        end -= 1;
    }
    ClientInfo {
        id: id.get(..end).unwrap_or_default().to_owned(),
        host: context
            .client
            .peer
            .map_or_else(String::new, |ip| format!("/{ip}")),
    }
}

/// Generates a unique member id: the client id for readability, followed by random digits.
fn fresh_id(client: &ClientInfo, random: [u8; 16]) -> MemberId {
    use std::fmt::Write as _;
    let mut text = String::with_capacity(client.id.len() + 33);
    text.push_str(&client.id);
    text.push('-');
    for byte in random {
        // Writing to a String cannot fail.
        write!(text, "{byte:02x}").unwrap_or_default();
    }
    // The text is never empty, and the client id is far below the length limit.
    MemberId::new(&text)
        .expect("a client id with its suffix is within the length limit of a member id")
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Extracts the result of a request whose response has no other content.
fn done(response: Response) -> Result<(), GroupError> {
    match response {
        Response::Done(outcome) => outcome,
        // Not expected: the coordinator's response always matches the kind of request.
        _ => Err(GroupError::LoadInProgress),
    }
}

/// An upper estimate of the size of a response that describes the named groups or their offsets.
fn size_of_groups<'a>(state: &GroupsState, names: impl Iterator<Item = &'a StrBytes>) -> usize {
    let groups = names.filter_map(|name| state.group(&group_id(name).ok()?));
    groups.map(Group::size_bytes).sum()
}
