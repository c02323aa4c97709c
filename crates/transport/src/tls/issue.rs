//! Issuing certificates, for development, for small clusters, and for use within one process.

use std::fmt;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    RevokedCertParams, SanType,
};
use rivven_core_types::NodeName;
use rustls_pki_types::DnsName;
use zeroize::Zeroizing;

use super::config::TlsConfig;
use super::formats::certificates;
use super::identity::{CertificateIdentity, ClusterName};
use super::revocation::RevocationList;
use super::x509::CertificateInfo;
use crate::error::TransportError;

/// Tolerated clock skew between hosts. A certificate's validity starts this much in the past.
const SKEW: Duration = Duration::from_secs(300);
const DAY: Duration = Duration::from_secs(86_400);
/// Maximum validity, in days.
const MAX_DAYS: u32 = 36_500;
/// Maximum length of a common name, in characters (RFC 5280, appendix A.1).
const MAX_COMMON_NAME_CHARS: usize = 64;

/// A certificate authority (CA) for one cluster, including its private key. It issues the
/// certificates of nodes, of the ports that clients use, and of clients.
pub struct CertificateAuthority {
    cluster: ClusterName,
    certificate_pem: String,
    key_pem: Zeroizing<String>,
    issuer: Issuer<'static, KeyPair>,
}

/// A certificate with its private key.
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

/// The parameters that all certificates have in common.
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

/// The subject alternative names for `hosts`, without duplicates.
fn alternative_names(hosts: &[impl AsRef<str>]) -> Result<Vec<SanType>, TransportError> {
    let mut names = Vec::new();
    for host in hosts {
        let name = alternative_name(host.as_ref())?;
        if !names.contains(&name) {
            names.push(name);
        }
    }
    Ok(names)
}

/// The subject alternative name for a DNS name or an IP address. An IPv6 address may be in
/// brackets.
fn alternative_name(host: &str) -> Result<SanType, TransportError> {
    let bracketed = host.strip_prefix('[').and_then(|h| h.strip_suffix(']'));
    if let Ok(address) = bracketed.unwrap_or(host).parse() {
        return Ok(SanType::IpAddress(address));
    }
    if DnsName::try_from(host.strip_prefix("*.").unwrap_or(host)).is_err() {
        return Err(failed(format!(
            "{host:?} is neither a DNS name nor an IP address"
        )));
    }
    let name = host.trim_end_matches('.').try_into();
    name.map(SanType::DnsName).map_err(failed)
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
        self.issue_with_hosts(node, &[""; 0], days)
    }

    /// Like [`Self::issue`], but the certificate also names `hosts`, as in [`Self::issue_server`].
    /// One certificate then serves both a node's peers and its clients.
    ///
    /// # Errors
    /// `hosts` has an invalid entry, or `days` is not in 1 to 36,500.
    pub fn issue_with_hosts(
        &self,
        node: &NodeName,
        hosts: &[impl AsRef<str>],
        days: u32,
    ) -> Result<IssuedCertificate, TransportError> {
        // A node is a TLS server on incoming connections and a TLS client on outgoing ones.
        let roles = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        self.issue_for(node, alternative_names(hosts)?, days, roles)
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

    /// Issues a certificate for a port that clients reach under `hosts`, valid for `days` from now.
    /// Each host is a DNS name, which may start with `*.`, or an IP address. The certificate does
    /// not identify a node.
    ///
    /// # Errors
    /// `hosts` is empty or has an invalid entry, or `days` is not in 1 to 36,500.
    pub fn issue_server(
        &self,
        hosts: &[impl AsRef<str>],
        days: u32,
    ) -> Result<IssuedCertificate, TransportError> {
        let first = hosts.first().map(AsRef::as_ref);
        let first = first.ok_or_else(|| failed("a server certificate needs at least one host"))?;
        // Clients match only the alternative names, so a shortened common name does no harm.
        let common_name: String = first.chars().take(MAX_COMMON_NAME_CHARS).collect();
        let mut parameters = parameters(&common_name, days)?;
        parameters.subject_alt_names = alternative_names(hosts)?;
        parameters.is_ca = IsCa::ExplicitNoCa;
        self.sign(parameters, vec![ExtendedKeyUsagePurpose::ServerAuth])
    }

    /// Issues a client certificate with the subject `CN=<name>`, valid for `days` from now. The
    /// certificate does not identify a node.
    ///
    /// # Errors
    /// `name` does not have 1 to 64 characters, or `days` is not in 1 to 36,500.
    pub fn issue_client(&self, name: &str, days: u32) -> Result<IssuedCertificate, TransportError> {
        if !(1..=MAX_COMMON_NAME_CHARS).contains(&name.chars().count()) {
            return Err(failed(format!(
                "the name in a client certificate has 1 to {MAX_COMMON_NAME_CHARS} characters, \
                 unlike {name:?}"
            )));
        }
        let mut parameters = parameters(name, days)?;
        parameters.is_ca = IsCa::ExplicitNoCa;
        self.sign(parameters, vec![ExtendedKeyUsagePurpose::ClientAuth])
    }

    /// Signs a revocation list, in PEM, with this CA's entries in `earlier` and with `revoked`.
    ///
    /// # Errors
    /// A certificate in `revoked` names another issuer.
    pub fn revoke(
        &self,
        earlier: &RevocationList,
        revoked: &[CertificateInfo],
    ) -> Result<String, TransportError> {
        let own = certificates(self.certificate_pem.as_bytes()).map_err(failed)?;
        let own = own.first().and_then(|own| CertificateInfo::parse(own));
        let own = own.ok_or_else(|| failed("the CA's certificate is malformed"))?;
        let (mut serials, now) = (earlier.of_issuer(&own.subject), SystemTime::now());
        for certificate in revoked {
            if certificate.issuer != own.subject {
                return Err(failed("the certificate is from another CA"));
            }
            serials.entry(certificate.serial.clone()).or_insert(now);
        }
        let entries = serials.into_iter().map(|(serial, at)| RevokedCertParams {
            serial_number: serial.into(),
            revocation_time: at.into(),
            reason_code: None,
            invalidity_date: None,
        });
        // Each list needs a higher number than the one before.
        let since = now.duration_since(SystemTime::UNIX_EPOCH).map_err(failed)?;
        let list = CertificateRevocationListParams {
            this_update: (now - SKEW).into(),
            next_update: (*own.validity.end()).into(),
            crl_number: u64::try_from(since.as_micros()).map_err(failed)?.into(),
            issuing_distribution_point: None,
            revoked_certs: entries.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let signed = list.signed_by(&self.issuer).map_err(failed)?;
        signed.pem().map_err(failed)
    }

    fn issue_for(
        &self,
        node: &NodeName,
        hosts: Vec<SanType>,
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
        parameters.subject_alt_names.extend(hosts);
        self.sign(parameters, roles)
    }

    /// Signs a certificate for a new key.
    fn sign(
        &self,
        mut parameters: CertificateParams,
        roles: Vec<ExtendedKeyUsagePurpose>,
    ) -> Result<IssuedCertificate, TransportError> {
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

#[cfg(test)]
mod tests {
    use super::super::verify::check_issued;
    use super::*;

    #[test]
    fn a_server_certificate_names_its_hosts_and_is_no_node_certificate() {
        let ca = CertificateAuthority::create("orders".parse().unwrap(), 1).unwrap();
        let hosts = ["kafka.example", "*.pods.example", "10.0.0.1", "[::1]"];
        let server = ca.issue_server(&hosts, 1).unwrap();
        let chain = certificates(server.certificate_pem.as_bytes()).unwrap();
        let leaf = webpki::EndEntityCert::try_from(&chain[0]).unwrap();
        let names = |host: &str| {
            let name = host.try_into().unwrap();
            leaf.verify_is_valid_for_subject_name(&name).is_ok()
        };
        for host in ["kafka.example", "a.pods.example", "10.0.0.1", "::1"] {
            assert!(names(host), "{host}");
        }
        assert!(!names("other.example"));
        for issued in [server, ca.issue_client("alice", 1).unwrap()] {
            assert!(check_issued(ca.certificate_pem(), &issued.certificate_pem).is_err());
        }
        let node = ca.issue_with_hosts(&NodeName::new("a").unwrap(), &hosts, 1);
        let node = node.unwrap().certificate_pem;
        check_issued(ca.certificate_pem(), &node).unwrap();
        let chain = certificates(node.as_bytes()).unwrap();
        let leaf = webpki::EndEntityCert::try_from(&chain[0]).unwrap();
        assert_eq!(leaf.valid_dns_names().collect::<Vec<_>>(), hosts[..2]);
        let error = ca.issue_server(&["kafka:9092"], 1).unwrap_err();
        assert!(error.to_string().contains("\"kafka:9092\""), "{error}");
        assert!(ca.issue_server(&[""; 0], 1).is_err());
        assert!(ca.issue_client("", 1).is_err());
    }

    #[test]
    fn a_certificate_for_one_role_alone_is_refused() {
        let ca = CertificateAuthority::create("orders".parse().unwrap(), 1).unwrap();
        let node = NodeName::new("a").unwrap();
        let server = ExtendedKeyUsagePurpose::ServerAuth;
        let client = ExtendedKeyUsagePurpose::ClientAuth;
        let judged = |roles: &[ExtendedKeyUsagePurpose]| {
            let issued = ca.issue_for(&node, Vec::new(), 1, roles.to_vec()).unwrap();
            check_issued(ca.certificate_pem(), &issued.certificate_pem)
        };
        judged(&[server.clone(), client.clone()]).unwrap();
        for one in [server, client] {
            let error = judged(&[one]).unwrap_err().to_string();
            assert!(error.contains("serverAuth and clientAuth"), "{error}");
        }
    }
}
