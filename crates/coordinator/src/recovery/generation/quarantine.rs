//! Decides which peer a stale node (one whose data directory is an older copy) may follow in each
//! Raft group, and when it has caught up and may campaign again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rivven_core_types::{Gather as _, LogIndex, NodeName, RaftNodeId, Term};
use rivven_raft_store::{RaftHandle, RaftState};

use super::gate::{Access, Outside, SharedGate};
use super::messages::{GroupReport, Leadership, Report};
use crate::raft::registry::{GROUP_COUNT, RaftGroups};
use crate::raft::state_watch::StateWatch;
use crate::recovery::restore::LeftGroups;

/// The stale node's own state in the group.
#[derive(Debug, Clone, Default)]
struct LocalView {
    term: Term,
    last_log: Option<(Term, LogIndex)>,
    applied: Option<LogIndex>,
    /// The result of [`other_voters`].
    other_voters: Option<Vec<NodeName>>,
}

/// A stale node's progress in catching up in one Raft group.
#[derive(Debug, Default)]
struct Quarantine {
    /// The index to catch up to: the end of a leader's log, as reported after this process started.
    /// Every entry that an earlier process of this node helped to commit lies at or before it.
    target: Option<LogIndex>,
    /// The end of the leader's log, if the leader has last reported that this node is no member.
    left_at: Option<(Term, LogIndex)>,
}

impl Quarantine {
    /// Decides how this node may take part in the Raft group, from the latest reports of the peers
    /// that responded.
    fn decide(&mut self, local: &LocalView, reports: &BTreeMap<&NodeName, &GroupReport>) -> Access {
        let leaders = reports.iter().filter_map(|(name, report)| {
            Some((*name, *report, report.leadership?, report.last_log?.1))
        });
        let Some((name, report, leadership, end)) = leaders.max_by_key(|(_, r, ..)| r.term) else {
            return without_leader(local, reports);
        };
        let target = Some(self.target.map_or(end, |target| target.min(end)));
        self.target = target;
        self.left_at = report.last_log.filter(|_| !leadership.is_member);
        // Both indexes must reach the target: the leader's `matched` may predate the restore, and
        // `applied` may be ahead of this node's disk.
        let has_caught_up =
            local.term >= report.term && local.applied >= target && leadership.matched >= target;
        if has_caught_up || !leadership.is_member {
            Access::Open
        } else {
            Access::Follow(name.clone())
        }
    }
}

/// Decides how a stale node may take part in a Raft group for which no peer reports being the
/// leader. The others may need this node's vote: there are only two voters, or several nodes were
/// restored. Once every voter has reported, electing the most up-to-date log loses nothing that any
/// disk still holds.
///
/// Among equal logs, that of an unconfirmed leader is chosen. Its quorum may need this node, and its
/// followers do not campaign while they hear from it.
fn without_leader(local: &LocalView, reports: &BTreeMap<&NodeName, &GroupReport>) -> Access {
    let log_of = |name| {
        let report = reports.get(name)?;
        let leads = matches!(&report.leader, Some((leader, _)) if leader == name);
        Some((report.last_log, leads, name))
    };
    let Some(voters) = &local.other_voters else {
        return Access::Closed;
    };
    let logs: Option<Vec<_>> = voters.iter().map(log_of).collect();
    match logs.map(|logs| logs.into_iter().max()) {
        None => Access::Closed,
        Some(Some((best, _, name))) if best > local.last_log => Access::Follow(name.clone()),
        Some(_) => Access::Open,
    }
}

/// The nodes whose reports decide a quarantine.
pub(super) struct Roles<'a> {
    pub(super) own: &'a NodeName,
    /// The other voters of any Raft group.
    pub(super) voters: &'a BTreeSet<NodeName>,
    /// The other survivors, while a recovery waits for them. They count as the voters.
    pub(super) survivors: Option<&'a BTreeSet<NodeName>>,
    /// Whether a restored node has decided to catch up. There are other voters then, even if its logs
    /// name none.
    pub(super) is_catching_up: bool,
}

/// The voters of a Raft group without this node, or `None` if they are not known yet. `own_voters`
/// are those in this node's log, which ends at `own_log`.
///
/// The voters may have changed since the copy was made, so the most up-to-date log names them. A
/// majority of them has taken part in any further change. One of their reports then shows an even
/// newer log, and that one names the voters.
fn other_voters(
    roles: &Roles<'_>,
    own_log: Option<(Term, LogIndex)>,
    own_voters: &[NodeName],
    reports: &BTreeMap<&NodeName, &GroupReport>,
) -> Option<Vec<NodeName>> {
    // Until this node has caught up, the leader's log may have replaced the entry that made the
    // survivors the voters.
    if let Some(survivors) = roles.survivors {
        return Some(survivors.iter().cloned().collect());
    }
    let newer = reports.values().filter(|report| report.last_log > own_log);
    let newest = newer
        .filter(|report| !report.voters.is_empty())
        .max_by_key(|report| report.last_log);
    let mut voters = newest.map_or(own_voters, |report| &report.voters).to_vec();
    voters.retain(|name| name != roles.own);
    if voters.is_empty() {
        // The data directory was copied before this node or the others joined the group, so use
        // the voters of the other groups.
        voters.extend(roles.voters.iter().cloned());
    }
    let is_known = !voters.is_empty() || !roles.is_catching_up;
    is_known.then_some(voters)
}

/// The voters that matter to a quarantine at the moment.
#[derive(Debug, Default)]
pub(super) struct Needed {
    pub(super) voters: BTreeSet<NodeName>,
    /// Those whose missing reports keep this node out of a Raft group.
    pub(super) awaited: BTreeSet<NodeName>,
    /// The groups in which a restored node has just turned out to need no voter.
    pub(super) left: LeftGroups,
}

/// The quarantine of each Raft group.
#[derive(Default)]
pub(super) struct Quarantines([Quarantine; GROUP_COUNT]);

impl Quarantines {
    /// Updates which Raft messages `gate` lets pass, for each group in which this node has not
    /// caught up yet.
    pub(super) fn steer(
        &mut self,
        roles: &Roles<'_>,
        rafts: &RaftGroups,
        gate: &SharedGate,
        reports: &BTreeMap<NodeName, Report>,
    ) -> Needed {
        let mut needed = Needed::default();
        for (index, (raft, quarantine)) in rafts.iter().zip(&mut self.0).enumerate() {
            let of_group = reports.iter();
            let of_group = of_group.filter_map(|(name, r)| Some((name, r.groups.get(index)?)));
            let of_group: BTreeMap<_, _> = of_group.gather();
            let status = raft.status();
            let own_voters = Vec::from_iter(status.voters.into_iter().map(|v| v.name));
            let last_log = raft.last_log_id();
            let local = LocalView {
                term: status.term,
                last_log,
                applied: status.applied,
                other_voters: other_voters(roles, last_log, &own_voters, &of_group),
            };
            let decided = quarantine.decide(&local, &of_group);
            let mut gate = gate.lock();
            if gate.access[index] != Access::Open {
                gate.access[index] = decided;
                if let Some(end) = quarantine.left_at.filter(|_| roles.is_catching_up) {
                    gate.outside[index] = Some(Outside::Closed);
                    needed.left.insert(index, end);
                }
            }
            let is_closed = gate.access[index] == Access::Closed;
            for voter in local.other_voters.into_iter().flatten() {
                if is_closed && !of_group.contains_key(&voter) {
                    needed.awaited.insert(voter.clone());
                }
                needed.voters.insert(voter);
            }
        }
        needed
    }
}

/// Describes one Raft group to `member`, a peer whose data directory is an older copy. If this node
/// leads, it also allows that peer's log to be shorter than the peer had acknowledged. This node
/// reports itself as leader only if a quorum has acknowledged it within `lease`.
///
/// Returns `None` while the group does not run here. Its log would pass for an empty one, and the
/// peer could then win an election without the entries that only this node has.
pub(super) async fn report_group(
    raft: &RaftHandle,
    member: RaftNodeId,
    lease: Duration,
    state: &StateWatch,
) -> Option<GroupReport> {
    // Fails unless the peer is a member.
    let may_revert = raft.is_leader() && raft.allow_log_reversion(member).await.is_ok();
    let membership = raft.membership().ok();
    let confirmed = membership.filter(|_| raft.is_followed(lease));
    let leadership = confirmed.map(|membership| Leadership {
        is_member: membership.members().any(|m| m.raft_id == member),
        matched: membership.matched.get(&member).copied(),
    });
    let last_log = raft.last_log_id();
    let (status, state) = (raft.status(), state.current());
    let may_be_empty = matches!(
        status.state,
        RaftState::AwaitingMembers | RaftState::Learner | RaftState::Removed
    );
    if last_log.is_none() && !may_be_empty {
        return None;
    }
    let leader = status.leader.and_then(|name| state.broker_by_name(&name));
    Some(GroupReport {
        term: status.term,
        last_log,
        leader: leader.map(|b| (b.info.name.clone(), b.info.cluster_addr.clone())),
        leadership: leadership.filter(|leadership| may_revert || !leadership.is_member),
        voters: status.voters.into_iter().map(|voter| voter.name).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::lone_node::LoneNode;

    fn name(name: &str) -> NodeName {
        NodeName::new(name).unwrap()
    }

    fn follower(term: u64, index: u64) -> GroupReport {
        GroupReport {
            term: Term::new(term),
            last_log: Some((Term::new(term), LogIndex::new(index))),
            leader: None,
            leadership: None,
            voters: Vec::new(),
        }
    }

    fn leader(term: u64, index: u64, matched: u64) -> GroupReport {
        let leadership = Leadership {
            is_member: true,
            matched: Some(LogIndex::new(matched)),
        };
        GroupReport {
            leadership: Some(leadership),
            ..follower(term, index)
        }
    }

    /// The decision of a node with this term and applied index, given the reports of "a" and "b".
    fn decide(
        state: &mut Quarantine,
        (term, index): (u64, u64),
        reports: &[GroupReport],
    ) -> Access {
        let voters = [name("a"), name("b")];
        let local = LocalView {
            term: Term::new(term),
            last_log: follower(term, index).last_log,
            applied: Some(LogIndex::new(index)),
            other_voters: Some(voters.to_vec()),
        };
        state.decide(&local, &voters.iter().zip(reports).collect())
    }

    #[test]
    fn without_a_leader_it_waits_for_all_voters_and_follows_the_best_log() {
        let state = &mut Quarantine::default();
        assert_eq!(decide(state, (1, 5), &[follower(2, 9)]), Access::Closed);
        let all = [follower(2, 9), follower(3, 8)];
        assert_eq!(decide(state, (1, 5), &all), Access::Follow(name("b")));
        assert_eq!(decide(state, (3, 8), &all), Access::Open);
    }

    #[test]
    fn it_follows_a_leader_that_lacks_its_acknowledgement_and_not_that_leaders_follower() {
        let state = &mut Quarantine::default();
        let led_by_a = |index| GroupReport {
            leader: Some((name("a"), "host:1".parse().unwrap())),
            ..follower(2, index)
        };
        let equal = [led_by_a(9), led_by_a(9)];
        assert_eq!(decide(state, (1, 5), &equal), Access::Follow(name("a")));
        let behind = [led_by_a(8), led_by_a(9)];
        assert_eq!(decide(state, (1, 5), &behind), Access::Follow(name("b")));
    }

    #[test]
    fn it_follows_a_leader_until_the_first_reported_end_is_applied_and_durable() {
        let state = &mut Quarantine::default();
        let following = Access::Follow(name("a"));
        assert_eq!(decide(state, (1, 5), &[leader(2, 20, 20)]), following);
        assert_eq!(decide(state, (2, 20), &[leader(2, 30, 19)]), following);
        assert_eq!(decide(state, (2, 20), &[leader(3, 30, 20)]), following);
        assert_eq!(decide(state, (3, 20), &[leader(3, 40, 20)]), Access::Open);
    }

    #[test]
    fn a_node_outside_the_group_has_nothing_to_catch_up_on() {
        let mut report = leader(2, 20, 0);
        report.leadership = Some(Leadership {
            is_member: false,
            matched: None,
        });
        let (state, end) = (&mut Quarantine::default(), report.last_log);
        assert_eq!(decide(state, (1, 5), &[report]), Access::Open);
        assert_eq!(state.left_at, end);
    }

    /// The decision of the node "own", whose log ends at index 5 and names `own_voters`. Each report
    /// is that of a follower: its name, the end of its log and its voters. A name is one letter.
    fn decide_after_changes(own_voters: &str, reports: &[(&str, u64, &str)]) -> Access {
        let voters = |others: &str| {
            let others = others.chars().map(|letter| name(&letter.to_string()));
            Vec::from_iter(others.chain([name("own")]))
        };
        let reports = Vec::from_iter(reports.iter().map(|(peer, index, others)| {
            let report = GroupReport {
                voters: voters(others),
                ..follower(1, *index)
            };
            (name(peer), report)
        }));
        let reports = reports.iter().map(|(peer, it)| (peer, it)).collect();
        let roles = Roles {
            own: &name("own"),
            voters: &BTreeSet::new(),
            survivors: None,
            is_catching_up: true,
        };
        let last_log = follower(1, 5).last_log;
        let local = LocalView {
            last_log,
            other_voters: other_voters(&roles, last_log, &voters(own_voters), &reports),
            ..LocalView::default()
        };
        Quarantine::default().decide(&local, &reports)
    }

    #[test]
    fn the_newest_log_names_the_voters_that_must_report() {
        let former = [("a", 8, "ac"), ("b", 7, "ab")];
        assert_eq!(decide_after_changes("ab", &former), Access::Closed);
        let changed_again = [("a", 8, "ac"), ("c", 9, "cd")];
        assert_eq!(decide_after_changes("ab", &changed_again), Access::Closed);
        let present = [("a", 8, "ac"), ("c", 9, "ac")];
        assert_eq!(
            decide_after_changes("ab", &present),
            Access::Follow(name("c"))
        );
    }

    #[test]
    fn a_former_only_voter_waits_for_the_present_ones() {
        assert_eq!(decide_after_changes("", &[]), Access::Closed);
        let present = [("a", 9, "ab"), ("b", 8, "ab")];
        assert_eq!(decide_after_changes("", &present[..1]), Access::Closed);
        assert_eq!(
            decide_after_changes("", &present),
            Access::Follow(name("a"))
        );
    }

    /// The end of the log that `node` reports, if it reports the group at all.
    async fn reported_log(node: &LoneNode) -> Option<Option<(Term, LogIndex)>> {
        let (member, lease) = (RaftNodeId::new(7), Duration::from_secs(1));
        let report = report_group(&node.raft.handle(), member, lease, &node.state).await;
        report.map(|report| report.last_log)
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_running_group_reports_an_empty_log() {
        assert_eq!(reported_log(&LoneNode::outsider().await).await, Some(None));

        let mut voter = LoneNode::controller().await;
        assert!(matches!(reported_log(&voter).await, Some(Some(_))));
        voter.raft.shutdown().await;
        assert_eq!(reported_log(&voter).await, None);
    }
}
