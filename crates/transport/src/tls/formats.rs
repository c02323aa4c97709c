//! Finds certificates, keys and revocation lists in PEM as people save it, and in DER. For any other
//! format, the error gives the command that converts it.

use rivven_core_types::text;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use zeroize::Zeroizing;

use super::x509::{CertificateInfo, elements};

/// Stands for the file in a command that an error suggests.
pub(super) const FILE: &str = "FILE";
const BEGIN: &[u8] = b"-----BEGIN ";
/// How far into a binary file its kind is looked for.
const HEAD_BYTES: usize = 32;
/// The common start of the object identifiers of PKCS, in DER. The next byte is the standard's number.
const PKCS: [u8; 7] = [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1];

const ENCRYPTED: &str =
    "the private key is encrypted; decrypt it with `openssl pkey -in FILE -out plain.key`";
const PKCS_7: &str = "it is in PKCS#7 format; convert it with `openssl pkcs7 -print_certs -in FILE \
                      -out chain.pem`";

/// The certificates in `bytes`, of which there is at least one.
pub(super) fn certificates(bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    const WHAT: &str = "certificate";
    if let Some(pem) = pem(bytes)? {
        return sections(&pem, WHAT);
    }
    let all = elements(bytes).unwrap_or_default();
    if all.is_empty()
        || all
            .iter()
            .any(|e| CertificateInfo::parse(e.whole).is_none())
    {
        let other = other_format(bytes, "-nokeys -out chain.pem");
        return Err(other.unwrap_or_else(|| lacks(bytes, WHAT)));
    }
    Ok(all.iter().map(|e| e.whole.to_vec().into()).collect())
}

/// The first private key in `bytes`.
pub(super) fn private_key(bytes: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    const WHAT: &str = "private key";
    let Some(pem) = pem(bytes)? else {
        // rustls would take the start of a PKCS#12 file for that of a key.
        if let Some(other) = other_format(bytes, "-nocerts -nodes -out plain.key") {
            return Err(other);
        }
        let key = PrivateKeyDer::try_from(bytes).map_err(|_| lacks(bytes, WHAT))?;
        return Ok(key.clone_key());
    };
    // PKCS#8 has the word in its label, and OpenSSL's older formats have it in a header.
    if has(&pem, b"BEGIN ENCRYPTED") || has(&pem, b"4,ENCRYPTED") {
        return Err(ENCRYPTED.to_owned());
    }
    sections(&pem, WHAT).map(|mut keys| keys.swap_remove(0))
}

/// The revocation lists in `bytes`, of which there is at least one.
pub(super) fn revocation_lists(
    bytes: &[u8],
) -> Result<Vec<CertificateRevocationListDer<'static>>, String> {
    match (pem(bytes)?, elements(bytes)) {
        (Some(pem), _) => sections(&pem, "revocation list"),
        (None, Some(all)) if !all.is_empty() => {
            Ok(all.iter().map(|e| e.whole.to_vec().into()).collect())
        }
        (None, _) => Err("it holds no revocation list in PEM or DER".to_owned()),
    }
}

fn has(bytes: &[u8], mark: &[u8]) -> bool {
    bytes.windows(mark.len()).any(|window| window == mark)
}

/// `bytes` as strict PEM, or `None` if they are not PEM.
fn pem(bytes: &[u8]) -> Result<Option<Zeroizing<Vec<u8>>>, String> {
    let text = Zeroizing::new(text::normalize(bytes).map_err(|e| e.to_string())?);
    if !has(&text, BEGIN) {
        return Ok(None);
    }
    let mut pem = Zeroizing::new(Vec::with_capacity(2 * text.len()));
    for line in text.split(|byte| *byte == b'\n') {
        // Only a comment can be in another encoding.
        let line = std::str::from_utf8(line).unwrap_or_default().trim();
        // Joining files that lack their last line end puts two boundaries on one line.
        let seam = line.find("----------BEGIN ").map(|at| at + "-----".len());
        let (end, begin) = line.split_at(seam.unwrap_or(line.len()));
        for part in [end, begin].into_iter().filter(|part| !part.is_empty()) {
            pem.extend_from_slice(part.as_bytes());
            pem.push(b'\n');
        }
    }
    Ok(Some(pem))
}

/// The sections of one kind. The parser's errors are not shown, since they may quote a key.
fn sections<T: PemObject>(pem: &[u8], what: &str) -> Result<Vec<T>, String> {
    let found = T::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    let found = found.map_err(|_| {
        format!(
            "it holds no {what} in valid PEM: the file is cut off or damaged, or its BEGIN and END \
             are not on lines of their own"
        )
    })?;
    if !found.is_empty() {
        return Ok(found);
    }
    let others: [(&[u8], _); 6] = [
        (b"BEGIN PKCS7", PKCS_7),
        (
            b"BEGIN TRUSTED",
            "convert it with `openssl x509 -in FILE -out plain.pem`",
        ),
        (
            b"BEGIN OPENSSH",
            "convert it with `ssh-keygen -p -m PKCS8 -f FILE`",
        ),
        (
            b"CERTIFICATE REQUEST-",
            "it is a request, which a CA has yet to sign",
        ),
        (b"BEGIN CERTIFICATE-", "it has a certificate instead"),
        (b"PRIVATE KEY-", "it has a private key instead"),
    ];
    Err(match others.iter().find(|(mark, _)| has(pem, mark)) {
        Some((_, hint)) => format!("it holds no {what}; {hint}"),
        None => format!("it holds no {what}"),
    })
}

fn lacks(bytes: &[u8], what: &str) -> String {
    match bytes.is_empty() {
        true => format!("it holds no {what}; the file is empty"),
        false => format!("it holds no {what} in PEM or DER"),
    }
}

/// Says how to convert a binary format that is not read. `options` extract the wanted part from a
/// key store.
fn other_format(bytes: &[u8], options: &str) -> Option<String> {
    let head = &bytes[..bytes.len().min(HEAD_BYTES)];
    let is_pkcs = |number: u8| has(head, &[&PKCS[..], &[number]].concat());
    Some(match bytes {
        [0xfe, 0xed, 0xfe, 0xed, ..] | [0xce, 0xce, 0xce, 0xce, ..] => format!(
            "it is a Java key store; convert it with `keytool -importkeystore -srckeystore FILE \
             -destkeystore store.p12 -deststoretype PKCS12` and `openssl pkcs12 -in store.p12 \
             {options}`"
        ),
        // A PKCS#12 file begins with its version, 3, and a PKCS#7 structure.
        _ if is_pkcs(7) && has(head, &[2, 1, 3, 0x30]) => {
            format!(
                "it is a PKCS#12 key store; convert it with `openssl pkcs12 -in FILE {options}`"
            )
        }
        _ if is_pkcs(7) => PKCS_7.replace("-in ", "-inform DER -in "),
        _ if is_pkcs(5) || is_pkcs(12) => ENCRYPTED.to_owned(),
        _ => return None,
    })
}
