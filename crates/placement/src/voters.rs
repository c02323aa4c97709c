//! Chooses the voters of a Raft group, so that its majority survives the loss of any one rack.
//!
//! The leader calls [`choose`] from time to time. If the result differs from the present voters, it makes that one
//! change, for example with `set_voters` of `rivven-raft-store`, and then calls it again.
//!
//! ```
//! use rivven_placement::RackId;
//! use rivven_placement::voters::{Member, Role, choose};
//!
//! let members = [
//!     Member::new(1, Some(RackId::new("a")?), Role::Leader),
//!     Member::new(2, Some(RackId::new("a")?), Role::Voter),
//!     Member::new(3, Some(RackId::new("b")?), Role::Voter),
//!     Member::new(4, Some(RackId::new("c")?), Role::Learner),
//! ];
//! assert_eq!(choose(&members, 3), [1, 3, 4].into());
//! # Ok::<(), rivven_placement::InvalidId>(())
//! ```
//!
//! # Rules
//!
//! - A new vote goes to the rack with the fewest, and a surplus one is taken from the rack with the most.
//! - The group never grows to an even size, which needs one more vote but survives no more failures.
//! - A lost voter keeps its vote until a learner can take it. Among equal racks, its own comes first.
//! - With nodes in three racks or more, one vote at a time moves to a rack that has at least two fewer. Two racks
//!   cannot be made safe, so no vote moves between them.
//! - A node without a rack is a rack of its own. The leader always keeps its vote.

use std::collections::BTreeSet;

use rivven_core_types::RackId;

/// A member of the group.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member<Id> {
    /// Its id.
    pub id: Id,
    /// Its failure domain.
    pub rack: Option<RackId>,
    /// What it is now.
    pub role: Role,
    /// Whether it can vote.
    pub availability: Availability,
}

impl<Id> Member<Id> {
    /// Describes a member that is [`Availability::Steady`].
    pub const fn new(id: Id, rack: Option<RackId>, role: Role) -> Self {
        Self {
            id,
            rack,
            role,
            availability: Availability::Steady,
        }
    }

    const fn is_up(&self) -> bool {
        matches!(self.availability, Availability::Steady | Availability::Up)
    }

    fn shares_rack(&self, other: &Self) -> bool {
        self.rack.is_some() && self.rack == other.rack
    }
}

/// What a member is in the present configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Role {
    /// The voter that leads.
    Leader,
    /// Any other voter.
    Voter,
    /// It gets the log, and does not vote.
    Learner,
}

/// Whether a member can vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Availability {
    /// It has been up for a while, and has the log. A vote moves for the racks' sake only to such a member, and only
    /// while all voters are such members.
    Steady,
    /// It is up, and may take a vote that is missing.
    Up,
    /// It is down or lags. It keeps a vote, and gets none.
    Away,
    /// It has been down for so long that a learner should take its vote.
    Lost,
    /// It is leaving the group, and loses its vote even if no learner can take it.
    Removed,
}

/// Returns the voters after the next change. Those are the present ones if none is due.
///
/// `target` is the number of voters to aim for. Among equal members, the earlier ones in `members` vote.
pub fn choose<Id: Copy + Ord>(members: &[Member<Id>], target: usize) -> BTreeSet<Id> {
    let present: Vec<bool> = members.iter().map(|it| it.role != Role::Learner).collect();
    let mut group = Group {
        members,
        votes: present.clone(),
    };
    let removed = group.drop_removed();
    group.shrink(target);
    group.grow(target, &removed);
    group.replace_lost();
    if group.votes == present {
        group.spread();
    }
    group.voters().map(|index| members[index].id).collect()
}

/// The configuration that is being chosen. Members are indexes here.
struct Group<'a, Id> {
    members: &'a [Member<Id>],
    votes: Vec<bool>,
}

impl<Id> Group<'_, Id> {
    fn voters(&self) -> impl Iterator<Item = usize> {
        (0..self.members.len()).filter(|index| self.votes[*index])
    }

    fn followers(&self) -> impl Iterator<Item = usize> {
        self.voters()
            .filter(|index| self.members[*index].role != Role::Leader)
    }

    fn followers_that_are(&self, availability: Availability) -> Vec<usize> {
        self.followers()
            .filter(|index| self.members[*index].availability == availability)
            .collect()
    }

    /// The learners that may get a vote.
    fn candidates(&self) -> impl Iterator<Item = usize> {
        (0..self.members.len()).filter(|index| {
            let member = &self.members[*index];
            member.role == Role::Learner && member.is_up() && !self.votes[*index]
        })
    }

    /// The votes of the other members in a member's rack.
    fn votes_beside(&self, index: usize) -> usize {
        let member = &self.members[index];
        self.voters()
            .filter(|other| *other != index && member.shares_rack(&self.members[*other]))
            .count()
    }

    /// The best learner to take the vote of one of `former`.
    fn successor(&self, former: &[usize]) -> Option<usize> {
        self.candidates().min_by_key(|index| {
            let member = &self.members[*index];
            let is_nearby = former
                .iter()
                .any(|other| member.shares_rack(&self.members[*other]));
            (self.votes_beside(*index), !is_nearby)
        })
    }

    fn drop_removed(&mut self) -> Vec<usize> {
        let removed = self.followers_that_are(Availability::Removed);
        for index in &removed {
            self.votes[*index] = false;
        }
        removed
    }

    fn shrink(&mut self, target: usize) {
        for _ in target..self.voters().count() {
            let rank = |index: &usize| (!self.members[*index].is_up(), self.votes_beside(*index));
            if let Some(surplus) = self.followers().max_by_key(rank) {
                self.votes[surplus] = false;
            }
        }
    }

    fn grow(&mut self, target: usize, removed: &[usize]) {
        let count = self.voters().count();
        let most = target.min(count + self.candidates().count());
        let odd = if most.is_multiple_of(2) {
            most.saturating_sub(1)
        } else {
            most
        };
        for _ in count..odd {
            if let Some(successor) = self.successor(removed) {
                self.votes[successor] = true;
            }
        }
    }

    fn replace_lost(&mut self) {
        for lost in self.followers_that_are(Availability::Lost) {
            self.votes[lost] = false;
            let next = self.successor(&[lost]).unwrap_or(lost);
            self.votes[next] = true;
        }
    }

    /// Each such move lowers the sum of the squares of the racks' votes, so the moves end.
    fn spread(&mut self) {
        let is_steady = |index: &usize| self.members[*index].availability == Availability::Steady;
        if self.racks_up() < 3 || !self.voters().all(|index| is_steady(&index)) {
            return;
        }
        let giver = self
            .followers()
            .max_by_key(|index| self.votes_beside(*index));
        let takers = self.candidates().filter(is_steady);
        let taker = takers.min_by_key(|index| self.votes_beside(*index));
        if let Some((giver, taker)) = giver.zip(taker)
            && self.votes_beside(taker) < self.votes_beside(giver)
        {
            self.votes[giver] = false;
            self.votes[taker] = true;
        }
    }

    fn racks_up(&self) -> usize {
        let up = || self.members.iter().filter(|member| member.is_up());
        let named: BTreeSet<&RackId> = up().filter_map(|member| member.rack.as_ref()).collect();
        named.len() + up().filter(|member| member.rack.is_none()).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One member for each letter, which is its rack. A capital votes, the first one leads, and `-` or `+` has no rack.
    fn group(racks: &str) -> Vec<Member<usize>> {
        let mut members = Vec::new();
        for (id, letter) in racks.chars().enumerate() {
            let has_leader = members.iter().any(|it: &Member<_>| it.role == Role::Leader);
            let role = match letter {
                'a'..='z' | '-' => Role::Learner,
                _ if has_leader => Role::Voter,
                _ => Role::Leader,
            };
            let rack = letter
                .is_alphabetic()
                .then(|| RackId::new(letter.to_ascii_lowercase().to_string()).unwrap());
            members.push(Member::new(id, rack, role));
        }
        members
    }

    fn chosen(racks: &str, target: usize, changes: &[(usize, Availability)]) -> Vec<usize> {
        let mut members = group(racks);
        for (index, availability) in changes {
            members[*index].availability = *availability;
        }
        Vec::from_iter(choose(&members, target))
    }

    #[test]
    fn new_and_surplus_votes_follow_the_racks() {
        assert_eq!(chosen("Aabbcc", 3, &[]), [0, 2, 4]);
        assert_eq!(chosen("AABBCC", 3, &[]), [0, 2, 4]);
        assert_eq!(chosen("AABBCC", 3, &[(4, Availability::Away)]), [0, 2, 5]);
    }

    #[test]
    fn a_vote_stays_in_its_rack_or_returns_to_it() {
        for gone in [Availability::Lost, Availability::Removed] {
            assert_eq!(chosen("AaBbCc", 3, &[(4, gone)]), [0, 2, 5]);
        }
        let rack_down = [(4, Availability::Lost), (5, Availability::Lost)];
        assert_eq!(chosen("AaBbCc", 3, &rack_down), [0, 1, 2]);
        assert_eq!(chosen("AABbcc", 3, &rack_down), [0, 1, 2]);
        let just_back = [(4, Availability::Up), (5, Availability::Up)];
        assert_eq!(chosen("AABbcc", 3, &just_back), [0, 1, 2]);
        assert_eq!(chosen("AABbcc", 3, &[(2, Availability::Away)]), [0, 1, 2]);
        assert_eq!(chosen("AABbcc", 3, &[]), [0, 2, 4]);
    }

    #[test]
    fn no_vote_moves_between_two_racks_or_without_racks() {
        assert_eq!(chosen("AAAbbb", 3, &[]), [0, 1, 2]);
        assert_eq!(chosen("AABba", 3, &[(1, Availability::Lost)]), [0, 2, 4]);
        assert_eq!(chosen("--+++", 3, &[]), [2, 3, 4]);
    }

    /// The most votes that one rack has.
    fn fullest(members: &[Member<usize>], voters: &BTreeSet<usize>) -> usize {
        let votes_of = |one: &usize| {
            let same = |other: &&usize| members[**other].rack == members[*one].rack;
            voters.iter().filter(same).count()
        };
        voters.iter().map(votes_of).max().unwrap()
    }

    /// Applies the choices until they rest.
    fn settle(members: &mut [Member<usize>], target: usize) -> BTreeSet<usize> {
        for _ in 0..=target {
            let voters = choose(members, target);
            let mut has_changed = false;
            for member in &mut *members {
                if voters.contains(&member.id) == (member.role == Role::Learner) {
                    assert_ne!(member.role, Role::Leader);
                    has_changed = true;
                    member.role = match member.role {
                        Role::Learner => Role::Voter,
                        _ => Role::Learner,
                    };
                }
            }
            if !has_changed {
                return voters;
            }
        }
        panic!("the votes keep moving: {members:?}");
    }

    #[test]
    fn every_group_of_up_to_seven_nodes_reaches_the_best_spread_and_rests() {
        let sizes = (0..4usize.pow(4)).map(|code| [1, 4, 16, 64].map(|unit| code / unit % 4 + 1));
        let shapes = sizes.flat_map(|sizes| [sizes[..3].to_vec(), sizes.to_vec()]);
        let shapes = BTreeSet::from_iter(shapes.filter(|sizes| sizes.iter().sum::<usize>() <= 7));
        for sizes in shapes {
            let racks = sizes.iter().zip("abcd".chars());
            let racks = Vec::from_iter(racks.flat_map(|(size, rack)| vec![rack; *size]));
            let sets = Vec::from_iter((1..1usize << racks.len()).map(|bits| {
                BTreeSet::from_iter((0..racks.len()).filter(|index| bits >> index & 1 == 1))
            }));
            for (first, target) in sets.iter().flat_map(|first| [(first, 3), (first, 5)]) {
                let letter = |(index, rack): (usize, &char)| {
                    if first.contains(&index) {
                        rack.to_ascii_uppercase()
                    } else {
                        *rack
                    }
                };
                let text = String::from_iter(racks.iter().enumerate().map(letter));
                let mut members = group(&text);
                let voters = settle(&mut members, target);
                let others = sets.iter().filter(|set| set.len() == voters.len());
                let best = others.map(|set| fullest(&members, set)).min();
                assert_eq!(Some(fullest(&members, &voters)), best, "{text} {target}");
                assert!(voters.len() == target || racks.len() < target, "{text}");
            }
        }
    }
}
