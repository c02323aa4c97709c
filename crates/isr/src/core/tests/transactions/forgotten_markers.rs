//! When a leader reports that an open transaction may follow a marker which it does not know.

use rivven_core_types::transaction::Inquiry;

use super::*;

impl Node {
    fn reports_forgotten_marker(&self, who: Producer) -> bool {
        let open = self.core.open_transaction(who.id).unwrap();
        let inquiry = Inquiry::new(who, partition());
        let located = self.core.locate(inquiry, open, &self.log);
        located.whole_from.is_some()
    }
}

#[test]
fn a_leader_reports_a_transaction_that_may_follow_a_marker_which_it_has_forgotten() {
    let [mut a, mut b, mut c] = trio(Durability::Fsync, 0);
    let (forgotten, remembered, new) = (P, Q, producer(900, 0));
    // This transaction has no records here, so the next one starts at sequence number 0.
    a.mark(commit(forgotten, 1));
    a.evict_producers();
    a.write(remembered, 0, 1);
    a.mark(commit(remembered, 1));
    a.write(forgotten, 0, 2);
    a.write(remembered, 1, 2);
    a.write(new, 0, 1);
    for _ in 0..30 {
        replicate(&mut a, &mut [&mut b, &mut c]);
    }
    b.apply(&led_by(&record(Durability::Fsync), 2, &[2, 3]));
    let reports = [forgotten, remembered, new].map(|who| b.reports_forgotten_marker(who));
    assert_eq!(reports, [true, false, false]);
    // The first leader knows the transaction's number.
    assert!(!a.reports_forgotten_marker(forgotten));
}

#[test]
fn a_deletion_leaves_only_the_markers_in_the_log_as_evidence() {
    let [mut a, mut b, mut c] = trio(Durability::Fsync, 0);
    let (deleted, kept, new) = (P, Q, producer(9, 0));
    a.mark(commit(deleted, 1));
    a.mark(commit(kept, 1));
    for who in [deleted, kept, new] {
        a.write(who, 0, 2);
    }
    replicate(&mut a, &mut [&mut b, &mut c]);
    let reports = |b: &Node| [deleted, kept, new].map(|who| b.reports_forgotten_marker(who));
    assert_eq!(reports(&b), [false, false, false]);
    a.delete(Some(at(1)));
    replicate(&mut a, &mut [&mut b, &mut c]);
    assert_eq!(reports(&b), [true, false, true]);
}

#[test]
fn a_marker_before_salvaged_offsets_is_no_evidence_even_after_a_restart() {
    let mut node = alone();
    let (before, after, new) = (P, Q, producer(9, 0));
    node.mark(commit(before, 1));
    let lost = RecordBatch::salvaged(at(1), at(3)).unwrap();
    let epoch = node.core.record().leader_epoch;
    node.log.append_as_leader(epoch, &lost).unwrap();
    node.core.producers.record_batch(&lost, at(1));
    node.mark(commit(after, 1));
    for who in [before, after, new] {
        node.write(who, 0, 3);
    }
    node.flush();
    node.core.checkpoint(0, &mut node.log);
    let mut node = node.crash(Offset::ZERO);
    node.lead_standalone();
    let reports = [before, after, new].map(|who| node.reports_forgotten_marker(who));
    assert_eq!(reports, [true, false, true]);
}

/// An unclean election or a restore may have removed a marker where the leader epoch changes.
#[test]
fn a_transaction_with_records_in_a_later_leader_epoch_may_follow_a_lost_marker() {
    let [mut a, mut b, mut c] = trio(Durability::Fsync, 0);
    let (before, across, after, new) = (P, Q, producer(9, 0), producer(10, 0));
    for who in [before, across] {
        a.mark(commit(who, 1));
        a.write(who, 0, 2);
    }
    replicate(&mut a, &mut [&mut b, &mut c]);
    let next = led_by(&record(Durability::Fsync), 2, &[2, 3]);
    b.apply(&next);
    c.apply(&next);
    let open = b.core.open_transaction(across.id).unwrap();
    b.core.learn_number(open, TransactionNumber::new(3));
    b.write(across, 1, 3);
    b.mark(commit(after, 1));
    b.write(after, 0, 2);
    b.write(new, 0, 1);
    replicate(&mut b, &mut [&mut c]);
    let reports = [before, across, after, new].map(|who| c.reports_forgotten_marker(who));
    assert_eq!(reports, [false, true, false, true]);
    let needs = |who: Producer, protocol| b.core.needs_anchor(who.id, protocol, &b.log);
    assert!(needs(before, Protocol::V1) && needs(new, Protocol::V1));
    assert!(!needs(after, Protocol::V1) && !needs(new, Protocol::V2));
}

#[test]
fn a_deleted_transaction_whose_marker_is_salvaged_takes_over_no_later_one() {
    let mut node = alone();
    node.write(P, 0, 1);
    node.produce(&plain("kept"), Acks::All);
    node.flush();
    node.core.checkpoint(0, &mut node.log);
    let epoch = node.core.record().leader_epoch;
    let in_place_of_marker = RecordBatch::salvaged(at(2), at(3)).unwrap();
    for batch in [in_place_of_marker, data(P, 1)] {
        node.log.append_as_leader(epoch, &batch).unwrap();
    }
    node.log.trim_start(at(1)).unwrap();
    let mut node = node.crash(Offset::MAX);
    node.lead_standalone();
    let open = node.core.open_transaction(P.id).unwrap();
    assert_eq!(open.first_offset, at(3));
    let inquiry = Inquiry::new(P, partition());
    let located = node.core.locate(inquiry, open, &node.log);
    assert_eq!(located.whole_from, Some(LogPoint::new(epoch, at(3))));
}
