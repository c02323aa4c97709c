//! Writes and reads records through the node's replication manager.

use std::sync::Arc;
use std::time::Duration;

use rivven_coordinator::replication::{
    self, OffsetRequest, Produce, ProduceOptions, ReadBudget, ReadRequest, ReplicationError,
};
use rivven_coordinator::{ClusterCoordinator, TransactionService};
use rivven_core_types::{BoxFuture, Offset, PartitionId, RecordBatch};

use super::offsets_topic::OffsetsTopic;
use super::traffic::Traffic;
use super::{CoordinatorBroker, offsets_topic, partition_error};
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
        let logs = Logs {
            coordinator: self.coordinator.clone(),
            traffic: self.traffic.clone(),
        };
        if request
            .partitions
            .iter()
            .any(|asked| offsets_topic::has(asked.partition))
        {
            let topic = Arc::clone(&self.offsets_topic);
            return Box::pin(
                async move { logs.read_beside(&topic, request, budget.as_deref()).await },
            );
        }
        Box::pin(async move { logs.read(&request, budget.as_deref()).await })
    }

    fn lends_regions(&self) -> bool {
        true
    }

    fn find_offset(
        &self,
        partition: PartitionId,
        request: OffsetRequest,
    ) -> BoxFuture<'static, Result<Option<ListedOffset>, BrokerError>> {
        if offsets_topic::has(partition) {
            return Box::pin(Arc::clone(&self.offsets_topic).find_offset(request.target));
        }
        self.look_up(partition, request)
    }
}

/// Reads the partitions that have a log.
struct Logs {
    coordinator: ClusterCoordinator,
    traffic: Option<Traffic>,
}

impl Logs {
    async fn read(
        &self,
        request: &ReadRequest,
        budget: Option<&dyn ReadBudget>,
    ) -> Vec<ReadOutcome> {
        let Some(replication) = self.coordinator.replication() else {
            return vec![Err(BrokerError::Unavailable); request.partitions.len()];
        };
        let results = replication.read_batches(request, budget).await;
        let results = results.into_iter().zip(&request.partitions);
        let results = results.map(|(result, asked)| {
            let read =
                result.map_err(|e| partition_error(&e, asked.partition, &self.coordinator))?;
            if let Some(traffic) = &self.traffic {
                traffic.fetched(asked.partition.topic, read.record_bytes());
            }
            Ok(read)
        });
        results.collect()
    }

    /// Serves a request that also names `__consumer_offsets`. A record on either side ends the wait.
    async fn read_beside(
        &self,
        topic: &Arc<OffsetsTopic>,
        request: ReadRequest,
        budget: Option<&dyn ReadBudget>,
    ) -> Vec<ReadOutcome> {
        let mut others = request.clone();
        let internal = others
            .partitions
            .extract_if(.., |asked| offsets_topic::has(asked.partition));
        let from = internal
            .map(|asked| asked.offset)
            .min()
            .unwrap_or(Offset::ZERO);
        let has_others = !others.partitions.is_empty();
        let polled = tokio::select! {
            biased;
            () = topic.wait_for(from, request.max_wait) => None,
            results = self.read(&others, budget), if has_others => Some(results),
        };
        let results = match polled {
            None if has_others => {
                // Give the other partitions half of the byte limit, so that busy logs leave room
                // for the internal topic.
                (others.max_wait, others.max_bytes) =
                    (Duration::ZERO, request.max_bytes.div_ceil(2));
                self.read(&others, budget).await
            }
            polled => polled.unwrap_or_default(),
        };
        let mut used: usize = results.iter().flatten().map(|r| r.record_bytes()).sum();
        let memory = budget.and_then(ReadBudget::reserve);
        let max_bytes = request.max_bytes.min(memory.unwrap_or(usize::MAX));
        let (mut results, mut all) = (results.into_iter(), Vec::new());
        for asked in &request.partitions {
            if !offsets_topic::has(asked.partition) {
                all.extend(results.next());
                continue;
            }
            let room = asked.max_bytes.min(max_bytes.saturating_sub(used));
            let read = topic
                .read(asked.offset, room, used == 0 && memory.is_none())
                .await;
            used += read.as_ref().map_or(0, |read| read.record_bytes());
            all.push(read);
        }
        all
    }
}
