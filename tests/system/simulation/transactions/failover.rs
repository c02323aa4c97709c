//! A producer, the coordinator or a leader dies. The time limits are in simulated time.

use super::*;

#[tokio::test(start_paused = true)]
async fn the_last_stable_offset_moves_within_a_second_of_a_dead_producers_timeout() {
    const TIMEOUT: Duration = Duration::from_secs(4);
    for (protocol, coordinator_dies) in [(Protocol::V1, false), (Protocol::V2, true)] {
        let mut fixture = Fixture::empty(1, &[]).await;
        let mut dead = Writer::init(&fixture, "dead", protocol, TIMEOUT).await;
        let mut other = Writer::init(&fixture, "other", protocol, NEVER).await;
        other.transact(&fixture, "before", Outcome::Commit).await;
        let began = Instant::now();
        dead.write(&fixture, "abandoned").await;
        other.transact(&fixture, "held back", Outcome::Commit).await;
        if coordinator_dies {
            fixture.pass(1).await;
            fixture.cluster.kill(fixture.coordinator().unwrap());
        }
        fixture.assert_committed(&["before", "held back"]).await;
        let stall = began.elapsed();
        println!("{protocol:?}: stable after {stall:?}");
        assert!(
            (TIMEOUT..TIMEOUT + Duration::from_secs(1)).contains(&stall),
            "{stall:?}"
        );
        assert_eq!(fixture.committed_offset().await.unwrap(), "held back");
        dead.end(&fixture, Outcome::Commit).await.unwrap_err();
    }
}

/// The limit covers the open transaction and a whole further one, until every replica shows both.
#[tokio::test(start_paused = true)]
async fn commits_resume_within_two_seconds_after_the_coordinator_dies() {
    for (seed, protocol) in (1..=4).zip(PROTOCOLS.into_iter().cycle()) {
        let mut fixture = Fixture::empty(seed, &[]).await;
        let mut writer = Writer::init(&fixture, "writer", protocol, NEVER).await;
        writer.write(&fixture, "open").await;
        fixture.cluster.kill(fixture.coordinator().unwrap());
        let killed = Instant::now();
        writer.end(&fixture, Outcome::Commit).await.unwrap();
        let decided = killed.elapsed();
        writer.transact(&fixture, "next", Outcome::Commit).await;
        fixture.assert_committed(&["open", "next"]).await;
        let visible = killed.elapsed();
        println!("seed {seed}: decided after {decided:?}, the next visible after {visible:?}");
        assert!(visible < Duration::from_secs(2), "{visible:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_transaction_survives_a_power_loss_of_the_coordinator_or_a_leader_after_each_step() {
    for protocol in PROTOCOLS {
        let mut fixture = Fixture::empty(2, &[]).await;
        let partition = fixture.partitions[0];
        let mut writer = Writer::init(&fixture, "writer", protocol, NEVER).await;
        for victim in ["coordinator", "leader"] {
            for step in ["produce", "stage", "commit"] {
                match step {
                    "produce" => writer.send(&fixture, partition, victim).await.unwrap(),
                    "stage" => writer.stage(&fixture, victim).await,
                    _ => writer.end(&fixture, Outcome::Commit).await.unwrap(),
                }
                let find = async || match victim {
                    "coordinator" => fixture.coordinator().ok_or(victim),
                    _ => fixture.leader(partition).ok_or(victim),
                };
                let n = retry(find).await;
                fixture.cluster.lose_power(n);
                fixture.cluster.boot(n).await.unwrap();
                fixture.wait_healthy().await;
            }
            assert_eq!(fixture.committed_offset().await.unwrap(), victim);
        }
        assert_eq!(
            fixture.committed(partition).await,
            ["coordinator", "leader"]
        );
    }
}

/// Flink does this on recovery, with the producer id and epoch from its checkpoint.
#[tokio::test(start_paused = true)]
async fn another_process_commits_twice_without_initializing() {
    for protocol in PROTOCOLS {
        let mut fixture = Fixture::empty(3, &[]).await;
        let mut checkpoint = Writer::init(&fixture, "sink", protocol, NEVER).await;
        checkpoint.write(&fixture, "prepared").await;
        checkpoint
            .clone()
            .end(&fixture, Outcome::Commit)
            .await
            .unwrap();
        fixture.cluster.kill(fixture.coordinator().unwrap());
        checkpoint
            .clone()
            .end(&fixture, Outcome::Commit)
            .await
            .unwrap();
        let reversed = checkpoint.end(&fixture, Outcome::Abort).await;
        assert_eq!(reversed, Err(TransactionError::InvalidState));
        fixture.assert_committed(&["prepared"]).await;
    }
}
