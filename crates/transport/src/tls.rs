//! Mutual TLS 1.3: node identities in certificates, and the TLS settings that verify them.
//!
//! A node's certificate names it in one URI, `rivven://<cluster>/node/<name>`, and serves as both
//! client and server certificate. A peer is trusted if its chain ends at a trusted CA and the URI
//! names this node's cluster. The name in the URI must match the name that the peer claims in the
//! handshake. Host names are not checked, so nodes can move.

mod bundle;
mod config;
mod formats;
mod identity;
mod issue;
mod keys;
pub mod pem_files;
mod reload;
mod revocation;
#[cfg(test)]
mod tests;
mod validity;
mod verify;
mod x509;

pub use config::{TlsConfig, TlsFiles};
pub use identity::{CertificateIdentity, ClusterName};
pub use issue::{CertificateAuthority, IssuedCertificate};

pub(crate) use bundle::{ALPN, TlsBundle};
pub(crate) use pem_files::WATCH_INTERVAL;
pub(crate) use reload::Reloader;
