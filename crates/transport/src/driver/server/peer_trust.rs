//! Verifies the peer of an open connection again, so that a denied or expired certificate ends it.

use std::sync::Arc;
use std::time::Duration;

use rustls_pki_types::CertificateDer;
use tokio::time::Instant;

use crate::driver::link::tls::identify;
use crate::driver::shared::Shared;
use crate::tls::TlsBundle;

/// How often the peer of an open connection is verified again. A reload also triggers a
/// verification.
const JUDGE_EVERY: Duration = Duration::from_secs(60);

/// Periodically verifies the peer of one connection.
pub(super) struct Judge {
    chain: Vec<CertificateDer<'static>>,
    by: Option<Arc<TlsBundle>>,
    at: Instant,
}

impl Judge {
    pub(super) fn new(shared: &Shared, chain: Vec<CertificateDer<'static>>) -> Self {
        Self {
            chain,
            by: shared.tls.as_ref().map(crate::tls::Reloader::current),
            at: Instant::now(),
        }
    }

    /// Verifies the peer if that is due. Returns the reason if the peer is no longer trusted.
    pub(super) fn objection(&mut self, shared: &Shared) -> Option<String> {
        let current = shared.tls.as_ref()?.current();
        let by = self.by.as_ref()?;
        if Arc::ptr_eq(by, &current) && self.at.elapsed() < JUDGE_EVERY {
            return None;
        }
        let judged = identify(&current, &self.chain);
        (self.by, self.at) = (Some(current), Instant::now());
        judged.err().map(|e| format!("trusted no longer: {e}"))
    }
}
