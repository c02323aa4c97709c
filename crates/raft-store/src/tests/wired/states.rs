//! The comparison of the members' states.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ABC, NODES, Wires, pass, until};
use crate::tests::support::name;
use crate::{ProposeError, RaftState, ReplicatedState, RpcKind, TypedNode};

/// `QUIRK` stands for something that differs between members, such as a clock.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Tally<const QUIRK: u64>(HashMap<u64, u64>, HashSet<u64>);

impl<const QUIRK: u64> ReplicatedState for Tally<QUIRK> {
    type Command = u64;
    type Output = ();

    fn apply(&mut self, key: u64) {
        self.0.insert(key, if key == 13 { QUIRK } else { 0 });
        self.1.insert(key);
    }
}

async fn start<const QUIRK: u64>(wires: &Wires, at: usize) -> TypedNode<Tally<QUIRK>> {
    let builder = wires.builder(NODES[at], ABC).state(Tally::default());
    builder.start().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_member_whose_apply_differs_stops_under_writes_and_is_named() {
    let wires = Wires::default();
    // The founder leads, so it is the leader that differs.
    let a = start::<1>(&wires, 0).await;
    let (b, c) = (start::<0>(&wires, 1).await, start::<0>(&wires, 2).await);
    b.client().propose_batch((20..60).collect()).await.unwrap();
    let sent = wires.traffic(Duration::from_secs(5)).await;
    assert_eq!(
        sent[&RpcKind::RAFT_STATE],
        2,
        "one comparison, and none while idle"
    );
    assert_eq!(
        b.raft().handle().state_mismatch(),
        None,
        "the order of a map does not count"
    );

    for key in (13..).take(2000) {
        if a.raft().handle().status().state == RaftState::Failed {
            break;
        }
        let outcome = b.propose(key).await;
        assert!(matches!(
            outcome,
            Ok(()) | Err(ProposeError::Unknown { .. })
        ));
        pass(Duration::from_millis(20)).await;
    }
    let failure = a.raft().handle().status().failure.unwrap();
    for text in [
        "not deterministic",
        "were equal at entry 41",
        "on a",
        "on b, c",
        "stopped",
    ] {
        let swapped = failure.replace("on c, b", "on b, c");
        assert!(swapped.contains(text), "{failure}");
    }
    assert_eq!(*c.raft().handle().watch_diverged().borrow(), [name("a")]);
    assert_eq!(c.read(|state| state.0[&13]).await, Ok(0));
}

#[tokio::test(start_paused = true)]
async fn members_that_all_differ_report_it_and_keep_running() {
    let wires = Wires::default();
    let a = start::<1>(&wires, 0).await;
    let (b, c) = (start::<2>(&wires, 1).await, start::<3>(&wires, 2).await);
    a.propose(13).await.unwrap();
    let handles = [a.raft(), b.raft(), c.raft()].map(|node| node.handle());
    until("a report", || {
        handles.iter().all(|h| h.state_mismatch().is_some())
    })
    .await;
    let report = handles[2].state_mismatch().unwrap();
    assert!(report.contains("differ at log entry 2"), "{report}");
    b.propose(14).await.unwrap();
    assert!(
        handles
            .iter()
            .all(|handle| handle.status().failure.is_none())
    );
}
