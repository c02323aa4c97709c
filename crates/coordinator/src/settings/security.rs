//! Converts the `security` section into the security modes of the transport and of SWIM.

use std::path::PathBuf;

use rivven_core_types::NodeName;
use rivven_swim::SwimSecurity;
use rivven_transport::Security;
use zeroize::Zeroizing;

use super::origin::Origin;
use super::secret_file::{self, SecretFiles, Secrets};
use super::{ClusterConfig, ConfigError, Host, SecurityKind, SecuritySettings};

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
    node: &NodeName,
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
            Host::Broker => "",
            Host::Embedded { .. } => "; or call `.secret(..)` on the builder",
        };
        return Err(origin.missing(SECTION, format!("{reason}{hint}")));
    };
    refuse_unused(origin, security)?;
    match security.mode {
        SecurityKind::InsecureDev => Ok(Chosen::INSECURE),
        SecurityKind::SharedSecret => shared_secret(origin, security),
        SecurityKind::MutualTls => mutual_tls(origin, security, node),
    }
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

/// Rejects settings that the security mode does not use, because the operator would expect
/// protection that is not there.
fn refuse_unused(origin: &Origin, security: &SecuritySettings) -> Result<(), ConfigError> {
    use SecurityKind::{MutualTls, SharedSecret};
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
        if let Some(file) = file.as_ref().filter(|_| of != security.mode) {
            let name = security.mode.name();
            let reason = format!("mode: {name} does not use it; remove it, or change the mode");
            return Err(origin.invalid(file.display(), key, reason));
        }
    }
    Ok(())
}

fn shared_secret(origin: &Origin, security: &SecuritySettings) -> Result<Chosen, ConfigError> {
    let reason = "mode: shared_secret needs the path of a file with at least 16 bytes";
    let file = security.secret_file.as_ref();
    let file = file.ok_or_else(|| origin.missing(SECRET, reason))?;
    let previous = security.previous_secret_file.as_ref();
    let secrets = read_secrets(origin, (file, SECRET), (previous, PREVIOUS))?;
    let chosen = Chosen::shared(&secrets.held);
    Ok(Chosen {
        secrets: Some(secrets),
        ..chosen.map_err(|e| origin.invalid(file.display(), SECRET, e))?
    })
}

/// Reads the current and the previous secret. Each path comes with its YAML key, for error
/// messages.
fn read_secrets(
    origin: &Origin,
    (file, key): (&PathBuf, &'static str),
    (previous, previous_key): (Option<&PathBuf>, &'static str),
) -> Result<SecretFiles, ConfigError> {
    let invalid = |reason: String| origin.invalid(file.display(), key, reason);
    let mut held = Secrets {
        primary: secret_file::read(file).map_err(invalid)?,
        previous: None,
    };
    // Check the current secret alone first, so that the error names the right file.
    held.transport().map_err(|e| invalid(e.to_string()))?;
    if let Some(file) = previous {
        let invalid = |reason: String| origin.invalid(file.display(), previous_key, reason);
        let secret = secret_file::read(file).map_err(invalid)?;
        held.previous = Some(secret).filter(|secret| !secret.is_empty());
        held.transport().map_err(|e| invalid(e.to_string()))?;
    }
    Ok(SecretFiles {
        primary: file.clone(),
        previous: previous.cloned(),
        held,
    })
}

#[cfg(not(feature = "tls"))]
fn mutual_tls(origin: &Origin, _: &SecuritySettings, _: &NodeName) -> Result<Chosen, ConfigError> {
    let reason = "this build has no TLS; enable the feature `tls` of rivven-coordinator";
    Err(origin.invalid(SecurityKind::MutualTls.name(), MODE, reason))
}

#[cfg(feature = "tls")]
fn mutual_tls(
    origin: &Origin,
    security: &SecuritySettings,
    node: &NodeName,
) -> Result<Chosen, ConfigError> {
    use rivven_transport::{TlsConfig, TlsFiles};

    let required = |file: &Option<PathBuf>, key, what: &str| {
        file.clone().ok_or_else(|| origin.missing(key, what))
    };
    let ca = "mode: mutual_tls needs the CAs to trust (PEM)";
    let ca = required(&security.ca_file, CA, ca)?;
    let certificate = "mode: mutual_tls needs this node's certificate (PEM)";
    let certificate = required(&security.certificate_file, CERTIFICATE, certificate)?;
    let key = "mode: mutual_tls needs the certificate's private key (PEM, mode 600)";
    let key = required(&security.key_file, KEY, key)?;
    let gossip = "TLS does not cover the failure detector's datagrams: name a file with at least 16 \
                  bytes, the same on all nodes";
    let gossip = required(&security.gossip_secret_file, GOSSIP, gossip)?;
    let tls = TlsConfig::files(TlsFiles {
        ca,
        certificate: certificate.clone(),
        key,
        denied: security.denied_file.clone(),
    });
    tls.check(node)
        .map_err(|e| origin.invalid(certificate.display(), CERTIFICATE, e))?;
    let previous = security.previous_gossip_secret_file.as_ref();
    let secrets = read_secrets(origin, (&gossip, GOSSIP), (previous, PREVIOUS_GOSSIP))?;
    let swim = secrets.held.swim();
    let swim = swim.map_err(|e| origin.invalid(gossip.display(), GOSSIP, e))?;
    Ok(Chosen {
        security: Security::MutualTls(tls),
        swim: SwimSecurity::SharedSecret(swim),
        secrets: Some(secrets),
    })
}
