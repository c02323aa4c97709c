//! Finds where a remote log starts under its retention settings. Whole objects expire.

use std::ops::Range;

use super::{Miss, Reader};
use crate::object::Span;
use crate::{BlobError, Chain, Offset, RemoteLog, UnixMillis};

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

/// `next`, together with the `known` offsets if they reach it.
fn joined(known: Option<Range<Offset>>, next: Range<Offset>) -> Range<Offset> {
    match known {
        Some(known) if known.end >= next.start => known.start..next.end,
        _ => next,
    }
}

impl Reader {
    /// Finds the first object that has not expired. A lost or skipped object, whose age is unknown, expires with the next one.
    pub async fn retained(
        &self,
        log: &RemoteLog,
        retention: Retention,
        now: UnixMillis,
    ) -> Result<Retained, BlobError> {
        let cutoff = retention.cutoff(now);
        let mut later = log.bytes();
        // The lost offsets that no expired object is known to follow.
        let mut lost: Option<Range<Offset>> = None;
        let from_lost = |lost: Range<Offset>| Retained {
            start: lost.start,
            expired_bytes: 0,
            oldest: None,
        };
        for chain in &log.chains {
            later = later.saturating_sub(chain.bytes());
            let is_kept = |span: &Span| {
                let after = chain.written_bytes.saturating_sub(span.written_bytes) + later;
                retention.bytes.is_none_or(|max| after < max) && span.newest >= cutoff
            };
            let mut from = chain.start;
            let found = loop {
                match self.first(chain, from, &is_kept).await {
                    Ok(found) => break found,
                    Err(Miss::Lost(hole)) => {
                        from = hole.offsets.end;
                        lost = Some(joined(lost, hole.offsets));
                    }
                    Err(Miss::Failed(error)) => return Err(error),
                }
            };
            if chain.is_hollow() {
                // A mirror follows the log start, and may have the last copy of these records.
                lost = Some(joined(lost, chain.start..chain.end));
            }
            let Some(header) = found else {
                continue;
            };
            let start = header.own.last.start.max(chain.start);
            let expired_bytes = header.bytes_before();
            let end = header.own.written_bytes.min(chain.written_bytes);
            let oldest = Some((header.own.newest, end.saturating_sub(expired_bytes)));
            if let Some(lost) = lost.filter(|lost| lost.end >= start) {
                // Skipped records cannot be put back, so the result holds until this object expires.
                let is_skipped = log.chains.first().is_some_and(Chain::is_hollow);
                return Ok(Retained {
                    oldest: oldest.filter(|_| is_skipped),
                    ..from_lost(lost)
                });
            }
            return Ok(Retained {
                start,
                expired_bytes,
                oldest,
            });
        }
        let nothing = log.end()..log.end();
        Ok(from_lost(
            lost.filter(|lost| lost.end >= log.end()).unwrap_or(nothing),
        ))
    }
}
