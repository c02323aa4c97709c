//! Converts the `security` section into the security modes of the transport and of SWIM.

use std::path::PathBuf;

use rivven_core_types::NodeName;
use rivven_swim::{SwimEncryption, SwimSecurity};
use rivven_transport::Security;
use zeroize::Zeroizing;

use super::checker::Checker;
use super::secret_file::{self, SecretFiles, SecretVariables, Secrets};
use super::{
    ClusterConfig, ConfigError, GossipEncryptionKind, Host, SecurityKind, SecuritySettings,
};

const SECTION: &str = "cluster.security";
const MODE: &str = "cluster.security.mode";
const SECRET: &str = "cluster.security.secret_file";
const PREVIOUS: &str = "cluster.security.previous_secret_file";
const CA: &str = "cluster.security.ca_file";
const CERTIFICATE: &str = "cluster.security.certificate_file";
const KEY: &str = "cluster.security.key_file";
const DENIED: &str = "cluster.security.denied_file";
const GOSSIP: &str = "cluster.security.gossip_secret_file";
const PREVIOUS_GOSSIP: &str = "cluster.security.previous_gossip_secret_file";
const GOSSIP_ENCRYPTION: &str = "cluster.security.gossip_encryption";

/// The security modes that the configuration selects.
pub(super) struct Chosen {
    pub(super) security: Security,
    pub(super) swim: SwimSecurity,
    /// The files that the secrets were read from, if any.
    pub(super) secrets: Option<SecretFiles>,
}

impl Chosen {
    const INSECURE: Self = Self {
        security: Security::InsecureDev,
        swim: SwimSecurity::InsecureDev,
        secrets: None,
    };

    fn shared(secrets: &Secrets) -> Result<Self, String> {
        Ok(Self {
            security: Security::SharedSecret(secrets.transport().map_err(|e| e.to_string())?),
            swim: SwimSecurity::SharedSecret(secrets.swim().map_err(|e| e.to_string())?),
            secrets: None,
        })
    }
}

/// Selects the security modes and reads their files. `is_private` means a standalone node with only
/// loopback addresses, which needs no security.
pub(super) fn choose(
    config: &ClusterConfig,
    host: Host<'_>,
    is_private: bool,
    node: Option<&NodeName>,
) -> Result<Chosen, ConfigError> {
    let origin = &config.origin;
    if let Host::Embedded { secret: Some(key) } = host {
        return supplied_secret(config, key);
    }
    let Some(security) = &config.security else {
        if is_private {
            return Ok(Chosen::INSECURE);
        }
        let reason = "choose `mode: mutual_tls` with certificates, `mode: shared_secret` with a \
                      `secret_file`, or, for development alone, `mode: insecure_dev`";
        let hint = match host {
            Host::Broker | Host::BrokerWith(_) => "; or put a secret into RIVVEN_SECRET",
            Host::Embedded { .. } => "; or call `.secret(..)` on the builder",
        };
        return Err(origin.missing(SECTION, format!("{reason}{hint}")));
    };
    let none = SecretVariables::default();
    let sources = Sources {
        check: Checker::new(origin),
        security,
        variables: match host {
            Host::BrokerWith(variables) => variables,
            Host::Broker | Host::Embedded { .. } => &none,
        },
    };
    sources.refuse_unused();
    let chosen = match security.mode {
        SecurityKind::InsecureDev => Some(Chosen::INSECURE),
        SecurityKind::SharedSecret => sources.shared_secret(),
        SecurityKind::MutualTls => sources.mutual_tls(node),
    };
    let chosen = chosen.and_then(|chosen| sources.encrypt_gossip(chosen));
    sources.check.finish(chosen)
}

/// Uses the secret given to the builder. It never silently replaces a configured mode, such as TLS.
fn supplied_secret(config: &ClusterConfig, secret: &[u8]) -> Result<Chosen, ConfigError> {
    if let Some(security) = &config.security {
        let reason = "conflicts with `.secret(..)` on the builder; use only one of them";
        return Err(config.origin.invalid(security.mode.name(), MODE, reason));
    }
    let secrets = Secrets {
        primary: Zeroizing::new(secret.to_vec()),
        previous: None,
    };
    Chosen::shared(&secrets).map_err(|reason| config.origin.invalid("", SECTION, reason))
}

/// The places that keys and secrets come from, and the problems found in them.
struct Sources<'a> {
    check: Checker<'a>,
    security: &'a SecuritySettings,
    variables: &'a SecretVariables,
}

/// A file of the section, with its key.
type File<'a> = (&'a Option<PathBuf>, &'static str);

impl Sources<'_> {
    fn invalid(&self, (file, key): File<'_>, reason: impl std::fmt::Display) {
        let path = file.clone().unwrap_or_default();
        self.check.invalid(path.display(), key, reason);
    }

    /// Rejects settings that the security mode does not use, because the operator would expect
    /// protection that is not there.
    fn refuse_unused(&self) {
        use SecurityKind::{MutualTls, SharedSecret};
        let security = self.security;
        for (key, file, of) in [
            (SECRET, &security.secret_file, SharedSecret),
            (PREVIOUS, &security.previous_secret_file, SharedSecret),
            (CA, &security.ca_file, MutualTls),
            (CERTIFICATE, &security.certificate_file, MutualTls),
            (KEY, &security.key_file, MutualTls),
            (DENIED, &security.denied_file, MutualTls),
            (GOSSIP, &security.gossip_secret_file, MutualTls),
            (
                PREVIOUS_GOSSIP,
                &security.previous_gossip_secret_file,
                MutualTls,
            ),
        ] {
            if of != security.mode && (file.is_some() || self.variables.get(key).is_some()) {
                let name = security.mode.name();
                let reason = format!("mode: {name} does not use it; remove it, or change the mode");
                self.invalid((file, key), reason);
            }
        }
    }

    fn encrypt_gossip(&self, chosen: Chosen) -> Option<Chosen> {
        let encryption = match self.security.gossip_encryption {
            None | Some(GossipEncryptionKind::Off) => return Some(chosen),
            Some(GossipEncryptionKind::Preferred) => SwimEncryption::Preferred,
            Some(GossipEncryptionKind::Required) => SwimEncryption::Required,
        };
        let swim = chosen.swim.with_encryption(encryption);
        let swim = swim.map_err(|e| self.check.invalid(encryption, GOSSIP_ENCRYPTION, e));
        Some(Chosen {
            swim: swim.ok()?,
            ..chosen
        })
    }

    fn shared_secret(&self) -> Option<Chosen> {
        let primary = (&self.security.secret_file, SECRET);
        let previous = (&self.security.previous_secret_file, PREVIOUS);
        let needed = "mode: shared_secret needs the path of a file with at least 16 bytes";
        let (held, secrets) = self.secrets(primary, previous, needed)?;
        let chosen = Chosen::shared(&held).map_err(|e| self.invalid(primary, e));
        Some(Chosen {
            secrets,
            ..chosen.ok()?
        })
    }

    /// Reads the current and the previous secret. Also returns their files, unless they come from
    /// variables.
    fn secrets(
        &self,
        primary: File<'_>,
        previous: File<'_>,
        needed: &str,
    ) -> Option<(Secrets, Option<SecretFiles>)> {
        // `None` after an error, and an empty secret if there is none.
        let read = |(file, key): File<'_>| match (self.variables.get(key), file) {
            (Some(secret), _) => Some(secret.clone()),
            (None, Some(path)) => {
                let secret = secret_file::read(path);
                secret.map_err(|e| self.invalid((file, key), e)).ok()
            }
            (None, None) => Some(Zeroizing::default()),
        };
        let is_variable = |(_, key): File<'_>| self.variables.get(key).is_some();
        if primary.0.is_none() && !is_variable(primary) {
            self.check.missing(primary.1, needed);
            return None;
        }
        // Files are reloaded as a pair, and variables never.
        let has_previous = previous.0.is_some() || is_variable(previous);
        if has_previous && is_variable(primary) != is_variable(previous) {
            let reason =
                "the current and the previous secret must both be in files, or both in variables";
            self.invalid(previous, reason);
            return None;
        }
        let (current, former) = (read(primary), read(previous));
        let mut held = Secrets {
            primary: current?,
            previous: None,
        };
        // Check the current secret alone first, so that the error names the right key.
        held.transport()
            .map_err(|e| self.invalid(primary, e))
            .ok()?;
        held.previous = Some(former?).filter(|secret| !secret.is_empty());
        held.transport()
            .map_err(|e| self.invalid(previous, e))
            .ok()?;
        let file = primary.0.as_ref().filter(|_| !is_variable(primary));
        let files = file.map(|file| SecretFiles {
            primary: file.clone(),
            previous: previous.0.clone(),
            held: held.clone(),
        });
        Some((held, files))
    }

    #[cfg(not(feature = "tls"))]
    fn mutual_tls(&self, _: Option<&NodeName>) -> Option<Chosen> {
        let reason = "this build has no TLS; enable the feature `tls` of rivven-coordinator";
        self.check
            .invalid(SecurityKind::MutualTls.name(), MODE, reason);
        None
    }

    #[cfg(feature = "tls")]
    fn mutual_tls(&self, node: Option<&NodeName>) -> Option<Chosen> {
        use rivven_transport::pem_files::FileContents;
        use rivven_transport::{TlsConfig, TlsFiles};

        let security = self.security;
        let required = |file: &Option<PathBuf>, key, what: &str| {
            if file.is_none() {
                self.check.missing(key, what);
            }
            file.clone()
        };
        let ca = "mode: mutual_tls needs the CAs to trust (PEM)";
        let ca = required(&security.ca_file, CA, ca);
        let certificate = "mode: mutual_tls needs this node's certificate (PEM)";
        let certificate = required(&security.certificate_file, CERTIFICATE, certificate);
        let key = "mode: mutual_tls needs the certificate's private key (PEM, mode 600)";
        let key = required(&security.key_file, KEY, key);
        let needed = "TLS does not cover the failure detector's datagrams: name a file with at least \
                      16 bytes, the same on all nodes";
        let gossip = (&security.gossip_secret_file, GOSSIP);
        let previous = (&security.previous_gossip_secret_file, PREVIOUS_GOSSIP);
        let secrets = self.secrets(gossip, previous, needed);
        let files = TlsFiles {
            ca: ca?,
            certificate: certificate?,
            key: key?,
            denied: security.denied_file.clone(),
        };
        let contents = FileContents::read(files.paths());
        let tls = TlsConfig::files(files);
        if let Err(error) = tls.check_contents(node?, &contents) {
            let certificate = (&security.certificate_file, CERTIFICATE);
            let all = [
                certificate,
                (&security.key_file, KEY),
                (&security.ca_file, CA),
                (&security.denied_file, DENIED),
            ];
            let at_fault = all
                .into_iter()
                .find(|(file, _)| file.as_ref() == Some(&error.path));
            self.invalid(at_fault.unwrap_or(certificate), error);
            return None;
        }
        let (held, secrets) = secrets?;
        let swim = held.swim().map_err(|e| self.invalid(gossip, e)).ok()?;
        Some(Chosen {
            security: Security::MutualTls(tls),
            swim: SwimSecurity::SharedSecret(swim),
            secrets,
        })
    }
}
