//! Users, ACLs, client quotas and the brokers' listeners: the metadata of level 5.
//!
//! [`AclSet`] is the authorizer. It does no I/O, and decides as Kafka's `StandardAuthorizer` does.
//!
//! ```
//! use rivven_metadata::security::{
//!     Acl, AclSet, Operation, PatternType, Permission, Principal, ResourceType,
//! };
//!
//! let alice = Principal::user("alice");
//! let acls = AclSet::from_iter([Acl::new(
//!     ResourceType::Topic,
//!     "orders-",
//!     PatternType::Prefixed,
//!     alice.clone(),
//!     "*",
//!     Operation::Read,
//!     Permission::Allow,
//! )?]);
//! let host = "192.0.2.7".parse()?;
//! assert!(acls.allows(&alice, host, Operation::Read, ResourceType::Topic, "orders-eu"));
//! assert!(!acls.allows(&alice, host, Operation::Write, ResourceType::Topic, "orders-eu"));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod acl;
mod acl_set;
mod apply;
mod command;
mod endpoint;
mod error;
mod kinds;
mod limits;
mod principal;
mod quotas;
mod state;
mod user;

pub use acl::{Acl, AclFilter, CLUSTER_NAME, WILDCARD};
pub use acl_set::AclSet;
pub use command::{SecurityCommand, SecurityRequest, SecurityResult};
pub use endpoint::{DEFAULT_LISTENER, Endpoint};
pub use error::SecurityError;
pub use kinds::{Operation, PatternType, Permission, ResourceType};
pub use limits::{
    MAX_ACLS, MAX_BOOTSTRAP_CREDENTIALS, MAX_CHANGES, MAX_ENDPOINTS, MAX_FILTERS, MAX_ITERATIONS,
    MAX_LISTENER_NAME_BYTES, MAX_NAME_BYTES, MAX_QUOTA_ENTITIES, MAX_SALT_BYTES, MAX_USERS,
    MIN_ITERATIONS,
};
pub use principal::Principal;
pub use quotas::{QuotaChange, QuotaEntity, QuotaKey, QuotaName, QuotaRates, Quotas};
pub use state::SecurityState;
pub use user::{ScramCredential, ScramMechanism, User};

pub(crate) use state::SecurityRecord;
