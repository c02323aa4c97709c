//! What an operator asks of the cluster, beyond creating topics.

use std::time::Duration;

use rivven_core_types::{PartitionId, PartitionState, TopicId, TopicName};
use rivven_metadata::{Command, CommandResult, TopicAction, TopicChange};

use crate::coordinator::ClusterCoordinator;
use crate::error::CoordinatorError;

impl ClusterCoordinator {
    /// Deletes a topic with all its records, everywhere, and waits until this node has applied it. Another
    /// topic that has got the name meanwhile stays.
    ///
    /// # Errors
    /// [`CoordinatorError::Rejected`] changed nothing (there is no such topic);
    /// [`CoordinatorError::Propose`] may still delete it.
    pub async fn delete_topic(
        &self,
        name: &TopicName,
        id: TopicId,
        deadline: Duration,
    ) -> Result<(), CoordinatorError> {
        match self
            .on_topic(name, id, TopicAction::Delete, deadline)
            .await?
        {
            CommandResult::TopicDeleted { .. } => Ok(()),
            other => Err(CoordinatorError::UnexpectedAnswer(format!("{other:?}"))),
        }
    }

    /// Changes settings of a topic and waits until this node has applied them. Another topic that has got the
    /// name meanwhile stays as it is.
    ///
    /// # Errors
    /// [`CoordinatorError::Rejected`] changed nothing; [`CoordinatorError::Propose`] may still do it.
    pub async fn alter_topic(
        &self,
        name: &TopicName,
        id: TopicId,
        change: TopicChange,
        deadline: Duration,
    ) -> Result<(), CoordinatorError> {
        let action = TopicAction::Alter(change);
        match self.on_topic(name, id, action, deadline).await? {
            CommandResult::TopicAltered { .. } => Ok(()),
            other => Err(CoordinatorError::UnexpectedAnswer(format!("{other:?}"))),
        }
    }

    async fn on_topic(
        &self,
        name: &TopicName,
        id: TopicId,
        action: TopicAction,
        deadline: Duration,
    ) -> Result<CommandResult, CoordinatorError> {
        let level = self.cluster_state().level();
        let command = Command::for_topic(level, name.clone(), id, action);
        self.commit(&command, deadline).await
    }

    /// Has the active replica with the longest sound log elected for a partition without leader, though it may
    /// lack committed records: for an operator who has given the others up. Counted and logged.
    ///
    /// # Errors
    /// [`CoordinatorError::Rejected`] changed nothing (there is a leader, or no active replica has a sound log),
    /// nor did [`CoordinatorError::NotYet`] (a replica has not said in time how far its log reaches);
    /// [`CoordinatorError::Propose`] may still do it.
    pub async fn elect_unclean(
        &self,
        partition: PartitionId,
        deadline: Duration,
    ) -> Result<PartitionState, CoordinatorError> {
        let (recovery, began) = (self.recovery(), self.now());
        let asked = tokio::time::timeout(deadline, recovery.unclean_election(partition));
        let command = asked.await.map_err(|_| CoordinatorError::NotYet)??;
        let left = deadline.saturating_sub(self.now().since(began));
        match self.commit(&command, left).await? {
            CommandResult::PartitionElected { partition: elected } => {
                metrics::counter!("rivven_unclean_elections_total").increment(1);
                tracing::warn!(
                    %partition, leader = ?elected.leader, leader_epoch = %elected.leader_epoch,
                    "unclean election: committed records that this leader lacks are lost"
                );
                Ok(elected)
            }
            other => Err(CoordinatorError::UnexpectedAnswer(format!("{other:?}"))),
        }
    }

    async fn commit(
        &self,
        command: &Command,
        deadline: Duration,
    ) -> Result<CommandResult, CoordinatorError> {
        let committed = self.proposer().commit(command, deadline).await?;
        Ok(committed.result)
    }
}
