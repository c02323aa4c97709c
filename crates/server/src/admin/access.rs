//! Finds out who sends a request, and whether that principal has the right for it.

use std::net::IpAddr;

use axum::http::header::{AUTHORIZATION, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rivven_kafka::security::{Operation, Principal, ResourceType, SecurityState};
use rivven_kafka::{AccessControl, CLUSTER_RESOURCE, Identity, TokenError, audit};
use zeroize::Zeroizing;

use super::connections::Peer;
use super::passwords::{LoginError, Passwords};
use super::reply::{ERROR_HEADER, Refusal};
use super::routes::Right;
use crate::config::AdminAccess;
use crate::oauth::Tokens;

/// The name of the admin port in audit events.
pub(super) const LISTENER: &str = "admin";
const BASIC_CHALLENGE: &str = "Basic realm=\"Rivven\", charset=\"UTF-8\"";
const BEARER_CHALLENGE: &str = "Bearer realm=\"Rivven\", error=\"invalid_token\"";
/// A scheme that browsers do not know, so that they open no dialog for each request of the page.
const PAGE_CHALLENGE: &str = "Reload realm=\"Rivven\"";

/// The client of a request that was admitted.
#[derive(Clone)]
pub(super) struct Caller {
    pub(super) identity: Identity,
    pub(super) may_change: bool,
    /// What decides about its rights on topics. `None` if the port shows no records.
    topic_rights: Option<(AccessControl, SecurityState)>,
    /// Whether the port shows users, ACLs and quotas. Their names would help to guess a login.
    sees_security: bool,
    may_describe_configs: bool,
}

impl Caller {
    /// Checks that the caller may see users and ACLs, or with `DescribeConfigs` quotas.
    pub(super) fn may_see_security(&self, operation: Operation) -> Result<(), Refusal> {
        let text = if !self.sees_security {
            "this admin port shows users, ACLs and quotas only with a login, with ACLs or with \
             admin.records: true"
                .to_owned()
        } else if operation == Operation::DescribeConfigs && !self.may_describe_configs {
            let principal = self.identity.principal();
            format!("{principal} lacks DescribeConfigs on the cluster")
        } else {
            return Ok(());
        };
        Err(Refusal::new(StatusCode::FORBIDDEN, text))
    }

    /// Checks that the caller may see the records of `topic`, and audits a denial.
    pub(super) fn may_read(&self, topic: &str) -> Result<(), Refusal> {
        let forbidden = |text| Err(Refusal::new(StatusCode::FORBIDDEN, text));
        let Some((control, state)) = &self.topic_rights else {
            let text = "this admin port shows no records; set admin.records: true in the node's \
                configuration. Without a login or ACLs, whoever reaches the port can then read \
                every topic";
            return forbidden(text.to_owned());
        };
        let (identity, read) = (&self.identity, Operation::Read);
        let request = "GET /api/records";
        if control.authorize(state, identity, request, read, ResourceType::Topic, topic) {
            return Ok(());
        }
        let principal = identity.principal();
        forbidden(format!("{principal} lacks Read on the topic {topic:?}"))
    }
}

/// The current users and ACLs, or `None` until the node has loaded them.
type Source = dyn Fn() -> Option<SecurityState> + Send + Sync;

/// Authenticates and authorizes requests.
pub(super) struct Gate {
    requires_login: bool,
    shows_records: bool,
    control: AccessControl,
    security: Box<Source>,
    passwords: Passwords,
    tokens: Option<Tokens>,
}

impl Gate {
    pub(super) fn new(
        access: &AdminAccess,
        security: impl Fn() -> Option<SecurityState> + Send + Sync + 'static,
    ) -> Self {
        Self {
            requires_login: access.requires_login,
            shows_records: access.shows_records,
            control: access.control.clone(),
            security: Box::new(security),
            passwords: Passwords::new(),
            tokens: access.tokens.clone(),
        }
    }

    /// The caller, if it has `right`. `request` is the method and the path, for the audit log.
    pub(super) async fn admit(
        &self,
        peer: &Peer,
        headers: &HeaderMap,
        right: Right,
        request: &str,
    ) -> Result<Caller, Refusal> {
        let is_open = !self.requires_login && !self.control.is_enforced();
        let Some(state) = (self.security)() else {
            return self.admit_early(peer, right, is_open);
        };
        // A reverse proxy in front of an open port may pass on its own users' passwords.
        let header = headers.get(AUTHORIZATION);
        let principal = match header.filter(|_| peer.has_tls && !is_open) {
            Some(header) => Some(self.log_in(&state, peer.host, header, headers).await?),
            None => peer.principal.clone(),
        };
        let is_anonymous = principal.is_none();
        let login = "log in with a user name and password, or with a client certificate";
        if is_anonymous && self.requires_login {
            let text = format!("{login}: {request} needs {right:?} on the cluster");
            return Err(unauthorized(text, headers));
        }
        let caller = self.caller(&state, principal, peer.host);
        let operation = right.into();
        let (identity, kind) = (&caller.identity, ResourceType::Cluster);
        if (self.control).authorize(&state, identity, request, operation, kind, CLUSTER_RESOURCE) {
            return Ok(caller);
        }
        let principal = identity.principal();
        let text = format!("{principal} lacks {right:?} on the cluster, which {request} needs");
        if is_anonymous && peer.has_tls {
            return Err(unauthorized(format!("{text}; {login}"), headers));
        }
        Err(Refusal::new(StatusCode::FORBIDDEN, text))
    }

    /// Admits a request before the users and ACLs are loaded, if they cannot change the decision.
    ///
    /// A node that restarts without a quorum stays in this state. The CA and the super users come
    /// from its own files, so a super user's certificate can still read its diagnosis.
    fn admit_early(&self, peer: &Peer, right: Right, is_open: bool) -> Result<Caller, Refusal> {
        // Without ACLs, only a principal to which no ACL applies has a right.
        let caller = self.caller(&SecurityState::default(), peer.principal.clone(), peer.host);
        let is_exempt = peer.principal.is_some() && caller.may_change;
        if is_open || (is_exempt && right == Right::Describe) {
            return Ok(caller);
        }
        let text = "this node has not loaded its users and ACLs, for which it needs a quorum; ask \
            another node, or read with the client certificate of a super user";
        let refusal = Refusal::new(StatusCode::SERVICE_UNAVAILABLE, text);
        Err(refusal.with_header(ERROR_HEADER, "not-loaded"))
    }

    fn caller(&self, state: &SecurityState, principal: Option<Principal>, host: IpAddr) -> Caller {
        let principal = principal.unwrap_or_else(Principal::anonymous);
        let identity = Identity::new(principal, host, LISTENER);
        let kind = ResourceType::Cluster;
        let [may_change, may_describe_configs] = [Operation::Alter, Operation::DescribeConfigs]
            .map(|right| (self.control).allows(state, &identity, right, kind, CLUSTER_RESOURCE));
        Caller {
            identity,
            may_change,
            may_describe_configs,
            sees_security: self.requires_login || self.control.is_enforced() || self.shows_records,
            topic_rights: (self.shows_records).then(|| (self.control.clone(), state.clone())),
        }
    }

    async fn log_in(
        &self,
        state: &SecurityState,
        host: IpAddr,
        header: &HeaderValue,
        headers: &HeaderMap,
    ) -> Result<Principal, Refusal> {
        if let Some((tokens, token)) = self.tokens.as_ref().zip(bearer(header)) {
            return accept_token(tokens, token, host).await;
        }
        let failed = |user, reason| audit::login_failed(user, host, LISTENER, "Basic", reason);
        let credentials = decode_basic(header);
        let pair = credentials.as_ref().and_then(|text| text.split_once(':'));
        let Some((user, password)) = pair else {
            let text = match bearer(header) {
                Some(_) => "this node has no section `oauth`; log in with Basic and USER:PASSWORD",
                None => "the Authorization header is not Basic with USER:PASSWORD in Base64",
            };
            failed(None, text);
            return Err(unauthorized(text.to_owned(), headers));
        };
        match self.passwords.verify(state, host, user, password).await {
            Ok(()) => Ok(Principal::user(user)),
            Err(LoginError::Wrong) => {
                let text = "wrong user name or password";
                failed(Some(user), text);
                Err(unauthorized(text.to_owned(), headers))
            }
            Err(LoginError::Busy) => {
                let text = "too many passwords are waiting to be checked; try again";
                failed(Some(user), text);
                let refusal = Refusal::new(StatusCode::TOO_MANY_REQUESTS, text);
                Err(refusal.with_header(RETRY_AFTER, "1"))
            }
        }
    }
}

/// The token of a header as in RFC 6750.
fn bearer(header: &HeaderValue) -> Option<&str> {
    let (scheme, token) = header.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

async fn accept_token(tokens: &Tokens, token: &str, host: IpAddr) -> Result<Principal, Refusal> {
    let error = match tokens.check(token).await {
        Ok(token) => return Ok(Principal::user(token.user)),
        Err(error) => error,
    };
    let text = error.to_string();
    audit::login_failed(None, host, LISTENER, "Bearer", &text);
    Err(match error {
        TokenError::Unavailable => {
            Refusal::new(StatusCode::SERVICE_UNAVAILABLE, text).with_header(RETRY_AFTER, "5")
        }
        _ => Refusal::new(StatusCode::UNAUTHORIZED, text)
            .with_header(WWW_AUTHENTICATE, BEARER_CHALLENGE),
    })
}

/// `USER:PASSWORD` from a header as in RFC 7617.
pub(crate) fn decode_basic(header: &HeaderValue) -> Option<Zeroizing<String>> {
    let (scheme, encoded) = header.to_str().ok()?.split_once(' ')?;
    let encoded = scheme.eq_ignore_ascii_case("basic").then_some(encoded)?;
    let bytes = STANDARD.decode(encoded.trim()).ok()?;
    String::from_utf8(bytes).ok().map(Zeroizing::new)
}

fn unauthorized(text: String, headers: &HeaderMap) -> Refusal {
    let is_from_page = headers.get("sec-fetch-dest").is_some_and(|d| d == "empty");
    let challenge = if is_from_page && headers.contains_key(AUTHORIZATION) {
        PAGE_CHALLENGE
    } else {
        BASIC_CHALLENGE
    };
    Refusal::new(StatusCode::UNAUTHORIZED, text).with_header(WWW_AUTHENTICATE, challenge)
}
