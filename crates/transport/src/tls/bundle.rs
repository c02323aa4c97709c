//! The TLS settings built from one load of a node's certificates. A reload replaces them as a
//! whole.

use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use rivven_core_types::NodeName;
use rustls::crypto::{CryptoProvider, ring};
use rustls::server::NoServerSessionStorage;
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{ClientConfig, ServerConfig};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use zeroize::Zeroizing;

use super::config::{Pem, Source, TlsConfig, TlsFiles};
use super::identity::CertificateIdentity;
use super::issue::{certificates, private_key};
use super::validity::not_after;
use super::verify::{Denied, PeerVerifier, anchors};
use crate::error::TransportError;

/// The ALPN protocol name. Both sides require it.
pub(crate) const ALPN: &[u8] = b"rivven/1";
/// Maximum size of a certificate, key or deny list file, in bytes.
const MAX_FILE_BYTES: u64 = 1024 * 1024;
/// Validity of a self-signed node certificate. A process issues new ones at every start.
const EPHEMERAL_LEAF_DAYS: u32 = 3650;

/// The TLS client and server settings, and the verifier of peer certificates.
pub(crate) struct TlsBundle {
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) client: Arc<ClientConfig>,
    pub(crate) verifier: Arc<PeerVerifier>,
    /// When this node's certificate expires.
    pub(crate) not_after: Option<SystemTime>,
    #[cfg(feature = "quic")]
    pub(crate) reset: crate::quic::ResetSecret,
}

/// The parsed certificates and key, before they are checked against each other.
struct Material {
    authorities: Vec<CertificateDer<'static>>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    denied: Denied,
    /// The name of the certificate in error messages.
    label: String,
}

impl TlsBundle {
    /// Loads the certificates and checks them. The key must match the certificate. The certificate
    /// must be valid now, name `node`, and be signed by a CA that this node trusts.
    pub(crate) fn load(config: &TlsConfig, node: &NodeName) -> Result<Self, TransportError> {
        let material = match &config.0 {
            Source::Files(files) => from_files(files)?,
            Source::Pem(pem) => from_pem(pem)?,
            Source::Ephemeral { authority, .. } => {
                let issued = authority.issue(node, EPHEMERAL_LEAF_DAYS)?;
                let fail = TransportError::Certificate;
                Material {
                    authorities: certificates(authority.certificate_pem().as_bytes())
                        .map_err(fail)?,
                    chain: certificates(issued.certificate_pem.as_bytes()).map_err(fail)?,
                    key: private_key(issued.key_pem.as_bytes()).map_err(fail)?,
                    denied: Denied::default(),
                    label: "the self-signed certificate".to_owned(),
                }
            }
        };
        let label = material.label.clone();
        Self::build(material, node)
            .map_err(|reason| TransportError::Certificate(format!("{label}: {reason}")))
    }

    fn build(material: Material, node: &NodeName) -> Result<Self, String> {
        let provider = Arc::new(ring::default_provider());
        let leaf = material.chain.first().ok_or("no certificate")?;
        let identity = CertificateIdentity::of(leaf)?;
        if identity.node != *node {
            return Err(format!("it is for node {}, this is {node}", identity.node));
        }
        let not_after = not_after(leaf);
        #[cfg(feature = "quic")]
        let reset = crate::quic::ResetSecret::of_private_key(material.key.secret_der(), node);
        let key = CertifiedKey::from_der(material.chain, material.key, &provider).map_err(|e| {
            if matches!(e, rustls::Error::InconsistentKeys(_)) {
                "the private key is not that of the certificate".to_owned()
            } else {
                e.to_string()
            }
        })?;
        let verifier = Arc::new(PeerVerifier::new(
            anchors(&material.authorities)?,
            identity.cluster,
            material.denied,
            Arc::clone(&provider),
        ));
        // Fail the start or the reload if peers would refuse this certificate.
        verifier
            .identify(&key.cert, UnixTime::now())
            .map_err(|e| format!("its peers will not trust it: {e}"))?;
        let key = Arc::new(key);
        let (server, client) = settings(&provider, &verifier, &key)?;
        Ok(Self {
            server: Arc::new(server),
            client: Arc::new(client),
            verifier,
            not_after,
            #[cfg(feature = "quic")]
            reset,
        })
    }
}

/// Builds the server and client settings: TLS 1.3 only, without session resumption. Resumption
/// skips peer verification, and the cheaper handshake is not worth that.
fn settings(
    provider: &Arc<CryptoProvider>,
    verifier: &Arc<PeerVerifier>,
    key: &Arc<CertifiedKey>,
) -> Result<(ServerConfig, ClientConfig), String> {
    let text = |e: rustls::Error| e.to_string();
    let resolver = Arc::new(rustls::sign::SingleCertAndKey::from(Arc::clone(key)));
    let mut server = ServerConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&[&TLS13])
        .map_err(text)?
        .with_client_cert_verifier(Arc::<PeerVerifier>::clone(verifier))
        .with_cert_resolver(Arc::<rustls::sign::SingleCertAndKey>::clone(&resolver));
    server.alpn_protocols = vec![ALPN.to_vec()];
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    let mut client = ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&[&TLS13])
        .map_err(text)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::<PeerVerifier>::clone(verifier))
        .with_client_cert_resolver(resolver);
    client.alpn_protocols = vec![ALPN.to_vec()];
    client.resumption = rustls::client::Resumption::disabled();
    // Peers are identified by node name, not by host name.
    client.enable_sni = false;
    Ok((server, client))
}

fn from_pem(pem: &Pem) -> Result<Material, TransportError> {
    let failed = |text: &'static str| {
        move |reason: String| {
            TransportError::Certificate(format!("the PEM text of {text}: {reason}"))
        }
    };
    Ok(Material {
        authorities: certificates(pem.ca.as_bytes()).map_err(failed("the CA"))?,
        chain: certificates(pem.certificate.as_bytes()).map_err(failed("the certificate"))?,
        key: private_key(pem.key.as_bytes()).map_err(failed("the key"))?,
        denied: Denied::default(),
        label: "the node's certificate".to_owned(),
    })
}

fn from_files(files: &TlsFiles) -> Result<Material, TransportError> {
    let denied = match &files.denied {
        Some(path) => in_file(path, |bytes| {
            let text = std::str::from_utf8(bytes).map_err(|e| e.to_string())?;
            Denied::parse(text)
        })?,
        None => Denied::default(),
    };
    check_mode(&files.key)?;
    Ok(Material {
        authorities: in_file(&files.ca, certificates)?,
        chain: in_file(&files.certificate, certificates)?,
        key: in_file(&files.key, private_key)?,
        denied,
        label: files.certificate.display().to_string(),
    })
}

/// The node name in the certificate file.
#[cfg(feature = "quic")]
pub(super) fn node_of(files: &TlsFiles) -> Result<NodeName, TransportError> {
    in_file(&files.certificate, |pem| {
        let chain = certificates(pem)?;
        let leaf = chain.first().ok_or("no certificate")?;
        CertificateIdentity::of(leaf).map(|identity| identity.node)
    })
}

/// Rejects a private key file that other users can access.
fn check_mode(key: &Path) -> Result<(), TransportError> {
    #[cfg(unix)]
    {
        use std::os::unix::fs::PermissionsExt as _;
        let metadata = std::fs::metadata(key)
            .map_err(|e| TransportError::Certificate(format!("{}: {e}", key.display())))?;
        let mode = metadata.permissions().mode() & 0o777;
        if mode & 0o077 != 0 {
            return Err(TransportError::Certificate(format!(
                "{}: a private key must be readable by its owner alone (chmod 600); its mode is {mode:o}",
                key.display()
            )));
        }
    }
    #[cfg(not(unix))]
    let _not_on_this_system = key;
    Ok(())
}

fn in_file<T>(
    path: &Path,
    parse: impl FnOnce(&[u8]) -> Result<T, String>,
) -> Result<T, TransportError> {
    let read = || -> Result<T, String> {
        let length = std::fs::metadata(path).map_err(|e| e.to_string())?.len();
        if length > MAX_FILE_BYTES {
            return Err(format!("{length} bytes; at most {MAX_FILE_BYTES} are read"));
        }
        parse(&Zeroizing::new(
            std::fs::read(path).map_err(|e| e.to_string())?,
        ))
    };
    read().map_err(|reason| TransportError::Certificate(format!("{}: {reason}", path.display())))
}
