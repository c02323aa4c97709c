//! The error code that each version of each API has for an error of the transaction coordinator.

use kafka_protocol::ResponseError as Kafka;
use rivven_core_types::transaction::TransactionError;

use crate::broker::error::BrokerError;
use crate::handlers::authorized::Refused;
use crate::protocol::api::{ApiKey, Call};

/// Returns the code, with a message for the client and for `status`.
pub(in crate::handlers) fn refused(call: Call, error: TransactionError) -> Refused {
    let message = match (error, call.api) {
        (TransactionError::OverBudget, _) => {
            format!("{error}; raise limits.max_group_state_bytes, or use fewer transactional ids")
        }
        (TransactionError::InvalidState, ApiKey::Produce) => {
            "the partition was not added to the transaction".to_owned()
        }
        _ => error.to_string(),
    };
    Refused {
        code: code(call, error),
        message,
    }
}

const fn code(call: Call, error: TransactionError) -> i16 {
    use ApiKey::{
        AddOffsetsToTxn, AddPartitionsToTxn, EndTxn, InitProducerId, Produce, TxnOffsetCommit,
    };
    use TransactionError::{Concurrent, Fenced, InvalidState};
    match (error, call.api, call.version) {
        // These versions are older than PRODUCER_FENCED (KIP-588). TxnOffsetCommit never has it.
        (Fenced, InitProducerId, ..4)
        | (Fenced, AddPartitionsToTxn | AddOffsetsToTxn | EndTxn, ..2)
        | (Fenced, TxnOffsetCommit, _) => Kafka::InvalidProducerEpoch.code(),
        // The partition or group is not part of the transaction (KIP-890).
        (InvalidState, Produce, 11..) | (InvalidState, TxnOffsetCommit, 4..) => {
            Kafka::TransactionAbortable.code()
        }
        (Concurrent, Produce, 12..) => Kafka::ConcurrentTransactions.code(),
        (Concurrent, TxnOffsetCommit, ..5) => Kafka::CoordinatorLoadInProgress.code(),
        (_, Produce, _) => BrokerError::Transaction(error).produce_code(),
        _ => BrokerError::Transaction(error).code(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(api: ApiKey, version: i16, error: TransactionError) -> Kafka {
        let call = Call {
            api,
            version,
            correlation: 0,
        };
        Kafka::try_from_code(code(call, error)).unwrap()
    }

    #[test]
    fn an_unknown_outcome_is_always_retried() {
        use TransactionError::{Concurrent, NotCoordinator, Unavailable};
        for error in [Concurrent, NotCoordinator, Unavailable] {
            assert_eq!(at(ApiKey::Produce, 11, error), Kafka::NotEnoughReplicas);
            assert!(at(ApiKey::TxnOffsetCommit, 3, error).is_retriable());
        }
        assert_eq!(
            at(ApiKey::Produce, 12, Unavailable),
            Kafka::NotEnoughReplicas
        );
        assert_eq!(
            at(ApiKey::Produce, 12, Concurrent),
            Kafka::ConcurrentTransactions
        );
        assert_eq!(
            at(ApiKey::EndTxn, 5, Unavailable),
            Kafka::CoordinatorNotAvailable
        );
        assert_eq!(at(ApiKey::EndTxn, 0, NotCoordinator), Kafka::NotCoordinator);
    }
}
