//! What an operator asks of the cluster, beyond creating topics.

use std::time::Duration;

use rivven_core_types::{PartitionId, PartitionState, TopicId, TopicName};
use rivven_metadata::{Command, Rejection, TopicAction, TopicChange, TopicOption};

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
        let command = self.for_topic(name, id, TopicAction::Delete);
        let is_gone = |refusal: &Rejection| matches!(refusal, Rejection::UnknownTopic { .. });
        let proposer = self.proposer();
        proposer.commit_once(&command, deadline, is_gone).await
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
        let command = self.for_topic(name, id, TopicAction::Alter(change));
        self.proposer().commit(&command, deadline).await.map(drop)
    }

    /// As [`Self::alter_topic`], and sets `options` in the same step. Any option needs metadata level 3.
    pub async fn configure_topic(
        &self,
        name: &TopicName,
        id: TopicId,
        (change, options): (TopicChange, Vec<TopicOption>),
        deadline: Duration,
    ) -> Result<(), CoordinatorError> {
        if options.is_empty() {
            return self.alter_topic(name, id, change, deadline).await;
        }
        let command = self.for_topic(name, id, TopicAction::Configure(change, options));
        self.proposer().commit(&command, deadline).await.map(drop)
    }

    fn for_topic(&self, name: &TopicName, id: TopicId, action: TopicAction) -> Command {
        Command::for_topic(self.cluster_state().level(), name.clone(), id, action)
    }

    /// Has the active replica with the longest sound log elected for a partition without leader, though it may
    /// lack committed records: for an operator who has given the others up. The node that is elected counts and logs it.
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
        let has_leader =
            |refusal: &Rejection| matches!(refusal, Rejection::ElectionNotNeeded { .. });
        let proposer = self.proposer();
        proposer.commit_once(&command, left, has_leader).await?;
        let elected = self.cluster_state().partition(&partition).cloned();
        Ok(elected.ok_or(Rejection::UnknownPartition { partition })?)
    }
}
