//! Lease reads on a partitioned leader, while the other voters elect a new one as early as they
//! may.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rivven_core_types::test_util::MemVfs;
use rivven_core_types::{NodeName, ProposeError, Proposer, RaftGroupId, plant};
use tokio::time::{Instant, sleep};

use super::support::{DEADLINE, Net, TestNode};
use crate::{KvCommand, RaftNodeConfig, RaftNodeOptions, RaftState, RaftStatus};

const MILLI: Duration = Duration::from_millis(1);
/// How long a scenario is observed: three times the duration of a promise.
const WATCHED: Duration = Duration::from_millis(900);
/// Clock drifts of 5 % in either direction, the most that lease reads allow.
const SLOW: i32 = -50_000;
const FAST: i32 = 50_000;

fn edit(_: &mut RaftNodeConfig, options: &mut RaftNodeOptions) {
    options.lease_reads = true;
}

async fn put(node: &TestNode, key: &'static str, number: u64) -> Result<(), ProposeError> {
    let command = KvCommand::put(key, number.to_le_bytes().to_vec()).encode();
    let group = RaftGroupId::METADATA;
    let proposal = node.handle().propose(group, command.unwrap(), DEADLINE);
    proposal.await.map(drop)
}

/// A leader and two followers that campaign as soon as their promise expires.
struct Scenario {
    net: Net,
    leader: TestNode,
    others: Vec<TestNode>,
}

/// The outcomes of the lease reads.
#[derive(Debug, Default)]
struct ReadCounts {
    fresh: u32,
    stale: u32,
    refused: u32,
}

impl Scenario {
    async fn form(net: Net) -> Self {
        let mut others = Vec::new();
        for name in ["n1", "n2", "n3"] {
            let node = TestNode::start(&net, name, MemVfs::new(), edit).await;
            others.push(node.unwrap());
        }
        let voters = others.iter().map(|n| n.voter.clone()).collect();
        let leader = others.remove(0);
        leader.handle().initialize(voters).await.unwrap();
        let leads = |s: &RaftStatus| s.state == RaftState::Leader;
        let led = leader
            .handle()
            .wait_status(DEADLINE, "the lead", leads)
            .await;
        led.unwrap();
        leader.handle().read_barrier(DEADLINE).await.unwrap();
        put(&leader, "key", 1).await.unwrap();
        Self {
            net,
            leader,
            others,
        }
    }

    async fn new(leaders_clock: i32, others_clock: i32) -> Self {
        let net = Net::default();
        net.lose_watches.store(true, Ordering::Relaxed);
        let scenario = Self::form(net).await;
        scenario.leader.scope.set_clock_rate_ppm(leaders_clock);
        for other in &scenario.others {
            other.scope.set_clock_rate_ppm(others_clock);
        }
        scenario
    }

    fn names(&self) -> Vec<NodeName> {
        self.others.iter().map(|node| node.name.clone()).collect()
    }

    /// Writes to any new leader, and makes lease reads on the old one.
    async fn watch(&self) -> ReadCounts {
        let (until, acked) = (Instant::now() + WATCHED, AtomicU64::new(1));
        let write = async {
            while Instant::now() < until {
                for other in self.others.iter().filter(|n| n.handle().is_leader()) {
                    let next = acked.load(Ordering::Relaxed) + 1;
                    if put(other, "key", next).await.is_ok() {
                        acked.store(next, Ordering::Relaxed);
                    }
                }
                // sleep-ok: on a paused clock
                sleep(MILLI).await;
            }
        };
        let read = async {
            let mut seen = ReadCounts::default();
            while Instant::now() < until {
                let newest = acked.load(Ordering::Relaxed);
                let read = self.leader.handle().lease_barrier(MILLI * 10).await;
                let found = self.leader.kv.get(b"key").unwrap();
                let found = u64::from_le_bytes(found[..].try_into().unwrap());
                match read {
                    Ok(_) if found < newest => seen.stale += 1,
                    Ok(_) => seen.fresh += 1,
                    Err(_) => seen.refused += 1,
                }
                // sleep-ok: on a paused clock
                sleep(MILLI).await;
            }
            seen
        };
        let ((), seen) = tokio::join!(write, read);
        assert!(acked.into_inner() > 1, "no other node became the leader");
        seen
    }
}

async fn partition_leader(leaders_clock: i32, others_clock: i32, phase: Duration) -> ReadCounts {
    let scenario = Scenario::new(leaders_clock, others_clock).await;
    // sleep-ok: on a paused clock, to vary the time since the last heartbeat
    sleep(phase).await;
    scenario
        .net
        .isolate(&scenario.leader.name, &scenario.names());
    scenario.watch().await
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_cut_off_reads_on_its_lease_until_that_is_over_and_nothing_stale() {
    for phase in 0..12 {
        let seen = partition_leader(SLOW, FAST, MILLI * 5 * phase).await;
        assert_eq!(seen.stale, 0, "{seen:?}");
        assert!(seen.fresh > 100 && seen.refused > 100, "{seen:?}");
    }
    // With a clock far outside the assumed drift, reads are stale. So the scenario can detect that.
    let seen = partition_leader(-500_000, 0, MILLI).await;
    assert!(seen.stale > 100, "{seen:?}");
}

/// The voters respond late, and have received nothing from the leader since the request.
async fn slow_replies() -> ReadCounts {
    let scenario = Scenario::new(0, 0).await;
    for (other, delay) in scenario.others.iter().zip([190, 200]) {
        other.scope.set_sync_delay(MILLI * delay);
    }
    let first = put(&scenario.leader, "first", 1);
    let second = async {
        // sleep-ok: on a paused clock, so that the entry gets a request of its own
        sleep(MILLI * 3).await;
        put(&scenario.leader, "second", 2).await
    };
    let partition = async {
        // sleep-ok: on a paused clock, until both requests have arrived
        sleep(MILLI * 6).await;
        scenario.net.mute(&scenario.leader.name, &scenario.names());
        // The entry that waits behind the first sync is then synced without delay.
        sleep(MILLI * 150).await;
        for other in &scenario.others {
            other.scope.set_sync_delay(Duration::ZERO);
        }
    };
    let (first, second, ()) = tokio::join!(first, second, partition);
    first.and(second).unwrap();
    // sleep-ok: on a paused clock, until the slower voter has responded too
    sleep(MILLI * 20).await;
    scenario
        .net
        .isolate(&scenario.leader.name, &scenario.names());
    scenario.watch().await
}

#[tokio::test(start_paused = true)]
async fn a_slow_reply_does_not_extend_the_lease() {
    let seen = slow_replies().await;
    assert_eq!(seen.stale, 0, "{seen:?}");
    assert!(seen.refused > 100, "{seen:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "runs in cargo xtask soak planted"]
async fn a_planted_lease_that_outlives_the_promise_is_found() {
    let _planted = plant("raft-store.lease-outlives-the-promise").unwrap();
    let seen = partition_leader(SLOW, FAST, MILLI).await;
    assert!(seen.stale > 0, "{seen:?}");
}

/// One voter promises and then restarts. The other has long been partitioned from the leader and
/// campaigns repeatedly.
async fn restarted_voter() -> ReadCounts {
    let mut scenario = Scenario::new(0, 0).await;
    let candidate = &scenario.others[0];
    scenario
        .net
        .isolate(&scenario.leader.name, std::slice::from_ref(&candidate.name));
    // sleep-ok: on a paused clock
    sleep(MILLI * 700).await;
    scenario.leader.handle().lease_barrier(MILLI).await.unwrap();
    let (handle, shared) = (candidate.handle(), candidate.node.shared_for_tests());
    let raft = shared.instance.load_full().unwrap().raft.clone();
    candidate.scope.spawn(async move {
        while !handle.is_leader() && raft.trigger().elect(true).await.is_ok() {
            // sleep-ok: on a paused clock
            sleep(MILLI * 5).await;
        }
    });

    let promised = scenario.others.pop().unwrap();
    let name = promised.name.clone();
    scenario
        .net
        .isolate(&scenario.leader.name, std::slice::from_ref(&name));
    promised.scope.crash();
    scenario.net.detach(&name);
    let (vfs, scope) = (promised.vfs.restart_process(), promised.scope.next_life());
    drop(promised);
    let again = TestNode::start_as(&scenario.net, name.as_str(), vfs, scope, edit);
    let (again, seen) = tokio::join!(again, scenario.watch());
    drop(again.unwrap());
    seen
}

/// openraft does not persist a voter's promise.
#[tokio::test(start_paused = true)]
async fn a_voter_that_restarts_keeps_its_promise() {
    let seen = restarted_voter().await;
    assert_eq!(seen.stale, 0, "{seen:?}");
    assert!(seen.fresh > 100 && seen.refused > 100, "{seen:?}");
}

#[tokio::test(start_paused = true)]
async fn lease_reads_are_refused_where_they_are_off_and_on_followers() {
    let scenario = Scenario::new(0, 0).await;
    let refused = scenario.others[0].handle().lease_barrier(MILLI).await;
    assert!(
        matches!(refused, Err(ProposeError::NotLeader { .. })),
        "{refused:?}"
    );
    let plain = TestNode::start(&Net::default(), "n9", MemVfs::new(), |_, _| {}).await;
    let refused = plain.unwrap().handle().lease_barrier(MILLI).await;
    assert!(refused.unwrap_err().to_string().contains("off"));
}

/// Check-quorum: the leader could not commit the proposals, so its clients would wait in vain.
#[tokio::test(start_paused = true)]
async fn a_leader_without_its_majority_refuses_proposals_after_300_ms_and_goes_on_when_that_is_back()
 {
    let scenario = Scenario::form(Net::default()).await;
    let term = scenario.leader.handle().status().term;
    let is_followed = |node: &TestNode| node.handle().is_followed(MILLI * 300);
    assert!(is_followed(&scenario.leader) && !is_followed(&scenario.others[0]));
    scenario
        .net
        .isolate(&scenario.leader.name, &scenario.names());
    // sleep-ok: on a paused clock, longer than the default lease but shorter than an election
    sleep(MILLI * 350).await;
    let asked = Instant::now();
    let refused = put(&scenario.leader, "key", 2).await;
    assert_eq!(refused, Err(ProposeError::NotLeader { leader: None }));
    assert!(asked.elapsed() < MILLI, "{:?}", asked.elapsed());
    assert!(!is_followed(&scenario.leader));
    scenario.net.heal();
    // sleep-ok: on a paused clock, until the next heartbeat and its response
    sleep(MILLI * 80).await;
    put(&scenario.leader, "key", 3).await.unwrap();
    assert!(is_followed(&scenario.leader));
    assert_eq!(scenario.leader.handle().status().term, term);
}
