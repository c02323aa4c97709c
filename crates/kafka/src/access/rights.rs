//! The checks that a handler makes for one request.

use std::sync::Arc;

use kafka_protocol::ResponseError;
use rivven_auth::{CLUSTER_NAME, Operation, ResourceType, SecurityState};
use rivven_coordinator::consumer_groups::Viewer;

use super::AccessControl;
use crate::audit;
use crate::identity::Identity;
use crate::protocol::api::ApiKey;

/// What a request acts on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resource<'a> {
    Cluster,
    Topic(&'a str),
    Group(&'a str),
    TransactionalId(&'a str),
}

impl<'a> Resource<'a> {
    pub(crate) const fn parts(self) -> (ResourceType, &'a str) {
        match self {
            Self::Cluster => (ResourceType::Cluster, CLUSTER_NAME),
            Self::Topic(name) => (ResourceType::Topic, name),
            Self::Group(id) => (ResourceType::Group, id),
            Self::TransactionalId(id) => (ResourceType::TransactionalId, id),
        }
    }

    const fn error(self) -> ResponseError {
        match self {
            Self::Cluster => ResponseError::ClusterAuthorizationFailed,
            Self::Topic(_) => ResponseError::TopicAuthorizationFailed,
            Self::Group(_) => ResponseError::GroupAuthorizationFailed,
            Self::TransactionalId(_) => ResponseError::TransactionalIdAuthorizationFailed,
        }
    }
}

/// A right that the client lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Denied {
    operation: Operation,
    resource_type: ResourceType,
    code: i16,
}

impl Denied {
    /// Kafka's error code.
    pub(crate) const fn code(self) -> i16 {
        self.code
    }

    /// Names the missing right. It omits the resource's name, which a client that has only sent an
    /// id may not know.
    pub(crate) fn message(self) -> String {
        let (operation, resource_type) = (self.operation, self.resource_type);
        format!("not authorized: the request needs {operation} on this {resource_type} resource")
    }
}

/// The rights of a client as of one request. For a super user, or without ACLs, it holds nothing
/// and allows everything.
#[derive(Debug, Clone)]
pub(crate) struct Rights(Option<Subject>);

#[derive(Debug, Clone)]
struct Subject {
    state: Arc<SecurityState>,
    identity: Identity,
    api: ApiKey,
    is_enforced: bool,
}

impl Subject {
    fn has(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let (principal, host) = (self.identity.principal(), self.identity.host());
        let (resource_type, name) = resource.parts();
        (self.state.acls()).allows(principal, host, operation, resource_type, name)
    }
}

impl Rights {
    /// `state` is called only if the ACLs apply to `identity`.
    pub(crate) fn new(
        access: &AccessControl,
        identity: &Identity,
        api: ApiKey,
        state: impl FnOnce() -> Arc<SecurityState>,
    ) -> Self {
        if access.is_open() || access.is_super_user(identity.principal()) {
            return Self(None);
        }
        // Requests that change ACLs or passwords need their right even if the ACLs are only
        // audited. See `AccessControl::audit_only`.
        let grants_rights = matches!(
            api,
            ApiKey::CreateAcls | ApiKey::DeleteAcls | ApiKey::AlterUserScramCredentials
        );
        Self(Some(Subject {
            state: state(),
            identity: identity.clone(),
            api,
            is_enforced: access.is_enforced() || grants_rights,
        }))
    }

    fn enforced(&self) -> Option<&Subject> {
        self.0.as_ref().filter(|subject| subject.is_enforced)
    }

    /// Whether anything can be denied.
    pub(crate) fn are_limited(&self) -> bool {
        self.enforced().is_some()
    }

    /// Whether the client may perform `operation`. It emits no audit event, so it suits the
    /// filtering of lists.
    pub(crate) fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        (self.enforced()).is_none_or(|subject| subject.has(operation, resource))
    }

    /// Whether the client may know that a topic exists.
    pub(crate) fn sees_topic(&self, name: &str) -> bool {
        self.allows(Operation::Describe, Resource::Topic(name))
    }

    /// Like [`Self::allows`], but returns what the ACLs say even if they are only audited. Use it
    /// to check a right that makes a later [`Self::require`] unnecessary.
    pub(crate) fn has(&self, operation: Operation, resource: Resource<'_>) -> bool {
        (self.0.as_ref()).is_none_or(|subject| subject.has(operation, resource))
    }

    /// Like [`Self::has`], for at least one topic name.
    pub(crate) fn has_on_any_topic(&self, operation: Operation) -> bool {
        self.0.as_ref().is_none_or(|subject| {
            let (principal, host) = (subject.identity.principal(), subject.identity.host());
            (subject.state.acls()).allows_any(principal, host, operation, ResourceType::Topic)
        })
    }

    /// Checks a right that the request needs, and audits a denial.
    pub(crate) fn require(
        &self,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), Denied> {
        let Some(subject) = self.0.as_ref().filter(|s| !s.has(operation, resource)) else {
            return Ok(());
        };
        let (identity, request) = (&subject.identity, subject.api.name());
        let parts = resource.parts();
        audit::denial(identity, request, operation, parts, subject.is_enforced);
        if !subject.is_enforced {
            return Ok(());
        }
        Err(Denied {
            operation,
            resource_type: parts.0,
            code: resource.error().code(),
        })
    }

    /// Like [`Self::require`] for a topic, unless the client has `operation` on the cluster.
    pub(crate) fn require_on_cluster_or(
        &self,
        operation: Operation,
        topic: &str,
    ) -> Result<(), Denied> {
        if self.has(operation, Resource::Cluster) {
            return Ok(());
        }
        self.require(operation, Resource::Topic(topic))
    }

    /// The client as the group coordinator sees it, unless it may describe every topic.
    pub(crate) fn viewer(&self) -> Option<Viewer> {
        let identity = &self.enforced()?.identity;
        Some(Viewer::new(identity.principal().name(), identity.host()))
    }
}
