//! Serves the requests of in-process clients, both this node's own and those of its peers.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use rivven_consumer_groups::MemberRequest;
use rivven_core_types::transaction::{
    IsolationLevel, Protocol, TransactionError, TransactionalId, without_markers_and_aborted,
};
use rivven_core_types::{
    Compression, NodeName, PartitionId, RecordBatch, Reply, RpcError, RpcKind, RpcRequest,
};
use rivven_isr::{
    Acks, FetchPartition, OffsetRequest, OffsetTarget, Produce, ProduceOptions, ReadRequest,
    ReplicationError,
};

use super::group::GROUP;
use super::members::MEMBERS;
use super::messages::{FETCH, OFFSETS, PRODUCE, TRANSACTIONAL_PRODUCE};
use super::messages::{
    FetchFrom, FetchReply, FetchRequest, FetchedSlice, MAX_FETCH_PARTITIONS, OffsetsReply,
    PartitionOffsets, ProduceReply, Refusal, decode_isolation,
};
use super::slots::Slots;
use super::{Client, batch_rules, members};
use crate::node::ClusterCoordinator;
use crate::peers::malformed;

/// Maximum time that a leader waits for acknowledgements or new records before it responds to a
/// client.
pub(super) const MAX_WAIT: Duration = Duration::from_secs(10);
/// Maximum record bytes in one fetch response, and for one partition in it. The first batch is
/// returned even if it is larger.
const MAX_FETCH_BYTES: usize = 4 << 20;
const MAX_PARTITION_FETCH_BYTES: u32 = 1 << 20;
/// Maximum record bytes in one message to a peer. A larger batch is fetched in pieces of this size.
const PIECE_BYTES: usize = 12 << 20;
/// A larger batch is compressed on another thread.
const MAX_INLINE_COMPRESSED_BYTES: usize = 8 << 10;

const NOT_REGISTERED: &str = "the broker is not registered yet";
const ISOLATED: &str = "the leader has lost the controller and its followers";

/// Limits how many client requests from each peer may be pending on this node.
///
/// The transport stops reading a connection at 256 requests in flight. Replica fetches share the
/// bulk connection with client produces and fetches, and a produce cannot complete without replica
/// fetches. Clients must therefore never use up that connection's limit.
#[derive(Default)]
pub(super) struct Admission {
    produces: Slots<96>,
    long_polls: Slots<64>,
    /// Group requests share the connection for metadata calls (`Lane::Rpc`) with forwarded Raft
    /// proposals.
    group_requests: Slots<128>,
}

/// Appends a batch to a partition that this node leads, and waits until the ISR has it.
pub(super) async fn produce(
    node: &ClusterCoordinator,
    partition: PartitionId,
    batch: RecordBatch,
    transaction: Option<&TransactionalId>,
    timeout: Duration,
) -> ProduceReply {
    let batch = stored_form(node, partition, batch, transaction.is_some()).await?;
    if node.is_isolated_leader(partition) {
        return Err(Refusal::retry(ISOLATED));
    }
    let replication = node.replication();
    let replication = replication.ok_or_else(|| Refusal::retry(NOT_REGISTERED))?;
    // No backpressure check is needed: a client has one batch in flight per partition and waits for
    // its acknowledgement. That is stricter than `ReplicationManager::backpressure`, which paces
    // callers that pipeline.
    let mut options = ProduceOptions::default();
    options.transaction = transaction.map(|id| (id, Protocol::V2));
    let produce = Produce {
        partition,
        batch,
        acks: Acks::All,
        timeout: timeout.min(MAX_WAIT),
    };
    tokio::select! {
        biased;
        written = replication.produce_with(produce, options) => match written {
            Err(ReplicationError::InvalidProducerEpoch { .. }) if transaction.is_some() => {
                Err(Refusal::Transaction(TransactionError::Fenced))
            }
            written => Ok(written?.0.base_offset),
        },
        () = node.wait_until_isolated_leader(partition) => Err(Refusal::retry(ISOLATED)),
    }
}

/// Validates a batch and applies its topic's configs, as the Kafka port does. In-process clients send
/// only uncompressed, idempotent batches.
async fn stored_form(
    node: &ClusterCoordinator,
    partition: PartitionId,
    batch: RecordBatch,
    is_transactional: bool,
) -> Result<RecordBatch, Refusal> {
    const TRANSACTIONAL: u16 = 0x10;
    let header = batch.header();
    if header.attributes != TRANSACTIONAL * u16::from(is_transactional) {
        return Err(Refusal::invalid(format_args!(
            "batch attributes {:#06x} are not supported",
            header.attributes
        )));
    }
    if header.producer_id < 0 || header.producer_epoch < 0 || header.base_sequence < 0 {
        return Err(Refusal::invalid(
            "the batch lacks a producer id, epoch or sequence",
        ));
    }
    let options = node.cluster_state().topic_options(&partition.topic);
    let is_slow = batch_rules::stored_codec(header, &options) != Compression::None
        && header.total_bytes > MAX_INLINE_COMPRESSED_BYTES;
    let now = node.ports().clock.wall();
    let apply = move || batch_rules::apply(&batch, batch.payload(), &options, now);
    let stored = if is_slow {
        let task = node.ports().data.spawn_blocking(apply);
        task.await.map_err(Refusal::retry)?
    } else {
        apply()
    };
    stored.map_err(Refusal::invalid)
}

/// Reads committed records, and waits up to `max_wait` if there are none. Returns one result for
/// each partition, in the order of the request.
pub(super) async fn fetch(
    client: &Client,
    partitions: &[FetchFrom],
    max_wait: Duration,
) -> Vec<Result<(FetchedSlice, Bytes), Refusal>> {
    fetch_within(client, partitions, MAX_PARTITION_FETCH_BYTES, max_wait).await
}

/// Like [`fetch`], with a lower limit on the bytes of each partition.
pub(super) async fn fetch_within(
    client: &Client,
    partitions: &[FetchFrom],
    max_bytes: u32,
    max_wait: Duration,
) -> Vec<Result<(FetchedSlice, Bytes), Refusal>> {
    let (node, isolation) = (&client.node, client.isolation);
    let Some(replication) = node.replication() else {
        return vec![Err(Refusal::retry(NOT_REGISTERED)); partitions.len()];
    };
    let wanted = partitions.iter().map(|from| FetchPartition {
        partition: from.partition,
        offset: from.offset,
        current_leader_epoch: Some(from.leader_epoch),
        max_bytes: max_bytes.clamp(1, MAX_PARTITION_FETCH_BYTES) as usize,
    });
    let request = ReadRequest::new(wanted.collect(), MAX_FETCH_BYTES)
        .with_wait(usize::from(!max_wait.is_zero()), max_wait.min(MAX_WAIT))
        .with_isolation(isolation);
    let fetched = replication.read_batches(&request, None).await;
    let results = fetched.into_iter().zip(partitions).map(|(read, from)| {
        let fetched = read?;
        // A leader that is partitioned from the cluster would report "no new records" while its
        // successor accepts writes.
        if fetched.bytes.is_empty() && node.is_isolated_leader(from.partition) {
            return Err(Refusal::retry(ISOLATED));
        }
        let bytes = without_markers_and_aborted(fetched.bytes, &fetched.aborted_transactions);
        let slice = FetchedSlice {
            log_start: fetched.log_start,
            high_watermark: match isolation {
                IsolationLevel::ReadUncommitted => fetched.high_watermark,
                _ => fetched.last_stable_offset,
            },
            length: u32::try_from(bytes.len()).map_err(Refusal::invalid)?,
        };
        Ok((slice, bytes))
    });
    results.collect()
}

/// Looks up the readable range of partitions that this node leads, and a timestamp in them.
pub(super) async fn offsets(
    client: &Client,
    partitions: &[FetchFrom],
    timestamp: Option<i64>,
) -> OffsetsReply {
    let look_up = |from: FetchFrom| {
        let confirmed = client.node.confirm_leader(from.partition);
        async move {
            confirmed.await?;
            offsets_of(client, from, timestamp).await
        }
    };
    join_all(partitions.iter().copied().map(look_up)).await
}

async fn offsets_of(
    client: &Client,
    from: FetchFrom,
    timestamp: Option<i64>,
) -> Result<PartitionOffsets, Refusal> {
    let replication = client.node.replication();
    let replication = replication.ok_or_else(|| Refusal::retry(NOT_REGISTERED))?;
    let find = |target| {
        let request = OffsetRequest::new(target).with_leader_epoch(Some(from.leader_epoch));
        replication.find_offset(from.partition, request.with_isolation(client.isolation))
    };
    let at_timestamp = match timestamp {
        Some(timestamp) => find(OffsetTarget::Timestamp(timestamp)).await?,
        None => None,
    };
    let start = find(OffsetTarget::Earliest).await?;
    let range = start.zip(find(OffsetTarget::Latest).await?);
    let (start, end) = range.ok_or_else(|| Refusal::retry("the log has no offsets yet"))?;
    Ok(PartitionOffsets {
        log_start: start.offset,
        end: end.offset,
        at_timestamp: at_timestamp.map(|found| found.offset),
    })
}

/// Handles `CLIENT_PRODUCE` and `CLIENT_TRANSACTIONAL_PRODUCE`.
pub(crate) fn handle_produce(
    node: ClusterCoordinator,
    peer: &NodeName,
    request: &RpcRequest,
) -> Result<Reply, RpcError> {
    let (asked, id, mut body) = if request.kind == RpcKind::CLIENT_TRANSACTIONAL_PRODUCE {
        let ((asked, id), body) = TRANSACTIONAL_PRODUCE.read(request)?;
        (asked, Some(id), body)
    } else {
        let (asked, body) = PRODUCE.read(request)?;
        (asked, None, body)
    };
    let batch = RecordBatch::split_within(&mut body, usize::MAX).map_err(malformed)?;
    if !body.is_empty() {
        return Err(malformed("the body must hold exactly one record batch"));
    }
    let slots = node.client_state().admission.produces.of(peer);
    let busy = |_| RpcError::Refused("too many produce requests are in flight".to_owned());
    let slot = slots.try_acquire_owned().map_err(busy)?;
    Ok(PRODUCE.reply_later(async move {
        let _slot = slot;
        let timeout = Duration::from_millis(asked.timeout_ms.into());
        Ok(produce(&node, asked.partition, batch, id.as_ref(), timeout).await)
    }))
}

/// Handles `CLIENT_FETCH`. If the peer already has its maximum number of long polls pending here,
/// this responds without waiting.
pub(crate) fn handle_fetch(
    node: ClusterCoordinator,
    peer: &NodeName,
    request: &RpcRequest,
) -> Result<Reply, RpcError> {
    let (asked, isolation) = FETCH.read(request)?;
    if let FetchRequest::Records { partitions, .. } | FetchRequest::Offsets { partitions, .. } =
        &asked
        && !(1..=MAX_FETCH_PARTITIONS).contains(&partitions.len())
    {
        return Err(malformed(format!(
            "a fetch names {} partitions; 1 to {MAX_FETCH_PARTITIONS} are allowed",
            partitions.len()
        )));
    }
    let client = node.client().with_isolation(decode_isolation(&isolation)?);
    let slots = node.client_state().admission.long_polls.of(peer);
    let slot = slots.try_acquire_owned().ok();
    Ok(Reply::Later(Box::pin(async move {
        let wait = |ms: u32| match slot {
            Some(_) => Duration::from_millis(ms.into()).min(MAX_WAIT),
            None => Duration::ZERO,
        };
        let mut skipped = 0;
        let results = match asked {
            FetchRequest::Records {
                partitions,
                max_wait_ms,
            } => fetch(&client, &partitions, wait(max_wait_ms)).await,
            FetchRequest::Piece { from, position } => {
                skipped = position as usize;
                fetch(&client, &[from], Duration::ZERO).await
            }
            FetchRequest::Slice { from, max_bytes } => {
                fetch_within(&client, &[from], max_bytes, Duration::ZERO).await
            }
            FetchRequest::Offsets {
                partitions,
                timestamp,
            } => return OFFSETS.response(&offsets(&client, &partitions, timestamp).await),
            FetchRequest::AwaitReplicas {
                topic,
                index,
                max_wait_ms,
            } => {
                let opened = node.replicas().wait_until_opened(topic, index);
                let late = |_| RpcError::Refused("the replicas are not open yet".to_owned());
                let opened = tokio::time::timeout(wait(max_wait_ms), opened);
                opened.await.map_err(late)?;
                Vec::new()
            }
        };
        drop(slot);
        // Only the first batch may exceed the limits of a fetch, so at most one partition is cut.
        let records = results.iter().flatten().map(|(_, bytes)| {
            let rest = bytes.get(skipped..).unwrap_or_default();
            rest.get(..PIECE_BYTES).unwrap_or(rest)
        });
        let body = records.collect::<Vec<&[u8]>>().concat().into();
        let reply: FetchReply = results.into_iter().map(|r| Ok(r?.0)).collect();
        FETCH.response(&(reply, body))
    })))
}

/// Handles `CLIENT_GROUP`.
pub(crate) fn handle_group(
    node: ClusterCoordinator,
    peer: &NodeName,
    request: &RpcRequest,
) -> Result<Reply, RpcError> {
    let slots = node.client_state().admission.group_requests.of(peer);
    let busy = |_| RpcError::Refused("too many group requests are in flight".to_owned());
    let slot = slots.try_acquire_owned().map_err(busy)?;
    if !request.meta.is_empty() {
        let group = MEMBERS.read(request)?;
        return Ok(MEMBERS.reply_later(async move {
            let _slot = slot;
            members::applied(node, group).await
        }));
    }
    let asked = MemberRequest::decode(&GROUP.read(request)?).map_err(malformed)?;
    Ok(GROUP.reply_later(async move {
        let _slot = slot;
        Ok(node.groups().serve(asked).await)
    }))
}
