//! Reads and changes users, ACLs and quotas.

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::watch;
use rivven_metadata::security::{
    AclFilter, SecurityCommand, SecurityRequest, SecurityResult, SecurityState,
};
use rivven_metadata::{Command, CommandResult, MetadataLevel, Rejection};

use crate::error::CoordinatorError;
use crate::node::ClusterCoordinator;

/// The deadline of one attempt. It is short, so that a controller that has gone silent leaves time
/// to reach its successor.
const ATTEMPT_DEADLINE: Duration = Duration::from_millis(2_500);
/// How often a change is attempted. Kafka's requests for these changes carry no timeout.
const ATTEMPTS: u32 = 4;
/// How long a change waits for metadata level 5. A new cluster reaches it within this time.
const LEVEL_WAIT: Duration = Duration::from_secs(2);

impl ClusterCoordinator {
    /// The latest users, ACLs, quotas and endpoints that this node has applied. They may be outdated
    /// until [`Self::wait_for_security`] has returned.
    pub fn security(&self) -> Arc<SecurityState> {
        self.context().state.security()
    }

    /// Subscribes to changes of [`Self::security`]. Other changes of the metadata do not wake the
    /// receiver, except for the installation of a snapshot.
    pub fn watch_security(&self) -> watch::Receiver<Arc<SecurityState>> {
        self.context().state.subscribe_to_security()
    }

    /// Changes users, ACLs or quotas, and waits until this node has applied the change. The change
    /// is applied at most once, however often this node has to send it.
    ///
    /// # Errors
    /// [`CoordinatorError::Rejected`] changed nothing. It is [`Rejection::LevelTooLow`] until all
    /// nodes support metadata level 5. After any other error, which comes within about 10 seconds,
    /// the change may still be applied.
    pub async fn change_security(
        &self,
        command: SecurityCommand,
    ) -> Result<SecurityResult, CoordinatorError> {
        command.validate().map_err(Rejection::Security)?;
        drop(tokio::time::timeout(LEVEL_WAIT, self.wait_for_security_level()).await);
        let request = SecurityRequest::new(command.clone(), &*self.ports().entropy);
        let (proposal, before) = (Command::Security(request), self.cluster_state());
        before.check_level(&proposal)?;
        let attempt = || self.proposer().commit(&proposal, ATTEMPT_DEADLINE);
        let mut outcome = attempt().await;
        for _ in 1..ATTEMPTS {
            if let Err(CoordinatorError::Propose(_) | CoordinatorError::RaftStore(_)) = outcome {
                outcome = attempt().await;
            }
        }
        match outcome?.result {
            CommandResult::Security(SecurityResult::Repeated) => {
                Ok(lost_result(&command, before.security()))
            }
            CommandResult::Security(result) => Ok(result),
            other => Err(CoordinatorError::UnexpectedAnswer(format!("{other:?}"))),
        }
    }

    /// Waits until this node has applied metadata level 5.
    pub(crate) async fn wait_for_security_level(&self) {
        let mut states = self.watch_cluster_state();
        while self.cluster_state().level() < MetadataLevel::FIFTH && states.changed().await.is_ok()
        {
        }
    }
}

/// The result of a command that succeeded in an attempt whose response was lost. The deleted ACLs
/// are taken from the state before the first attempt, so they do not reflect a concurrent change.
fn lost_result(command: &SecurityCommand, before: &SecurityState) -> SecurityResult {
    let SecurityCommand::DeleteAcls(filters) = command else {
        return SecurityResult::Done;
    };
    let selected = |filter: &AclFilter| before.acls().matching(filter).cloned().collect();
    SecurityResult::AclsDeleted(filters.iter().map(selected).collect())
}
