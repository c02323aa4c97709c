//! Verifies client certificates.
//!
//! webpki verifies chains of version 3. Kafka also takes two kinds that webpki refuses, and openssl
//! writes both by default: a certificate that is itself in the CA file, and one of version 1.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rivven_coordinator::transport::pem_files::{CertificateInfo, RevocationList};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};

/// The verifier of one port.
#[derive(Debug)]
pub(super) struct Verifier {
    chains: Arc<dyn ClientCertVerifier>,
    /// The certificates of the CA file, and whether each has name constraints.
    trusted: Vec<(CertificateInfo, bool)>,
    revoked: Arc<RevocationList>,
    provider: Arc<CryptoProvider>,
}

impl Verifier {
    pub(super) fn new(
        authorities: Vec<CertificateDer<'static>>,
        is_required: bool,
        revoked: Arc<RevocationList>,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, String> {
        let (mut roots, mut trusted) = (RootCertStore::empty(), Vec::new());
        for certificate in authorities {
            let info = CertificateInfo::parse(&certificate);
            let added = roots.add(certificate);
            added.map_err(|e| format!("not a CA certificate: {e}"))?;
            let is_constrained = roots.roots.last().map(|ca| ca.name_constraints.is_some());
            trusted.extend(info.zip(is_constrained));
        }
        let mut chains =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider));
        if !is_required {
            chains = chains.allow_unauthenticated();
        }
        Ok(Self {
            chains: chains.build().map_err(|e| e.to_string())?,
            trusted,
            revoked,
            provider,
        })
    }

    /// Judges a certificate that needs no chain. `None` if `leaf` is not one.
    fn verify_alone(&self, leaf: &CertificateInfo, now: UnixTime) -> Option<Result<(), Error>> {
        let is_listed = self.trusted.iter().any(|(trusted, _)| trusted == leaf);
        if !is_listed && !leaf.is_version_1 {
            return None;
        }
        let mut issuers = self.trusted.iter().filter(|(_, constrained)| !constrained);
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(now.as_secs());
        let error = if !is_listed && !issuers.any(|(issuer, _)| leaf.is_signed_by(issuer)) {
            CertificateError::UnknownIssuer
        } else if now < *leaf.validity.start() {
            CertificateError::NotValidYet
        } else if now > *leaf.validity.end() {
            CertificateError::Expired
        } else if !leaf.is_for_clients {
            CertificateError::InvalidPurpose
        } else {
            return Some(Ok(()));
        };
        Some(Err(error.into()))
    }
}

/// Whether `list` revokes any certificate of `chain`.
pub(super) fn is_revoked(chain: &[CertificateInfo], list: &RevocationList) -> bool {
    chain.iter().any(|certificate| list.contains(certificate))
}

/// `None` if a certificate is malformed, since it could not be found in a revocation list.
pub(super) fn parse_chain<'a>(
    chain: impl IntoIterator<Item = &'a CertificateDer<'a>>,
) -> Option<Vec<CertificateInfo>> {
    chain
        .into_iter()
        .map(|c| CertificateInfo::parse(c))
        .collect()
}

fn of_version_1(certificate: &CertificateDer<'_>) -> Option<CertificateInfo> {
    CertificateInfo::parse(certificate).filter(|info| info.is_version_1)
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.chains.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.chains.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if let Err(error) = self.chains.verify_client_cert(leaf, intermediates, now) {
            let alone = CertificateInfo::parse(leaf).and_then(|leaf| self.verify_alone(&leaf, now));
            alone.unwrap_or(Err(error))?;
        }
        if *self.revoked != RevocationList::default() {
            let chain = parse_chain([leaf].into_iter().chain(intermediates));
            if is_revoked(&chain.ok_or(CertificateError::BadEncoding)?, &self.revoked) {
                return Err(CertificateError::Revoked.into());
            }
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(info) = of_version_1(certificate) else {
            return self
                .chains
                .verify_tls12_signature(message, certificate, signed);
        };
        let key = webpki::RawPublicKeyEntity::try_from(&info.public_key);
        let key = key.map_err(|_| CertificateError::BadEncoding)?;
        // In TLS 1.2, a scheme stands for several algorithms.
        let mapping = self.provider.signature_verification_algorithms.mapping;
        let named = mapping
            .iter()
            .filter(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = named.flat_map(|(_, algorithms)| *algorithms);
        match algorithms.any(|a| {
            key.verify_signature(*a, message, signed.signature())
                .is_ok()
        }) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(info) = of_version_1(certificate) else {
            return self
                .chains
                .verify_tls13_signature(message, certificate, signed);
        };
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &info.public_key, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

/// Why a handshake refused the client's certificate, and what to do. `None` if it failed otherwise.
pub(super) fn explain(error: &Error) -> Option<String> {
    use CertificateError as Certificate;
    const KEYS: &str = "RSA of 2048 to 8192 bits, ECDSA on P-256 or P-384, or Ed25519";
    const NEW_KEY: &str = "`openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256`";
    let reason = match error {
        Error::InvalidCertificate(reason) => reason,
        Error::NoCertificatesPresented => {
            return Some(format!(
                "the client sent no certificate. A client also withholds one from another CA, or one \
                 whose key is not {KEYS}; replace a key on P-521 with one from {NEW_KEY}"
            ));
        }
        _ => return None,
    };
    Some(match reason {
        Certificate::Revoked => "the certificate is revoked".to_owned(),
        Certificate::UnknownIssuer => {
            "no CA in client_ca_file has signed the certificate. The client \
            must send any intermediate CA; for a certificate of version 1, that file must hold it"
                .to_owned()
        }
        Certificate::UnsupportedSignatureAlgorithmContext { .. }
        | Certificate::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => format!(
            "the certificate or its CA uses an algorithm that is not supported. Keys must be {KEYS}, \
             as from {NEW_KEY}; replace a SHA-1 signature with `openssl x509 -req -sha256`"
        ),
        Certificate::Other(other)
            if other.0.downcast_ref() == Some(&webpki::Error::CaUsedAsEndEntity) =>
        {
            "the certificate is marked as a CA, as `openssl req -x509` does; add it to \
             client_ca_file, or make one with `-addext basicConstraints=CA:FALSE`"
                .to_owned()
        }
        _ => error.to_string(),
    })
}
