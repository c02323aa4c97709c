//! The identities of transactional producers and their transactions.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::error::TransactionError;
use crate::cluster::ids::{ProducerEpoch, ProducerId, number_type};

/// The name that a transactional producer keeps across restarts: Kafka's `transactional.id`.
/// Cloning it allocates nothing.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
#[serde(try_from = "String")]
pub struct TransactionalId(Arc<str>);

impl TransactionalId {
    /// The maximum length, which is that of a string in Kafka's protocol.
    pub const MAX_BYTES: usize = 32_767;

    /// Creates an id.
    ///
    /// # Errors
    /// [`TransactionError::InvalidId`] if it is empty or longer than [`Self::MAX_BYTES`].
    pub fn new(id: &str) -> Result<Self, TransactionError> {
        if id.is_empty() || id.len() > Self::MAX_BYTES {
            return Err(TransactionError::InvalidId);
        }
        Ok(Self(id.into()))
    }

    /// The id as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for TransactionalId {
    type Error = TransactionError;
    fn try_from(id: String) -> Result<Self, Self::Error> {
        Self::new(&id)
    }
}

impl Serialize for TransactionalId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl Borrow<str> for TransactionalId {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for TransactionalId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Debug for TransactionalId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

/// A producer id with one of its epochs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Producer {
    /// The producer id.
    pub id: ProducerId,
    /// The epoch.
    pub epoch: ProducerEpoch,
}

impl Producer {
    /// Joins an id and an epoch.
    pub const fn new(id: ProducerId, epoch: ProducerEpoch) -> Self {
        Self { id, epoch }
    }

    /// The same id in the next epoch. The highest epoch has no successor, and stays.
    #[must_use]
    pub const fn next_epoch(self) -> Self {
        let epoch = ProducerEpoch::new(self.epoch.get().saturating_add(1));
        Self { id: self.id, epoch }
    }
}

impl fmt::Display for Producer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "producer {} in epoch {}", self.id, self.epoch)
    }
}

number_type! {
    /// Counts the transactions of one producer id, from 1. A marker stores it where Kafka stores
    /// the coordinator epoch. The marker with which a leader aborts an orphan has the number 0.
    TransactionNumber, i32
}
