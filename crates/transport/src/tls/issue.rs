//! Issuing certificates, for development, for small clusters, and for use within one process.

use std::fmt;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, SanType,
};
use rivven_core_types::NodeName;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use zeroize::Zeroizing;

use super::config::TlsConfig;
use super::identity::{CertificateIdentity, ClusterName};
use crate::error::TransportError;

/// Tolerated clock skew between hosts. A certificate's validity starts this much in the past.
const SKEW: Duration = Duration::from_secs(300);
const DAY: Duration = Duration::from_secs(86_400);
/// Maximum validity, in days.
const MAX_DAYS: u32 = 36_500;

/// A certificate authority (CA) for one cluster, including its private key. It issues node
/// certificates.
pub struct CertificateAuthority {
    cluster: ClusterName,
    certificate_pem: String,
    key_pem: Zeroizing<String>,
    issuer: Issuer<'static, KeyPair>,
}

/// A node certificate with its private key.
pub struct IssuedCertificate {
    /// The certificate, in PEM format.
    pub certificate_pem: String,
    /// The private key, in PEM format. It is wiped from memory when dropped.
    pub key_pem: Zeroizing<String>,
}

impl fmt::Debug for IssuedCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("IssuedCertificate(redacted)")
    }
}

impl fmt::Debug for CertificateAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CertificateAuthority")
            .field("cluster", &self.cluster)
            .finish_non_exhaustive()
    }
}

fn failed(error: impl fmt::Display) -> TransportError {
    TransportError::Certificate(error.to_string())
}

/// The parameters that CA and node certificates have in common.
fn parameters(common_name: &str, days: u32) -> Result<CertificateParams, TransportError> {
    if !(1..=MAX_DAYS).contains(&days) {
        return Err(failed(format!(
            "a certificate is valid for 1 to {MAX_DAYS} days, not {days}"
        )));
    }
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = DistinguishedName::new();
    parameters
        .distinguished_name
        .push(DnType::CommonName, common_name);
    let now = SystemTime::now();
    parameters.not_before = (now - SKEW).into();
    parameters.not_after = (now + DAY * days).into();
    Ok(parameters)
}

impl CertificateAuthority {
    /// Creates a CA with a new key, valid for `days` (1 to 36,500) from now.
    pub fn create(cluster: ClusterName, days: u32) -> Result<Self, TransportError> {
        let mut parameters = parameters(&format!("rivven CA of {cluster}"), days)?;
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        // The organization field records the CA's cluster in its certificate.
        parameters
            .distinguished_name
            .push(DnType::OrganizationName, cluster.as_str());
        let key = KeyPair::generate().map_err(failed)?;
        let key_pem = Zeroizing::new(key.serialize_pem());
        let certificate_pem = parameters.self_signed(&key).map_err(failed)?.pem();
        Ok(Self {
            cluster,
            certificate_pem,
            key_pem,
            issuer: Issuer::new(parameters, key),
        })
    }

    /// Loads a CA that [`Self::create`] made earlier. Fails unless the key and the cluster match
    /// the certificate.
    pub fn from_pem(
        cluster: ClusterName,
        certificate_pem: &str,
        key_pem: &str,
    ) -> Result<Self, TransportError> {
        let key = KeyPair::from_pem(key_pem).map_err(failed)?;
        let mut parameters = parameters(&format!("rivven CA of {cluster}"), 1)?;
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters
            .distinguished_name
            .push(DnType::OrganizationName, cluster.as_str());
        // A certificate names its issuer by the fields set above. The test certificate issued below
        // verifies only if they match the loaded CA.
        let loaded = Self {
            cluster,
            certificate_pem: certificate_pem.to_owned(),
            key_pem: Zeroizing::new(key_pem.to_owned()),
            issuer: Issuer::new(parameters, key),
        };
        let probe = loaded.issue(&NodeName::new("probe").map_err(failed)?, 1)?;
        super::verify::check_issued(certificate_pem, &probe.certificate_pem)?;
        Ok(loaded)
    }

    /// Issues a certificate for `node`, valid for `days` (1 to 36,500) from now. It serves as both
    /// client and server certificate.
    pub fn issue(&self, node: &NodeName, days: u32) -> Result<IssuedCertificate, TransportError> {
        // A node is a TLS server on incoming connections and a TLS client on outgoing ones.
        let roles = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        self.issue_for(node, days, roles)
    }

    /// Issues a certificate for `node`, valid for `days` from now, and returns TLS settings that present it
    /// and trust this CA. The settings do not contain the CA's private key.
    ///
    /// # Errors
    /// `node` is not a valid node name, or `days` is not in 1 to 36,500.
    pub fn tls_config(
        &self,
        node: impl AsRef<str>,
        days: u32,
    ) -> Result<TlsConfig, TransportError> {
        let issued = self.issue(&NodeName::new(node).map_err(failed)?, days)?;
        let (certificate, key) = (&issued.certificate_pem, &issued.key_pem);
        Ok(TlsConfig::from_pem(&self.certificate_pem, certificate, key))
    }

    fn issue_for(
        &self,
        node: &NodeName,
        days: u32,
        roles: Vec<ExtendedKeyUsagePurpose>,
    ) -> Result<IssuedCertificate, TransportError> {
        let identity = CertificateIdentity {
            cluster: self.cluster.clone(),
            node: node.clone(),
        };
        let mut parameters = parameters(node.as_str(), days)?;
        let uri = identity.uri().as_str().try_into().map_err(failed)?;
        parameters.subject_alt_names = vec![SanType::URI(uri)];
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = roles;
        parameters.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().map_err(failed)?;
        let certificate = parameters.signed_by(&key, &self.issuer).map_err(failed)?;
        Ok(IssuedCertificate {
            certificate_pem: certificate.pem(),
            key_pem: Zeroizing::new(key.serialize_pem()),
        })
    }

    /// The cluster for which this CA issues certificates.
    pub const fn cluster(&self) -> &ClusterName {
        &self.cluster
    }

    /// The CA's certificate, in PEM format.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// The CA's private key, in PEM format.
    pub fn key_pem(&self) -> &Zeroizing<String> {
        &self.key_pem
    }
}

/// Parses the certificates of a PEM text. Fails if there are none.
pub(super) fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let parsed = parsed.map_err(|e| format!("not PEM: {e}"))?;
    if parsed.is_empty() {
        return Err("it holds no certificate".to_owned());
    }
    Ok(parsed)
}

/// Parses the private key of a PEM text.
pub(super) fn private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    PrivateKeyDer::from_pem_slice(pem).map_err(|e| format!("it holds no private key: {e}"))
}

#[cfg(test)]
mod tests {
    use super::super::verify::check_issued;
    use super::*;

    #[test]
    fn a_certificate_for_one_role_alone_is_refused() {
        let ca = CertificateAuthority::create("orders".parse().unwrap(), 1).unwrap();
        let node = NodeName::new("a").unwrap();
        let server = ExtendedKeyUsagePurpose::ServerAuth;
        let client = ExtendedKeyUsagePurpose::ClientAuth;
        let judged = |roles: &[ExtendedKeyUsagePurpose]| {
            let issued = ca.issue_for(&node, 1, roles.to_vec()).unwrap();
            check_issued(ca.certificate_pem(), &issued.certificate_pem)
        };
        judged(&[server.clone(), client.clone()]).unwrap();
        for one in [server, client] {
            let error = judged(&[one]).unwrap_err().to_string();
            assert!(error.contains("serverAuth and clientAuth"), "{error}");
        }
    }
}
