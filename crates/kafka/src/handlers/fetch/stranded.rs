//! Frees a consumer that stays with a broker from which its partition has moved.
//!
//! When its preferred replica (KIP-392) becomes the leader, librdkafka can go back to the former leader and believe that
//! it is at the new one. It then ignores every refusal there, but it still follows a redirect.

use kafka_protocol::ResponseError as Kafka;
use rivven_core_types::BrokerId;

use crate::broker::snapshot::PartitionInfo;
use crate::protocol::fetch_response::PartitionResponse;

/// Turns a refusal into a redirect to the leader, if the consumer's `epoch` shows that it knows the leader already.
/// `me` is this broker. One that has a replica serves such a consumer itself, once it is in sync.
pub(super) fn redirect(
    reply: &mut PartitionResponse,
    epoch: i32,
    partition: &PartitionInfo,
    me: BrokerId,
) {
    let is_refused = reply.error == Kafka::NotLeaderOrFollower.code();
    if is_refused
        && !partition.replicas.contains(&me)
        && let Some(leader) = reply.leader
        && leader.epoch.get() == epoch
    {
        *reply = PartitionResponse::failed(reply.index, 0, None);
        reply.preferred_read_replica = Some(leader.broker);
    }
}
