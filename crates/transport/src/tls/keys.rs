//! Pairs a private key with its certificate chain.

use rustls::crypto::CryptoProvider;
use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivateSec1KeyDer};
use yasna::Tag;
use zeroize::Zeroizing;

use super::x509::{CertificateInfo, inside};

/// The object identifiers of the curves P-256 and P-384, in DER.
const CURVES: [&[u8]; 2] = [
    &[6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7],
    &[6, 5, 0x2b, 0x81, 4, 0, 0x22],
];
const OCTET_STRING_TAG: u8 = 4;

/// Why a certificate of version 1 cannot identify a server, and how to get one that can.
pub(super) const VERSION_1: &str = "the certificate must be X.509 version 3, and this is version 1; \
    sign the request again with `openssl x509 -req -extfile EXTENSIONS`, where that file has a line \
    such as subjectAltName=DNS:kafka.example.com";

/// Why a key and a chain cannot be used, by the part that is at fault.
pub(super) enum Unpaired {
    Certificate(String),
    Key(String),
}

/// Finds the certificate of `key` in `chain`, and orders the chain from there to its root.
pub(super) fn pair(
    chain: Vec<CertificateDer<'static>>,
    key: &PrivateKeyDer<'static>,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, Unpaired> {
    let load = |key| provider.key_provider.load_private_key(key);
    let loaded = load(key.clone_key());
    let infos: Vec<_> = chain.iter().map(|c| CertificateInfo::parse(c)).collect();
    let leaf = infos.iter().enumerate().find_map(|(index, info)| {
        let info = info.as_ref()?;
        let signer = loaded.clone().ok();
        let signer = signer.or_else(|| load(with_public_key(key, info)?).ok())?;
        // Accept a signer whose provider does not expose the public key.
        let fits = signer.public_key().is_none_or(|own| own == info.public_key);
        fits.then_some((index, signer))
    });
    if let Some((index, signer)) = leaf {
        return Ok(CertifiedKey::new(ordered(chain, &infos, index), signer));
    }
    let der = key.secret_der();
    let is_on_known_curve = CURVES
        .iter()
        .any(|id| der.windows(id.len()).any(|w| w == *id));
    Err(if infos.contains(&None) {
        Unpaired::Certificate("a certificate in it is malformed".to_owned())
    } else if loaded.is_ok() || is_on_known_curve {
        Unpaired::Certificate("the private key is not that of the certificate".to_owned())
    } else {
        Unpaired::Key(
            "the private key must be RSA of 2048 to 4096 bits, ECDSA on P-256 or P-384, or Ed25519. \
             Others, such as P-521, cannot be converted; create one with `openssl genpkey -algorithm \
             EC -pkeyopt ec_paramgen_curve:P-256 -out new.key`, and get a certificate for it"
                .to_owned(),
        )
    })
}

/// The chain with `leaf` first and each issuer after its certificate. Any others follow.
fn ordered(
    chain: Vec<CertificateDer<'static>>,
    infos: &[Option<CertificateInfo>],
    leaf: usize,
) -> Vec<CertificateDer<'static>> {
    let mut rest: Vec<_> = chain.into_iter().zip(infos).collect();
    let (mut next, mut ordered) = (Some(leaf), Vec::new());
    while let Some(index) = next {
        let (certificate, info) = rest.remove(index);
        ordered.push(certificate);
        let issuer = info.as_ref().map(|info| &info.issuer);
        let mut subjects = rest
            .iter()
            .map(|(_, info)| info.as_ref().map(|i| &i.subject));
        next = subjects.position(|subject| subject == issuer);
    }
    ordered.extend(rest.into_iter().map(|(certificate, _)| certificate));
    ordered
}

/// An EC key with the public point of `certificate`. RFC 5915 lets a key omit its point, as Java's
/// keys do, but ring needs it. Ring also checks that the two belong together.
fn with_public_key(
    key: &PrivateKeyDer<'_>,
    certificate: &CertificateInfo,
) -> Option<PrivateKeyDer<'static>> {
    let sec1 = match key {
        PrivateKeyDer::Pkcs8(_) => inside(key.secret_der())?.get(2)?.content,
        _ => key.secret_der(),
    };
    let scalar = *inside(sec1)?.get(1).filter(|e| e.tag == OCTET_STRING_TAG)?;
    let point = *inside(&certificate.public_key)?.get(1)?;
    // Derive the scalar's width from the public key, whose bit string has two leading bytes and
    // then two coordinates. Older writers drop a scalar's leading zeros, so they are restored here.
    let width = point.content.len().checked_sub(2)? / 2;
    let zeros = vec![0; width.checked_sub(scalar.content.len())?];
    let scalar = Zeroizing::new([&zeros, scalar.content].concat());
    let der = yasna::construct_der(|writer| {
        writer.write_sequence(|fields| {
            fields.next().write_u8(1);
            fields.next().write_bytes(&scalar);
            let public = fields.next();
            public.write_tagged(Tag::context(1), |public| public.write_der(point.whole));
        });
    });
    Some(PrivateSec1KeyDer::from(der).into())
}
