//! Finds where a remote log starts under its retention settings. Whole objects expire.

use super::Reader;
use crate::{BlobError, Offset, RemoteLog, UnixMillis};

/// Kafka's `retention.ms` and `retention.bytes`. `None` is no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Retention {
    /// An object expires once its newest record is older.
    pub ms: Option<u64>,
    /// An object expires once the later ones have this size. Local copies do not count (KAFKA-20732).
    pub bytes: Option<u64>,
}

/// The arguments for [`RemoteLog::trim`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Retained {
    /// The first offset to keep.
    pub start: Offset,
    /// The bytes of its chain before its object.
    pub expired_bytes: u64,
    /// The age and the size of that object.
    oldest: Option<(i64, u64)>,
}

impl Retention {
    /// The oldest time that is kept.
    fn cutoff(self, now: UnixMillis) -> i64 {
        self.ms
            .map_or(i64::MIN, |ms| now.0.saturating_sub_unsigned(ms))
    }
}

impl Retained {
    /// Whether [`Reader::retained`] would find nothing to trim in `log`. This needs no request.
    pub fn still_holds(&self, log: &RemoteLog, retention: Retention, now: UnixMillis) -> bool {
        let is_applied = log.chains.first().is_some_and(|first| {
            (first.start, first.expired_bytes) == (self.start, self.expired_bytes)
        });
        is_applied
            && self.oldest.is_some_and(|(newest, bytes)| {
                newest >= retention.cutoff(now)
                    && retention
                        .bytes
                        .is_none_or(|max| log.bytes().saturating_sub(bytes) < max)
            })
    }
}

impl Reader {
    /// Finds the first object that has not expired.
    pub async fn retained(
        &self,
        log: &RemoteLog,
        retention: Retention,
        now: UnixMillis,
    ) -> Result<Retained, BlobError> {
        let (cutoff, mut later) = (retention.cutoff(now), log.bytes());
        for chain in &log.chains {
            later = later.saturating_sub(chain.bytes());
            let fits = |written| {
                retention
                    .bytes
                    .is_none_or(|max| chain.written_bytes.saturating_sub(written) + later < max)
            };
            let Some(header) = self
                .first(chain, chain.start, &|span| {
                    fits(span.written_bytes) && span.newest >= cutoff
                })
                .await?
            else {
                continue;
            };
            let (own, expired_bytes) = (&header.own, header.bytes_before());
            let oldest = Some((
                own.newest,
                own.written_bytes
                    .min(chain.written_bytes)
                    .saturating_sub(expired_bytes),
            ));
            return Ok(Retained {
                start: own.last.start.max(chain.start),
                expired_bytes,
                oldest,
            });
        }
        Ok(Retained {
            start: log.end(),
            expired_bytes: 0,
            oldest: None,
        })
    }
}
