//! Tests of authorization, ACL requests, audit events and per-listener addresses, and their fixtures.

mod acls;
mod addresses;
mod audit;
mod every_request;
mod leaks;
pub(super) mod rules;
mod table;

use std::fmt::Debug;
use std::net::Ipv4Addr;
use std::sync::Arc;

use rivven_auth::{Acl, AclFilter, Operation, PatternType, Permission, Principal, SecurityCommand};

use super::fake::{self, FakeBroker};
use crate::access::Resource;
use crate::handlers::Context;
use crate::resources::client::Client;
use crate::{AccessControl, Identity};

type Right = (Operation, Resource<'static>);

/// Allows every user to perform an operation on a resource.
fn allow((operation, resource): Right) -> Acl {
    let (kind, name) = resource.parts();
    let (literal, all) = (PatternType::Literal, Principal::user("*"));
    Acl::new(kind, name, literal, all, "*", operation, Permission::Allow).unwrap()
}

/// The commands that replace all ACLs with those of `rights`.
pub(super) fn only(rights: &[Right]) -> [SecurityCommand; 2] {
    [
        SecurityCommand::DeleteAcls(vec![AclFilter::default()]),
        SecurityCommand::CreateAcls(rights.iter().copied().map(allow).collect()),
    ]
}

fn grant(broker: &FakeBroker, rights: &[Right]) {
    for command in only(rights) {
        broker.apply_security(command).unwrap();
    }
}

/// Enforces the ACLs for all users but `root`.
pub(super) fn enforced() -> AccessControl {
    AccessControl::enforced([Principal::user("root")])
}

/// A connection of `user` to `listener`.
fn connection(
    broker: &Arc<FakeBroker>,
    access: AccessControl,
    user: &str,
    listener: &str,
) -> Context {
    let context = fake::context(broker);
    let identity = Identity::new(Principal::user(user), Ipv4Addr::LOCALHOST.into(), listener);
    Context {
        client: Client::with_identity(&context.admission, identity),
        access,
        ..context
    }
}

/// The error codes other than 0, from all levels of a response.
pub(super) fn errors(response: &impl Debug) -> Vec<i16> {
    let text = format!("{response:?}").replace(" partition_error_code", " error_code");
    let fields = text.split(" error_code: ").skip(1);
    let codes = fields.map(|rest| rest.split([',', ' ']).next().unwrap().parse().unwrap());
    codes.filter(|code| *code != 0).collect()
}
