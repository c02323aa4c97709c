//! Applies the rule of [`crate::resources::sequences`] to the result of an idempotent batch.

use kafka_protocol::ResponseError as Kafka;

use super::AppendResult;
use super::refusal::Refusal;
use crate::resources::sequences::{Fate, Place, Sent, Sequences};

/// Records the result, and replaces an error about the batch's sequence number where an earlier
/// batch is its cause. Call it in the order of the connection's batches.
/// `has_moved` says whether the partition has had another leader.
pub(super) fn settle(
    sequences: &Sequences,
    sent: Sent,
    has_moved: bool,
    result: &mut AppendResult,
) {
    let Err(refusal) = result else {
        return sequences.stored(sent);
    };
    // The salvage may have kept a later batch. This refusal must be final, because librdkafka counts
    // a batch that awaits a retry as delivered when a later one succeeds.
    if refusal.is_salvaged {
        // librdkafka retries after a sequence error, except for its earliest batch.
        if sent.place == Place::Later {
            refusal.code = Kafka::InvalidRecord.code();
        }
        return sequences.refused(sent, Fate::GivenUp);
    }
    // After a change of leader, a missing earlier batch may have been sent to the former leader,
    // and the client may still retry it.
    let is_elsewhere = has_moved && sent.place != Place::FirstAgain;
    let earlier = sequences
        .earlier(sent)
        .or_else(|| is_elsewhere.then_some(Fate::Retried));
    match (Kafka::try_from_code(refusal.code), earlier) {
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

#[cfg(test)]
mod tests {
    use rivven_core_types::{BatchBuilder, ProducerEpoch, ProducerId};

    use super::*;
    use crate::BrokerError;

    #[test]
    fn a_new_leader_refuses_the_retries_of_lost_batches_for_good() {
        let sequences = Sequences::default();
        let send = |sequence| {
            let id = ProducerId::new(1);
            let epoch = ProducerEpoch::new(0);
            let batch = BatchBuilder::new(0).producer(id, epoch, sequence);
            let batch = batch.record(0, None, None).build().unwrap();
            sequences.sent(0, batch.header()).unwrap()
        };
        let first = (send(7), Kafka::OutOfOrderSequenceNumber);
        let second = (send(8), Kafka::InvalidRecord);
        for (sent, expected) in [first, second] {
            let mut result = Err(BrokerError::SalvagedBatch.into());
            settle(&sequences, sent, true, &mut result);
            let code = result.err().map(|refusal| refusal.code);
            assert_eq!(code, Some(expected.code()));
        }
    }

    #[test]
    fn a_new_leader_reports_a_gap_only_when_the_batch_is_sent_again() {
        let (retry, gap) = (Kafka::NotLeaderOrFollower, Kafka::OutOfOrderSequenceNumber);
        for (has_moved, expected) in [(true, [retry, gap]), (false, [gap, gap])] {
            let sequences = Sequences::default();
            let batch = BatchBuilder::new(0).producer(ProducerId::new(1), ProducerEpoch::new(0), 7);
            let batch = batch.record(0, None, None).build().unwrap();
            for error in expected {
                let sent = sequences.sent(0, batch.header()).unwrap();
                let mut result = Err(Refusal::new(gap, ""));
                settle(&sequences, sent, has_moved, &mut result);
                assert_eq!(result.err().map(|refusal| refusal.code), Some(error.code()));
            }
        }
    }
}
