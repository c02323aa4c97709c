//! What the crate needs of the two clusters.

pub(crate) mod cut;
pub(crate) mod fact;
pub(crate) mod sink;
pub(crate) mod source;
pub(crate) mod values;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use rivven_core_types::{Clock, Offset, PartitionId, RecordCodecs, SystemClock};

use sink::Sink;
use source::Source;

/// An offset for each partition.
pub type Offsets = BTreeMap<PartitionId, Offset>;

/// The result of one call for each partition. A partition that is missing counts as failed.
pub type Answers<T> = BTreeMap<PartitionId, Result<T, MirrorError>>;

/// A call has failed, and may or may not have taken effect. It is safe to repeat.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
#[non_exhaustive]
pub struct MirrorError(String);

impl MirrorError {
    /// Creates an error. Operators read `reason`, so it must hold no secret.
    pub fn new(reason: impl fmt::Display) -> Self {
        Self(reason.to_string())
    }
}

/// Removes the answer for one partition.
pub(crate) fn answer<T>(answers: &mut Answers<T>, id: PartitionId) -> Result<T, MirrorError> {
    let missing = || Err(MirrorError::new("the answer lacks this partition"));
    answers.remove(&id).unwrap_or_else(missing)
}

/// The two clusters of a link, and a clock.
#[derive(Clone)]
#[non_exhaustive]
pub struct Ports {
    /// The cluster that is read.
    pub source: Arc<dyn Source>,
    /// The cluster that is written.
    pub sink: Arc<dyn Sink>,
    /// The system's clock by default.
    pub clock: Arc<dyn Clock>,
    /// Lets a copier read the keys of compressed batches, to find out whether it has missed a deletion.
    pub codecs: Option<&'static dyn RecordCodecs>,
}

impl Ports {
    /// Creates the ports with the system's clock.
    pub fn new(source: Arc<dyn Source>, sink: Arc<dyn Sink>) -> Self {
        let clock = Arc::new(SystemClock::default());
        Self {
            source,
            sink,
            clock,
            codecs: None,
        }
    }
}

impl fmt::Debug for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ports").finish_non_exhaustive()
    }
}
