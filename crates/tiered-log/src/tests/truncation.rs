//! The remote log of a partition that is truncated.

use rivven_core_types::transaction::{Marker, Outcome, Producer, TransactionNumber};
use rivven_core_types::{ProducerEpoch, ProducerId};

use super::*;

const PRODUCER: Producer = Producer::new(ProducerId::new(1), ProducerEpoch::new(0));

#[tokio::test(start_paused = true)]
async fn the_chains_end_in_front_of_a_transaction_that_the_truncation_leaves_open() {
    let mut bucket = Bucket::with([]).await;
    let mut writer = Writer::new(CLUSTER, PARTITION, at(0), &bucket.entropy);
    let mut sequence = 0;
    // A plain record, a record of the transaction, or its marker.
    for (offset, kind) in (0..).zip("ptmptptmp".chars()) {
        let mut record = BatchBuilder::new(0).record(0, None, Some(b"x"));
        if kind == 't' {
            record = record
                .producer(PRODUCER.id, PRODUCER.epoch, sequence)
                .transactional();
            sequence += 1;
        }
        let batch = match kind {
            'm' => Marker::new(PRODUCER, TransactionNumber::new(0), Outcome::Commit)
                .to_batch(NOW)
                .unwrap(),
            _ => record.build().unwrap(),
        };
        writer
            .push(
                batch
                    .restamped(at(offset), LeaderEpoch::new(0))
                    .bytes()
                    .clone(),
                Vec::new(),
            )
            .unwrap();
    }
    bucket.log.chains = vec![bucket.upload(&mut writer, &[]).await.unwrap()];
    let reader = bucket.reader();
    for (end, kept) in [
        (0, 0),
        (1, 1),
        (2, 1),
        (3, 3),
        (4, 4),
        (5, 4),
        (7, 4),
        (8, 8),
    ] {
        let chains = reader.truncated(&bucket.log, &[], at(end)).await.unwrap();
        assert_eq!(
            chains.last().map_or(0, |last| last.end.get()),
            kept,
            "{end}"
        );
        assert!(
            chains.iter().all(|chain| chain.end < chain.head.end),
            "no upload continues it"
        );
    }
}
