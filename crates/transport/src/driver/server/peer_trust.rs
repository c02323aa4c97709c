//! Verifies the peer of an open connection again, so that a denied or expired certificate ends it.

use std::sync::Arc;
use std::time::Duration;

use rustls_pki_types::CertificateDer;
use tokio::time::Instant;

use crate::driver::link::tls::identify;
use crate::driver::shared::Shared;
use crate::tls::TlsBundle;

/// How often the peer of an open connection is verified again. Reloading the certificates also
/// triggers a verification.
const VERIFY_EVERY: Duration = Duration::from_secs(60);

/// Periodically verifies the peer of one connection.
pub(super) struct PeerTrust {
    chain: Vec<CertificateDer<'static>>,
    verified_with: Option<Arc<TlsBundle>>,
    verified_at: Instant,
}

impl PeerTrust {
    pub(super) fn new(shared: &Shared, chain: Vec<CertificateDer<'static>>) -> Self {
        Self {
            chain,
            verified_with: shared.tls.as_ref().map(crate::tls::Reloader::current),
            verified_at: Instant::now(),
        }
    }

    /// Verifies the peer if that is due. Returns the reason if the peer is no longer trusted.
    pub(super) fn distrust_reason(&mut self, shared: &Shared) -> Option<String> {
        let current = shared.tls.as_ref()?.current();
        let verified_with = self.verified_with.as_ref()?;
        if Arc::ptr_eq(verified_with, &current) && self.verified_at.elapsed() < VERIFY_EVERY {
            return None;
        }
        let verified = identify(&current, &self.chain);
        (self.verified_with, self.verified_at) = (Some(current), Instant::now());
        verified.err().map(|e| format!("no longer trusted: {e}"))
    }
}
