//! The node's logs. A restore appends to them as a mirror does.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rivven_core_types::transaction::Producer;
use rivven_core_types::{BrokerId, LeaderEpoch, Offset, PartitionId, RecordBatch};
use rivven_isr::{ExportRequest, Exported, ReplicationError, ReplicationManager};
use rivven_tiered_log::service::ports::{Call, LocalLog, Logs};

use super::call;
use crate::ClusterCoordinator;
use crate::broker::remote_tier::Attachment;
use crate::bucket::shared::{DEADLINE, failed};
use crate::sync::lock;

/// An append may have to wait until a silent follower has left the ISR.
const APPEND_DEADLINE: Duration = Duration::from_secs(30);

pub(super) struct NodeLogs<'a> {
    node: &'a ClusterCoordinator,
    logs: &'a ReplicationManager,
    attachment: &'a Attachment,
}

impl<'a> NodeLogs<'a> {
    pub(super) fn of(node: &'a ClusterCoordinator) -> Option<Self> {
        Some(Self {
            node,
            logs: node.replicas().manager()?,
            attachment: &node.replicas().attachment,
        })
    }
}

impl Logs for NodeLogs<'_> {
    fn node_id(&self) -> BrokerId {
        self.logs.node_id()
    }

    fn free_bytes(&self) -> Option<u64> {
        let reserve = self.logs.config().disk_reserve_bytes;
        Some(self.logs.disk_room()?.free.saturating_sub(reserve))
    }

    fn takes_records(&self) -> bool {
        self.logs.takes_records()
    }

    fn local(&self, id: PartitionId) -> Option<LocalLog> {
        let status = self.logs.status(id)?;
        let mut log = LocalLog::default();
        log.leader_epoch = status.leader_epoch;
        log.offsets = status.log_start..status.log_end;
        log.high_watermark = status.high_watermark;
        log.is_isolated = self.node.is_isolated_leader(id);
        log.bytes = status.size_bytes;
        Some(log)
    }

    fn last_stable_offset(&self, id: PartitionId) -> Option<Offset> {
        self.logs.last_stable_offset(id)
    }

    fn export(&self, id: PartitionId, request: ExportRequest) -> Call<'_, Option<Exported>> {
        call(async move {
            match self.logs.export(id, request).await {
                Err(ReplicationError::OffsetNotAvailable) => Ok(None),
                exported => Ok(Some(exported?)),
            }
        })
    }

    fn keep(&self, recent: BTreeMap<PartitionId, Offset>, held: BTreeSet<PartitionId>) {
        *lock(&self.attachment.recent) = recent;
        let was_held = std::mem::replace(&mut *lock(&self.attachment.held), held.clone());
        for id in was_held.difference(&held) {
            self.logs.check_retention(*id);
        }
    }

    fn check_retention(&self, id: PartitionId) {
        self.logs.check_retention(id);
    }

    fn restored_end(&self, id: PartitionId) -> Call<'_, Offset> {
        call(async move { Ok(self.logs.mirror_log(id).await?.end) })
    }

    fn open_transactions(&self, id: PartitionId) -> Call<'_, Vec<(Producer, Offset)>> {
        call(async move {
            let mut open = Vec::new();
            for producer in self.logs.active_producers(id).await? {
                if let Some(first) = producer.transaction_start {
                    open.push((Producer::new(producer.id, producer.epoch), first));
                }
            }
            Ok(open)
        })
    }

    fn append(
        &self,
        id: PartitionId,
        epoch: LeaderEpoch,
        batches: Vec<RecordBatch>,
    ) -> Call<'_, Offset> {
        let copies = [(id, (epoch, batches))].into();
        call(async move {
            let mut results = self.logs.append_mirrored(copies, APPEND_DEADLINE).await;
            let result = results.remove(&id);
            let appended = result.ok_or_else(|| failed("the node is stopping"))??;
            Ok(appended.log_start)
        })
    }

    fn trim(&self, id: PartitionId, epoch: LeaderEpoch, start: Offset) -> Call<'_, ()> {
        call(async move { Ok(self.logs.trim_mirror(id, epoch, start, DEADLINE).await?) })
    }
}
