use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::ElectLeadersResponse;
use kafka_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use kafka_protocol::protocol::StrBytes;
use rivven_auth::Operation;
use rivven_core_types::limits::MAX_PARTITIONS_PER_REQUEST;
use rivven_core_types::{BoxFuture, PartitionId};

use super::message;
use crate::access::{Denied, Resource};
use crate::audit::Change;
use crate::broker::TopicFailure;
use crate::broker::error::BrokerError;
use crate::broker::snapshot::{ClusterSnapshot, PartitionInfo, TopicInfo};
use crate::handlers::authorized::{Refused, audited};
use crate::handlers::list_offsets::partition_id;
use crate::handlers::{Context, Handled, Outcome, Reply, all_within, bounded_timeout, within};
use crate::protocol::api::Call;
use crate::protocol::requests::{ElectLeadersRequest, TopicPartitions};

/// The election type. By requesting an unclean election, the operator accepts that committed
/// records may be lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Election {
    Preferred,
    Unclean,
}

impl Election {
    const fn of(kind: i8) -> Option<Self> {
        match kind {
            0 => Some(Self::Preferred),
            1 => Some(Self::Unclean),
            _ => None,
        }
    }

    /// Whether an ElectLeaders request that names no partitions (meaning all) holds this kind of
    /// election for `partition`.
    fn concerns(self, partition: &PartitionInfo) -> bool {
        match self {
            Self::Unclean => partition.leader.is_none(),
            Self::Preferred => {
                partition.leader.is_some()
                    && partition.leader != partition.replicas.first().copied()
            }
        }
    }
}

type Elected = Result<(), TopicFailure>;

pub(in crate::handlers) async fn start(
    context: Context,
    call: Call,
    request: ElectLeadersRequest,
) -> Handled {
    if let Err(denied) = context
        .rights(call)
        .require(Operation::Alter, Resource::Cluster)
    {
        return deny(call, denied, request.topics.unwrap_or_default());
    }
    let timeout = bounded_timeout(request.timeout_ms);
    let cluster = context.broker.cluster();
    let Some(election) = Election::of(request.election_type) else {
        return refuse(call);
    };
    let named = request.topics.is_some();
    let topics = request.topics.unwrap_or_else(|| all(&cluster, election));
    let ids: Vec<Option<PartitionId>> = topics
        .iter()
        .flat_map(|(name, indexes)| indexes.iter().map(|i| partition_id(&cluster, name, *i)))
        .collect();
    drop(cluster);
    // Reject a request that names too many partitions. A request for all partitions is capped
    // instead, and can be repeated.
    if named && ids.len() > MAX_PARTITIONS_PER_REQUEST {
        return refuse(call);
    }
    let changes = begin_changes(&context, election, &topics);
    let results = elect(&context, election, &ids, timeout).await;
    let results = changes.into_iter().zip(results);
    let results = results.map(|(change, result)| Ok(audited(Some(change), result)?));
    let response = response(topics, results);
    let results = response
        .replica_election_results
        .iter()
        .flat_map(|t| &t.partition_result);
    let outcome = Outcome::of_codes(results.map(|result| result.error_code));
    Reply::encode(call, &response, outcome)
}

fn begin_changes(context: &Context, election: Election, topics: &TopicPartitions) -> Vec<Change> {
    let mut changes = Vec::new();
    for (name, indexes) in topics {
        let name = name.as_str();
        for index in indexes {
            let resource = format_args!("Topic:{name}");
            let detail = format_args!("{election:?} election for partition {index}");
            changes.push(context.begin_change("elect_leader", resource, detail));
        }
    }
    changes
}

fn response(
    topics: TopicPartitions,
    mut results: impl Iterator<Item = Result<(), Refused>>,
) -> ElectLeadersResponse {
    let replies = topics.into_iter().map(|(name, partitions)| {
        let elected = partitions.iter().zip(&mut results).map(|(index, result)| {
            let refused = result.err();
            PartitionResult::default()
                .with_partition_id(*index)
                .with_error_code(refused.as_ref().map_or(0, |refused| refused.code))
                .with_error_message(refused.and_then(message))
        });
        let reply = ReplicaElectionResult::default().with_topic(name.into());
        reply.with_partition_result(elected.collect())
    });
    ElectLeadersResponse::default().with_replica_election_results(replies.collect())
}

fn deny(call: Call, denied: Denied, topics: TopicPartitions) -> Handled {
    let mut response = response(topics, std::iter::repeat(Err(denied.into())));
    if call.version >= 1 {
        response.error_code = denied.code();
    }
    Reply::encode(call, &response, Outcome::Error)
}

/// The response for an unknown election type or too many partitions. Version 0 has no top-level
/// error code.
fn refuse(call: Call) -> Handled {
    let mut response = ElectLeadersResponse::default();
    if call.version >= 1 {
        response.error_code = ResponseError::InvalidRequest.code();
    }
    Reply::encode(call, &response, Outcome::Error)
}

/// Runs the elections, and returns the results in request order.
async fn elect(
    context: &Context,
    election: Election,
    ids: &[Option<PartitionId>],
    timeout: Duration,
) -> Vec<Elected> {
    let failure = |error, message: &str| TopicFailure {
        error,
        message: message.to_owned(),
    };
    let unknown = failure(BrokerError::UnknownPartition, "there is no such partition");
    let late = TopicFailure::timed_out();
    let known: Vec<PartitionId> = ids.iter().copied().flatten().collect();
    let elected = match election {
        Election::Preferred if known.is_empty() => Vec::new(),
        Election::Preferred => {
            let elected = context.broker.elect_preferred(known, timeout);
            within(timeout, elected).await.unwrap_or_default()
        }
        Election::Unclean => {
            let one = |id: &PartitionId| context.broker.elect_unclean(*id, timeout);
            let elections: Vec<BoxFuture<'static, Elected>> = known.iter().map(one).collect();
            all_within(timeout, elections, Err(late.clone())).await
        }
    };
    let mut elected = elected.into_iter();
    ids.iter()
        .map(|id| match id {
            Some(_) => elected.next().unwrap_or_else(|| Err(late.clone())),
            None => Err(unknown.clone()),
        })
        .collect()
}

/// The partitions to elect leaders for when the request names none (meaning all), up to
/// `MAX_PARTITIONS_PER_REQUEST`.
fn all(cluster: &ClusterSnapshot, election: Election) -> Vec<(StrBytes, Vec<i32>)> {
    let mut left = MAX_PARTITIONS_PER_REQUEST;
    let of_topic = |topic: &Arc<TopicInfo>| {
        let partitions = (0i32..).zip(&topic.partitions);
        let meant = partitions.filter(|(_, partition)| election.concerns(partition));
        let indexes: Vec<i32> = meant.map(|(index, _)| index).take(left).collect();
        left -= indexes.len();
        (StrBytes::from_string(topic.name.to_string()), indexes)
    };
    let all = cluster.topics().map(of_topic);
    all.filter(|(_, indexes)| !indexes.is_empty()).collect()
}
