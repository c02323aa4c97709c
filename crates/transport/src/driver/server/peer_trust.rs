//! Verifies the peer of an open connection again, so that a denied or expired certificate ends it.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls_pki_types::CertificateDer;
use tokio::time::Instant;

use crate::driver::link::tls::identify;
use crate::driver::shared::Shared;
use crate::tls::{TlsBundle, pem_files};

/// How often the peer of an open connection is verified again. Reloading the certificates and
/// the end of a certificate of the peer also trigger a verification.
const VERIFY_EVERY: Duration = Duration::from_secs(60);

/// Periodically verifies the peer of one connection.
pub(super) struct PeerTrust {
    chain: Vec<CertificateDer<'static>>,
    verified_with: Option<Arc<TlsBundle>>,
    verified_at: Instant,
    /// The ends of the certificates in `chain` that no verification has seen pass.
    ends: Vec<SystemTime>,
}

impl PeerTrust {
    pub(super) fn new(shared: &Shared, chain: Vec<CertificateDer<'static>>) -> Self {
        let periods = chain.iter().filter_map(|c| pem_files::validity(c));
        Self {
            ends: periods.map(|period| *period.end()).collect(),
            chain,
            verified_with: shared.tls.as_ref().map(crate::tls::Reloader::current),
            verified_at: Instant::now(),
        }
    }

    /// Verifies the peer if that is due. Returns the reason if the peer is no longer trusted.
    pub(super) fn distrust_reason(&mut self, shared: &Shared) -> Option<String> {
        let current = shared.tls.as_ref()?.current();
        let verified_with = self.verified_with.as_ref()?;
        let is_recent =
            Arc::ptr_eq(verified_with, &current) && self.verified_at.elapsed() < VERIFY_EVERY;
        if !take_passed(&mut self.ends, SystemTime::now()) && is_recent {
            return None;
        }
        let verified = identify(&current, &self.chain);
        (self.verified_with, self.verified_at) = (Some(current), Instant::now());
        verified.err().map(|e| format!("no longer trusted: {e}"))
    }
}

/// Removes the ends that have passed, and says whether there were any. A certificate is valid
/// throughout its last second.
fn take_passed(ends: &mut Vec<SystemTime>, now: SystemTime) -> bool {
    let before = ends.len();
    ends.retain(|end| now < *end + Duration::from_secs(1));
    ends.len() < before
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_each_certificate_makes_one_verification_due() {
        let at = |millis| SystemTime::UNIX_EPOCH + Duration::from_millis(millis);
        let mut ends = vec![at(9_000), at(5_000)];
        let due = [5_999, 6_000, 7_000, 10_000].map(|now| take_passed(&mut ends, at(now)));
        assert_eq!(due, [false, true, false, true]);
    }
}
