//! The TLS files of the ports that clients use.

use std::path::{Path, PathBuf};

use rivven_cluster::transport::pem_files::{FileContents, FileError};
use rivven_kafka::{ClientAuth, ServerTls};
use rustls::RootCertStore;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;

/// A listener or the admin port, if it has TLS.
#[derive(Debug, Clone)]
pub(crate) struct PortTls {
    /// Such as `the listener default`.
    pub(crate) name: String,
    pub(crate) tls: ServerTls,
    pub(crate) files: PortFiles,
    /// The hosts by which its clients are told to reach it.
    pub(crate) hosts: Vec<String>,
}

#[derive(Debug, Clone)]
pub(crate) struct PortFiles {
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
    /// The CAs that the clients trust.
    pub(crate) ca: Option<PathBuf>,
    pub(crate) client_ca: Option<PathBuf>,
    pub(crate) client_crl: Option<PathBuf>,
}

/// The last part of a key, such as `key_file`, and what is wrong with its value.
pub(super) type Fault = (&'static str, String);

impl PortFiles {
    pub(super) fn new(certificate: &Path, key: &Path, ca: Option<&PathBuf>) -> Self {
        Self {
            certificate: certificate.to_owned(),
            key: key.to_owned(),
            ca: ca.cloned(),
            client_ca: None,
            client_crl: None,
        }
    }

    /// Each file with its key.
    fn named(&self) -> impl Iterator<Item = (&'static str, &Path)> {
        let all = [
            ("certificate_file", Some(&self.certificate)),
            ("key_file", Some(&self.key)),
            ("ca_file", self.ca.as_ref()),
            ("client_ca_file", self.client_ca.as_ref()),
            ("client_crl_file", self.client_crl.as_ref()),
        ];
        all.into_iter()
            .filter_map(|(key, path)| Some((key, path?.as_path())))
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = &Path> {
        self.named().map(|(_, path)| path)
    }

    /// Adds the files to `contents`, unless another port has, and loads them from there.
    pub(super) fn load(
        &self,
        contents: &mut FileContents,
        mode: ClientAuth,
        rules: &[String],
    ) -> Result<ServerTls, Fault> {
        *contents = contents.or(&FileContents::read(self.paths()));
        let mut builder = ServerTls::builder(&self.certificate, &self.key);
        if let Some(ca) = &self.client_ca {
            builder = builder.client_auth(mode, ca);
        }
        if let Some(list) = &self.client_crl {
            builder = builder.revocation_list(list);
        }
        if !rules.is_empty() {
            let rules = rules.join(",").parse();
            let rules = rules.map_err(|e| ("principal_mapping_rules", format!("{e}")))?;
            builder = builder.principal_rules(rules);
        }
        let loaded = builder.load_from(contents);
        let checked = loaded.and_then(|tls| self.check_ca(contents).map(|()| tls));
        checked.map_err(|error| {
            let at_fault = self.named().find(|(_, path)| *path == error.path);
            let key = at_fault.map_or("certificate_file", |(key, _)| key);
            (key, error.to_string())
        })
    }

    /// The certificate chain, leaf first.
    pub(crate) fn chain(
        &self,
        contents: &FileContents,
    ) -> Result<Vec<CertificateDer<'static>>, FileError> {
        Ok(contents.server_key(&self.certificate, &self.key)?.cert)
    }

    /// Checks the certificate against `ca`, if that is set.
    pub(crate) fn check_ca(&self, contents: &FileContents) -> Result<(), FileError> {
        let Some(ca) = &self.ca else {
            return Ok(());
        };
        verify(&self.chain(contents)?, contents.certificates(ca)?).map_err(|error| {
            let ca = ca.display();
            let reason = format!(
                "clients that trust {ca} would refuse the certificate ({error}); it must come from \
                 one of those CAs, and the file must hold any intermediate CA"
            );
            FileError::new(&self.certificate, reason)
        })
    }
}

/// Verifies a server's chain as a client would that trusts `authorities`, except for the host name.
#[expect(deprecated, reason = "decision 0002 keeps ring")]
pub(crate) fn verify(
    chain: &[CertificateDer<'static>],
    authorities: Vec<CertificateDer<'static>>,
) -> Result<(), rustls::Error> {
    let (leaf, rest) = chain
        .split_first()
        .ok_or(rustls::Error::NoCertificatesPresented)?;
    if authorities.contains(leaf) {
        return Ok(());
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authorities);
    let algorithms = rustls::crypto::ring::default_provider().signature_verification_algorithms;
    let leaf = ParsedCertificate::try_from(leaf)?;
    verify_server_cert_signed_by_trust_anchor(&leaf, &roots, rest, UnixTime::now(), algorithms.all)
}
