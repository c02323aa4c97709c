//! Applies the rule of [`crate::resources::sequences`] to the result of an idempotent batch.

use kafka_protocol::ResponseError as Kafka;

use super::AppendResult;
use super::refusal::Refusal;
use crate::resources::sequences::{Fate, Sent, Sequences};

/// Records the result, and replaces an error about the batch's sequence number where an earlier
/// batch is its cause. Call it in the order of the connection's batches.
pub(super) fn settle(sequences: &Sequences, sent: Sent, result: &mut AppendResult) {
    let Err(refusal) = result else {
        return sequences.stored(sent);
    };
    match (Kafka::try_from_code(refusal.code), sequences.earlier(sent)) {
        (Some(Kafka::UnknownProducerId | Kafka::OutOfOrderSequenceNumber), Some(Fate::GivenUp)) => {
            let message = "an earlier batch of this producer was refused";
            *refusal = Refusal::new(Kafka::OutOfOrderSequenceNumber, message);
        }
        // Every client retries after this code, and sends its earliest batch first.
        (Some(Kafka::UnknownProducerId), _)
        | (Some(Kafka::OutOfOrderSequenceNumber), Some(Fate::Retried)) => {
            let message =
                "an earlier batch of this producer may be missing; send the batches again in order";
            *refusal = Refusal::new(Kafka::NotLeaderOrFollower, message);
        }
        _ => {}
    }
    let is_retried = Kafka::try_from_code(refusal.code)
        .is_some_and(|error| error.is_retriable() || error == Kafka::ConcurrentTransactions);
    let fate = if is_retried {
        Fate::Retried
    } else {
        Fate::GivenUp
    };
    sequences.refused(sent, fate);
}
