//! The errors of one partition of a Produce request.

use kafka_protocol::ResponseError as Kafka;
use kafka_protocol::protocol::StrBytes;
use rivven_coordinator::batch_rules::Violation;
use rivven_coordinator::codecs::CompressionError;
use rivven_core_types::BatchError;

use crate::broker::error::{BrokerError, CurrentLeader};
use crate::handlers::authorized::Refused;

/// Why one partition's records were rejected.
#[derive(Debug, Clone)]
pub(super) struct Refusal {
    pub(super) code: i16,
    pub(super) message: StrBytes,
    pub(super) leader: Option<CurrentLeader>,
    /// The indexes of the records that caused it (KIP-467).
    pub(super) records: Vec<i32>,
    /// Whether the batch was refused with [`BrokerError::SalvagedBatch`].
    pub(super) is_salvaged: bool,
}

impl Refusal {
    pub(super) fn new(kind: Kafka, message: impl Into<StrBytes>) -> Self {
        Self {
            code: kind.code(),
            message: message.into(),
            leader: None,
            records: Vec::new(),
            is_salvaged: false,
        }
    }
}

impl From<Violation> for Refusal {
    fn from(violation: Violation) -> Self {
        let message = violation.to_string();
        let (kind, records) = match violation {
            Violation::Invalid(error) => return error.into(),
            Violation::TooLarge { .. } => (Kafka::MessageTooLarge, Vec::new()),
            Violation::MissingKey { records } => (Kafka::InvalidRecord, records),
            Violation::Timestamp { records, .. } => (Kafka::InvalidTimestamp, records),
            _ => (Kafka::InvalidRecord, Vec::new()),
        };
        Self {
            records,
            ..Self::new(kind, message)
        }
    }
}

impl From<BrokerError> for Refusal {
    fn from(error: BrokerError) -> Self {
        Self {
            code: error.produce_code(),
            message: StrBytes::from_string(error.to_string()),
            leader: error.current_leader(),
            records: Vec::new(),
            is_salvaged: error == BrokerError::SalvagedBatch,
        }
    }
}

impl From<Refused> for Refusal {
    fn from(refused: Refused) -> Self {
        Self {
            code: refused.code,
            message: refused.message.into(),
            leader: None,
            records: Vec::new(),
            is_salvaged: false,
        }
    }
}

impl From<BatchError> for Refusal {
    fn from(error: BatchError) -> Self {
        let kind = if matches!(error, BatchError::Crc { .. }) {
            Kafka::CorruptMessage
        } else if matches!(error, BatchError::Magic(_)) {
            Kafka::UnsupportedForMessageFormat
        } else if let BatchError::BadLength { length, max, .. } = &error
            && usize::try_from(*length).is_ok_and(|length| length > *max)
        {
            Kafka::MessageTooLarge
        } else {
            Kafka::InvalidRecord
        };
        Self::new(kind, error.to_string())
    }
}

impl From<CompressionError> for Refusal {
    fn from(error: CompressionError) -> Self {
        let kind = match error {
            CompressionError::UnknownCodec(_) => Kafka::UnsupportedCompressionType,
            // Producers react to this code by splitting the batch (KIP-126).
            CompressionError::TooLong(_) => Kafka::MessageTooLarge,
            _ => Kafka::InvalidRecord,
        };
        Self::new(kind, error.to_string())
    }
}
