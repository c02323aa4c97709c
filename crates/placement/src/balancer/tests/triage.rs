//! Who is blamed, and when a node returns.

use std::collections::BTreeMap;

use super::*;

const FAST: Duration = Duration::from_millis(2);

struct Ward {
    triage: Triage,
    vitals: Vec<Vitals>,
    now: Duration,
}

impl Ward {
    fn new(nodes: i32) -> Self {
        let node = |n| Vitals {
            sync: Some(FAST),
            cpu_wait: Some(FAST),
            round_trips: (1..=nodes)
                .filter(|peer| *peer != n)
                .map(|peer| (b(peer), FAST))
                .collect(),
            ..Vitals::new(b(n))
        };
        let (triage, now) = Default::default();
        Self {
            triage,
            vitals: (1..=nodes).map(node).collect(),
            now,
        }
    }

    /// Both ends see the round trip of the links that `is_bad` selects.
    fn links(&mut self, is_bad: impl Fn(i32, i32) -> bool) {
        for node in &mut self.vitals {
            for (peer, time) in &mut node.round_trips {
                let (own, peer) = (node.id.get(), peer.get());
                *time = if is_bad(own, peer) || is_bad(peer, own) {
                    SECOND
                } else {
                    FAST
                };
            }
        }
    }

    fn after(&mut self, seconds: u32) -> Vec<(i32, Ailment)> {
        let mut slow = BTreeMap::new();
        for _ in 0..seconds * 2 {
            self.now += SECOND / 2;
            slow = self
                .triage
                .judge(self.now, &self.vitals, &Settings::default());
        }
        slow.into_iter()
            .map(|(id, ailment)| (id.get(), ailment))
            .collect()
    }
}

#[test]
fn the_node_that_the_bad_links_share_is_blamed_and_not_those_that_it_accuses() {
    for (nodes, sick) in [(3, 1), (3, 3), (7, 2)] {
        let mut ward = Ward::new(nodes);
        ward.links(|node, _| node == sick);
        assert_eq!(ward.after(30), [(sick, Ailment::Network)]);
    }
    let mut ward = Ward::new(3);
    ward.links(|node, _| node == 2);
    ward.vitals[1].cpu_wait = Some(SECOND);
    assert_eq!(ward.after(2), [(2, Ailment::Cpu)]);
}

#[test]
fn one_end_of_a_single_bad_link_steps_aside() {
    let mut ward = Ward::new(3);
    ward.links(|a, z| (a, z) == (1, 2));
    assert_eq!(ward.after(4), []);
    assert_eq!(ward.after(60), [(2, Ailment::Link(b(1)))]);
}

#[test]
fn nobody_is_blamed_if_most_are_slow_or_nobody_compares() {
    let mut ward = Ward::new(3);
    ward.links(|_, _| true);
    (ward.vitals.iter_mut().skip(1)).for_each(|node| node.sync = Some(SECOND));
    assert_eq!(ward.after(60), []);
    (ward.vitals.iter_mut().take(2)).for_each(|node| node.sync = None);
    assert_eq!(ward.after(60), []);
}

#[test]
fn different_ailments_together_stay_a_minority() {
    let mut ward = Ward::new(4);
    ward.vitals[0].sync = Some(SECOND);
    ward.vitals[1].cpu_wait = Some(SECOND);
    assert_eq!(ward.after(60), [(1, Ailment::Disk)]);
}

#[test]
fn each_relapse_doubles_the_time_to_return() {
    let mut ward = Ward::new(3);
    for recovery in [15, 30, 60] {
        ward.vitals[0].sync = Some(2 * SECOND);
        assert_eq!(ward.after(2), [(1, Ailment::Disk)]);
        // Just below the limit is not yet well.
        ward.vitals[0].sync = Some(Duration::from_millis(200));
        assert_eq!(ward.after(100).len(), 1);
        ward.vitals[0].sync = Some(FAST);
        assert_eq!(ward.after(recovery).len(), 1);
        assert_eq!(ward.after(1), []);
    }
}

#[test]
fn a_distant_node_returns_at_its_usual_round_trip() {
    let usual = Settings::default().slow_round_trip * 3 / 4;
    for ailment in [Ailment::Network, Ailment::Replication] {
        let mut ward = Ward::new(3);
        ward.links(|node, _| node == 3);
        ward.vitals[2].starves_followers = ailment == Ailment::Replication;
        assert_eq!(ward.after(2), [(3, ailment)]);
        ward.vitals[2].starves_followers = false;
        for node in &mut ward.vitals {
            for (_, time) in &mut node.round_trips {
                *time = usual.min(*time);
            }
        }
        assert_eq!(ward.after(15).len(), 1);
        assert_eq!(ward.after(1), []);
    }
}

#[test]
fn a_process_that_keeps_losing_its_session_flaps_but_one_that_restarts_does_not() {
    for restarts in [false, true] {
        let mut ward = Ward::new(3);
        ward.after(1);
        for _ in 0..3 {
            ward.vitals[0].is_up = false;
            ward.after(2);
            ward.vitals[0].is_up = true;
            ward.vitals[0].process += i64::from(restarts);
            ward.after(2);
        }
        let expected = Vec::from_iter((!restarts).then_some((1, Ailment::Flapping)));
        assert_eq!(ward.after(1), expected);
        assert_eq!(ward.after(20), []);
    }
}

#[test]
fn a_process_that_is_up_only_for_moments_flaps() {
    let mut ward = Ward::new(3);
    let mut slow = Vec::new();
    for _ in 0..4 {
        ward.vitals[0].is_up = true;
        ward.now += SECOND;
        slow = Vec::from_iter(
            ward.triage
                .judge(ward.now, &ward.vitals, &Settings::default()),
        );
        ward.vitals[0].is_up = false;
        ward.after(2);
    }
    assert_eq!(slow, [(b(1), Ailment::Flapping)]);
}
