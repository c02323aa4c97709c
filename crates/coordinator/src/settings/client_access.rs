//! The sections that say how clients reach `rivven-node` and what they may do.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::declare::section;
use super::lenient;

/// How clients connect to a listener. These are the values of Kafka's `security.protocol`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ListenerProtocol {
    /// No TLS and no login.
    Plaintext,
    /// TLS, with client certificates if the listener asks for them.
    Ssl,
    /// A SASL login without TLS.
    SaslPlaintext,
    /// A SASL login over TLS.
    SaslSsl,
}

impl ListenerProtocol {
    /// The name of the protocol in YAML.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plaintext => "plaintext",
            Self::Ssl => "ssl",
            Self::SaslPlaintext => "sasl_plaintext",
            Self::SaslSsl => "sasl_ssl",
        }
    }

    /// Whether connections are encrypted.
    pub const fn has_tls(self) -> bool {
        matches!(self, Self::Ssl | Self::SaslSsl)
    }

    /// Whether clients log in.
    pub const fn has_sasl(self) -> bool {
        matches!(self, Self::SaslPlaintext | Self::SaslSsl)
    }
}

/// Whether a TLS client shows a certificate. These are the values of Kafka's `ssl.client.auth`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ClientAuthKind {
    /// It is not asked for one.
    None,
    /// It may show one.
    Requested,
    /// It must show one.
    Required,
}

/// An entry of `listeners`: a Kafka port of `rivven-node`.
///
/// A key that the protocol does not use is an error. A client learns only the addresses of the listener
/// that it asked, and does not see a node that lacks a listener of that name. A node registers the
/// advertised address of its listener `default`, or else of its first listener.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ListenerSettings {
    /// The name, which is the same on all nodes: 1 to 64 letters, digits, `_` or `-`. Required.
    pub name: String,
    /// The `host:port` to listen on. Required.
    pub addr: String,
    /// The `host:port` that the clients of this listener are given. Default: `addr`, or the host's name or
    /// address if that is a wildcard.
    pub advertised_addr: Option<String>,
    /// The client's `security.protocol`: `plaintext`, `ssl`, `sasl_plaintext` or `sasl_ssl`. Required, so
    /// that no listener is open by omission.
    #[serde(deserialize_with = "lenient::choice")]
    pub protocol: ListenerProtocol,
    /// Some of `SCRAM-SHA-256`, `SCRAM-SHA-512`, `PLAIN` and `OAUTHBEARER`. The last two need `sasl_ssl` or
    /// `allow_cleartext`. `OAUTHBEARER` also needs the `oauth` section. Default: all that are allowed.
    #[serde(default, deserialize_with = "lenient::addresses")]
    pub sasl_mechanisms: Vec<String>,
    /// Whether `sasl_plaintext` may offer PLAIN and OAUTHBEARER, which show the password or the token
    /// to the network. Default: false.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow_cleartext: Option<bool>,
    /// The time after which a SASL client must log in again (KIP-368), from 1 s to 365 days. Default:
    /// unlimited.
    pub session_lifetime_ms: Option<u64>,
    /// The certificate chain, in PEM. Default: that of the `tls` section.
    pub certificate_file: Option<PathBuf>,
    /// The private key of this listener's certificate, in PEM. Default: that of the `tls` section.
    pub key_file: Option<PathBuf>,
    /// The CAs that the clients trust. One of them must have signed this listener's own certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<PathBuf>,
    /// The CAs of client certificates, in PEM.
    pub client_ca_file: Option<PathBuf>,
    /// The revocation lists for client certificates. Needs `client_ca_file`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_crl_file: Option<PathBuf>,
    /// Whether clients show a certificate: `none`, `requested` or `required`. Default: `required` if
    /// `client_ca_file` is set.
    #[serde(default, deserialize_with = "lenient::optional_choice")]
    pub client_auth: Option<ClientAuthKind>,
    /// The rules that turn the subject of a client certificate into a user name, as Kafka's
    /// `ssl.principal.mapping.rules`. Needs `ssl` and `client_ca_file`. Default: `DEFAULT`, which keeps the
    /// subject.
    #[serde(default, deserialize_with = "lenient::texts")]
    pub principal_mapping_rules: Vec<String>,
}

impl ListenerSettings {
    /// The name of the listener that `client_addr` stands for.
    pub const DEFAULT_NAME: &str = "default";

    /// Creates the listener `name` on `addr`, with the defaults of `protocol`.
    pub fn new(name: impl ToString, addr: impl ToString, protocol: ListenerProtocol) -> Self {
        Self {
            name: name.to_string(),
            addr: addr.to_string(),
            advertised_addr: None,
            protocol,
            sasl_mechanisms: Vec::new(),
            allow_cleartext: None,
            session_lifetime_ms: None,
            certificate_file: None,
            key_file: None,
            ca_file: None,
            client_ca_file: None,
            client_crl_file: None,
            client_auth: None,
            principal_mapping_rules: Vec::new(),
        }
    }

    /// The index of the listener whose address the broker registers: `default`, or else the first.
    #[doc(hidden)]
    pub fn registered(listeners: &[Self]) -> usize {
        let default = listeners.iter().position(|l| l.name == Self::DEFAULT_NAME);
        default.unwrap_or(0)
    }

    pub(super) const fn files_mut(&mut self) -> [&mut Option<PathBuf>; 5] {
        [
            &mut self.certificate_file,
            &mut self.key_file,
            &mut self.ca_file,
            &mut self.client_ca_file,
            &mut self.client_crl_file,
        ]
    }
}

section! {
    /// The `tls` section: the certificate that `rivven-node` shows to its clients.
    ///
    /// The listeners and the admin port show this certificate. It must name the hosts that clients connect
    /// to. The node reloads the files while it runs.
    #[derive(Default)]
    TlsSettings "tls" {
        /// The certificate chain, in PEM.
        certificate_file: Option<PathBuf>, Path, "The certificate chain that clients are shown, in PEM";
        /// The private key, in PEM, with file mode 600 or 640.
        key_file: Option<PathBuf>, Path, "The private key of that certificate, in PEM";
        /// The CAs that the clients trust. One of them must have signed the certificate.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ca_file: Option<PathBuf>, Path, "The CAs that clients trust; a renewed certificate must come from one";
    }
}

/// What `rivven-node` does with the cluster's ACLs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum AclMode {
    /// It allows every request.
    #[default]
    Off,
    /// It records the requests that no ACL allows, and serves them.
    Audit,
    /// It denies the requests that no ACL allows.
    Enforce,
}

impl AclMode {
    /// The name of the mode in YAML.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Audit => "audit",
            Self::Enforce => "enforce",
        }
    }
}

section! {
    /// The `access` section: what the clients of `rivven-node` may do.
    ///
    /// `audit` and `enforce` need a super user, and a listener on which one can be recognized. A client
    /// without a login or a certificate is `User:ANONYMOUS`.
    #[derive(Default)]
    AccessSettings "access" {
        /// Whether a request needs an ACL that allows it. `enforce` denies what no ACL allows. `audit`
        /// records such requests and serves them, except for changes to users and ACLs. Default: `off`.
        #[serde(default, deserialize_with = "lenient::optional_choice")]
        acls: Option<AclMode>, Choice(&["off", "audit", "enforce"]),
            "Whether a request needs an ACL that allows it";
        /// The principals that need no ACL, such as `User:ops`. In one text, `;` separates them. The key is
        /// refused with `acls: off`.
        #[serde(default, deserialize_with = "lenient::texts")]
        super_users: Vec<String>, List("User:NAME;...", &[';']), "The principals that need no ACL";
        /// The name and the salted credentials of the first admin user, who is a super user.
        admin_user_file: Option<PathBuf>, Path, "The file with the salted credentials of the first admin user";
    }
}

section! {
    /// The `admin` section: who may use the admin port of `rivven-node`.
    ///
    /// These keys need `admin_addr`.
    #[derive(Default)]
    AdminSettings "admin" {
        /// Whether requests need a login. The probes never do. Needs `admin.tls`. Default: true with
        /// `access.acls: enforce`.
        login: Option<bool>, Switch, "Whether the admin port needs a login";
        /// Whether the port speaks HTTPS, with the certificate of the `tls` section. Default:
        /// `admin.login`.
        tls: Option<bool>, Switch, "Whether the admin port speaks HTTPS";
        /// The CAs of client certificates, in PEM. Such a certificate counts as a login. Needs `admin.tls`.
        client_ca_file: Option<PathBuf>, Path, "The CAs of the admin port's client certificates, in PEM";
        /// The revocation lists for client certificates. Needs `client_ca_file`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        client_crl_file: Option<PathBuf>, Path, "The revocation lists of those CAs";
        /// The rules that turn the subject of a client certificate into a user name, as for a listener.
        /// Default: `DEFAULT`, which keeps the subject.
        #[serde(default, deserialize_with = "lenient::texts")]
        principal_mapping_rules: Vec<String>, RULES, "Turn the subject of such a certificate into a user name";
        /// The host names by which clients may reach the port. `*.example.com` stands for all subdomains.
        #[serde(default, deserialize_with = "lenient::addresses")]
        allowed_hosts: Vec<String>, List("HOST,...", &[',']),
            "The host names by which clients may reach the admin port";
        /// Whether the status page and its API show records. `rivven-node dev` sets it. Default:
        /// `admin.login`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        records: Option<bool>, Switch, "Whether the status page shows the records of topics";
    }
}

section! {
    /// The `audit` section: where `rivven-node` records logins, denials and changes.
    #[derive(Default)]
    AuditSettings "audit" {
        /// The file of the audit log, which has one JSON object per line. Default: none, and the events go
        /// to the node's log.
        file: Option<PathBuf>, Path, "The file of the audit log; without it, the node's log takes the events";
        /// The size at which the node renames the file to `FILE.1` and starts a new one. Range: from 64
        /// KiB, or 0 for never.
        max_bytes: Option<u64>, Bytes, "Size at which the audit file is rotated; 0 is never";
    }
}

section! {
    /// The `oauth` section: the identity provider whose tokens `rivven-node` accepts.
    #[derive(Default)]
    OauthSettings "oauth" {
        /// The URL of the provider's public keys, a JSON Web Key Set of at most 1 MiB. This key or
        /// `jwks_file` is required.
        jwks_url: Option<String>, Text, "The URL of the identity provider's public keys";
        /// A file with the provider's public keys, in place of the URL.
        jwks_file: Option<PathBuf>, Path, "A file with those keys, in place of the URL";
        /// The CAs that may sign the provider's certificate, in PEM. Default: those of the system.
        ca_file: Option<PathBuf>, Path, "The CAs of the provider's certificate, in PEM";
        /// Whether the URL may use `http` for a host other than this one. Anyone who can alter the response
        /// can then log in. Default: false.
        allow_http: Option<bool>, Switch, "Whether keys may come from another host without TLS";
        /// The value that a token's `iss` must have. Required.
        issuer: Option<String>, Text, "The issuer that a token must name";
        /// A token's `aud` must have one of these values. Required.
        #[serde(default, deserialize_with = "lenient::addresses")]
        audience: Vec<String>, List("NAME,...", &[',']), "The audiences of which a token must name one";
        /// Whether a token without `aud` is accepted. Default: false.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        allow_no_audience: Option<bool>, Switch, "Whether a token without an audience is accepted";
        /// The claim that holds the user's name. Default: `sub`.
        principal_claim: Option<String>, Text, "The claim that holds the user's name";
        /// By how much the provider's clock may differ. Default: 30.
        clock_skew_secs: Option<u64>, SECONDS, "By how much the provider's clock may differ",
            within 0..=3_600;
        /// The time between two reads of the keys. Default: 300, or 5 for a file.
        refresh_secs: Option<u64>, SECONDS, "Time between two reads of the keys",
            within 2..=86_400;
    }
}
