//! Reads certificates, private keys and revocation lists from files in PEM or DER. The transport
//! uses this for a node's identity, and so can other TLS servers and clients of the process.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rivven_core_types::text;
use rustls::crypto::ring;
use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use zeroize::Zeroizing;

use super::formats;
use super::keys::{self, Unpaired};
pub use super::revocation::RevocationList;
pub use super::validity::validity;
pub use super::x509::CertificateInfo;
use crate::error::TransportError;

/// How often the files are checked for changes.
pub const WATCH_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum size of a file, in bytes. A revocation list of this size has over 100,000 entries.
const MAX_FILE_BYTES: u64 = 8 * 1024 * 1024;

/// Reads the certificates of a file, in their order.
///
/// # Errors
/// The file cannot be read, is larger than 8 MiB, or holds no certificate. The error names it.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TransportError> {
    Ok(FileContents::read([path]).certificates(path)?)
}

/// Reads a certificate chain and its private key, as [`FileContents::server_key`] describes.
///
/// # Errors
/// A file is invalid, other users can access the key, or the key is not that of a certificate. The
/// error names the file.
pub fn read_certified_key(certificate: &Path, key: &Path) -> Result<CertifiedKey, TransportError> {
    Ok(FileContents::read([certificate, key]).server_key(certificate, key)?)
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

/// Why a file cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {reason}", path.display())]
#[non_exhaustive]
pub struct FileError {
    /// The file that is at fault.
    pub path: PathBuf,
    /// What is wrong with it.
    pub reason: String,
}

impl FileError {
    /// An error about the file at `path`.
    pub fn new(path: impl Into<PathBuf>, reason: impl ToString) -> Self {
        let (path, reason) = (path.into(), reason.to_string());
        Self { path, reason }
    }

    pub(super) fn unpaired(error: Unpaired, certificate: &Path, key: &Path) -> Self {
        match error {
            Unpaired::Certificate(reason) => Self::new(certificate, reason),
            Unpaired::Key(reason) => Self::new(key, reason),
        }
    }
}

impl From<FileError> for TransportError {
    fn from(error: FileError) -> Self {
        Self::Certificate(error.to_string())
    }
}

/// What some files held when they were read. Several users of a file can check these contents and
/// then switch to them together, whatever happens to the file meanwhile. Clones share the bytes.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct FileContents(BTreeMap<PathBuf, Result<Arc<File>, String>>);

#[derive(PartialEq, Eq)]
struct File {
    bytes: Zeroizing<Vec<u8>>,
    /// Its mode, if that is too wide for a private key.
    exposed: Option<u32>,
}

impl fmt::Debug for FileContents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl FileContents {
    /// Reads each file once. One that cannot be read causes an error when it is used.
    pub fn read(paths: impl IntoIterator<Item = impl AsRef<Path>>) -> Self {
        let mut contents = Self::default();
        for path in paths {
            let path = path.as_ref();
            let entry = contents.0.entry(path.to_owned());
            entry.or_insert_with(|| read_file(path));
        }
        contents
    }

    /// These contents, and those of `other` for the files that they lack.
    #[must_use]
    pub fn or(&self, other: &Self) -> Self {
        let mut all = other.clone();
        all.0.extend(self.0.clone());
        all
    }

    /// The certificates of a file, in their order. There is at least one.
    pub fn certificates(&self, path: &Path) -> Result<Vec<CertificateDer<'static>>, FileError> {
        self.parse(path, formats::certificates)
    }

    /// The revocation lists of a file. There is at least one, which may be empty.
    pub fn revocation_list(&self, path: &Path) -> Result<RevocationList, FileError> {
        self.parse(path, RevocationList::parse)
    }

    /// A certificate chain, in any order, with its private key. The key is RSA, ECDSA or Ed25519,
    /// unencrypted, in PKCS#8, PKCS#1 or SEC1 format. Both paths may name the same file.
    #[expect(deprecated, reason = "decision 0002 keeps ring")]
    pub fn client_key(&self, certificate: &Path, key: &Path) -> Result<CertifiedKey, FileError> {
        let chain = self.certificates(certificate)?;
        let private = self.parse(key, formats::private_key)?;
        let paired = keys::pair(chain, &private, &ring::default_provider());
        paired.map_err(|error| FileError::unpaired(error, certificate, key))
    }

    /// Like [`Self::client_key`], but the certificate must be of version 3. On Unix, the key's group
    /// may only read it, and other users may not, unless it is in a Kubernetes volume.
    pub fn server_key(&self, certificate: &Path, key: &Path) -> Result<CertifiedKey, FileError> {
        let paired = self.client_key(certificate, key)?;
        self.private_key(key)?;
        let leaf = paired.cert.first().and_then(|c| CertificateInfo::parse(c));
        match leaf.is_some_and(|leaf| leaf.is_version_1) {
            true => Err(FileError::new(certificate, keys::VERSION_1)),
            false => Ok(paired),
        }
    }

    /// A private key that other users cannot access.
    pub(super) fn private_key(&self, path: &Path) -> Result<PrivateKeyDer<'static>, FileError> {
        let key = self.parse(path, formats::private_key)?;
        let Some(mode) = self.file(path)?.exposed else {
            return Ok(key);
        };
        let reason = format!(
            "a private key must be readable by its owner alone (chmod 600), or also by its group \
             (chmod 640); its mode is {mode:o}"
        );
        Err(FileError::new(path, reason))
    }

    fn file(&self, path: &Path) -> Result<&File, FileError> {
        match self.0.get(path) {
            Some(Ok(file)) => Ok(file),
            Some(Err(reason)) => Err(FileError::new(path, reason)),
            None => Err(FileError::new(path, "the file was not read")),
        }
    }

    pub(super) fn parse<T>(
        &self,
        path: &Path,
        parse: fn(&[u8]) -> Result<T, String>,
    ) -> Result<T, FileError> {
        parse(&self.file(path)?.bytes).map_err(|reason| {
            let name = text::quoted(&path.to_string_lossy());
            FileError::new(path, reason.replace(formats::FILE, &name))
        })
    }
}

fn read_file(path: &Path) -> Result<Arc<File>, String> {
    let bytes = text::read_bytes(path, MAX_FILE_BYTES).map_err(|e| e.to_string())?;
    let bytes = Zeroizing::new(bytes);
    let exposed = exposed_mode(path).map_err(|e| e.to_string())?;
    Ok(Arc::new(File { bytes, exposed }))
}

/// The file's mode, if it is too wide for a private key.
#[cfg(unix)]
fn exposed_mode(path: &Path) -> std::io::Result<Option<u32>> {
    use std::os::unix::fs::PermissionsExt as _;
    let mode = std::fs::metadata(path)?.permissions().mode() & 0o777;
    // The kubelet keeps a volume's files in a directory behind the link `..data`. Only the pod sees
    // them. Their mode is 644 by default, and `fsGroup` adds 440, or 660 if they are writable.
    let is_in_pod = std::fs::canonicalize(path).is_ok_and(|file| {
        let mut directories = file.ancestors().skip(1);
        directories.any(|dir| {
            std::fs::canonicalize(dir.with_file_name("..data")).is_ok_and(|data| data == dir)
        })
    });
    let forbidden = if is_in_pod { 0o002 } else { 0o037 };
    Ok((mode & forbidden != 0).then_some(mode))
}

#[cfg(not(unix))]
fn exposed_mode(_: &Path) -> std::io::Result<Option<u32>> {
    Ok(None)
}
