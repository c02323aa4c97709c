//! `/api/users`, `/api/acls` and `/api/quotas`: who may do what, without any credential.

use axum::Extension;
use axum::extract::State;
use axum::http::Uri;
use rivven_core_types::Arrange as _;
use rivven_kafka::security::{Acl, Operation, Permission, User};
use serde::Serialize;

use super::Admin;
use super::access::Caller;
use super::listing::{Column, Key, Row, Selection, natural};
use super::reply::{Reply, json, render};

#[derive(Serialize)]
struct UserRow {
    name: String,
    mechanisms: Vec<String>,
}

#[derive(Serialize)]
struct AclRow {
    principal: String,
    host: String,
    permission: String,
    operation: String,
    resource_type: String,
    resource_name: String,
    pattern_type: String,
}

#[derive(Serialize)]
struct QuotaRow {
    /// As in `user=alice, client-id=<default>`.
    entity: String,
    key: &'static str,
    value: f64,
}

pub(super) async fn users(
    State(admin): State<Admin>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
) -> Reply {
    caller.may_see_security(Operation::Describe)?;
    let ((selection, _), state) = (Selection::parse(&uri, &[])?, admin.coordinator.security());
    let row = |user: &&User| UserRow {
        name: user.name().to_owned(),
        mechanisms: Vec::from_iter(user.credentials().map(|c| c.mechanism().to_string())),
    };
    render(move || {
        let mut users: Vec<_> = state.users().collect();
        users.arrange_by_key(|user| natural(user.name()));
        json(&selection.page(|| users.iter().map(row)))
    })
    .await
}

pub(super) async fn acls(
    State(admin): State<Admin>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
) -> Reply {
    caller.may_see_security(Operation::Describe)?;
    let ((selection, _), state) = (Selection::parse(&uri, &[])?, admin.coordinator.security());
    let row = |acl: &&Acl| AclRow {
        principal: acl.principal().to_string(),
        host: acl.host().to_owned(),
        permission: acl.permission().to_string(),
        operation: acl.operation().to_string(),
        resource_type: acl.resource_type().to_string(),
        resource_name: acl.resource_name().to_owned(),
        pattern_type: acl.pattern_type().to_string(),
    };
    render(move || {
        let mut acls: Vec<_> = state.acls().iter().collect();
        acls.arrange_by_key(|acl| natural(&acl.principal().to_string()));
        json(&selection.page(|| acls.iter().map(row)))
    })
    .await
}

pub(super) async fn quotas(
    State(admin): State<Admin>,
    Extension(caller): Extension<Caller>,
    uri: Uri,
) -> Reply {
    caller.may_see_security(Operation::DescribeConfigs)?;
    let ((selection, _), state) = (Selection::parse(&uri, &[])?, admin.coordinator.security());
    render(move || {
        let rows = || {
            state.quotas().iter().flat_map(|(entity, rates)| {
                rates.iter().map(|(key, rate)| QuotaRow {
                    entity: entity.to_string(),
                    key: key.name(),
                    value: rate as f64 / key.scale() as f64,
                })
            })
        };
        json(&selection.page(rows))
    })
    .await
}

impl Row for UserRow {
    const COLUMNS: &[Column<Self>] = &[];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn has_problem(&self) -> bool {
        false
    }
}

impl Row for AclRow {
    const COLUMNS: &[Column<Self>] = &[("resource", |acl| {
        Key::Text([&acl.resource_type, " ", &natural(&acl.resource_name)].concat())
    })];

    fn name(&self) -> String {
        let (kind, name) = (&self.resource_type, &self.resource_name);
        format!("{} {kind}:{name}", self.principal)
    }

    fn has_problem(&self) -> bool {
        self.permission == Permission::Deny.to_string()
    }
}

impl Row for QuotaRow {
    const COLUMNS: &[Column<Self>] = &[("key", |quota| Key::Text(quota.key.to_owned()))];

    fn name(&self) -> String {
        self.entity.clone()
    }

    fn has_problem(&self) -> bool {
        false
    }
}
