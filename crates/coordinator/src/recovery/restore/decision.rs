//! Decides what a restored node does, from what the responding members report about their disks. It
//! does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::{Address, Arrange as _, Gather as _, LogIndex, NodeName, RaftNodeId, Term};
use rivven_raft_store::Member;
use serde::{Deserialize, Serialize};

/// A member of the metadata group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Node {
    pub(super) raft_id: RaftNodeId,
    pub(super) name: NodeName,
    pub(super) address: Address,
}

impl From<Member> for Node {
    fn from(member: Member) -> Self {
        Self {
            raft_id: member.raft_id,
            name: member.name,
            address: member.address,
        }
    }
}

impl From<&Node> for Member {
    fn from(node: &Node) -> Self {
        Self {
            raft_id: node.raft_id,
            name: node.name.clone(),
            address: node.address.clone(),
        }
    }
}

/// The request and the response of `RESTORE`: what a node has on its disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Standing {
    /// The node, with its current address.
    pub(super) node: Node,
    /// Whether it may have lost Raft entries that it had acknowledged.
    pub(super) is_older_copy: bool,
    /// The end of its metadata log, and the members according to that log.
    pub(super) last_log: Option<(Term, LogIndex)>,
    pub(super) voters: Vec<Node>,
    pub(super) learners: Vec<Node>,
    /// The number of the last recovery that it knows.
    pub(super) recoveries: u64,
    /// The nodes that an operator has declared missing on this node.
    pub(super) missing: BTreeSet<NodeName>,
    pub(super) plan: Option<Plan>,
}

impl Standing {
    pub(super) fn members(&self) -> impl Iterator<Item = &Node> {
        self.voters.iter().chain(&self.learners)
    }

    /// Whether this node has yet to carry out `plan`.
    pub(super) fn is_due_for(&self, plan: &Plan) -> bool {
        let is_own = |survivor: &Node| survivor.raft_id == self.node.raft_id;
        plan.number > self.recoveries && plan.survivors.iter().any(is_own)
    }
}

/// A recovery from a lost quorum that the nodes have planned themselves. Each node that has the
/// `Standing` of every member arrives at the same plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Plan {
    /// The recovery's number, which is above that of every recovery that a survivor knows.
    pub(super) number: u64,
    pub(super) survivors: Vec<Node>,
    pub(super) lost: BTreeSet<RaftNodeId>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Decision {
    /// These members have not responded, and the outcome depends on them.
    Wait(Vec<NodeName>),
    /// The other voters have every committed entry.
    CatchUp,
    Recover(Plan),
}

/// The members that respond.
#[derive(Debug, Default)]
pub(super) struct Responses {
    pub(super) standings: BTreeMap<NodeName, Standing>,
    /// The responding members that run an earlier release. They do not count as restored.
    pub(super) earlier_releases: BTreeSet<NodeName>,
    /// Whether one of them leads the metadata group, and a quorum has just confirmed that.
    pub(super) has_leader: bool,
    /// The peers that are known to run, whether they have sent a standing or not.
    pub(super) running: BTreeSet<NodeName>,
    /// Whether a seed does not respond that the metadata does not know.
    pub(super) has_silent_seed: bool,
    /// Whether running peers have not had the time to make contact yet.
    pub(super) is_listening: bool,
}

pub(super) fn decide(own: &Standing, responses: &Responses) -> Decision {
    if responses.has_leader {
        return Decision::CatchUp;
    }
    let all = || responses.standings.values().chain([own]);
    if let Some(plan) = all()
        .filter_map(|s| s.plan.as_ref())
        .find(|p| own.is_due_for(p))
    {
        return Decision::Recover(plan.clone());
    }
    let newest = all()
        .max_by_key(|standing| standing.last_log)
        .unwrap_or(own);
    let standing_of = |member: &Node| all().find(|s| s.node.raft_id == member.raft_id);
    let is_intact = |voter: &&Node| match standing_of(voter) {
        Some(standing) => !standing.is_older_copy,
        None => responses.earlier_releases.contains(&voter.name),
    };
    let is_named = |name: &NodeName| all().any(|s| s.missing.contains(name));
    let is_given_up = |member: &&Node| is_named(&member.name);
    // If at least half of the voters are intact, every majority includes one of them, so they have
    // every committed entry. Exactly half cannot elect a leader if another voter is gone.
    let intact = newest.voters.iter().filter(is_intact).count();
    let has_lost_voter = newest.voters.iter().any(|voter| is_given_up(&voter));
    if intact * 2 >= newest.voters.len() + usize::from(has_lost_voter) {
        return Decision::CatchUp;
    }
    let (lost, needed): (Vec<&Node>, Vec<&Node>) = newest.members().partition(is_given_up);
    let silent = needed.iter().filter(|member| standing_of(member).is_none());
    let silent: Vec<NodeName> = silent.map(|member| member.name.clone()).collect();
    if !silent.is_empty() {
        return Decision::Wait(silent);
    }
    // The cluster may have grown since the backups, and no member in them can tell.
    let is_unheard = |name: &&NodeName| !responses.standings.contains_key(*name) && !is_named(name);
    let unheard = Vec::from_iter(responses.running.iter().filter(is_unheard).cloned());
    if responses.is_listening || responses.has_silent_seed || !unheard.is_empty() {
        return Decision::Wait(unheard);
    }
    let survivors = || needed.iter().filter_map(|member| standing_of(member));
    let mut plan = Plan {
        number: survivors().map(|s| s.recoveries).max().unwrap_or(0) + 1,
        survivors: survivors().map(|standing| standing.node.clone()).collect(),
        lost: lost.iter().map(|member| member.raft_id).gather(),
    };
    plan.survivors.arrange_by_key(|survivor| survivor.raft_id);
    // A node that is not a survivor waits, and learns from the others that it was removed or
    // excluded.
    match own.is_due_for(&plan) {
        true => Decision::Recover(plan),
        false => Decision::Wait(Vec::new()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(n: u64) -> Node {
        Node {
            raft_id: RaftNodeId::new(n),
            name: NodeName::new(format!("node-{n}")).unwrap(),
            address: Address::new("host", 1).unwrap(),
        }
    }

    /// Nodes 1 to 3 are the voters, and node 4 is a learner.
    fn restored(n: u64) -> Standing {
        Standing {
            node: node(n),
            is_older_copy: true,
            last_log: Some((Term::new(1), LogIndex::new(n))),
            voters: (1..=3).map(node).collect(),
            learners: vec![node(4)],
            recoveries: 0,
            missing: BTreeSet::new(),
            plan: None,
        }
    }

    fn intact(n: u64) -> Standing {
        Standing {
            is_older_copy: false,
            ..restored(n)
        }
    }

    fn decide_among(own: &Standing, others: &[Standing]) -> Decision {
        let standings = others.iter().map(|s| (s.node.name.clone(), s.clone()));
        let responses = Responses {
            standings: standings.collect(),
            ..Responses::default()
        };
        decide(own, &responses)
    }

    fn waits_for(nodes: &[u64]) -> Decision {
        Decision::Wait(nodes.iter().map(|n| node(*n).name).collect())
    }

    #[test]
    fn a_minority_of_the_voters_catches_up_and_a_majority_waits_for_every_member() {
        let own = restored(1);
        assert_eq!(decide_among(&own, &[intact(2)]), waits_for(&[3, 4]));
        assert_eq!(
            decide_among(&own, &[intact(2), intact(3)]),
            Decision::CatchUp
        );
        assert_eq!(
            decide_among(&own, &[restored(2), intact(3)]),
            waits_for(&[4])
        );
        assert_eq!(
            decide_among(&own, &[restored(2), restored(3)]),
            waits_for(&[4])
        );
    }

    #[test]
    fn every_node_arrives_at_the_same_plan_or_adopts_it() {
        let mut all = [restored(1), restored(2), intact(3), restored(4)];
        all[1].recoveries = 6;
        let plan = Plan {
            number: 7,
            survivors: (1..=4).map(node).collect(),
            lost: BTreeSet::new(),
        };
        for own in &all {
            assert_eq!(decide_among(own, &all), Decision::Recover(plan.clone()));
        }
        (all[1].recoveries, all[1].plan) = (7, Some(plan.clone()));
        assert_eq!(decide_among(&all[0], &all[1..2]), Decision::Recover(plan));
    }

    #[test]
    fn the_newest_log_names_the_members_and_one_node_names_the_missing() {
        let mut others = [restored(2), restored(3), restored(4)];
        others[2].learners.push(node(5));
        assert_eq!(decide_among(&restored(1), &others), waits_for(&[5]));
        others[0].missing.insert(node(5).name);
        let Decision::Recover(plan) = decide_among(&restored(1), &others) else {
            panic!("no plan");
        };
        assert_eq!(
            (plan.survivors.len(), plan.lost),
            (4, [node(5).raft_id].into())
        );
        let all = [&others[..], &[restored(1)]].concat();
        let given_up = Standing {
            last_log: None,
            ..restored(5)
        };
        assert_eq!(decide_among(&given_up, &all), waits_for(&[]));
    }

    #[test]
    fn half_of_the_voters_recover_once_another_is_given_up() {
        let of_four = |mut standing: Standing| {
            standing.voters.append(&mut standing.learners);
            standing
        };
        let mut own = of_four(restored(1));
        let others = [intact(2), intact(3)].map(of_four);
        assert_eq!(decide_among(&own, &others), Decision::CatchUp);
        own.missing.insert(node(4).name);
        assert!(matches!(decide_among(&own, &others), Decision::Recover(_)));
    }

    #[test]
    fn a_node_looks_for_later_members_before_it_recovers() {
        let own = Standing {
            voters: vec![node(1)],
            learners: Vec::new(),
            ..restored(1)
        };
        let mut responses = Responses {
            is_listening: true,
            ..Responses::default()
        };
        assert_eq!(decide(&own, &responses), waits_for(&[]));
        (responses.is_listening, responses.has_silent_seed) = (false, true);
        assert_eq!(decide(&own, &responses), waits_for(&[]));
        let proceeding = Standing {
            missing: [node(9).name].into(),
            ..own.clone()
        };
        let recovers = |decision| matches!(decision, Decision::Recover(_));
        assert_eq!(decide(&proceeding, &responses), waits_for(&[]));
        responses.has_silent_seed = false;
        assert!(recovers(decide(&own, &responses)));

        responses.running.insert(node(2).name);
        assert_eq!(decide(&own, &responses), waits_for(&[2]));
        responses.standings.insert(node(2).name, intact(2));
        assert_eq!(decide(&own, &responses), waits_for(&[3, 4]));
        responses.standings.insert(node(3).name, intact(3));
        assert_eq!(decide(&own, &responses), Decision::CatchUp);
    }

    #[test]
    fn another_data_directory_does_not_stand_in_for_a_member() {
        let mut replaced = intact(3);
        replaced.node.raft_id = RaftNodeId::new(33);
        let others = [intact(2), replaced, restored(4)];
        assert_eq!(decide_among(&restored(1), &others), waits_for(&[3]));
    }
}
