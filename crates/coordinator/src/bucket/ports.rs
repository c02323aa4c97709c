//! The node, as the service of [`rivven_tiered_log`] sees it.

mod logs;
mod metadata;

use std::ops::Range;
use std::time::Duration;

use rivven_core_types::{
    BoxFuture, BrokerId, Bytes, Entropy, LeaderEpoch, LogIndex, MonoTime, Offset, PartitionId,
    Term, TopicId, UnixMillis,
};
use rivven_metadata::{BucketCommand, Command, RemoteChange};
use rivven_raft_store::offline::times_forced;
use rivven_tiered_log::Obstacle;
use rivven_tiered_log::backup::{Base, Draft, Manifest, Step};
use rivven_tiered_log::service::ports::{Call, Condition, Contents, Logs, Metadata, Node, Restore};
use rivven_tiered_log::service::{Report, Service};

use self::logs::NodeLogs;
use self::metadata::Snapshot;
use super::backup::state::SavedState;
use super::backup::{cut, keys};
use super::calls::{self, Message};
use super::messages::{Gives, Request};
use super::shared::{DEADLINE, current, memory, wait_until};
use super::{BackupSchedule, BackupSummary, BucketError, RestorePlan, restore};
use crate::ClusterCoordinator;
use crate::errands::OPERATOR_DEADLINE;

pub(super) struct Ports<'a> {
    node: &'a ClusterCoordinator,
    logs: Option<NodeLogs<'a>>,
}

fn call<'a, T>(work: impl Future<Output = Result<T, BucketError>> + Send + 'a) -> Call<'a, T> {
    Box::pin(async move { Ok(work.await?) })
}

/// The term in which this node is the group coordinator.
pub(super) async fn leading_term(node: &ClusterCoordinator) -> Option<Term> {
    if !node.groups().is_coordinator() {
        return None;
    }
    node.groups().leading_term().await
}

impl<'a> Ports<'a> {
    pub(super) fn of(node: &'a ClusterCoordinator) -> Self {
        let logs = NodeLogs::of(node);
        Self { node, logs }
    }

    pub(super) fn service(&self) -> Service<'_> {
        Service::new(self, memory(self.node))
    }

    fn commit(&self, command: BucketCommand) -> Call<'_, ()> {
        let command = Command::Bucket(command);
        call(async move {
            self.node.proposer().commit(&command, DEADLINE).await?;
            Ok(())
        })
    }

    fn send<T: Message + 'a>(
        &self,
        to: BrokerId,
        request: impl FnOnce(Gives<T>) -> Request + Send + 'a,
        deadline: Duration,
    ) -> Call<'_, T> {
        call(async move { calls::send(self.node, to, request, deadline).await? })
    }
}

impl Node for Ports<'_> {
    fn name(&self) -> String {
        self.node.context().name().to_string()
    }

    fn now(&self) -> MonoTime {
        self.node.now()
    }

    fn wall(&self) -> UnixMillis {
        self.node.ports().clock.wall()
    }

    fn entropy(&self) -> &dyn Entropy {
        &*self.node.ports().entropy
    }

    fn logs(&self) -> Option<&dyn Logs> {
        Some(self.logs.as_ref()?)
    }

    fn leading_term(&self) -> BoxFuture<'_, Option<Term>> {
        Box::pin(leading_term(self.node))
    }

    fn recoveries(&self) -> u64 {
        times_forced(self.node.context().rafts.metadata().term())
    }

    fn metadata(&self) -> Box<dyn Metadata> {
        Box::new(Snapshot(self.node.cluster_state()))
    }

    fn current(&self) -> Call<'_, Box<dyn Metadata>> {
        call(async { current(self.node).await.map(|_| self.metadata()) })
    }

    fn wait_until<'a>(&'a self, holds: Condition<'a>) -> BoxFuture<'a, ()> {
        Box::pin(wait_until(self.node, |state| holds(&Snapshot(state))))
    }

    fn save_ledger(&self, as_of: LogIndex, ledger: Bytes, holds_logs: bool) -> Call<'_, ()> {
        self.commit(BucketCommand::Save {
            as_of,
            ledger,
            holds_logs,
        })
    }

    fn change(&self, changes: Vec<(PartitionId, LeaderEpoch, RemoteChange)>) -> Call<'_, ()> {
        self.commit(BucketCommand::Change(changes))
    }

    fn forget_topics(&self, ids: Vec<TopicId>) -> Call<'_, ()> {
        self.commit(BucketCommand::Swept(ids))
    }

    fn report_of(&self, node: BrokerId, deadline: Duration) -> Call<'_, Report> {
        let deadline = self.node.config().raft.deadline(deadline);
        self.send(node, Request::Report, deadline)
    }

    fn copy_on(&self, node: BrokerId, step: Step, deadline: Duration) -> Call<'_, Step> {
        self.send(node, |to| Request::Copy(Box::new(step), to), deadline)
    }

    fn inspect_on(
        &self,
        node: BrokerId,
        id: PartitionId,
        offset: Offset,
        skips: bool,
    ) -> Call<'_, Option<Range<Offset>>> {
        let request = move |to| Request::Inspect(id, offset, skips, to);
        self.send(node, request, OPERATOR_DEADLINE)
    }
}

impl Contents for Ports<'_> {
    fn compare_keys(&self) -> Call<'_, bool> {
        call(keys::compare(self.node))
    }

    fn check_backup(&self) -> Call<'_, ()> {
        call(async {
            if keys::key(self.node, self.node.security().user_count())?.is_some() {
                keys::compare(self.node).await?;
            }
            Ok(())
        })
    }

    fn cut(&self, term: Term, base: Base) -> Call<'_, Draft> {
        call(cut::draft(self.node, term, base))
    }

    fn describe(&self, manifest: &Manifest, summary: &mut BackupSummary) -> Result<(), Obstacle> {
        SavedState::decode(&manifest.state)?.describe(summary);
        Ok(())
    }

    fn verify<'a>(&'a self, manifest: &'a Manifest) -> Call<'a, ()> {
        call(async {
            let saved = SavedState::decode(&manifest.state)?;
            saved.rules.users(self.node).await.map(drop)
        })
    }

    fn plan<'a>(
        &'a self,
        restore: &'a Restore,
        manifest: &'a Manifest,
        plan: &'a mut RestorePlan,
    ) -> Call<'a, u64> {
        call(restore::planning::check(self.node, restore, manifest, plan))
    }

    fn restore<'a>(
        &'a self,
        restore: &'a Restore,
        manifest: &'a Manifest,
    ) -> Call<'a, Option<BackupSchedule>> {
        call(restore::store(self.node, restore, manifest))
    }

    fn delete_topic(&self, id: TopicId) -> Call<'_, ()> {
        call(async move {
            if let Some(topic) = self.node.cluster_state().topic_by_id(&id) {
                self.node.delete_topic(&topic.name, id, DEADLINE).await?;
            }
            Ok(())
        })
    }
}
