//! Validates how clients reach the node and what they may do: `listeners`, `tls`, `access`, `admin`,
//! `oauth` and `audit`.

use std::fmt::Display;
use std::path::PathBuf;
use std::time::Duration;

use rivven_cluster::transport::pem_files::FileContents;
use rivven_coordinator::settings::{
    AclMode, ClusterConfig, ConfigError, ListenerProtocol, ListenerSettings, Resolved,
};
use rivven_kafka::security::Principal;
use rivven_kafka::{AccessControl, ClientAuth, Listener, SaslMechanism, ServerTls};
use serde_json::{Value, json};

use super::admin_user::{self, AdminUser};
use super::listeners::{self, KafkaListener};
use super::oauth;
use super::port_tls::{Fault, PortFiles, PortTls};
use crate::oauth::Tokens;

const DEFAULT_AUDIT_BYTES: u64 = 256 << 20;
const MIN_AUDIT_BYTES: u64 = 64 << 10;

/// The validated settings.
#[derive(Debug, Clone)]
pub(crate) struct ClientAccess {
    /// There is at least one.
    pub(crate) listeners: Vec<KafkaListener>,
    /// Whether the one listener is that of `client_addr`.
    pub(crate) is_short_form: bool,
    /// The index of the listener whose advertised address the broker registers.
    pub(crate) registered: usize,
    pub(crate) acls: AclMode,
    pub(crate) control: AccessControl,
    pub(crate) admin_user: Option<AdminUser>,
    pub(crate) admin: AdminAccess,
    pub(crate) tokens: Option<Tokens>,
    /// The ports with TLS, and what their files held when they were loaded.
    pub(crate) tls_ports: Vec<PortTls>,
    pub(crate) tls_contents: FileContents,
    pub(crate) audit_file: Option<PathBuf>,
    pub(crate) audit_max_bytes: u64,
    pub(crate) produce_linger: Duration,
}

impl ClientAccess {
    /// The TLS settings of all ports.
    pub(crate) fn certificates(&self) -> Vec<ServerTls> {
        self.tls_ports.iter().map(|port| port.tls.clone()).collect()
    }

    /// A key that an open Kafka port and an open admin port would contradict.
    pub(super) const fn protecting_key(&self) -> Option<&'static str> {
        match self {
            Self {
                is_short_form: false,
                ..
            } => Some("listeners"),
            _ if !self.control.is_open() => Some("access.acls"),
            _ if self.admin.tls.is_some() => Some("admin.tls"),
            _ => None,
        }
    }

    /// The value of `listeners`, with defaults and absolute paths.
    pub(super) fn effective_listeners(&self) -> Value {
        let described = self.listeners.iter().map(|listener| {
            let mut settings = listener.effective.clone();
            settings.advertised_addr = Some(listener.advertised.to_string());
            let files = [
                &mut settings.certificate_file,
                &mut settings.key_file,
                &mut settings.ca_file,
                &mut settings.client_ca_file,
                &mut settings.client_crl_file,
            ];
            for path in files.into_iter().flatten() {
                *path = std::path::absolute(&path).unwrap_or_else(|_| path.clone());
            }
            let mut value = serde_json::to_value(settings).unwrap_or_default();
            if let Some(fields) = value.as_object_mut() {
                fields.retain(|_, field| !field.is_null() && *field != json!([]));
            }
            value
        });
        described.filter(|_| !self.is_short_form).collect()
    }
}

/// Who may use the admin port. The default is plain HTTP for every client.
#[derive(Debug, Clone, Default)]
pub(crate) struct AdminAccess {
    /// Each connection uses its current certificates.
    pub(crate) tls: Option<ServerTls>,
    /// Whether a client needs a password or a certificate, which both need `tls`. Otherwise a client
    /// without them is `User:ANONYMOUS`.
    pub(crate) requires_login: bool,
    /// Whether a client with `Read` on a topic gets its records.
    pub(crate) shows_records: bool,
    /// Verifies bearer tokens, which count as a login.
    pub(crate) tokens: Option<Tokens>,
    pub(crate) control: AccessControl,
    /// The names that the operator allows in `Host`. If it is empty, tools may use any name.
    pub(crate) allowed_hosts: Vec<String>,
    /// The hosts of this node's own addresses, which are always allowed.
    pub(crate) own_hosts: Vec<String>,
}

/// The problems found so far.
#[derive(Default)]
struct Problems(Vec<ConfigError>);

impl Problems {
    fn invalid(&mut self, key: &'static str, reason: impl Display) {
        self.0.push(ConfigError::Invalid {
            path: None,
            position: None,
            key,
            reason: reason.to_string(),
        });
    }

    fn missing(&mut self, key: &'static str, reason: &str) {
        let (path, reason) = (None, reason.to_owned());
        self.0.push(ConfigError::Missing { path, key, reason });
    }

    /// Reports a fault in the files of the sections `tls` and `admin`.
    fn keep_tls(&mut self, result: Result<ServerTls, Fault>) -> Option<ServerTls> {
        let report = |(key, reason)| {
            let key = match key {
                "key_file" => "cluster.tls.key_file",
                "ca_file" => "cluster.tls.ca_file",
                "client_ca_file" => "cluster.admin.client_ca_file",
                "client_crl_file" => "cluster.admin.client_crl_file",
                "principal_mapping_rules" => "cluster.admin.principal_mapping_rules",
                _ => "cluster.tls.certificate_file",
            };
            self.invalid(key, reason);
        };
        result.map_err(report).ok()
    }

    fn keep<T>(&mut self, key: &'static str, result: Result<T, impl Display>) -> Option<T> {
        result.map_err(|reason| self.invalid(key, reason)).ok()
    }
}

/// Runs every check. Without `resolved`, whose problems are reported already, it only checks.
pub(super) fn resolve(
    config: &ClusterConfig,
    resolved: Option<&Resolved>,
) -> Result<Option<ClientAccess>, ConfigError> {
    let mut problems = Problems::default();
    let mut contents = FileContents::default();
    let is_shared_valid = check_shared_certificate(config, &mut contents, &mut problems);
    let (mut built, tokens) = logins(config, is_shared_valid, &mut contents, &mut problems);
    let file = config
        .access
        .admin_user_file
        .as_deref()
        .map(admin_user::read);
    let admin_user = file.and_then(|user| problems.keep("cluster.access.admin_user_file", user));
    let control = access_control(config, admin_user.as_ref(), &mut problems);
    let mut admin = admin_access(config, is_shared_valid, &mut contents, &mut problems);
    let audit_max_bytes = check_audit(config, &mut problems);
    if !problems.0.is_empty() {
        return Err(ConfigError::Several(problems.0));
    }
    let Some(resolved) = resolved else {
        return Ok(None);
    };
    if config.listeners.is_empty() {
        let (name, protocol) = (ListenerSettings::DEFAULT_NAME, ListenerProtocol::Plaintext);
        built.push((
            Listener::new(name),
            ListenerSettings::new(name, &resolved.client_listen, protocol),
        ));
    }
    let listeners = built.into_iter().zip(resolved.listeners.iter().cloned());
    let listeners = listeners.map(
        |((security, effective), (listen, advertised))| KafkaListener {
            listen,
            advertised,
            security,
            effective,
        },
    );
    let advertised = resolved.listeners.iter().map(|(_, advertised)| advertised);
    let own = advertised
        .chain([&resolved.coordinator.node.cluster_addr])
        .chain(&resolved.admin_listen);
    admin.own_hosts = own.map(|address| address.host().to_owned()).collect();
    admin.control = control.clone();
    admin.tokens.clone_from(&tokens);
    let listeners: Vec<_> = listeners.collect();
    Ok(Some(ClientAccess {
        tls_ports: tls_ports(config, &listeners, &admin),
        tls_contents: contents,
        produce_linger: (config.clients.produce_linger_ms).map_or(
            rivven_kafka::KafkaServer::DEFAULT_PRODUCE_LINGER,
            Duration::from_millis,
        ),
        listeners,
        is_short_form: config.listeners.is_empty(),
        registered: ListenerSettings::registered(&config.listeners),
        acls: config.access.acls.unwrap_or_default(),
        control,
        admin_user,
        admin,
        tokens,
        audit_file: config.audit.file.clone(),
        audit_max_bytes,
    }))
}

/// The listeners with their effective settings, and the verifier of tokens.
fn logins(
    config: &ClusterConfig,
    is_shared_valid: bool,
    contents: &mut FileContents,
    problems: &mut Problems,
) -> (Vec<(Listener, ListenerSettings)>, Option<Tokens>) {
    let tokens = match oauth::build(&config.oauth) {
        Ok(tokens) => tokens,
        Err(faults) => {
            for fault in faults {
                match fault {
                    oauth::Fault::Missing(key, reason) => problems.missing(key, reason),
                    oauth::Fault::Invalid(key, reason) => problems.invalid(key, reason),
                }
            }
            // The listeners depend on the section.
            return (Vec::new(), None);
        }
    };
    let mut built = Vec::new();
    for given in &config.listeners {
        let listener = listeners::build(
            given,
            &config.tls,
            is_shared_valid,
            tokens.as_ref(),
            contents,
        );
        built.extend(problems.keep("cluster.listeners", listener).flatten());
    }
    let is_offered = built
        .iter()
        .any(|(l, _)| l.mechanisms().contains(&SaslMechanism::OauthBearer));
    if tokens.is_some() && problems.0.is_empty() && !is_offered && !admin_login_and_tls(config).1 {
        let reason =
            "no port takes tokens; offer OAUTHBEARER on one of `listeners`, or set admin.login";
        problems.invalid(oauth::ISSUER, reason);
    }
    (built, tokens)
}

fn tls_ports(config: &ClusterConfig, kafka: &[KafkaListener], admin: &AdminAccess) -> Vec<PortTls> {
    let kafka = kafka.iter().filter_map(|listener| {
        Some(PortTls {
            name: format!("the listener {}", listener.security.name()),
            tls: listener.security.tls()?.clone(),
            files: listeners::files(&listener.effective, &config.tls).ok()?,
            hosts: vec![listener.advertised.host().to_owned()],
        })
    });
    let admin = admin
        .tls
        .clone()
        .zip(admin_files(config))
        .map(|(tls, files)| PortTls {
            name: "the admin port".to_owned(),
            tls,
            files,
            hosts: [&admin.own_hosts[..], &admin.allowed_hosts].concat(),
        });
    kafka.chain(admin).collect()
}

fn admin_files(config: &ClusterConfig) -> Option<PortFiles> {
    let (tls, admin) = (&config.tls, &config.admin);
    Some(PortFiles {
        client_ca: admin.client_ca_file.clone(),
        client_crl: admin.client_crl_file.clone(),
        ..PortFiles::new(
            tls.certificate_file.as_ref()?,
            tls.key_file.as_ref()?,
            tls.ca_file.as_ref(),
        )
    })
}

/// Whether the admin port needs a login, and whether it has TLS.
pub(super) fn admin_login_and_tls(config: &ClusterConfig) -> (bool, bool) {
    let has_port = config.admin_addr.is_some();
    let is_enforced = config.access.acls == Some(AclMode::Enforce);
    let login = config.admin.login.unwrap_or(is_enforced);
    (
        has_port && login,
        has_port && config.admin.tls.unwrap_or(login),
    )
}

/// Checks the section `tls`. Returns false if it has a problem.
fn check_shared_certificate(
    config: &ClusterConfig,
    contents: &mut FileContents,
    problems: &mut Problems,
) -> bool {
    const CERTIFICATE: &str = "cluster.tls.certificate_file";
    let (login, admin_has_tls) = admin_login_and_tls(config);
    let uses_it = |l: &ListenerSettings| l.protocol.has_tls() && l.certificate_file.is_none();
    let is_used = login || admin_has_tls || config.listeners.iter().any(uses_it);
    let before = problems.0.len();
    match (&config.tls.certificate_file, &config.tls.key_file) {
        (None, None) if config.tls.ca_file.is_some() => {
            problems.missing(
                CERTIFICATE,
                "tls.ca_file needs the certificate that it checks",
            );
        }
        (None, None) => {}
        (None, Some(_)) => problems.missing(CERTIFICATE, "the key needs its certificate (PEM)"),
        (Some(_), None) => {
            let reason = "the certificate needs its private key (PEM, mode 600)";
            problems.missing("cluster.tls.key_file", reason);
        }
        (Some(_), Some(_)) if !is_used => {
            let reason = "no port uses it; give one of `listeners` the protocol ssl or sasl_ssl, or \
                          set admin.tls";
            problems.invalid(CERTIFICATE, reason);
        }
        (Some(certificate), Some(key)) => {
            let files = PortFiles::new(certificate, key, config.tls.ca_file.as_ref());
            problems.keep_tls(files.load(contents, ClientAuth::None, &[]));
        }
    }
    problems.0.len() == before
}

fn access_control(
    config: &ClusterConfig,
    admin_user: Option<&AdminUser>,
    problems: &mut Problems,
) -> AccessControl {
    const SUPER_USERS: &str = "cluster.access.super_users";
    let (access, before) = (&config.access, problems.0.len());
    let parsed = access
        .super_users
        .iter()
        .map(|text| match text.parse::<Principal>() {
            Ok(principal) if principal.is_user() && principal.name() != "*" => Ok(principal),
            _ => Err(format!(
                "{text:?} does not name one user, as User:alice does"
            )),
        });
    let listed: Vec<_> = parsed
        .filter_map(|principal| problems.keep(SUPER_USERS, principal))
        .collect();
    let mode = access.acls.unwrap_or_default();
    if mode == AclMode::Off {
        if !listed.is_empty() {
            let reason = "has no effect while acls is off, since every client may do everything; \
                          set acls: enforce, or remove it";
            problems.invalid(SUPER_USERS, reason);
        }
        return AccessControl::open();
    }
    if problems.0.len() == before
        && let Some(reason) = why_nobody_administers(config, &listed)
    {
        problems.invalid(
            "cluster.access.acls",
            format!("nobody could create the ACLs: {reason}"),
        );
    }
    let all = listed
        .into_iter()
        .chain(admin_user.map(|user| Principal::user(&user.name)));
    match mode {
        AclMode::Audit => AccessControl::audit_only(all),
        _ => AccessControl::enforced(all),
    }
}

/// Why no client can be a super user on this node, if none can.
fn why_nobody_administers(config: &ClusterConfig, listed: &[Principal]) -> Option<&'static str> {
    let has_admin_user = config.access.admin_user_file.is_some();
    if listed.is_empty() && !has_admin_user {
        return Some("set admin_user_file or super_users");
    }
    let has_anonymous = listed.contains(&Principal::anonymous());
    let has_named = listed.iter().any(|user| *user != Principal::anonymous());
    let admits = |listener: &ListenerSettings| match listener.protocol.has_sasl() {
        true => has_admin_user || has_named,
        false => has_anonymous || has_named && listener.client_ca_file.is_some(),
    };
    let is_admitted =
        config.listeners.iter().any(admits) || config.listeners.is_empty() && has_anonymous;
    let reason = "a super user needs one of `listeners` with SASL, or with client certificates and \
                  an entry in super_users";
    (!is_admitted).then_some(reason)
}

/// The settings of the admin port, without those that other sections decide.
fn admin_access(
    config: &ClusterConfig,
    is_shared_valid: bool,
    contents: &mut FileContents,
    problems: &mut Problems,
) -> AdminAccess {
    const CA: &str = "cluster.admin.client_ca_file";
    const CRL: &str = "cluster.admin.client_crl_file";
    const RULES: &str = "cluster.admin.principal_mapping_rules";
    const HOSTS: &str = "cluster.admin.allowed_hosts";
    let given = &config.admin;
    let (requires_login, has_tls) = admin_login_and_tls(config);
    for host in given
        .allowed_hosts
        .iter()
        .filter(|host| !is_host_pattern(host))
    {
        problems.invalid(
            HOSTS,
            format!("{host:?} is not a host name without a port, or *.DOMAIN"),
        );
    }
    let has_rules = !given.principal_mapping_rules.is_empty();
    let mut tls = None;
    if config.admin_addr.is_none() {
        let keys = [
            ("cluster.admin.login", given.login == Some(true)),
            ("cluster.admin.tls", given.tls == Some(true)),
            (CA, given.client_ca_file.is_some()),
            (CRL, given.client_crl_file.is_some()),
            (RULES, has_rules),
            (HOSTS, !given.allowed_hosts.is_empty()),
            ("cluster.admin.records", given.records == Some(true)),
        ];
        for (key, _) in keys.into_iter().filter(|(_, is_set)| *is_set) {
            problems.invalid(
                key,
                "the node has no admin port; set admin_addr, or remove this",
            );
        }
    } else if requires_login && !has_tls {
        let reason =
            "a login without TLS would expose the password; remove this, or set login: false";
        problems.invalid("cluster.admin.tls", reason);
    } else if !has_tls && given.client_ca_file.is_some() {
        problems.invalid(CA, "client certificates need admin.tls");
    } else if has_rules && given.client_ca_file.is_none() {
        problems.invalid(RULES, "needs client_ca_file");
    } else if given.client_crl_file.is_some() && given.client_ca_file.is_none() {
        problems.invalid(CRL, "needs client_ca_file");
    } else if has_tls && is_shared_valid {
        tls = admin_tls(config, contents, problems);
    }
    AdminAccess {
        tls,
        requires_login,
        shows_records: given.records.unwrap_or(requires_login),
        allowed_hosts: given.allowed_hosts.clone(),
        ..AdminAccess::default()
    }
}

fn admin_tls(
    config: &ClusterConfig,
    contents: &mut FileContents,
    problems: &mut Problems,
) -> Option<ServerTls> {
    let Some(files) = admin_files(config) else {
        let reason = match (config.admin.tls, config.admin.login) {
            (Some(_), _) => "admin.tls needs a certificate and its key_file",
            (None, Some(_)) => "admin.login needs TLS, and so a certificate and its key_file",
            (None, None) => {
                "with ACLs enforced the admin port needs a login over TLS, and so a certificate and \
                 its key_file; or set admin.login: false"
            }
        };
        problems.missing("cluster.tls.certificate_file", reason);
        return None;
    };
    // The probes of an orchestrator have no certificate.
    let rules = &config.admin.principal_mapping_rules;
    problems.keep_tls(files.load(contents, ClientAuth::Requested, rules))
}

fn is_host_pattern(text: &str) -> bool {
    let name = text.strip_prefix("*.").unwrap_or(text);
    let is_name = name
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    !name.is_empty() && is_name
        || text
            .trim_matches(['[', ']'])
            .parse::<std::net::Ipv6Addr>()
            .is_ok()
}

/// Returns the size at which the file is rotated.
fn check_audit(config: &ClusterConfig, problems: &mut Problems) -> u64 {
    if let Some(path) = config.audit.file.as_ref().filter(|path| path.is_dir()) {
        problems.invalid(
            "cluster.audit.file",
            format!("{} is a directory", path.display()),
        );
    }
    let max_bytes = config.audit.max_bytes.unwrap_or(DEFAULT_AUDIT_BYTES);
    if (1..MIN_AUDIT_BYTES).contains(&max_bytes) {
        let reason = format!("{max_bytes} is below {MIN_AUDIT_BYTES}; 0 turns the rotation off");
        problems.invalid("cluster.audit.max_bytes", reason);
    }
    max_bytes
}
