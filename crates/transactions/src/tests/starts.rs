//! Telling a transaction from an earlier one of its epoch, whose abort marker a log has lost.

use rivven_core_types::{LeaderEpoch, Offset};

use super::*;

fn point(epoch: i32, offset: i64) -> LogPoint {
    LogPoint::new(LeaderEpoch::new(epoch), Offset::new(offset).unwrap())
}

impl Rig {
    /// A leader verifies a write to partition 0. Returns the number of Raft entries that this took.
    async fn verify_at(&self, producer: Producer, log_end: Option<LogPoint>) -> u64 {
        let mut enlistment = Enlistment::new(self.id.clone(), producer, vec![partition(0)], V1);
        enlistment
            .log_ends
            .extend(log_end.map(|at| (partition(0), at)));
        let before = self.world().state.applied().get();
        self.coordinator.enlist(enlistment).await.unwrap();
        self.world().state.applied().get() - before
    }

    async fn resolve_from(&self, producer: Producer, first_record: LogPoint) -> Resolution {
        let mut inquiry = Inquiry::new(producer, partition(0));
        inquiry.first_record = Some(first_record);
        self.coordinator.resolve(inquiry).await.unwrap()
    }

    /// A producer whose first transaction began at offset 10 and was aborted, and whose second is open.
    async fn after_an_abort() -> (Self, Producer) {
        let rig = Self::new();
        rig.coordinator.track_starts().await.unwrap();
        let p = rig.init(None).await.unwrap();
        rig.add(p, 0).await.unwrap();
        assert_eq!(rig.verify_at(p, Some(point(1, 10))).await, 0);
        rig.end(p, V1, Abort).await.unwrap();
        rig.add(p, 0).await.unwrap();
        (rig, p)
    }
}

#[tokio::test(start_paused = true)]
async fn a_transaction_after_an_abort_does_not_claim_earlier_records() {
    let (rig, p) = Rig::after_an_abort().await;
    assert_eq!(rig.resolve_from(p, point(1, 10)).await, Resolution::Unknown);
    assert_eq!(rig.verify_at(p, Some(point(1, 20))).await, 1);
    assert_eq!(rig.verify_at(p, Some(point(1, 20))).await, 0);
    // After a lost tail, a later leader epoch has lower offsets.
    let own = [point(1, 20), point(1, 25), point(2, 5)];
    for first_record in own {
        let resolution = rig.resolve_from(p, first_record).await;
        assert!(matches!(resolution, Resolution::Open { .. }));
    }
    assert_eq!(rig.resolve_from(p, point(1, 10)).await, Resolution::Unknown);
    rig.world().offline.insert(partition(0));
    rig.end(p, V1, Commit).await.unwrap();
    for first_record in own {
        let resolution = rig.resolve_from(p, first_record).await;
        assert!(matches!(resolution, Resolution::Decided(m) if m.outcome == Commit));
    }
    assert_eq!(rig.resolve_from(p, point(1, 10)).await, Resolution::Unknown);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_names_no_log_end_loses_no_transaction() {
    let (rig, p) = Rig::after_an_abort().await;
    rig.verify_at(p, None).await;
    let resolution = rig.resolve_from(p, point(0, 0)).await;
    assert!(matches!(resolution, Resolution::Open { .. }));
}

#[tokio::test(start_paused = true)]
async fn a_new_epoch_needs_no_starts() {
    let (rig, _fenced) = Rig::after_an_abort().await;
    let p = rig.init(None).await.unwrap();
    rig.add(p, 0).await.unwrap();
    assert_eq!(rig.verify_at(p, Some(point(1, 30))).await, 0);
}

#[tokio::test(start_paused = true)]
async fn an_anchor_lets_a_commit_from_before_a_renewal_end_its_own_transaction() {
    for keeps_anchors in [false, true] {
        let rig = Rig::new();
        if keeps_anchors {
            rig.coordinator.keep_anchors();
        }
        rig.world().offline.insert(partition(0));
        let p = rig.init(None).await.unwrap();
        let ask = async |index, log_end, whole_from| {
            let mut inquiry = Inquiry::new(p, partition(index));
            (inquiry.log_end, inquiry.whole_from) = (log_end, whole_from);
            rig.coordinator.resolve(inquiry).await.unwrap()
        };
        for (index, anchor) in [(0, point(2, 10)), (1, point(9, 0))] {
            rig.add(p, index).await.unwrap();
            ask(index, Some(anchor), None).await;
        }
        rig.end(p, V1, Commit).await.unwrap();
        // A question after the decision leaves no anchor.
        ask(0, Some(point(3, 20)), None).await;
        rig.coordinator.renew(1).await.unwrap();
        for (whole_from, is_reached) in [
            (point(1, 50), true),
            (point(2, 10), true),
            (point(2, 11), false),
            (point(3, 0), false),
        ] {
            let answer = ask(0, None, Some(whole_from)).await;
            let is_committed = matches!(answer, Resolution::Decided(_));
            assert_eq!(is_committed, keeps_anchors && is_reached, "{whole_from:?}");
        }
    }
}
