//! Certificate revocation lists (RFC 5280, section 5).

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, SystemTime};

use webpki::{BorrowedCertRevocationList, CertRevocationList};

use super::formats;
use super::x509::CertificateInfo;

/// The certificates that the lists of one file revoke.
///
/// The file is trusted like a CA file, so neither the signature nor the age of a list is checked. A
/// list that is overdue, or that one of two CAs with the same name has signed, thus locks nobody out.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct RevocationList(BTreeMap<Vec<u8>, Serials>);

/// When each serial number of one issuer was revoked.
pub(super) type Serials = BTreeMap<Vec<u8>, SystemTime>;

impl fmt::Debug for RevocationList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count: usize = self.0.values().map(Serials::len).sum();
        f.debug_tuple("RevocationList").field(&count).finish()
    }
}

impl RevocationList {
    pub(super) fn parse(bytes: &[u8]) -> Result<Self, String> {
        let mut revoked = Self::default();
        for der in formats::revocation_lists(bytes)? {
            let unusable = |error| {
                format!(
                    "it is no complete revocation list of version 2 ({error}); `openssl ca -gencrl` \
                     writes one if its configuration sets crlnumber"
                )
            };
            let list = BorrowedCertRevocationList::from_der(&der).map_err(unusable)?;
            let mut serials = Serials::new();
            for entry in &list {
                let entry = entry.map_err(unusable)?;
                let at = Duration::from_secs(entry.revocation_date.as_secs());
                serials.insert(entry.serial_number.to_vec(), SystemTime::UNIX_EPOCH + at);
            }
            let issuer = CertRevocationList::from(list).issuer().to_vec();
            revoked.0.entry(issuer).or_default().extend(serials);
        }
        Ok(revoked)
    }

    /// Whether a list of the certificate's issuer has its serial number.
    pub fn contains(&self, certificate: &CertificateInfo) -> bool {
        let serials = self.0.get(&certificate.issuer);
        serials.is_some_and(|serials| serials.contains_key(&certificate.serial))
    }

    pub(super) fn of_issuer(&self, name: &[u8]) -> Serials {
        self.0.get(name).cloned().unwrap_or_default()
    }
}
