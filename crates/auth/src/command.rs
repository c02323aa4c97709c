//! The commands that change the security metadata, and their results.

use std::fmt;

use rivven_core_types::{BrokerId, Entropy, NodeEpoch};
use serde::{Deserialize, Serialize};

use crate::acl::{Acl, AclFilter};
use crate::endpoint::{self, Endpoint};
use crate::error::SecurityError;
use crate::limits::{MAX_CHANGES, MAX_FILTERS, check_count};
use crate::quotas::QuotaChange;
use crate::user::{self, ScramCredential, ScramMechanism};

/// A change of the security metadata. It is applied as a whole or not at all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SecurityCommand {
    /// Adds the ACLs that do not exist yet.
    CreateAcls(Vec<Acl>),
    /// Removes the ACLs that a filter selects. The result is [`SecurityResult::AclsDeleted`].
    DeleteAcls(Vec<AclFilter>),
    /// Changes a user's credentials. The first credential creates the user, and deleting the last
    /// deletes the user. The user's ACLs and quotas stay, as in Kafka.
    AlterUser {
        /// The user's name.
        name: String,
        /// The credentials to add or replace.
        set: Vec<ScramCredential>,
        /// The credentials to delete. Each must exist.
        delete: Vec<ScramMechanism>,
    },
    /// Sets and removes quotas, in order.
    AlterQuotas(Vec<QuotaChange>),
    /// Replaces a broker's endpoints.
    SetEndpoints {
        /// The sender.
        broker: BrokerId,
        /// The sender's current node epoch.
        node_epoch: NodeEpoch,
        /// The endpoints. Without any, the broker has only [`crate::DEFAULT_LISTENER`].
        endpoints: Vec<Endpoint>,
    },
    /// Sets those credentials of a user that no earlier `Bootstrap` has set.
    ///
    /// A node can therefore send it at every start: a user who was deleted or changed since does not
    /// come back. A newly generated credential is applied, which recovers a lost password.
    Bootstrap {
        /// The user's name.
        name: String,
        /// The credentials, at most one per mechanism.
        credentials: Vec<ScramCredential>,
    },
}

impl SecurityCommand {
    /// Returns the number of the metadata level that introduces the command.
    pub const fn level(&self) -> u16 {
        match self {
            Self::CreateAcls(_)
            | Self::DeleteAcls(_)
            | Self::AlterUser { .. }
            | Self::SetEndpoints { .. }
            | Self::Bootstrap { .. } => 5,
            Self::AlterQuotas(changes) => {
                let (mut level, mut rest) = (5, changes.as_slice());
                while let [change, others @ ..] = rest {
                    if change.key().level() > level {
                        level = change.key().level();
                    }
                    rest = others;
                }
                level
            }
        }
    }

    /// Returns the broker that sends the command about itself, if it is such a command.
    pub const fn sender(&self) -> Option<BrokerId> {
        match self {
            Self::SetEndpoints { broker, .. } => Some(*broker),
            Self::CreateAcls(_)
            | Self::DeleteAcls(_)
            | Self::AlterUser { .. }
            | Self::AlterQuotas(_)
            | Self::Bootstrap { .. } => None,
        }
    }

    /// Checks all that does not depend on the state.
    pub fn validate(&self) -> Result<(), SecurityError> {
        match self {
            Self::CreateAcls(acls) => {
                check_count("ACLs in one request", acls.len(), MAX_CHANGES)?;
                acls.iter().try_for_each(Acl::validate)
            }
            Self::DeleteAcls(filters) => {
                check_count("filters in one request", filters.len(), MAX_FILTERS)
            }
            Self::AlterUser { name, set, delete } => user::validate_change(name, set, delete),
            Self::AlterQuotas(changes) => {
                check_count("quotas in one request", changes.len(), MAX_CHANGES)?;
                changes.iter().try_for_each(QuotaChange::validate)
            }
            Self::SetEndpoints { endpoints, .. } => endpoint::validate_all(endpoints),
            Self::Bootstrap { name, credentials } => user::validate_change(name, credentials, &[]),
        }
    }
}

/// The random id of a [`SecurityRequest`].
pub(crate) type RequestId = [u8; 16];

/// A [`SecurityCommand`] as Raft replicates it. `Debug` shows no secret.
///
/// Its random id lets the state machine apply it only once. Without that, a proposal that is
/// retried or delayed could restore an ACL or a password that a later request has removed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecurityRequest {
    pub(crate) id: RequestId,
    /// Becomes [`crate::SecurityState::decoy_seed`] if this is the cluster's first request.
    pub(crate) seed: [u8; 32],
    pub(crate) command: SecurityCommand,
}

impl SecurityRequest {
    /// Gives the command a new id.
    pub fn new(command: SecurityCommand, entropy: &dyn Entropy) -> Self {
        let (mut id, mut seed) = ([0; 16], [0; 32]);
        entropy.fill(&mut id);
        entropy.fill(&mut seed);
        Self { id, seed, command }
    }

    /// Returns the command.
    pub const fn command(&self) -> &SecurityCommand {
        &self.command
    }
}

impl fmt::Debug for SecurityRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecurityRequest")
            .field("command", &self.command)
            .finish_non_exhaustive()
    }
}

/// The outcome of a [`SecurityCommand`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SecurityResult {
    /// The state is as requested, or already was.
    Done,
    /// The ACLs that each filter selected, in the order of the filters. An ACL that two filters
    /// select appears twice.
    AclsDeleted(Vec<Vec<Acl>>),
    /// The same [`SecurityRequest`] was applied earlier, and nothing has changed now. A node's
    /// `change_security` never returns this.
    Repeated,
}
