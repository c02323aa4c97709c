//! DescribeQuorum (KIP-595, KIP-836, KIP-853), for the metadata Raft group.
//!
//! Kafka's offset is the Raft log index, its leader epoch is the term, and its observers are the
//! learners. A member's directory id is the id of its data directory.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rivven_auth::DEFAULT_LISTENER;
use rivven_coordinator::metadata::BrokerRecord;
use rivven_coordinator::{CoordinatorError, QuorumMember, QuorumStatus};
use rivven_core_types::{Arrange as _, LogIndex, RpcError};

use super::{NO_BROKER, node, reply, require, signed};
use crate::broker::TopicFailure;
use crate::broker::error::BrokerError;
use crate::broker::error_mapping::{Operation, admin_failure};
use crate::broker::snapshot::BrokerInfo;
use crate::handlers::authorized::Refused;
use crate::handlers::{Context, Handled};
use crate::protocol::api::Call;
use crate::protocol::requests::TopicPartitions;
use crate::protocol::writer::Writer;

/// Kafka's name for its metadata log, which has one partition.
const METADATA_TOPIC: &str = "__cluster_metadata";
/// The name under which the address for other nodes is reported.
const LISTENER: &str = "CLUSTER";
/// How long to wait for a controller.
const TIMEOUT: Duration = Duration::from_secs(5);

pub(in crate::handlers) async fn describe(
    context: Context,
    call: Call,
    topics: TopicPartitions,
) -> Handled {
    let has_messages = call.version >= 2;
    let mut out = Writer::new(call);
    let found = match require(&context, call, rivven_auth::Operation::Describe) {
        Ok(()) => quorum(&context, &topics).await.map_err(Refused::from),
        Err(denied) => Err(denied.into()),
    };
    let (status, members) = match found {
        Ok(found) => found,
        Err(Refused { code, message }) => {
            if has_messages {
                out.error(code, &message).count(0).count(0);
            } else {
                out.i16(code).count(0);
            }
            return reply(out, true);
        }
    };
    let no_error = |out: &mut Writer| {
        out.i16(0);
        if has_messages {
            out.nullable_string(None);
        }
    };
    no_error(&mut out);
    out.count(1).string(METADATA_TOPIC).count(1).i32(0);
    no_error(&mut out);
    let leader = members.iter().find(|(m, _)| m.raft_id == status.leader);
    out.i32(leader.map_or(NO_BROKER, |(_, broker)| broker.id.get()));
    out.i32(i32::try_from(status.term.get()).unwrap_or(i32::MAX));
    out.i64(end_offset(status.committed));
    let (voters, observers): (Vec<_>, Vec<_>) = members.iter().partition(|(m, _)| m.is_voter);
    let now = SystemTime::now();
    for members in [&voters, &observers] {
        out.structs(members, |out, (member, broker)| {
            out.i32(broker.id.get());
            if call.version >= 2 {
                out.raw(broker.incarnation.as_bytes());
            }
            out.i64(end_offset(member.matched));
            if call.version >= 1 {
                let responded = last_response(member, now);
                // The leader does not record when a member that now lags was last caught up.
                let is_caught_up = member.matched >= status.committed;
                out.i64(responded);
                out.i64(if is_caught_up { responded } else { -1 });
            }
        });
    }
    out.end_struct().end_struct();
    if call.version >= 2 {
        write_nodes(&mut out, &context, voters.iter().map(|(_, broker)| broker));
    }
    reply(out, false)
}

/// Writes the voters' addresses. A client of the default listener gets the addresses for other
/// nodes, as Kafka gives those of its controller listener. Any other client learns only the
/// addresses of its own listener.
fn write_nodes<'a>(
    out: &mut Writer,
    context: &Context,
    voters: impl Iterator<Item = &'a BrokerRecord>,
) {
    let (asked, addresses) = (context.client.identity().listener(), context.addresses());
    let node = |broker: &BrokerRecord| {
        if asked == DEFAULT_LISTENER {
            let address = &broker.info.cluster_addr;
            return Some((
                broker.id,
                LISTENER,
                address.host().to_owned(),
                address.port(),
            ));
        }
        let found = addresses.at_listener(&BrokerInfo::of(broker))?;
        Some((found.id, asked, found.host, found.port))
    };
    let nodes: Vec<_> = voters.filter_map(node).collect();
    out.structs(&nodes, |out, (id, listener, host, port)| {
        out.i32(id.get()).count(1).string(listener).string(host);
        out.raw(&port.to_be_bytes()).end_struct();
    });
}

/// The leader's view, and its members by broker id. A node has no id until it has registered, and is
/// left out until then.
async fn quorum(
    context: &Context,
    topics: &TopicPartitions,
) -> Result<(QuorumStatus, Vec<(QuorumMember, BrokerRecord)>), TopicFailure> {
    let is_metadata = matches!(&topics[..], [(name, indexes)] if name.as_str() == METADATA_TOPIC && indexes[..] == [0]);
    if !is_metadata {
        let message = format!("only partition 0 of {METADATA_TOPIC} can be described");
        return Err(TopicFailure::new(BrokerError::UnknownPartition, message));
    }
    let node = node(context)?;
    let status = node.quorum_status(TIMEOUT).await.map_err(|error| {
        if let CoordinatorError::Rpc(RpcError::UnknownKind { .. }) = error {
            let message = "the controller's build cannot describe the quorum; upgrade it first";
            return TopicFailure::new(BrokerError::UnsupportedVersion, message);
        }
        admin_failure(&error, Operation::Change)
    })?;
    let state = node.cluster_state();
    let registered = |m: &QuorumMember| Some((*m, state.broker_by_raft_id(m.raft_id)?.clone()));
    let mut members: Vec<_> = status.members.iter().filter_map(registered).collect();
    members.arrange_by_key(|(_, broker)| broker.id);
    Ok((status, members))
}

/// The exclusive end of a log whose last entry is `last`, or -1 if that is unknown.
fn end_offset(last: Option<LogIndex>) -> i64 {
    last.map_or(-1, |index| signed(index.get().saturating_add(1)))
}

/// When the member last responded to the leader, in Unix milliseconds, or -1.
fn last_response(member: &QuorumMember, now: SystemTime) -> i64 {
    let at = member.silent_for.and_then(|time| now.checked_sub(time));
    let since_epoch = at.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    since_epoch.map_or(-1, |time| i64::try_from(time.as_millis()).unwrap_or(-1))
}
