//! Writes and reads records through the node's replication manager.

use std::sync::Arc;
use std::time::Duration;

use rivven_coordinator::TransactionService;
use rivven_coordinator::replication::{
    self, OffsetRequest, Produce, ProduceOptions, ReadBudget, ReadRequest, ReplicationError,
};
use rivven_core_types::{BoxFuture, PartitionId, RecordBatch};

use super::{CoordinatorBroker, partition_error};
use crate::broker::error::BrokerError;
use crate::broker::reader::{ListedOffset, PartitionReader, ReadOutcome};
use crate::broker::transactions::{TransactionBroker, TransactionalWrite};
use crate::broker::{Acks, Produced};

impl CoordinatorBroker {
    pub(super) fn append(
        &self,
        partition: PartitionId,
        batch: RecordBatch,
        (acks, timeout): (Acks, Duration),
        options: ProduceOptions<'_>,
    ) -> BoxFuture<'static, Result<Produced, BrokerError>> {
        if self.coordinator.is_isolated_leader(partition) {
            return Box::pin(async { Err(BrokerError::NotLeader { leader: None }) });
        }
        let manager = match self.replication() {
            Ok(manager) => manager,
            Err(error) => return Box::pin(async move { Err(error) }),
        };
        let acks = match acks {
            Acks::None => replication::Acks::None,
            Acks::Leader => replication::Acks::Leader,
            Acks::All => replication::Acks::All,
        };
        let (bytes, records) = (batch.bytes().len(), batch.record_count());
        let traffic = self.traffic.clone();
        let produce = Produce {
            partition,
            batch,
            acks,
            timeout,
        };
        let may_resume = options.may_resume;
        // The manager queues the write before its future is polled, as `Broker` requires.
        let written = manager.produce_with(produce, options);
        let coordinator = self.coordinator.clone();
        Box::pin(async move {
            let written = tokio::select! {
                biased;
                written = written => written,
                () = coordinator.wait_until_isolated_leader(partition) => {
                    return Err(BrokerError::NotLeader { leader: None });
                }
            };
            let (produced, log_append_time) = written.map_err(|error| match error {
                ReplicationError::OutOfOrderSequence { expected: 0, .. } if !may_resume => {
                    BrokerError::UnknownProducerId
                }
                error => partition_error(&error, partition, &coordinator),
            })?;
            if let Some(traffic) = traffic {
                traffic.produced(partition.topic, bytes, records);
            }
            Ok(Produced {
                base_offset: produced.base_offset,
                log_append_time,
                log_start: produced.log_start,
            })
        })
    }
}

impl TransactionBroker for CoordinatorBroker {
    fn service(&self) -> TransactionService {
        self.coordinator.transactions()
    }

    fn produce_transactional(
        &self,
        write: TransactionalWrite<'_>,
    ) -> BoxFuture<'static, Result<Produced, BrokerError>> {
        let mut options = ProduceOptions::default();
        options.may_resume = write.may_resume;
        options.transaction = Some((write.id, write.protocol));
        let wait = (Acks::All, write.timeout);
        self.append(write.partition, write.batch, wait, options)
    }
}

impl PartitionReader for CoordinatorBroker {
    fn read_batches(
        &self,
        request: ReadRequest,
        budget: Option<Arc<dyn ReadBudget>>,
    ) -> BoxFuture<'static, Vec<ReadOutcome>> {
        let replication = match self.replication() {
            Ok(replication) => replication,
            Err(error) => {
                return Box::pin(async move { vec![Err(error); request.partitions.len()] });
            }
        };
        let coordinator = self.coordinator.clone();
        let traffic = self.traffic.clone();
        Box::pin(async move {
            let results = replication.read_batches(&request, budget.as_deref()).await;
            let results = results.into_iter().zip(&request.partitions);
            let results = results.map(|(result, asked)| {
                let read =
                    result.map_err(|e| partition_error(&e, asked.partition, &coordinator))?;
                if let Some(traffic) = &traffic {
                    traffic.fetched(asked.partition.topic, read.record_bytes());
                }
                Ok(read)
            });
            results.collect()
        })
    }

    fn lends_regions(&self) -> bool {
        true
    }

    fn find_offset(
        &self,
        partition: PartitionId,
        request: OffsetRequest,
    ) -> BoxFuture<'static, Result<Option<ListedOffset>, BrokerError>> {
        self.look_up(partition, request)
    }
}
