//! A leader that lacks committed records.

use std::time::Duration;

use rivven_core_types::{Durability, LeaderEpoch, LogStore};

use super::support::*;
use crate::core::{Acks, LogConflict, OffsetRequest, OffsetTarget, UncleanElections};
use crate::driver::api::events::ReplicaEvent;
use crate::error::ReplicationError;

/// Gives the partition a new leader and ISR, on all nodes.
async fn elect(cluster: &Cluster, leader: i32, isr: &[i32]) {
    {
        let mut world = cluster.net.0.lock().unwrap();
        let record = world.records.get_mut(&cluster.partition).unwrap();
        record.isr = isr.iter().copied().map(broker).collect();
        record.leader = Some(broker(leader));
    }
    cluster.fail_over_to_itself().await;
}

/// Broker 1 has committed four records. Brokers 2 and 3 have only the first, and broker 2 leads
/// with this ISR. Broker 1 is still cut off.
async fn rolled_back(elections: UncleanElections, isr: &[i32]) -> Cluster {
    let cluster = Cluster::start(Durability::Fsync, 1).await;
    cluster.produce(1, batch("x"), Acks::All).await.unwrap();
    cluster.net.0.lock().unwrap().isolated = [2, 3].map(broker).into();
    for _ in 0..3 {
        cluster.produce(1, batch("y"), Acks::All).await.unwrap();
    }
    cluster.net.0.lock().unwrap().isolated = [broker(1)].into();
    cluster.net.0.lock().unwrap().unclean = Some(elections);
    elect(&cluster, 2, isr).await;
    cluster
        .until("3 joins", 2, |s| s.isr.contains(&broker(3)))
        .await;
    cluster
}

async fn conflict_at(cluster: &Cluster, id: i32) -> LogConflict {
    cluster.net.0.lock().unwrap().isolated.clear();
    until("a conflict", || {
        !cluster.node(id).log_conflicts().is_empty()
    })
    .await;
    cluster.node(id).log_conflicts().remove(0)
}

#[tokio::test(start_paused = true)]
async fn without_an_unclean_election_the_leader_resigns_and_catches_up() {
    let earlier = UncleanElections::Last(LeaderEpoch::new(0));
    let later = UncleanElections::Last(LeaderEpoch::new(1));
    for (elections, isr) in [
        (UncleanElections::Never, &[2][..]),
        (earlier, &[2]),
        // A member of the ISR has followed the last unclean election.
        (later, &[1, 2]),
    ] {
        let cluster = rolled_back(elections, isr).await;
        let committed = cluster.contents(1);
        let LogConflict::Resigned {
            holder, lacking, ..
        } = conflict_at(&cluster, 2).await
        else {
            panic!("the leader does not follow");
        };
        assert_eq!((holder.broker, lacking), (broker(1), vec![broker(3)]));
        cluster.apply(broker(2)).await;
        let refused = cluster.produce(2, batch("z"), Acks::Leader).await;
        refused.expect_err("a leader that has resigned stays idle");

        elect(&cluster, 1, &[1]).await;
        cluster.until("all in sync", 1, |s| s.isr.len() == 3).await;
        for id in 1..=3 {
            assert_eq!(cluster.contents(id), committed);
            assert_eq!(cluster.node(id).log_conflicts(), []);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn if_both_logs_have_committed_records_of_their_own_both_are_kept() {
    let cluster = rolled_back(UncleanElections::Never, &[2]).await;
    cluster.produce(2, batch("z"), Acks::All).await.unwrap();
    let committed = cluster.contents(1);
    let holding = LogConflict::Holding {
        partition: cluster.partition,
        diverges_at: at(1),
        committed: at(4),
    };
    assert_eq!(conflict_at(&cluster, 1).await, holding);
    // sleep-ok: on the paused clock, the follower repeats its claim many times.
    tokio::time::sleep(WAIT).await;
    cluster.produce(2, batch("z"), Acks::All).await.unwrap();
    assert_eq!(cluster.contents(1), committed);
    assert_eq!(cluster.node(1).log_conflicts(), [holding]);
    assert_eq!(cluster.record().isr.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn after_an_unclean_election_the_truncated_records_are_kept() {
    let cluster = rolled_back(UncleanElections::Last(LeaderEpoch::new(1)), &[2]).await;
    let (store, before) = (&cluster.stores[&broker(1)], cluster.contents(1));
    assert!(store.truncated().is_empty());
    cluster.net.0.lock().unwrap().isolated.clear();
    cluster.until("all in sync", 2, |s| s.isr.len() == 3).await;
    assert_eq!(
        [&cluster.contents(1)[..], &store.truncated()].concat(),
        before
    );
    let events = cluster.node(1).take_events().events;
    assert!(
        matches!(
            events[..],
            [ReplicaEvent::Truncated {
                is_kept: true,
                committed_records: 3,
                ..
            }]
        ),
        "{events:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn after_an_unclean_election_records_above_the_checkpoint_are_kept_too() {
    let mut cluster = rolled_back(UncleanElections::Last(LeaderEpoch::new(1)), &[2]).await;
    let before = cluster.contents(1);
    crash(&mut cluster, 1).await;
    let store = &cluster.stores[&broker(1)];
    assert!(store.truncated().is_empty());
    cluster.net.0.lock().unwrap().isolated.clear();
    cluster.register_again(1).await;
    cluster.until("all in sync", 2, |s| s.isr.len() == 3).await;
    assert_eq!(
        [&cluster.contents(1)[..], &store.truncated()].concat(),
        before
    );
}

/// Restarts a broker whose high watermark was never saved.
async fn crash(cluster: &mut Cluster, id: i32) {
    cluster.node(id).shutdown().await;
    cluster.stores[&broker(id)].save_checkpoint(&[]).unwrap();
    cluster.boot(broker(id));
    *cluster
        .net
        .0
        .lock()
        .unwrap()
        .node_epochs
        .entry(broker(id))
        .or_default() += 1;
}

#[tokio::test(start_paused = true)]
async fn a_restarted_leader_gives_way_to_a_longer_log_and_one_that_has_followed_does_not() {
    for has_restarted in [true, false] {
        let mut cluster = rolled_back(UncleanElections::Never, &[2]).await;
        let (longer, shorter) = (cluster.contents(1), cluster.contents(2));
        crash(&mut cluster, 1).await;
        if has_restarted {
            crash(&mut cluster, 2).await;
        }
        elect(&cluster, 2, &[2]).await;
        cluster.net.0.lock().unwrap().isolated.clear();
        if has_restarted {
            let resigned = conflict_at(&cluster, 2).await;
            assert!(
                matches!(resigned, LogConflict::Resigned { is_committed: false, holder, .. } if holder.broker == broker(1)),
                "{resigned:?}"
            );
            assert_eq!(cluster.contents(1), longer);
        } else {
            cluster.until("all in sync", 2, |s| s.isr.len() == 3).await;
            assert_eq!(cluster.contents(1), shorter);
        }
    }
}

/// Retention or DeleteRecords has removed the records that both logs had.
#[tokio::test(start_paused = true)]
async fn a_restarted_leader_gives_way_to_a_longer_log_after_either_has_deleted_records() {
    for (holder_start, leader_start) in [(0, 1), (1, 0), (1, 1), (2, 0), (2, 1), (4, 0), (4, 1)] {
        // A log that starts beyond the leader's end need not be electable.
        let outside_elr = (holder_start > 1).then_some((false, false));
        for (is_later_epoch, is_in_elr) in
            [(false, true), (true, true)].into_iter().chain(outside_elr)
        {
            let case = format!("{holder_start} {leader_start} {is_later_epoch} {is_in_elr}");
            let mut cluster = Cluster::start(Durability::Fsync, 1).await;
            let partition = cluster.partition;
            cluster.produce(1, batch("x"), Acks::All).await.unwrap();
            cluster.net.0.lock().unwrap().isolated = [2, 3].map(broker).into();
            cluster.net.0.lock().unwrap().unclean = Some(UncleanElections::Never);
            if is_later_epoch {
                elect(&cluster, 1, &[1]).await;
            }
            for _ in 0..3 {
                cluster.produce(1, batch("y"), Acks::All).await.unwrap();
            }
            cluster.net.0.lock().unwrap().isolated = [1, 3].map(broker).into();
            for (id, start) in [(1, holder_start), (2, leader_start)] {
                cluster.node(id).shutdown().await;
                let mut log = cluster.stores[&broker(id)].open(partition).unwrap().log;
                log.trim_start(at(start)).unwrap();
                if start == 4 {
                    // A log that has never had a record has no epoch.
                    log.reset_to(at(start)).unwrap();
                }
                drop(log);
                crash(&mut cluster, id).await;
            }
            if is_in_elr {
                let mut world = cluster.net.0.lock().unwrap();
                world.records.get_mut(&partition).unwrap().elr = vec![broker(1)];
            }
            elect(&cluster, 2, &[2]).await;
            let resigned = conflict_at(&cluster, 2).await;
            assert!(
                matches!(resigned, LogConflict::Resigned { holder, .. } if holder.broker == broker(1)),
                "{case}: {resigned:?}"
            );
            let log = cluster.stores[&broker(1)].open(partition).unwrap().log;
            let kept = (at(holder_start.max(leader_start)), at(4));
            assert_eq!((log.log_start(), log.log_end()), kept, "{case}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_restarted_leader_tells_no_end_until_the_electable_replicas_have_fetched() {
    let mut cluster = rolled_back(UncleanElections::Never, &[2]).await;
    crash(&mut cluster, 2).await;
    let partition = cluster.partition;
    {
        let mut world = cluster.net.0.lock().unwrap();
        world.isolated = [1, 3].map(broker).into();
        world.records.get_mut(&partition).unwrap().elr = vec![broker(1)];
    }
    elect(&cluster, 2, &[2]).await;
    let leader = cluster.node(2);
    let waits = Err(ReplicationError::OffsetNotAvailable);
    // A consumer has read all four records in epoch 0.
    let beyond = async || read(&leader, partition, 4, Duration::ZERO).await.map(drop);
    let latest = || leader.find_offset(partition, OffsetRequest::new(OffsetTarget::Latest));
    let epoch_end = || leader.epoch_end(partition, LeaderEpoch::new(0), None);
    assert_eq!(beyond().await, waits);
    assert_eq!(latest().await.map(drop), waits);
    assert_eq!(epoch_end().await.map(drop), waits);
    let first = read(&leader, partition, 0, Duration::ZERO).await.unwrap();
    assert_eq!(first.bytes, cluster.contents(2));
    let at_end = read(&leader, partition, 1, Duration::ZERO).await.unwrap();
    assert!(at_end.bytes.is_empty());

    // sleep-ok: the clock is paused. A replica that stays away holds nobody up for long.
    tokio::time::sleep(config().replica_lag_max_time * 2).await;
    assert!(matches!(
        beyond().await,
        Err(ReplicationError::OffsetOutOfRange { .. })
    ));
    assert_eq!(latest().await.unwrap().unwrap().offset, at(1));
    assert_eq!(epoch_end().await.unwrap().unwrap().end, at(1));
}

#[tokio::test(start_paused = true)]
async fn a_checkpoint_beyond_the_log_does_not_make_its_tail_committed() {
    let mut cluster = rolled_back(UncleanElections::Never, &[2]).await;
    for _ in 0..4 {
        cluster.produce(2, batch("z"), Acks::All).await.unwrap();
    }
    cluster.node(1).shutdown().await;
    let saved = [(cluster.partition, at(5))];
    cluster.stores[&broker(1)].save_checkpoint(&saved).unwrap();
    cluster.boot(broker(1));
    cluster.net.0.lock().unwrap().isolated.clear();
    cluster.register_again(1).await;
    cluster.until("all in sync", 2, |s| s.isr.len() == 3).await;
    assert_eq!(cluster.contents(1), cluster.contents(2));
}

#[tokio::test(start_paused = true)]
async fn a_checkpoint_beyond_the_log_is_dropped_before_the_log_grows() {
    let mut cluster = Cluster::start(Durability::Fsync, 2).await;
    cluster.produce(1, batch("kept"), Acks::All).await.unwrap();
    cluster.node(1).shutdown().await;
    let store = cluster.stores[&broker(1)].clone();
    store
        .save_checkpoint(&[(cluster.partition, at(5))])
        .unwrap();
    cluster.boot(broker(1));
    cluster.fail_over_to_itself().await;
    cluster
        .produce(1, batch("new"), Acks::Leader)
        .await
        .unwrap();
    let saved = store.load_checkpoint().unwrap();
    assert!(
        saved.iter().all(|(_, at_most)| *at_most <= at(2)),
        "{saved:?}"
    );
}
