//! WriteTxnMarkers, with which an operator aborts a transaction (KIP-664).
//!
//! Unlike Kafka, the broker never writes the marker as it is given. The coordinator aborts the whole
//! transaction and fences its producer, so no request can tear a transaction or commit one.

use rivven_auth::Operation;
use rivven_coordinator::replication::ReplicationError;
use rivven_core_types::PartitionId;
use rivven_core_types::transaction::TransactionError;
use tokio::time::Instant;

use super::{service, write_codes};
use crate::access::Resource;
use crate::broker::error::BrokerError;
use crate::broker::error_mapping::replication_error;
use crate::handlers::list_offsets::partition_id;
use crate::handlers::{Context, DEFAULT_TIMEOUT, Handled, Outcome, Reply, within};
use crate::protocol::api::Call;
use crate::protocol::requests::MarkerRequest;
use crate::protocol::writer::Writer;

pub(in crate::handlers) async fn write(
    context: Context,
    call: Call,
    markers: Vec<MarkerRequest>,
) -> Handled {
    let rights = context.rights(call);
    let allowed = match rights.has(Operation::ClusterAction, Resource::Cluster) {
        true => Ok(()),
        false => rights.require(Operation::Alter, Resource::Cluster),
    };
    let cluster = context.broker.latest_cluster();
    let deadline = Instant::now() + DEFAULT_TIMEOUT;
    let (mut out, mut outcome) = (Writer::new(call), Outcome::Ok);
    out.count(markers.len());
    for marker in &markers {
        let mut codes = Vec::new();
        for (name, indexes) in &marker.topics {
            for index in indexes {
                let code = match (allowed, partition_id(&cluster, name, *index)) {
                    (Err(denied), _) => denied.code(),
                    (_, None) => BrokerError::UnknownPartition.code(),
                    _ if marker.outcome.is_commit() => BrokerError::InvalidRequest.code(),
                    (_, Some(id)) => {
                        let resource = format!("Topic:{name}");
                        let detail = format!("{}, partition {index}", marker.producer);
                        let change = context.begin_change("abort_transaction", resource, detail);
                        let error = abort(&context, marker, id, deadline).await.err();
                        change.finish(error);
                        error.map_or(0, BrokerError::produce_code)
                    }
                };
                outcome.add(code, name, &"");
                codes.push(code);
            }
        }
        write_codes(out.i64(marker.producer.id.get()), &marker.topics, codes);
        out.end_struct();
    }
    Ok(Reply::write(out.finish()?, outcome))
}

async fn abort(
    context: &Context,
    marker: &MarkerRequest,
    partition: PartitionId,
    deadline: Instant,
) -> Result<(), BrokerError> {
    let node = context.broker.node().filter(|_| service(context).is_ok());
    let node = node.ok_or(BrokerError::UnsupportedVersion)?;
    let replication = node.replication().ok_or(BrokerError::Unavailable)?;
    let left = deadline.saturating_duration_since(Instant::now());
    if left.is_zero() {
        return Err(BrokerError::TimedOut);
    }
    let ended = replication.abort_transaction(partition, marker.producer, left);
    match within(left, ended).await.ok_or(BrokerError::TimedOut)? {
        Ok(outcome) if outcome.is_commit() => {
            Err(BrokerError::Transaction(TransactionError::InvalidState))
        }
        // Having no open transaction counts as success. That happens on a retry, and when the abort
        // for the request's previous partition has already ended it.
        Ok(_) | Err(ReplicationError::Transaction(TransactionError::InvalidState)) => Ok(()),
        Err(ReplicationError::Transaction(e)) if e.is_retriable() => Err(BrokerError::TimedOut),
        Err(error) => Err(replication_error(
            &error,
            node.cluster_state().partition(&partition),
        )),
    }
}
