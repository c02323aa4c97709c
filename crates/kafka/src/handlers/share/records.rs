//! ShareFetch and ShareAcknowledge.
//!
//! Acknowledgements apply when their request arrives. A fetch goes on while they are being stored, so
//! that one write can cover both.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::ResponseError as Kafka;
use rivven_auth::{Operation, QuotaKey};
use rivven_coordinator::ShareService;
use rivven_coordinator::share_groups::{
    Demand, LogRead, LogReader, ShareError, ShareFetch, ShareSession,
};
use rivven_core_types::{BoxFuture, PartitionId};

use super::response::Response;
use super::{acknowledgements, refused, service};
use crate::access::{Resource, Rights};
use crate::broker::error::BrokerError;
use crate::broker::snapshot::ClusterSnapshot;
use crate::handlers::authorized::Refused;
use crate::handlers::fetch::reading;
use crate::handlers::{Context, Pending, Service, bounded_timeout, throttle};
use crate::protocol::api::{ApiKey, Call};
use crate::protocol::requests::share::{NamedPartition, RecordsRequest};
use crate::resources::share_sessions::{CLOSE, OPEN};

type Stored = BoxFuture<'static, Result<(), ShareError>>;

/// A request that its session has taken in.
struct Begun {
    session: Arc<ShareSession>,
    /// The partitions to fetch from.
    partitions: Vec<NamedPartition>,
    acknowledged: Vec<(NamedPartition, Stored)>,
}

pub(in crate::handlers) fn start(
    context: &Context,
    call: Call,
    request: RecordsRequest,
) -> Pending {
    let mut response = Response::default();
    let begun = begin(context, call, &request, &mut response);
    let context = context.clone();
    Box::pin(async move {
        match begun {
            Ok(begun) => finish(&context, call, &request, begun, &mut response).await,
            Err(error) => {
                // Delay this error for the fetch's maximum wait, because clients repeat the request
                // at once.
                if error.code == Kafka::ShareSessionLimitReached.code() {
                    let never = std::future::pending::<()>();
                    let _elapsed = tokio::time::timeout(max_wait(&context, &request), never).await;
                }
                response.error = Some(error);
            }
        }
        response.write(&context, call, &request.group)
    })
}

fn max_wait(context: &Context, request: &RecordsRequest) -> Duration {
    bounded_timeout(request.max_wait_ms).min(context.config.max_fetch_wait)
}

fn validate(request: &RecordsRequest, is_fetch: bool) -> Result<(), Refused> {
    let limits = [
        request.max_wait_ms,
        request.min_bytes,
        request.max_bytes,
        request.max_records,
    ];
    let acknowledges = request
        .partitions
        .iter()
        .any(|(_, batches)| !batches.is_empty());
    let (error, rule) = if request.group.is_empty() || request.member.is_empty() {
        (
            Kafka::InvalidRequest,
            "the group id and the member id must be set",
        )
    } else if request.epoch == OPEN && !is_fetch {
        (
            Kafka::InvalidShareSessionEpoch,
            "only a fetch can open a session",
        )
    } else if request.epoch == OPEN && acknowledges {
        (
            Kafka::InvalidRequest,
            "the first fetch of a session cannot acknowledge",
        )
    } else if request.renews && limits != [0; 4] {
        (
            Kafka::InvalidRequest,
            "a fetch that renews locks cannot ask for records",
        )
    } else {
        return Ok(());
    };
    Err(refused(error, rule))
}

/// Finds a partition that the client may read.
fn resolve(
    cluster: &ClusterSnapshot,
    rights: &Rights,
    (topic, index): NamedPartition,
) -> Result<PartitionId, Refused> {
    let info = cluster
        .topic_by_id(&topic)
        .ok_or_else(|| refused(Kafka::UnknownTopicId, "unknown topic id"))?;
    rights.require(Operation::Read, Resource::Topic(info.name.as_str()))?;
    let index = u32::try_from(index)
        .ok()
        .filter(|index| (*index as usize) < info.partitions.len());
    Ok(PartitionId::new(
        topic,
        index.ok_or(ShareError::UnknownPartition)?,
    ))
}

const fn named(partition: PartitionId) -> NamedPartition {
    (partition.topic, partition.index.get().cast_signed())
}

fn begin(
    context: &Context,
    call: Call,
    request: &RecordsRequest,
    response: &mut Response,
) -> Result<Begun, Refused> {
    let (rights, is_fetch) = (context.rights(call), call.api == ApiKey::ShareFetch);
    rights.require(Operation::Read, Resource::Group(&request.group))?;
    validate(request, is_fetch)?;
    let (service, cluster) = (service(context)?, context.broker.cluster());
    let added = request.partitions.iter().filter(|_| is_fetch);
    let added: Vec<_> = added.map(|(named, _)| *named).collect();
    let advanced = context.client.share_sessions.advance(
        (request.group.to_string(), request.member.to_string()),
        request.epoch,
        (&added, &request.forgotten),
        || service.session(&request.group),
    );
    let (session, partitions) = advanced.map_err(|error| refused(error, &error.to_string()))?;
    response.lock_duration = service.catalog().settings(&request.group).lock_duration;
    let mut acknowledged: Vec<(_, Stored)> = Vec::new();
    for (named, batches) in &request.partitions {
        let result = response.partition(*named);
        if batches.is_empty() {
            continue;
        }
        let applied = resolve(&cluster, &rights, *named).and_then(|partition| {
            Ok(session.acknowledge(
                partition,
                &acknowledgements::ranges(batches, request.renews)?,
            ))
        });
        match applied {
            Ok(stored) => acknowledged.push((*named, Box::pin(stored))),
            Err(error) => result.acknowledge_error = Some(error),
        }
    }
    if request.epoch == CLOSE {
        session.close();
    }
    Ok(Begun {
        session,
        partitions,
        acknowledged,
    })
}

async fn finish(
    context: &Context,
    call: Call,
    request: &RecordsRequest,
    begun: Begun,
    response: &mut Response,
) {
    let fetch = plan(context, call, request, &begun.partitions, response);
    let reader = Reader(context);
    let mut acquisition = match fetch {
        Some(fetch) => Some(begun.session.acquire(fetch, &reader).await),
        None => None,
    };
    let sizes: Vec<_> = acquisition.iter().flat_map(|a| a.sizes()).collect();
    let bytes = sizes.iter().map(|(_, bytes)| bytes).sum();
    let _memory = context.client.responses.charge(bytes);
    // The rights and the quota may have changed during a long poll. The next fetch gets the error.
    let (cluster, rights) = (context.broker.cluster(), context.rights(call));
    let mut is_served = rights.allows(Operation::Read, Resource::Group(&request.group))
        && sizes
            .iter()
            .all(|(p, _)| resolve(&cluster, &rights, named(*p)).is_ok());
    let quota = throttle::find(context, QuotaKey::ConsumerByteRate, &request.client_id);
    if let Some(quota) = quota.filter(|_| is_served && bytes > 0) {
        let verdict = throttle::fetched(context, &quota, bytes);
        (is_served, response.throttle_time_ms) = (verdict.is_served, verdict.throttle_time_ms);
    }
    acquisition = acquisition.filter(|_| is_served);
    for (named, stored) in begun.acknowledged {
        if let Err(error) = stored.await {
            acquisition = acquisition.filter(|_| error != ShareError::Unavailable);
            response.partition(named).acknowledge_error = Some(error.into());
        }
    }
    // Deliver the records last, so that a client that gives up before this point has not used up a
    // delivery.
    if let Some(acquisition) = acquisition {
        let fetched = acquisition.deliver().await;
        if fetched.obstacle.is_none()
            && !fetched.deliveries.is_empty()
            && context.client.takes_sample()
        {
            context.served(Service::Other, &request.group);
        }
        response.obstacle = fetched.obstacle;
        for (partition, error) in fetched.errors {
            response.partition(named(partition)).fetch_error = Some(error.into());
        }
        for delivery in fetched.deliveries {
            let result = response.partition(named(delivery.partition));
            result.delivery = Some(delivery);
        }
    }
    if response.obstacle.is_some() {
        let led = begun
            .partitions
            .iter()
            .filter_map(|p| Some(PartitionId::new(p.0, u32::try_from(p.1).ok()?)));
        context.redirect_if_isolated(led);
    }
}

/// What to fetch, if anything. An invalid partition gets its error without a wait.
fn plan(
    context: &Context,
    call: Call,
    request: &RecordsRequest,
    partitions: &[NamedPartition],
    response: &mut Response,
) -> Option<ShareFetch> {
    let records = u32::try_from(request.max_records)
        .ok()
        .filter(|n| *n > 0 && !partitions.is_empty())?;
    let demand = if request.is_strict {
        Demand::at_most(records)
    } else {
        Demand::whole_batches(records)
    };
    let mut fetch = ShareFetch::new(Vec::new(), demand, max_wait(context, request));
    let share = context
        .admission
        .fetch_share(context.config.max_fetch_bytes);
    fetch.max_bytes = usize::try_from(request.max_bytes).unwrap_or(0).min(share);
    if let Some(quota) = throttle::find(context, QuotaKey::ConsumerByteRate, &request.client_id) {
        let verdict = throttle::may_fetch(context, &quota);
        response.throttle_time_ms = verdict.throttle_time_ms;
        verdict.is_served.then_some(())?;
        fetch.max_bytes = fetch.max_bytes.min(throttle::max_fetch_bytes(&quota));
    }
    let (cluster, rights) = (context.broker.cluster(), context.rights(call));
    for named in partitions {
        match resolve(&cluster, &rights, *named) {
            Ok(partition) => fetch.partitions.push(partition),
            Err(error) => {
                response.partition(*named).fetch_error = Some(error);
                fetch.max_wait = Duration::ZERO;
            }
        }
    }
    Some(fetch)
}

/// Reads within the memory budget, as Fetch does.
struct Reader<'a>(&'a Context);

impl LogReader for Reader<'_> {
    fn read(&self, read: LogRead) -> BoxFuture<'_, Vec<Result<Bytes, ShareError>>> {
        let cluster = self.0.broker.cluster();
        let limits = read
            .partitions
            .iter()
            .map(|(p, ..)| cluster.topic_options(&p.topic).max_message_bytes);
        let max_batch_bytes = limits.max().unwrap_or(0) as usize;
        let refusal = |error: BrokerError| match error {
            BrokerError::OffsetOutOfRange => ShareError::OffsetOutOfRange,
            _ if error.fetch_code(true) == ShareError::Storage.code() => ShareError::Storage,
            _ => ShareError::NotLeader,
        };
        Box::pin(async move {
            let results =
                reading::read(self.0, ShareService::read_request(&read), max_batch_bytes).await;
            results
                .into_iter()
                .map(|r| r.map(ShareService::deliverable).map_err(refusal))
                .collect()
        })
    }
}
