//! Stores this node's endpoints and bootstrap users in the metadata, and holds back clients until
//! the node has the current users and ACLs.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use rivven_core_types::{BrokerId, FencedState, NodeEpoch, NodeName};
use rivven_metadata::security::{Endpoint, ScramCredential, SecurityCommand, SecurityError};
use rivven_metadata::{ClusterState, MetadataLevel, Rejection};

use super::jobs::Runner;
use super::{ClusterCoordinator, METADATA_POLL_INTERVAL};
use crate::error::CoordinatorError;
use crate::jobs::{Job, JobError, PROPOSAL_BACKOFF};
use crate::sync::lock;

const JOB: &str = "the announcement of listeners and users";
/// How long a starting node waits for metadata level 5 if no other broker rules it out. The level
/// does not rise while a member that has never registered is down.
const MAX_LEVEL_WAIT: Duration = Duration::from_secs(10);

/// What this node wants the metadata to hold.
#[derive(Default)]
pub(crate) struct Announcements(Mutex<Wanted>);

#[derive(Default)]
struct Wanted {
    /// `None` until the application has stated them.
    endpoints: Option<Vec<Endpoint>>,
    users: BTreeMap<String, Vec<ScramCredential>>,
    /// Whether a task is proposing the commands. One task keeps them in order.
    is_proposing: bool,
}

impl Wanted {
    /// The next command that `state` lacks.
    fn due(&self, state: &ClusterState, own: &NodeName) -> Option<SecurityCommand> {
        let security = state.security();
        let own = state.broker_by_name(own);
        if let Some(own) = own.filter(|own| own.state != FencedState::Removed)
            && let Some(endpoints) = &self.endpoints
            && security.endpoints(own.id) != endpoints
        {
            return Some(SecurityCommand::SetEndpoints {
                broker: own.id,
                node_epoch: own.node_epoch,
                endpoints: endpoints.clone(),
            });
        }
        self.users.iter().find_map(|(name, credentials)| {
            let is_new = |credential| !security.is_bootstrapped(name, credential);
            let command = || SecurityCommand::Bootstrap {
                name: name.clone(),
                credentials: credentials.clone(),
            };
            credentials.iter().any(is_new).then(command)
        })
    }
}

impl ClusterCoordinator {
    /// Publishes the addresses of this broker's listeners, in place of those of its earlier starts.
    /// Without endpoints, the broker has one listener, `default`, at its `client_addr`.
    ///
    /// The node keeps trying in the background, and waits for metadata level 5. It proposes nothing
    /// if the metadata is up to date.
    ///
    /// # Errors
    /// Too many endpoints, or two of the same name.
    pub fn advertise_endpoints(&self, endpoints: Vec<Endpoint>) -> Result<(), SecurityError> {
        let command = SecurityCommand::SetEndpoints {
            broker: BrokerId::new(0),
            node_epoch: NodeEpoch::new(0),
            endpoints: endpoints.clone(),
        };
        command.validate()?;
        self.announce(|wanted| wanted.endpoints = Some(endpoints));
        Ok(())
    }

    /// The endpoints that were last passed to [`Self::advertise_endpoints`].
    pub fn advertised_endpoints(&self) -> Vec<Endpoint> {
        let wanted = lock(&self.inner.announcements.0);
        wanted.endpoints.clone().unwrap_or_default()
    }

    /// Gives a user these credentials, unless the cluster has been given the same ones before. See
    /// [`SecurityCommand::Bootstrap`].
    ///
    /// Pass the same salts and keys at every start and on every node: a credential with a new salt
    /// counts as new, and replaces the user's password. The node keeps trying in the background, and
    /// waits for metadata level 5.
    ///
    /// # Errors
    /// An invalid name, or two credentials of one mechanism.
    pub fn bootstrap_user(
        &self,
        name: &str,
        credentials: Vec<ScramCredential>,
    ) -> Result<(), SecurityError> {
        let command = SecurityCommand::Bootstrap {
            name: name.to_owned(),
            credentials: credentials.clone(),
        };
        command.validate()?;
        self.announce(|wanted| drop(wanted.users.insert(name.to_owned(), credentials)));
        Ok(())
    }

    /// Like [`Self::wait_for_metadata`], so that this node has every change of users and ACLs that
    /// was committed before the call. Serve no client before it returns.
    ///
    /// It also waits until the metadata has what was passed to [`Self::advertise_endpoints`] and
    /// [`Self::bootstrap_user`], so call those first. If no endpoints were passed, it withdraws those
    /// of earlier starts.
    ///
    /// Below metadata level 5 there are no users or ACLs. It then returns at once if another broker
    /// runs an older build, and otherwise waits up to 10 seconds for the level.
    pub async fn wait_for_security(&self) {
        self.announce(|wanted| {
            wanted.endpoints.get_or_insert_default();
        });
        self.wait_for_metadata().await;
        let (own, started) = (self.context().name(), self.now());
        loop {
            let state = self.cluster_state();
            if lock(&self.inner.announcements.0).due(&state, own).is_none() {
                return;
            }
            if state.level() < MetadataLevel::FIFTH
                && (has_older_build(&state, own) || self.now().since(started) >= MAX_LEVEL_WAIT)
            {
                tracing::warn!(
                    level = %state.level(),
                    "named listeners and the first user take effect at metadata level 5, once every \
                     member has registered with a build that supports it"
                );
                return;
            }
            tokio::time::sleep(METADATA_POLL_INTERVAL).await;
        }
    }

    fn announce(&self, change: impl FnOnce(&mut Wanted)) {
        let mut wanted = lock(&self.inner.announcements.0);
        change(&mut wanted);
        if !self.lifecycle().is_stopped() && !std::mem::replace(&mut wanted.is_proposing, true) {
            Runner::control(self).start(Job::new(JOB), Self::propose_announcements);
        }
    }

    /// Runs until the metadata has all that is wanted.
    async fn propose_announcements(self) {
        // After the registration this node's metadata is recent, and a delayed command of an earlier
        // process is rejected for its node epoch.
        let mut session = self.watch_session();
        while self.session().local.is_none() && session.changed().await.is_ok() {}
        let mut propose = || Box::pin(self.propose_due_announcements()) as _;
        self.context()
            .jobs
            .retry(JOB, PROPOSAL_BACKOFF, &mut propose)
            .await;
    }

    async fn propose_due_announcements(&self) -> Result<(), JobError> {
        while self.next_announcement().is_some() {
            self.wait_for_security_level().await;
            let Some(command) = self.next_announcement() else {
                break;
            };
            match (self.change_security(command.clone()).await, command) {
                (Ok(_), command) => tracing::info!(?command, "stored in the cluster metadata"),
                (
                    Err(CoordinatorError::Rejected(Rejection::Security(error))),
                    SecurityCommand::Bootstrap { name, .. },
                ) => {
                    tracing::error!(%error, user = name, "cannot create the bootstrap user");
                    lock(&self.inner.announcements.0).users.remove(&name);
                }
                (Err(error), _) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// The next command to propose. After `None`, the proposing task must end.
    fn next_announcement(&self) -> Option<SecurityCommand> {
        let mut wanted = lock(&self.inner.announcements.0);
        let due = wanted.due(&self.cluster_state(), self.context().name());
        wanted.is_proposing = due.is_some();
        due
    }
}

/// Whether another broker keeps the cluster below metadata level 5. This node's own record may be
/// from before its upgrade.
fn has_older_build(state: &ClusterState, own: &NodeName) -> bool {
    let others = state.brokers().filter(|broker| broker.info.name != *own);
    let mut others = others.filter(|broker| broker.state != FencedState::Removed);
    others.any(|broker| state.levels_of(broker.id).max < MetadataLevel::FIFTH)
}
