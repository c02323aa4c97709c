//! The TLS settings built from one load of a node's certificates. A reload replaces them as a
//! whole.

use std::sync::Arc;
use std::time::SystemTime;

use rivven_core_types::{NodeName, text};
use rustls::CertificateError::{BadSignature, UnknownIssuer};
use rustls::crypto::CryptoProvider;
use rustls::server::NoServerSessionStorage;
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{ClientConfig, ServerConfig};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, UnixTime};

use super::config::{Source, TlsConfig, TlsFiles};
use super::formats::{certificates, private_key};
use super::identity::CertificateIdentity;
use super::keys;
use super::pem_files::{FileContents, FileError};
use super::validity::validity;
use super::verify::{Denied, PeerVerifier, anchors};
use crate::error::TransportError;

/// The ALPN protocol name. Both sides require it.
pub(crate) const ALPN: &[u8] = b"rivven/1";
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
    /// The names of the parts in error messages.
    names: TlsFiles,
}

impl TlsBundle {
    /// Loads the certificates and checks them. The key must match the certificate. The certificate
    /// must be valid now, name `node`, and be signed by a CA that this node trusts.
    pub(crate) fn load(config: &TlsConfig, node: &NodeName) -> Result<Self, TransportError> {
        Ok(Self::load_from(config, node, &config.contents())?)
    }

    /// Like [`Self::load`], with these contents of the files.
    pub(super) fn load_from(
        config: &TlsConfig,
        node: &NodeName,
        contents: &FileContents,
    ) -> Result<Self, FileError> {
        let material = match &config.source {
            Source::Files(files) => from_files(files, contents)?,
            Source::Pem(pem) => from_pem(&pem.ca, &pem.certificate, &pem.key)?,
            Source::Ephemeral { authority, .. } => {
                let issued = authority.issue(node, EPHEMERAL_LEAF_DAYS);
                let issued =
                    issued.map_err(|e| FileError::new("the self-signed certificate", e))?;
                let ca = authority.certificate_pem();
                from_pem(ca, &issued.certificate_pem, &issued.key_pem)?
            }
        };
        Self::build(material, node, &config.provider())
    }

    fn build(
        material: Material,
        node: &NodeName,
        provider: &Arc<CryptoProvider>,
    ) -> Result<Self, FileError> {
        let names = &material.names;
        let refused = |reason: String| FileError::new(&names.certificate, reason);
        let key = keys::pair(material.chain, &material.key, provider)
            .map_err(|error| FileError::unpaired(error, &names.certificate, &names.key))?;
        let leaf = key.end_entity_cert().map_err(|e| refused(e.to_string()))?;
        let identity = CertificateIdentity::of(leaf).map_err(refused)?;
        if identity.node != *node {
            let other = identity.node;
            return Err(refused(format!("it is for node {other}, this is {node}")));
        }
        let not_after = validity(leaf).map(|valid| *valid.end());
        #[cfg(feature = "quic")]
        let reset = crate::quic::ResetSecret::of_private_key(material.key.secret_der(), node);
        let verifier = Arc::new(PeerVerifier::new(
            anchors(&material.authorities).map_err(|reason| FileError::new(&names.ca, reason))?,
            identity.cluster,
            material.denied,
            Arc::clone(provider),
        ));
        // Fail the start or the reload if peers would refuse this certificate.
        let verified = verifier.identify(&key.cert, UnixTime::now());
        verified.map_err(|error| {
            let reason = match error {
                rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature) => {
                    format!("no CA in {} has signed it ({error})", names.ca.display())
                }
                _ => error.to_string(),
            };
            refused(format!("its peers will not trust it: {reason}"))
        })?;
        let key = Arc::new(key);
        let (server, client) = settings(provider, &verifier, &key).map_err(refused)?;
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
    let text = |e: rustls::Error| format!("the crypto provider cannot do TLS 1.3: {e}");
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

fn from_pem(ca: &str, certificate: &str, key: &str) -> Result<Material, FileError> {
    let failed = |text: &'static str| {
        move |reason: String| FileError::new(format!("the PEM text of {text}"), reason)
    };
    Ok(Material {
        authorities: certificates(ca.as_bytes()).map_err(failed("the CA"))?,
        chain: certificates(certificate.as_bytes()).map_err(failed("the certificate"))?,
        key: private_key(key.as_bytes()).map_err(failed("the key"))?,
        denied: Denied::default(),
        names: TlsFiles::new(
            "the PEM text of the CA",
            "the node's certificate",
            "the node's key",
        ),
    })
}

fn from_files(files: &TlsFiles, contents: &FileContents) -> Result<Material, FileError> {
    let denied = match &files.denied {
        Some(path) => contents.parse(path, |bytes| {
            Denied::parse(&text::decode(bytes).map_err(|e| e.to_string())?)
        })?,
        None => Denied::default(),
    };
    Ok(Material {
        key: contents.private_key(&files.key)?,
        authorities: contents.certificates(&files.ca)?,
        chain: contents.certificates(&files.certificate)?,
        denied,
        names: files.clone(),
    })
}

#[cfg(test)]
mod tests {
    use rustls::crypto::ring;
    use rustls::version::TLS12;
    use rustls::{ClientConnection, ServerConnection};

    use super::*;

    #[test]
    #[expect(deprecated, reason = "decision 0002 keeps ring")]
    fn nodes_refuse_tls_1_2_even_if_rustls_is_built_with_it() {
        let config = TlsConfig::self_signed("orders").unwrap();
        let bundle = TlsBundle::load(&config, &NodeName::new("a").unwrap()).unwrap();
        let old = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_protocol_versions(&[&TLS12])
            .unwrap()
            .with_root_certificates(rustls::RootCertStore::empty())
            .with_no_client_auth();
        let mut client = ClientConnection::new(Arc::new(old), "a".try_into().unwrap()).unwrap();
        let mut hello = Vec::new();
        client.write_tls(&mut hello).unwrap();
        let mut server = ServerConnection::new(bundle.server).unwrap();
        server.read_tls(&mut hello.as_slice()).unwrap();
        let error = server.process_new_packets().unwrap_err();
        assert!(
            matches!(error, rustls::Error::PeerIncompatible(_)),
            "{error}"
        );
    }
}
