//! The sources of a node's certificates.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use rivven_core_types::{NodeName, Unpoisoned};
use rustls::crypto::{CryptoProvider, ring};
use zeroize::Zeroizing;

use super::issue::CertificateAuthority;
use super::pem_files::{FileContents, FileError};
use crate::error::TransportError;

/// The paths of a node's TLS files. The transport reads them when it binds and, once it serves,
/// whenever they change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The trusted CA certificates, in PEM format. During a CA rotation, the file holds both the
    /// old and the new one.
    pub ca: PathBuf,
    /// The node's certificate and any intermediate certificates, in PEM format.
    pub certificate: PathBuf,
    /// The node's private key, in PEM format. On Unix, only its owner and its group may read it
    /// (`chmod 600` or `640`), unless it is in a Kubernetes volume.
    pub key: PathBuf,
    /// A deny list of peers that are refused although their certificates are valid. Each line holds
    /// a node name or the SHA-256 fingerprint of a certificate in hexadecimal.
    pub denied: Option<PathBuf>,
}

impl TlsFiles {
    /// The paths of the trusted CAs, the node's certificate and its private key, without a deny list.
    pub fn new(
        ca: impl Into<PathBuf>,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Self {
        Self {
            ca: ca.into(),
            certificate: certificate.into(),
            key: key.into(),
            denied: None,
        }
    }

    /// All paths.
    pub fn paths(&self) -> impl Iterator<Item = &Path> {
        let required = [&self.ca, &self.certificate, &self.key].into_iter();
        required.chain(&self.denied).map(PathBuf::as_path)
    }
}

/// A node's settings for mutual TLS: its certificate, its private key and the CAs that it trusts.
#[derive(Clone)]
pub struct TlsConfig {
    pub(super) source: Source,
    /// `None` means ring. A provider is immutable, so a panic cannot leave it inconsistent.
    provider: Option<Arc<AssertUnwindSafe<CryptoProvider>>>,
    /// What stands in for the files, if the program reads them.
    pub(super) supplied: Option<Arc<Mutex<FileContents>>>,
}

#[derive(Clone)]
pub(super) enum Source {
    Files(TlsFiles),
    Pem(Arc<Pem>),
    Ephemeral {
        authority: Arc<CertificateAuthority>,
        node: Option<NodeName>,
    },
}

/// The contents of [`TlsFiles`], held in memory.
pub(super) struct Pem {
    pub(super) ca: String,
    pub(super) certificate: String,
    pub(super) key: Zeroizing<String>,
}

impl TlsConfig {
    const fn new(source: Source) -> Self {
        Self {
            source,
            provider: None,
            supplied: None,
        }
    }

    /// Uses PEM texts held in memory, for example from a secret store: the trusted CAs, the node's
    /// certificate chain (leaf first), and its private key.
    ///
    /// The texts are checked when the transport binds, or by [`Self::check`]. Unlike files, they cannot be
    /// replaced while the transport runs.
    pub fn from_pem(ca: &str, certificate: &str, key: &str) -> Self {
        Self::new(Source::Pem(Arc::new(Pem {
            ca: ca.to_owned(),
            certificate: certificate.to_owned(),
            key: Zeroizing::new(key.to_owned()),
        })))
    }

    /// Reads the certificates and the key from files.
    pub const fn files(files: TlsFiles) -> Self {
        Self::new(Source::Files(files))
    }

    /// Creates an in-memory CA for use within one process, such as a test.
    ///
    /// The CA issues a certificate to each transport that is created from this value or a clone of
    /// it. These transports trust only each other. They refuse every other certificate, including
    /// one from another call of `self_signed`. Between processes, use [`TlsConfig::files`] or
    /// [`TlsConfig::from_pem`].
    ///
    /// # Errors
    /// `cluster` is not a valid [`ClusterName`](crate::ClusterName).
    pub fn self_signed(cluster: &str) -> Result<Self, TransportError> {
        let cluster = cluster.parse().map_err(TransportError::Certificate)?;
        let authority = CertificateAuthority::create(cluster, EPHEMERAL_DAYS)?;
        Ok(Self::new(Source::Ephemeral {
            authority: Arc::new(authority),
            node: None,
        }))
    }

    /// Sets the node name that a `QuicTransport` uses with a [`self_signed`](Self::self_signed)
    /// configuration. It has no effect on other configurations, whose certificate already names the
    /// node.
    pub fn for_node(mut self, name: NodeName) -> Self {
        if let Source::Ephemeral { node, .. } = &mut self.source {
            *node = Some(name);
        }
        self
    }

    /// Uses `provider`, of rustls 0.23, for the TLS and QUIC handshakes, for encryption, for this
    /// node's key and to verify certificates. The default is ring, whatever the process has
    /// installed as its default.
    ///
    /// The provider needs a TLS 1.3 cipher suite, and `TLS13_AES_128_GCM_SHA256` for QUIC. Binding
    /// fails otherwise. [`CertificateAuthority`] and QUIC's address validation tokens still use
    /// ring.
    #[must_use]
    pub fn with_crypto_provider(mut self, provider: impl Into<Arc<CryptoProvider>>) -> Self {
        let provider = Arc::unwrap_or_clone(provider.into());
        self.provider = Some(Arc::new(AssertUnwindSafe(provider)));
        self
    }

    /// The paths, if the certificates come from files.
    pub const fn tls_files(&self) -> Option<&TlsFiles> {
        match &self.source {
            Source::Files(files) => Some(files),
            Source::Pem(_) | Source::Ephemeral { .. } => None,
        }
    }

    /// Takes the contents of the files from `contents`, for a program that also uses the files
    /// elsewhere. The transport then neither reads nor watches them. To switch, the program calls
    /// [`Self::check_contents`], replaces `contents`, and calls `Transport::reload_certificates`.
    #[must_use]
    pub fn with_contents(mut self, contents: Arc<Mutex<FileContents>>) -> Self {
        self.supplied = Some(contents);
        self
    }

    pub(super) fn contents(&self) -> FileContents {
        match &self.supplied {
            Some(contents) => contents.lock().unpoisoned().clone(),
            None => FileContents::read(self.tls_files().into_iter().flat_map(TlsFiles::paths)),
        }
    }

    /// Like [`Self::check`], with these contents of the files.
    ///
    /// # Errors
    /// `node` could not use them. The error names the file that is at fault.
    pub fn check_contents(
        &self,
        node: &NodeName,
        contents: &FileContents,
    ) -> Result<(), FileError> {
        super::bundle::TlsBundle::load_from(self, node, contents).map(drop)
    }

    #[expect(deprecated, reason = "decision 0002 keeps ring")]
    pub(super) fn provider(&self) -> Arc<CryptoProvider> {
        let chosen = self.provider.as_ref().map(|provider| provider.0.clone());
        Arc::new(chosen.unwrap_or_else(ring::default_provider))
    }

    pub(crate) const fn is_self_signed(&self) -> bool {
        matches!(self.source, Source::Ephemeral { .. })
    }

    /// Loads the certificates and checks that `node` could use them now. This changes nothing.
    pub fn check(&self, node: &NodeName) -> Result<(), TransportError> {
        super::bundle::TlsBundle::load(self, node).map(drop)
    }

    /// The node name that this configuration determines, if any.
    #[cfg(feature = "quic")]
    pub(crate) fn node(&self) -> Result<Option<NodeName>, TransportError> {
        match &self.source {
            Source::Files(files) => {
                let read = super::CertificateIdentity::in_chain;
                Ok(Some(self.contents().parse(&files.certificate, read)?.node))
            }
            Source::Pem(pem) => super::CertificateIdentity::from_pem(&pem.certificate)
                .map(|identity| Some(identity.node)),
            Source::Ephemeral { node, .. } => Ok(node.clone()),
        }
    }
}

/// Validity of an in-memory CA, chosen to outlast any process.
const EPHEMERAL_DAYS: u32 = 3650;

impl fmt::Debug for TlsConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.source {
            Source::Files(files) => f.debug_tuple("TlsConfig").field(files).finish(),
            Source::Pem(_) => f.write_str("TlsConfig(redacted)"),
            Source::Ephemeral { node, .. } => f
                .debug_struct("TlsConfig")
                .field("self_signed_for", node)
                .finish(),
        }
    }
}
