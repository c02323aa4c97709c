//! Obtains a listener's certificates, and judges them as a client would.
//!
//! The check closes the connection without a TLS alert once the certificates have arrived. So the
//! listener neither logs a failure nor audits a login.

use std::sync::{Arc, OnceLock};

use rivven_cluster::types::{Address, wire};
use rivven_kafka_client::tls;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, ring};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConnection, DigitallySignedStruct, Error, RootCertStore, ServerConfig,
    ServerConnection, SignatureScheme,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// The signer of a certificate that a configured CA verifies.
pub(super) const CLUSTER_CA: &str = "the cluster's CA";
/// Maximum number of bytes that a server may send before its certificates are complete.
const MAX_HANDSHAKE_BYTES: usize = 128 << 10;
/// The object identifier of the authority key identifier, and the tag of its value (RFC 5280).
const AUTHORITY_KEY: [u8; 6] = [0x06, 0x03, 0x55, 0x1d, 0x23, 0x04];

/// A server's certificate, followed by the intermediate ones.
pub(super) type Chain = Vec<CertificateDer<'static>>;

#[expect(deprecated, reason = "decision 0002 keeps ring")]
fn algorithms() -> WebPkiSupportedAlgorithms {
    ring::default_provider().signature_verification_algorithms
}

/// Keeps the server's certificates, and trusts none.
#[derive(Debug, Default)]
struct Keeper(OnceLock<Chain>);

impl ServerCertVerifier for Keeper {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let chain = std::iter::once(leaf).chain(others);
        drop(self.0.set(chain.map(|c| c.clone().into_owned()).collect()));
        Err(Error::HandshakeNotComplete)
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::HandshakeNotComplete)
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::HandshakeNotComplete)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}

/// A client's side of a handshake, as far as the certificates.
struct Handshake(ClientConnection, Arc<Keeper>);

impl Handshake {
    fn new(address: &Address) -> Option<Self> {
        let keeper = Arc::new(Keeper::default());
        let mut config = tls::builder(RootCertStore::empty())
            .ok()?
            .with_no_client_auth();
        config.dangerous().set_certificate_verifier(keeper.clone());
        let client = ClientConnection::new(Arc::new(config), tls::server_name(address).ok()?);
        Some(Self(client.ok()?, keeper))
    }

    fn output(&mut self) -> Vec<u8> {
        let mut output = Vec::new();
        while self.0.wants_write() && self.0.write_tls(&mut output).is_ok() {}
        output
    }

    /// Takes in the server's bytes. Returns whether the handshake goes on.
    fn input(&mut self, mut bytes: &[u8]) -> bool {
        while !bytes.is_empty() {
            let has_read = self.0.read_tls(&mut bytes).is_ok_and(|count| count > 0);
            if !has_read || self.0.process_new_packets().is_err() {
                return false;
            }
        }
        true
    }

    fn chain(&self) -> Option<Chain> {
        self.1.0.get().cloned()
    }
}

/// The certificates that a listener with `config` shows to a client of `address`.
pub(super) fn shown_by(config: Arc<ServerConfig>, address: &Address) -> Option<Chain> {
    let (mut client, mut server) = (
        Handshake::new(address)?,
        ServerConnection::new(config).ok()?,
    );
    server.read_tls(&mut client.output().as_slice()).ok()?;
    server.process_new_packets().ok()?;
    let mut response = Vec::new();
    while server.wants_write() && server.write_tls(&mut response).is_ok() {}
    client.input(&response);
    client.chain()
}

/// The certificates of the server behind `stream`, if it speaks TLS.
pub(super) async fn shown_at(stream: &mut TcpStream, address: &Address) -> Option<Chain> {
    let (mut client, mut buffer, mut total) = (Handshake::new(address)?, vec![0; 4096], 0);
    while total < MAX_HANDSHAKE_BYTES {
        stream.write_all(&client.output()).await.ok()?;
        let count = stream.read(&mut buffer).await.ok()?;
        total += count;
        if count == 0 || !client.input(&buffer[..count]) {
            break;
        }
    }
    client.chain()
}

/// Identifies the first certificate of `chain`.
pub(super) fn hash(chain: &Chain) -> u64 {
    wire::hash(0, &chain.first().map(|leaf| &leaf[..]))
}

/// What a client finds in a chain.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Judgement {
    /// Why no client that verifies certificates accepts it, whichever CAs it trusts.
    pub(super) fault: Option<String>,
    /// The CA that a client must trust.
    pub(super) signer: String,
}

pub(super) fn judge(chain: &Chain, address: &Address, cas: Chain, now: UnixTime) -> Judgement {
    use CertificateError as E;
    let mut judgement = Judgement {
        fault: None,
        signer: format!("issuer {:08x}", issuer(chain) >> 32),
    };
    let Some((Ok(leaf), others)) = chain
        .split_first()
        .map(|(leaf, others)| (ParsedCertificate::try_from(leaf), others))
    else {
        return judgement;
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(cas);
    match verify_server_cert_signed_by_trust_anchor(&leaf, &roots, others, now, algorithms().all) {
        Ok(()) => CLUSTER_CA.clone_into(&mut judgement.signer),
        Err(Error::InvalidCertificate(error)) => {
            let fault = match error {
                E::Expired | E::ExpiredContext { .. } => Some("it or its issuer has expired"),
                E::NotValidYet | E::NotValidYetContext { .. } => Some("it is not valid yet"),
                E::InvalidPurpose | E::InvalidPurposeContext { .. } => {
                    Some("it is not for servers")
                }
                // Clients may trust other CAs, and other TLS libraries are more lenient.
                _ => None,
            };
            judgement.fault = fault.map(str::to_owned);
        }
        Err(_) => {}
    }
    if tls::server_name(address).is_ok_and(|name| verify_server_name(&leaf, &name).is_err()) {
        judgement.fault = Some(format!("it does not name the host {}", address.host()));
    }
    judgement
}

/// Identifies the issuer of the last certificate by its name and key.
fn issuer(chain: &Chain) -> u64 {
    let Some(last) = chain.last() else {
        return 0;
    };
    let parsed = webpki::EndEntityCert::try_from(last).ok();
    let at = last
        .windows(AUTHORITY_KEY.len())
        .position(|w| w == AUTHORITY_KEY);
    let key = at.and_then(|at| {
        let (length, rest) = last.get(at + AUTHORITY_KEY.len()..)?.split_first()?;
        rest.get(..usize::from(*length))
    });
    wire::hash(0, &(parsed.as_ref().map(|last| last.issuer()), key))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

    use super::*;

    /// The CA, and the chain that a server for `node-1` with a certificate from it shows.
    #[expect(deprecated, reason = "decision 0002 keeps ring")]
    fn issue() -> (Chain, Chain) {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let mut params = CertificateParams::new(["node-1".to_owned()]).unwrap();
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().unwrap();
        let leaf = params.signed_by(&key, &ca).unwrap().der().clone();
        let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![leaf], key.serialize_der().try_into().unwrap());
        let chain = shown_by(Arc::new(config.unwrap()), &"node-1:1".parse().unwrap());
        (vec![ca.der().clone()], chain.unwrap())
    }

    #[test]
    fn the_name_the_time_and_the_signer_of_a_certificate_are_checked() {
        let ((ca, chain), (_, foreign)) = (issue(), issue());
        let judged = |chain, address: &str, ca: &Chain, years: u64| {
            let now = UnixTime::since_unix_epoch(Duration::from_secs(years * 365 * 86_400));
            judge(chain, &address.parse().unwrap(), ca.clone(), now)
        };
        let good = judged(&chain, "node-1:1", &ca, 50);
        assert_eq!((good.fault, &*good.signer), (None, CLUSTER_CA));
        let fault = judged(&chain, "10.0.0.2:1", &ca, 50).fault;
        assert_eq!(fault.unwrap(), "it does not name the host 10.0.0.2");
        let fault = judged(&chain, "node-1:1", &Chain::new(), 3_000).fault;
        assert_eq!(fault.unwrap(), "it or its issuer has expired");
        let other = judged(&foreign, "node-1:1", &ca, 50);
        assert!(other.fault.is_none() && other.signer != CLUSTER_CA);
        // The two CAs have the same name.
        assert_ne!(
            other.signer,
            judged(&chain, "node-1:1", &Chain::new(), 50).signer
        );
    }
}
