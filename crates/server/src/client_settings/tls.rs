//! Reads the certificates of a client. The server's certificate and host name are always verified.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rivven_cluster::transport::pem_files::{FileContents, read_certificates};
use rivven_kafka_client::tls::builder;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, RootCertStore};

/// Trusts the CAs in `ca_file`, or else those of the system. `identity` names the files of a client
/// certificate and its key.
pub fn tls_config(
    ca_file: Option<&Path>,
    identity: Option<&(PathBuf, PathBuf)>,
) -> Result<Arc<ClientConfig>, String> {
    let mut roots = RootCertStore::empty();
    match ca_file {
        Some(path) => {
            for ca in read_certificates(path).map_err(|e| e.to_string())? {
                let added = roots.add(ca);
                added.map_err(|e| format!("{} is not a CA file: {e}", path.display()))?;
            }
        }
        // If the system has none, the handshake fails with the advice to name a CA file.
        None => {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
    }
    let builder = builder(roots).map_err(|e| e.to_string())?;
    let Some((certificate, key)) = identity else {
        return Ok(Arc::new(builder.with_no_client_auth()));
    };
    let own = FileContents::read([certificate, key]).client_key(certificate, key);
    let own = SingleCertAndKey::from(own.map_err(|e| e.to_string())?);
    Ok(Arc::new(builder.with_client_cert_resolver(Arc::new(own))))
}
