//! The Kafka requests about transactions, and the commands and images of their coordinator.

use kafka_protocol::messages as kp;
use kafka_protocol::protocol::StrBytes;
use rivven_coordinator::transactions::{
    Inquiry, Outcome, Producer, Protocol, TransactionsStateMachine, TransactionsWatch,
};
use rivven_core_types::{
    CommittedEntry, LogIndex, PartitionId, ProducerEpoch, ProducerId, StateMachine, Term, TopicId,
    UnixMillis, wire,
};

use super::{Samples, frame};
use crate::Doing;

pub(super) fn requests() -> Samples {
    use kp::add_partitions_to_txn_request::{
        AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
    };
    let text = StrBytes::from_static_str;
    let (id, topic) = (|| text("tx").into(), || text("orders").into());
    let topics = vec![
        AddPartitionsToTxnTopic::default()
            .with_name(topic())
            .with_partitions(vec![0, 1]),
    ];
    let add = kp::AddPartitionsToTxnRequest::default()
        .with_v3_and_below_transactional_id(id())
        .with_v3_and_below_topics(topics.clone());
    let one = AddPartitionsToTxnTransaction::default().with_topics(topics);
    let batched = kp::AddPartitionsToTxnRequest::default().with_transactions(vec![one; 2]);
    let group = kp::AddOffsetsToTxnRequest::default().with_transactional_id(id());
    let offsets = kp::txn_offset_commit_request::TxnOffsetCommitRequestTopic::default()
        .with_name(topic())
        .with_partitions(vec![Default::default(); 2]);
    let commit = kp::TxnOffsetCommitRequest::default().with_topics(vec![offsets]);
    let end = kp::EndTxnRequest::default().with_transactional_id(id());
    let marked = kp::write_txn_markers_request::WritableTxnMarkerTopic::default()
        .with_name(topic())
        .with_partition_indexes(vec![0]);
    let marker =
        kp::write_txn_markers_request::WritableTxnMarker::default().with_topics(vec![marked]);
    let markers = kp::WriteTxnMarkersRequest::default().with_markers(vec![marker]);
    let list = kp::ListTransactionsRequest::default()
        .with_state_filters(vec![text("Ongoing")])
        .with_producer_id_filters(vec![7.into()])
        .with_transactional_id_pattern(Some(text("t.*")));
    let describe = kp::DescribeTransactionsRequest::default().with_transactional_ids(vec![id()]);
    let mut samples = vec![
        frame(&batched, 5)?,
        frame(&markers, 1)?,
        frame(&list, 2)?,
        frame(&describe, 0)?,
    ];
    for version in [0, 3] {
        samples.extend([
            frame(&add, version)?,
            frame(&group, version)?,
            frame(&commit, version)?,
            frame(&end, version)?,
        ]);
    }
    Ok(samples)
}

/// A history of one transactional id. The crate's command types are private, so each operation is
/// a tuple of its variant's index and its fields.
pub(in crate::fuzz) fn commands() -> Samples {
    const VERSION: u8 = 128;
    macro_rules! command {
        ($($field:expr),*) => {
            wire::encode(VERSION, &(UnixMillis(1_000), u64::MAX, vec![($($field),*)]), usize::MAX)
                .doing(|| "a sample command".to_owned())?
                .to_vec()
        };
    }
    let [init, act, time_out, complete, resolve, expire, renew] = [1u32, 2, 3, 4, 5, 6, 7];
    let [add_partitions, verify, add_group, stage, end] = [0u32, 1, 2, 3, 4];
    let first = Producer::new(ProducerId::new(7), ProducerEpoch::new(0));
    let (second, spare) = (first.next_epoch(), Some(first.id));
    let partition = PartitionId::new(TopicId::from_bytes([1; 16]), 0);
    Ok(vec![
        command!(init, "tx", 60_000u32, None::<Producer>, spare),
        command!(act, "tx", first, add_partitions, vec![partition]),
        command!(act, "tx", first, verify, vec![partition]),
        command!(act, "tx", first, add_group, "g"),
        command!(act, "tx", first, stage, "g", "offsets", Protocol::V1),
        command!(act, "tx", first, end, Outcome::Commit, Protocol::V2, spare),
        command!(act, "tx", second, add_partitions, vec![partition]),
        command!(resolve, Inquiry::new(second, partition)),
        command!(time_out, "tx", (first.id, 2i32)),
        command!(complete, "tx", (first.id, 2i32)),
        command!(renew, 1u64),
        command!(expire, "tx", UnixMillis(2_000)),
    ])
}

pub(in crate::fuzz) fn machine() -> TransactionsStateMachine {
    TransactionsStateMachine::new(TransactionsWatch::default())
}

/// The image after each of the [`commands`].
pub(in crate::fuzz) fn images() -> Samples {
    let (mut machine, mut images) = (machine(), Vec::new());
    for (index, command) in (1..).zip(commands()?) {
        let entry = CommittedEntry {
            index: LogIndex::new(index),
            term: Term::new(1),
            command: command.into(),
        };
        machine
            .apply(&[entry])
            .doing(|| "applying a sample".to_owned())?;
        let mut image = Vec::new();
        machine
            .freeze()
            .write_to(&mut image)
            .doing(|| "a sample image".to_owned())?;
        images.push(image);
    }
    Ok(images)
}
