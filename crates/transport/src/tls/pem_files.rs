//! Reads certificates and private keys from PEM files. The transport uses this for a node's
//! identity, and so can other TLS servers of the process.

use std::path::Path;
use std::time::{Duration, SystemTime};

use rustls::crypto::{CryptoProvider, ring};
use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use zeroize::Zeroizing;

use super::issue::{certificates, private_key};
pub use super::validity::validity;
use crate::error::TransportError;

/// How often the files are checked for changes.
pub const WATCH_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum size of a certificate, key or deny list file, in bytes.
const MAX_FILE_BYTES: u64 = 1024 * 1024;

/// Reads the certificates of a file, in their order.
///
/// # Errors
/// The file cannot be read, is larger than 1 MiB, or holds no certificate. The error names it.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TransportError> {
    in_file(path, certificates)
}

/// Reads a certificate, followed by any intermediate certificates, and its private key. The key
/// is RSA, ECDSA or Ed25519, in PKCS#8, PKCS#1 or SEC1 format. Both paths may name the same file.
///
/// # Errors
/// A file is invalid, other users can access the key, or the key is not that of the first
/// certificate. The error names the file.
pub fn read_certified_key(certificate: &Path, key: &Path) -> Result<CertifiedKey, TransportError> {
    let chain = read_certificates(certificate)?;
    let key = read_private_key(key)?;
    certified_key(chain, key, &ring::default_provider()).map_err(|reason| {
        TransportError::Certificate(format!("{}: {reason}", certificate.display()))
    })
}

/// The modification time and length of some files. Two stamps differ if a file changed between
/// them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FileStamp(Vec<Option<(SystemTime, u64)>>);

impl FileStamp {
    /// The current stamp of `paths`. It follows symbolic links.
    pub fn of(paths: impl IntoIterator<Item = impl AsRef<Path>>) -> Self {
        let stamps = paths.into_iter().map(|path| {
            let metadata = std::fs::metadata(path).ok()?;
            Some((metadata.modified().ok()?, metadata.len()))
        });
        Self(stamps.collect())
    }
}

pub(super) fn read_private_key(path: &Path) -> Result<PrivateKeyDer<'static>, TransportError> {
    check_mode(path)?;
    in_file(path, private_key)
}

/// Pairs a chain with its key, and checks that they belong together.
pub(super) fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, String> {
    CertifiedKey::from_der(chain, key, provider).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => {
            "the private key is not that of the certificate".to_owned()
        }
        rustls::Error::InvalidCertificate(_) => {
            format!("the certificate must be X.509 version 3: {error}")
        }
        _ => format!(
            "the private key must be RSA of 2048 to 4096 bits, ECDSA on P-256 or P-384, or \
             Ed25519: {error}"
        ),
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

pub(super) fn in_file<T>(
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
