//! The guard in front of handlers that only respond, with users and ACLs in memory.

mod logins;
mod rights;
mod tls;

use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderMap, Method, Uri};
use axum::routing::{get, post};
use axum::{Extension, Router};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use rivven_cluster::types::{LogIndex, OsEntropy};
use rivven_kafka::security::{
    Acl, Operation, PatternType, Permission, Principal, ResourceType, ScramMechanism,
    SecurityCommand, SecurityRequest, SecurityState,
};
use rivven_kafka::{AccessControl, CLUSTER_RESOURCE, scram};
use tokio::runtime::Handle;

use super::access::{Caller, Gate};
use super::connections::Peer;
use super::guard::{self, Guard};
use super::routes;
use super::sites::Sites;
use crate::config::AdminAccess;

/// Users and ACLs with their log index. They count as loaded from the first change on.
#[derive(Clone, Default)]
pub(super) struct Security(Arc<Mutex<Option<(SecurityState, u64)>>>);

impl Security {
    fn loaded(&self) -> Option<SecurityState> {
        self.0.lock().unwrap().clone().map(|(state, _)| state)
    }

    pub(super) fn state(&self) -> SecurityState {
        self.loaded().unwrap()
    }

    fn apply(&self, command: SecurityCommand) {
        let mut current = self.0.lock().unwrap();
        let (state, index) = current.take().unwrap_or_default();
        let request = SecurityRequest::new(command, &OsEntropy);
        let (next, _) = state.applying(LogIndex::new(index + 1), request).unwrap();
        *current = Some((next, index + 1));
    }

    /// `None` deletes the user.
    pub(super) fn set_password(&self, name: &str, password: Option<&str>) {
        let mechanism = ScramMechanism::Sha256;
        let credential = |p| scram::credential(mechanism, p, scram::DEFAULT_ITERATIONS).unwrap();
        self.apply(SecurityCommand::AlterUser {
            name: name.to_owned(),
            set: password.map(credential).into_iter().collect(),
            delete: password.map_or_else(|| vec![mechanism], |_| Vec::new()),
        });
    }

    /// Adds an ACL on the cluster.
    fn add_acl(&self, name: &str, host: &str, operation: Operation, permission: Permission) {
        let (kind, pattern) = (ResourceType::Cluster, PatternType::Literal);
        let user = Principal::user(name);
        let acl = Acl::new(
            kind,
            CLUSTER_RESOURCE,
            pattern,
            user,
            host,
            operation,
            permission,
        );
        self.apply(SecurityCommand::CreateAcls(vec![acl.unwrap()]));
    }

    /// The guarded routes of a port with TLS.
    fn router(&self, requires_login: bool, control: AccessControl) -> Router {
        let access = AdminAccess {
            requires_login,
            shows_records: requires_login,
            control,
            ..AdminAccess::default()
        };
        self.router_with(&access)
    }

    fn router_with(&self, access: &AdminAccess) -> Router {
        let mut router = Router::new();
        for (method, path) in all_routes() {
            let handler = match (method, path) {
                (_, "/api/whoami") => get(guard::whoami),
                (_, "/api/records") => {
                    get(async |Extension(caller): Extension<Caller>, uri: Uri| {
                        uri.query().map_or(Ok(()), |topic| caller.may_read(topic))
                    })
                }
                (_, "/api/quotas") => {
                    get(async |Extension(caller): Extension<Caller>, uri: Uri| {
                        let check = |_| caller.may_see_security(Operation::DescribeConfigs);
                        uri.query().map_or(Ok(()), check)
                    })
                }
                (Method::GET, _) => get(async || "served"),
                _ => post(async || "served"),
            };
            router = router.route(path, handler);
        }
        let sites = Sites {
            has_tls: true,
            ..Sites::default()
        };
        let security = self.clone();
        let gate = Gate::new(access, move || security.loaded());
        Guard { sites, gate }.protect(router)
    }
}

/// Enforced ACLs with the super user `root`.
fn enforced() -> AccessControl {
    AccessControl::enforced([Principal::user("root")])
}

fn all_routes() -> Vec<(Method, &'static str)> {
    let reads = routes::reads(Handle::current()).into_iter();
    let changes = routes::changes().into_iter();
    let reads = reads.map(|(path, _)| (Method::GET, path));
    let changes = changes.map(|(path, _)| (Method::POST, path));
    reads.chain(changes).collect()
}

#[derive(Debug, PartialEq)]
struct Response {
    code: u16,
    headers: HeaderMap,
    body: String,
}

/// Sends `line` over TLS with the certificate of `user`, if any.
async fn send(
    router: &Router,
    line: &str,
    user: Option<&str>,
    headers: &[(&str, &str)],
) -> Response {
    let (method, path) = line.split_once(' ').unwrap();
    let mut request = Request::builder().method(method).uri(path);
    for (name, value) in [("host", "node-1:9094"), ("rivven-admin", "1")]
        .iter()
        .chain(headers)
    {
        request = request.header(*name, *value);
    }
    let peer = Peer {
        host: IpAddr::from([127, 0, 0, 1]),
        has_tls: true,
        principal: user.map(Principal::user),
    };
    let request = request.extension(peer).body(Body::empty()).unwrap();
    let response = TowerToHyperService::new(router.clone()).call(request).await;
    let (head, body) = response.unwrap().into_parts();
    let body = to_bytes(body, usize::MAX).await.unwrap();
    Response {
        code: head.status.as_u16(),
        headers: head.headers,
        body: String::from_utf8(body.to_vec()).unwrap(),
    }
}

fn basic(credentials: &str) -> String {
    format!("Basic {}", STANDARD.encode(credentials))
}
