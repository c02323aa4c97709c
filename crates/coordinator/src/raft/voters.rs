//! The rules by which the controller chooses the voters of the metadata group. No I/O happens here.
//!
//! Each step is derived from the committed state alone, so a new controller needs nothing from a
//! failed one. Raft's joint consensus makes every step safe. These rules only decide which step is
//! useful.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rivven_core_types::{Arrange as _, Gather as _, LogIndex, NodeName, RackId, RaftNodeId};
use rivven_placement::voters::{self as policy, Availability, Role};
use rivven_raft_store::{Member, RaftMembership};

/// A learner that lags by more entries is not promoted, because commits would wait for it.
const MAX_PROMOTION_LAG: u64 = 1_000;
/// A learner that has been silent for longer is not promoted.
const MAX_PROMOTION_SILENCE: Duration = Duration::from_secs(2);

/// The status of a Raft member according to the metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MemberStatus {
    /// Registered as a broker, with a live session at the controller.
    Active,
    /// Registered, but its session expired recently.
    Away,
    /// Registered, but without a session for so long that a learner should replace it as voter.
    Lost,
    /// Removed by an operator, or replaced by a node with the same name and a new data directory.
    Removed,
    /// Not registered yet.
    Unknown,
}

/// The inputs for choosing the next step.
#[derive(Debug)]
pub(crate) struct View<'a> {
    pub(crate) own: RaftNodeId,
    pub(crate) membership: &'a RaftMembership,
    /// The index of the leader's last log entry.
    pub(crate) last_log: LogIndex,
    /// The configured number of voters (`raft.voters`).
    pub(crate) target: usize,
    pub(crate) racks: BTreeMap<RaftNodeId, RackId>,
    /// The members between which a vote may move for the sake of the racks.
    pub(crate) steady: BTreeSet<RaftNodeId>,
    /// The members that may be stopped at any moment.
    pub(crate) in_maintenance: BTreeSet<RaftNodeId>,
}

/// The next membership change of the metadata group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Make exactly these members the voters.
    SetVoters(BTreeSet<RaftNodeId>),
    /// Remove a learner.
    Remove(RaftNodeId),
    /// Transfer leadership to this node, because the current leader is being removed.
    HandOver(NodeName),
}

/// The next membership change of a secondary Raft group, which copies the voters of the metadata
/// group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FollowStep {
    /// Add a future voter as a learner.
    Add(Member),
    /// Make exactly these members the voters.
    SetVoters(BTreeSet<RaftNodeId>),
    /// Remove a learner.
    Remove(RaftNodeId),
}

/// The step that is due, if any.
pub(crate) fn next_step(
    view: &View<'_>,
    member_status: impl Fn(&Member) -> MemberStatus,
) -> Option<Step> {
    let membership = view.membership;
    if !membership.outgoing.is_empty() {
        // A failed leader left a joint configuration, which needs two majorities. Complete that
        // change.
        return Some(Step::SetVoters(membership.voter_ids()));
    }
    let (gone, stay): (Vec<&Member>, Vec<&Member>) = membership
        .voters
        .iter()
        .partition(|voter| member_status(voter) == MemberStatus::Removed);
    let mut candidates: Vec<&Member> = membership
        .learners
        .iter()
        .filter(|learner| {
            member_status(learner) == MemberStatus::Active && is_current(view, learner)
        })
        .collect();
    candidates.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    if gone.iter().any(|voter| voter.raft_id == view.own) {
        let successors = stay
            .iter()
            .filter(|v| member_status(v) == MemberStatus::Active);
        if let Some(successor) = successors.max_by_key(|v| membership.matched.get(&v.raft_id)) {
            return Some(Step::HandOver(successor.name.clone()));
        }
        // No other voter is active, so first promote a learner that has caught up.
        let mut voters = membership.voter_ids();
        voters.insert(candidates.first()?.raft_id);
        return Some(Step::SetVoters(voters));
    }
    let mut members: Vec<&Member> = membership.members().collect();
    let may_stop = |it: &Member| view.in_maintenance.contains(&it.raft_id);
    members.arrange_by(|a, b| (may_stop(a), &a.name).cmp(&(may_stop(b), &b.name)));
    let described = members
        .into_iter()
        .map(|member| describe(view, member, member_status(member)));
    let voters = policy::choose(&Vec::from_iter(described), view.target);
    if !voters.is_empty() && voters != membership.voter_ids() {
        return Some(Step::SetVoters(voters));
    }
    let removed = membership
        .learners
        .iter()
        .find(|learner| member_status(learner) == MemberStatus::Removed);
    removed.map(|learner| Step::Remove(learner.raft_id))
}

/// The next change that brings the voters of a secondary Raft group, whose membership is `groups`,
/// closer to those of the metadata group. The leader of the secondary group calls this.
pub(crate) fn next_to_follow(
    groups: &RaftMembership,
    metadata: &RaftMembership,
) -> Option<FollowStep> {
    if !groups.outgoing.is_empty() {
        // A failed leader left a joint configuration. Complete that change.
        return Some(FollowStep::SetVoters(groups.voter_ids()));
    }
    // Wait until the metadata group has completed its own change.
    if !metadata.outgoing.is_empty() || metadata.voters.is_empty() {
        return None;
    }
    let (known, missing): (Vec<&Member>, Vec<&Member>) = metadata
        .voters
        .iter()
        .partition(|voter| groups.members().any(|m| m.raft_id == voter.raft_id));
    // If this group still has a member with the same name and an older data directory, the new
    // voter is added only after that member is removed.
    let is_free = |voter: &&&Member| groups.members().all(|m| m.name != voter.name);
    if let Some(missing) = missing.iter().find(is_free) {
        return Some(FollowStep::Add((*missing).clone()));
    }
    let ids: BTreeSet<RaftNodeId> = known.iter().map(|voter| voter.raft_id).gather();
    if !ids.is_empty() && ids != groups.voter_ids() {
        return Some(FollowStep::SetVoters(ids));
    }
    let gone = groups.learners.first();
    gone.map(|gone| FollowStep::Remove(gone.raft_id))
}

fn describe(view: &View<'_>, member: &Member, status: MemberStatus) -> policy::Member<RaftNodeId> {
    let id = member.raft_id;
    let role = if id == view.own {
        Role::Leader
    } else if view.membership.voters.contains(member) {
        Role::Voter
    } else {
        Role::Learner
    };
    let has_log = role == Role::Leader || is_current(view, member);
    let mut described = policy::Member::new(id, view.racks.get(&id).cloned(), role);
    described.availability = match status {
        MemberStatus::Active if role == Role::Learner && would_stop_quorum(view, id) => {
            Availability::Away
        }
        MemberStatus::Active if has_log && view.steady.contains(&id) => Availability::Steady,
        MemberStatus::Active if has_log || role == Role::Voter => Availability::Up,
        MemberStatus::Active | MemberStatus::Away | MemberStatus::Unknown => Availability::Away,
        MemberStatus::Lost => Availability::Lost,
        MemberStatus::Removed => Availability::Removed,
    };
    described
}

/// Whether the quorum would need a member in maintenance, if this learner voted.
fn would_stop_quorum(view: &View<'_>, learner: RaftNodeId) -> bool {
    let voters = view.membership.voter_ids();
    let stopping = voters.intersection(&view.in_maintenance).count();
    view.in_maintenance.contains(&learner) && (stopping + 1) * 2 >= view.target
}

fn is_current(view: &View<'_>, learner: &Member) -> bool {
    let membership = view.membership;
    let matched = membership.matched.get(&learner.raft_id);
    let near = matched.is_some_and(|at| at.get() + MAX_PROMOTION_LAG >= view.last_log.get());
    let silent = membership.silent_for.get(&learner.raft_id);
    near && silent.is_some_and(|silent| *silent <= MAX_PROMOTION_SILENCE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rivven_core_types::Address;

    fn member(n: u64) -> Member {
        Member {
            raft_id: RaftNodeId::new(n),
            name: NodeName::new(format!("node-{n}")).unwrap(),
            address: Address::new("127.0.0.1", 1).unwrap(),
        }
    }

    fn membership(voters: &[u64], learners: &[u64]) -> RaftMembership {
        let all = || voters.iter().chain(learners);
        RaftMembership {
            voters: voters.iter().copied().map(member).collect(),
            learners: learners.iter().copied().map(member).collect(),
            outgoing: Vec::new(),
            matched: all()
                .map(|n| (RaftNodeId::new(*n), LogIndex::new(5_000)))
                .collect(),
            silent_for: all()
                .map(|n| (RaftNodeId::new(*n), Duration::ZERO))
                .collect(),
            committed: true,
        }
    }

    fn step_of(
        membership: &RaftMembership,
        target: usize,
        statuses: &[(u64, MemberStatus)],
    ) -> Option<Step> {
        let statuses: BTreeMap<u64, MemberStatus> = statuses.iter().copied().collect();
        let view = View {
            own: RaftNodeId::new(1),
            membership,
            last_log: LogIndex::new(5_500),
            target,
            racks: BTreeMap::new(),
            steady: BTreeSet::new(),
            in_maintenance: BTreeSet::new(),
        };
        next_step(&view, |m| {
            let member_status = statuses.get(&m.raft_id.get()).copied();
            member_status.unwrap_or(MemberStatus::Active)
        })
    }

    fn voters(ids: &[u64]) -> Option<Step> {
        let ids = ids.iter().map(|n| RaftNodeId::new(*n)).collect();
        Some(Step::SetVoters(ids))
    }

    #[test]
    fn learners_vote_only_where_an_odd_number_comes_of_it() {
        let step = |v: &[u64], l: &[u64], target| step_of(&membership(v, l), target, &[]);
        assert_eq!(step(&[1, 2, 3], &[4, 5], 3), None);
        assert_eq!(step(&[1, 2, 3], &[4], 5), None);
        assert_eq!(step(&[1, 2, 3], &[4, 5], 5), voters(&[1, 2, 3, 4, 5]));
        assert_eq!(step(&[1], &[2], 3), None);
        assert_eq!(step(&[1], &[2, 3], 3), voters(&[1, 2, 3]));
        assert_eq!(step(&[1, 2], &[3], 3), voters(&[1, 2, 3]));
        assert_eq!(step(&[1, 2], &[3, 4], 5), voters(&[1, 2, 3]));
    }

    #[test]
    fn a_removed_voter_is_replaced_in_one_step_and_leaves_in_the_next() {
        let gone = [(2, MemberStatus::Removed)];
        assert_eq!(
            step_of(&membership(&[1, 2, 3], &[4]), 3, &gone),
            voters(&[1, 3, 4])
        );
        assert_eq!(
            step_of(&membership(&[1, 2, 3], &[]), 3, &gone),
            voters(&[1, 3])
        );
        let remove = Some(Step::Remove(RaftNodeId::new(2)));
        assert_eq!(step_of(&membership(&[1, 3, 4], &[2]), 3, &gone), remove);
    }

    #[test]
    fn a_removed_leader_hands_over_to_the_voter_that_is_furthest() {
        let mut membership = membership(&[1, 2, 3], &[]);
        membership
            .matched
            .insert(RaftNodeId::new(2), LogIndex::new(5_400));
        let step = step_of(&membership, 3, &[(1, MemberStatus::Removed)]);
        assert_eq!(step, Some(Step::HandOver(member(2).name)));
        let alone = [
            (1, MemberStatus::Removed),
            (2, MemberStatus::Away),
            (3, MemberStatus::Away),
        ];
        assert_eq!(step_of(&membership, 3, &alone), None);
    }

    /// This happens when a second node has joined a single node as a learner. The metadata group
    /// would have no voter left.
    #[test]
    fn a_removed_leader_that_alone_votes_gives_a_learner_a_vote_and_then_hands_over() {
        let gone = [(1, MemberStatus::Removed)];
        let step = |v: &[u64], l: &[u64]| step_of(&membership(v, l), 3, &gone);
        assert_eq!(step(&[1], &[2]), voters(&[1, 2]));
        assert_eq!(step(&[1, 2], &[]), Some(Step::HandOver(member(2).name)));
        assert_eq!(step(&[1], &[]), None);
    }

    #[test]
    fn too_many_voters_step_down_the_absent_first_and_never_the_leader() {
        let five = membership(&[1, 2, 3, 4, 5], &[]);
        assert_eq!(step_of(&five, 3, &[]), voters(&[1, 2, 3]));
        assert_eq!(
            step_of(&five, 3, &[(2, MemberStatus::Away)]),
            voters(&[1, 3, 4])
        );
        let all_away: Vec<_> = (1..=5).map(|n| (n, MemberStatus::Away)).collect();
        let Some(Step::SetVoters(left)) = step_of(&five, 3, &all_away) else {
            panic!("too many voters stay");
        };
        assert!(left.contains(&RaftNodeId::new(1)));
    }

    #[test]
    fn only_a_learner_that_is_there_and_current_takes_the_place_of_a_lost_voter() {
        let lost = (3, MemberStatus::Lost);
        let four = membership(&[1, 2, 3], &[4]);
        assert_eq!(step_of(&four, 3, &[lost]), voters(&[1, 2, 4]));
        assert_eq!(step_of(&four, 3, &[(3, MemberStatus::Away)]), None);
        for member_status in [
            MemberStatus::Away,
            MemberStatus::Lost,
            MemberStatus::Unknown,
        ] {
            assert_eq!(step_of(&four, 3, &[lost, (4, member_status)]), None);
        }
        let mut slow = four.clone();
        slow.matched
            .insert(RaftNodeId::new(4), LogIndex::new(4_000));
        assert_eq!(step_of(&slow, 3, &[lost]), None);
        let mut silent = four;
        silent.silent_for.clear();
        assert_eq!(step_of(&silent, 3, &[lost]), None);
    }

    #[test]
    fn a_vote_moves_to_a_third_rack_only_between_steady_members_that_have_the_log() {
        let mut membership = membership(&[1, 2, 3], &[4]);
        let step = |membership: &RaftMembership, steady: &[u64]| {
            let racks = (1..).zip(["a", "a", "b", "c"]);
            let view = View {
                own: RaftNodeId::new(1),
                membership,
                last_log: LogIndex::new(5_500),
                target: 3,
                racks: racks
                    .map(|(id, rack)| (RaftNodeId::new(id), RackId::new(rack).unwrap()))
                    .collect(),
                in_maintenance: BTreeSet::new(),
                steady: steady.iter().copied().map(RaftNodeId::new).collect(),
            };
            next_step(&view, |_| MemberStatus::Active)
        };
        assert_eq!(step(&membership, &[1, 2, 3, 4]), voters(&[1, 3, 4]));
        assert_eq!(step(&membership, &[1, 2, 3]), None);
        membership.silent_for.remove(&RaftNodeId::new(3));
        assert_eq!(step(&membership, &[1, 2, 3, 4]), None);
    }

    #[test]
    fn a_learner_in_maintenance_votes_last_and_never_if_the_quorum_would_need_it() {
        let step = |learners: &[u64], in_maintenance: &[u64]| {
            let view = View {
                own: RaftNodeId::new(1),
                membership: &membership(&[1, 2, 3], learners),
                last_log: LogIndex::new(5_500),
                target: 3,
                racks: BTreeMap::new(),
                steady: BTreeSet::new(),
                in_maintenance: in_maintenance
                    .iter()
                    .copied()
                    .map(RaftNodeId::new)
                    .collect(),
            };
            next_step(&view, |it| match it.raft_id.get() {
                3 => MemberStatus::Lost,
                _ => MemberStatus::Active,
            })
        };
        assert_eq!(step(&[4, 5], &[4]), voters(&[1, 2, 5]));
        assert_eq!(step(&[4], &[4]), voters(&[1, 2, 4]));
        assert_eq!(step(&[4], &[2, 4]), None);
    }

    #[test]
    fn a_change_that_was_left_half_way_is_finished_first() {
        let mut joint = membership(&[1, 2, 4], &[5]);
        joint.outgoing = vec![member(3)];
        assert_eq!(
            step_of(&joint, 5, &[(2, MemberStatus::Removed)]),
            voters(&[1, 2, 4])
        );
    }

    #[test]
    fn the_groups_come_to_the_voters_of_the_metadata_one_change_at_a_time() {
        let id = RaftNodeId::new;
        let set = |ids: &[u64]| FollowStep::SetVoters(ids.iter().map(|n| id(*n)).collect());
        let step = |groups: &RaftMembership| next_to_follow(groups, &membership(&[1, 2, 4], &[5]));
        assert_eq!(
            step(&membership(&[1, 2, 3], &[])),
            Some(FollowStep::Add(member(4)))
        );
        assert_eq!(step(&membership(&[1, 2, 3], &[4])), Some(set(&[1, 2, 4])));
        let done = membership(&[1, 2, 4], &[3]);
        assert_eq!(step(&done), Some(FollowStep::Remove(id(3))));
        assert_eq!(step(&membership(&[1, 2, 4], &[])), None);
        let mut metadata = membership(&[1, 2, 4], &[]);
        metadata.outgoing = vec![member(3)];
        assert_eq!(
            next_to_follow(&membership(&[1, 2, 3], &[]), &metadata),
            None
        );
    }

    #[test]
    fn a_new_incarnation_joins_a_secondary_group_after_the_old_one_has_left() {
        let mut metadata = membership(&[1, 2, 9], &[]);
        metadata.voters[2].name = member(3).name;
        let new = metadata.voters[2].clone();
        let step = |voters: &[u64], learners: &[u64]| {
            next_to_follow(&membership(voters, learners), &metadata)
        };
        let two = [1, 2].map(RaftNodeId::new).into_iter().collect();
        assert_eq!(step(&[1, 2, 3], &[]), Some(FollowStep::SetVoters(two)));
        let old = RaftNodeId::new(3);
        assert_eq!(step(&[1, 2], &[3]), Some(FollowStep::Remove(old)));
        assert_eq!(step(&[1, 2], &[]), Some(FollowStep::Add(new)));
    }

    /// Nothing else ends the joint configuration, in which every commit needs two majorities.
    #[test]
    fn a_joint_configuration_of_a_secondary_group_is_always_completed() {
        let mut joint = membership(&[1, 2, 3], &[]);
        joint.outgoing = vec![member(4)];
        let mut metadata = membership(&[1, 2, 5], &[]);
        let finish = FollowStep::SetVoters(joint.voter_ids());
        assert_eq!(next_to_follow(&joint, &metadata), Some(finish.clone()));
        metadata.outgoing = vec![member(3)];
        assert_eq!(next_to_follow(&joint, &metadata), Some(finish));
    }
}
