//! Decides when a cluster forms, which node initializes it, and which nodes it waits for.
//!
//! A cluster forms only when all listed nodes are reachable, are uninitialized, and agree on the
//! sorted list of names. The node with the smallest name initializes it. A count or a majority of
//! nodes is never enough, because one configuration could then produce two clusters.
//!
//! The initializer first stores the cluster id in its own identity. It then announces the id to all
//! other nodes, which make it durable. It initializes Raft only after all have accepted. Every step
//! can be repeated after a crash, because a node that has stored a cluster id accepts the same id
//! again and rejects any other.

use std::collections::BTreeMap;

use rivven_core_types::{Address, ClusterId, Incarnation, NodeName};
use rivven_metadata::LevelRange;

use crate::messages::{Formation, MemberInfo, ProbeReply};

/// This node's own state and configuration.
#[derive(Debug, Clone)]
pub(crate) struct OwnView {
    pub(crate) node: MemberInfo,
    pub(crate) formation: Formation,
    pub(crate) levels: LevelRange,
    /// The other members by address, with their names if configured.
    pub(crate) others: BTreeMap<Address, Option<NodeName>>,
}

/// The next step of the bootstrap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Wait and probe again. The reasons name the nodes concerned.
    Wait(Vec<String>),
    /// All initial members have responded and agree, and this node has the smallest name: announce
    /// the cluster id and initialize Raft.
    Initialize {
        /// The cluster id that has been announced already, if there is one.
        announced: Option<ClusterId>,
        /// The initial voters, sorted by name.
        voters: Vec<MemberInfo>,
    },
    /// A cluster exists and this node may belong to it: ask to join.
    Join {
        /// The cluster.
        cluster: ClusterId,
        /// The addresses of the members that responded.
        members: Vec<Address>,
    },
    /// An operator has removed this node from the cluster. It can never rejoin with this data
    /// directory.
    Removed {
        /// The peer that reported the removal.
        by: NodeName,
    },
    /// The cluster knows this node's name with another incarnation (data directory id), so the data
    /// directory is empty or is the wrong one. An operator must intervene.
    NameTaken {
        /// The peer that reported the conflict.
        by: NodeName,
        /// The incarnation that the cluster knows.
        known: Incarnation,
    },
}

/// Removes the addresses that lead to this node, and all but one address of each peer. A node can be
/// listed under several spellings of its address, which only its reply reveals.
pub(crate) fn remove_aliases(own: &mut OwnView, replies: &mut BTreeMap<Address, ProbeReply>) {
    let mut seen: Vec<MemberInfo> = Vec::new();
    replies.retain(|address, reply| {
        let expected = own.others.get(address).and_then(Option::as_ref);
        // An entry with the wrong name stays, so that `decide` reports it.
        let is_duplicate =
            seen.contains(&reply.node) && expected.is_none_or(|name| *name == reply.node.name);
        if is_duplicate || reply.node.raft_id == own.node.raft_id {
            own.others.remove(address);
            return false;
        }
        seen.push(reply.node.clone());
        true
    });
}

/// The sorted names of all members, or `None` while a name is unknown.
pub(crate) fn member_names(
    own: &OwnView,
    replies: &BTreeMap<Address, ProbeReply>,
) -> Option<Vec<NodeName>> {
    let others = own.others.iter().map(|(address, name)| {
        name.clone()
            .or_else(|| replies.get(address).map(|reply| reply.node.name.clone()))
    });
    let mut names = others.collect::<Option<Vec<_>>>()?;
    names.push(own.node.name.clone());
    names.sort_unstable();
    Some(names)
}

/// Decides the next step from the latest replies of the other members.
pub(crate) fn decide(own: &OwnView, replies: &BTreeMap<Address, ProbeReply>) -> Decision {
    let mut refusals = replies.values().filter_map(|reply| refusal(own, reply));
    if let Some(refused) = refusals.find(|refused| !is_outdated(refused, replies)) {
        return refused;
    }
    if let Some(decision) = membership(own, replies) {
        return decision;
    }
    let names = member_names(own, replies);
    let mut reasons: Vec<String> = Vec::new();
    for (address, expected) in &own.others {
        let who = expected
            .as_ref()
            .map_or_else(|| address.to_string(), ToString::to_string);
        match replies.get(address) {
            None => reasons.push(format!("{who} ({address}) does not respond")),
            Some(reply) => reasons.extend(objection(own, expected.as_ref(), names.as_ref(), reply)),
        }
    }
    if !reasons.is_empty() {
        return Decision::Wait(reasons);
    }
    let mut voters: Vec<MemberInfo> = replies.values().map(|reply| reply.node.clone()).collect();
    voters.push(own.node.clone());
    voters.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    if let Some(pair) = voters.windows(2).find(|pair| pair[0].name == pair[1].name) {
        let name = &pair[0].name;
        return Decision::Wait(vec![format!("two of the members are both called {name}")]);
    }
    if let Some(first) = voters.first().filter(|first| first.name != own.node.name) {
        return Decision::Wait(vec![format!("{} initializes the cluster", first.name)]);
    }
    let announced = match own.formation {
        Formation::Uninitialized => None,
        Formation::Announced(cluster) | Formation::Member(cluster) => Some(cluster),
    };
    Decision::Initialize { announced, voters }
}

/// Checks whether the peer's record of this node's name prevents it from joining.
pub(crate) fn refusal(own: &OwnView, reply: &ProbeReply) -> Option<Decision> {
    let by = || reply.node.name.clone();
    let known = reply.known_as?;
    match (known.incarnation == own.node.incarnation, known.removed) {
        (true, true) => Some(Decision::Removed { by: by() }),
        (false, false) => Some(Decision::NameTaken {
            by: by(),
            known: known.incarnation,
        }),
        (true, false) | (false, true) => None,
    }
}

/// Whether `refused` is a name conflict, but another peer reports the name as removed. One of the
/// two has stale metadata, and may be several incarnations (data directories) behind. The node then
/// asks to join, so that the controller decides.
fn is_outdated(refused: &Decision, replies: &BTreeMap<Address, ProbeReply>) -> bool {
    let mut others = replies.values().filter_map(|reply| reply.known_as);
    matches!(refused, Decision::NameTaken { .. }) && others.any(|other| other.removed)
}

/// If members of an existing cluster respond, this node must join that cluster and not form a new
/// one.
fn membership(own: &OwnView, replies: &BTreeMap<Address, ProbeReply>) -> Option<Decision> {
    let of_cluster = |reply: &ProbeReply| match reply.formation {
        Formation::Member(cluster) => Some(cluster),
        Formation::Uninitialized | Formation::Announced(_) => None,
    };
    let mut clusters = replies.values().filter_map(of_cluster);
    let cluster = clusters.next()?;
    if clusters.any(|other| other != cluster) {
        let text = "the members that respond belong to different clusters".to_owned();
        return Some(Decision::Wait(vec![text]));
    }
    match own.formation {
        Formation::Announced(ours) | Formation::Member(ours) if ours != cluster => {
            let text = format!("this node has already accepted cluster {ours}, not {cluster}");
            Some(Decision::Wait(vec![text]))
        }
        _ => {
            let is_member = |(_, reply): &(&Address, &ProbeReply)| of_cluster(reply).is_some();
            let members = replies.iter().filter(is_member);
            let members = members.map(|(address, _)| address.clone()).collect();
            Some(Decision::Join { cluster, members })
        }
    }
}

/// Why this peer's reply prevents forming the cluster, if it does.
fn objection(
    own: &OwnView,
    expected: Option<&NodeName>,
    names: Option<&Vec<NodeName>>,
    reply: &ProbeReply,
) -> Option<String> {
    let name = &reply.node.name;
    if let Some(expected) = expected.filter(|expected| *expected != name) {
        return Some(format!("the node at {expected}'s address is called {name}"));
    }
    match (reply.formation, own.formation) {
        (Formation::Announced(theirs), Formation::Announced(ours)) if theirs == ours => {}
        (Formation::Announced(cluster) | Formation::Member(cluster), _) => {
            return Some(format!("{name} has already accepted cluster {cluster}"));
        }
        (Formation::Uninitialized, _) => {}
    }
    // The first Raft leader raises the cluster's metadata level (its feature version) to the lowest
    // level that its own build supports. That is safe only if all nodes have the same minimum.
    if own.levels.min != reply.levels.min {
        let (theirs, ours) = (reply.levels, own.levels);
        return Some(format!(
            "{name} runs a build that understands the metadata levels {theirs}, this node one that understands \
             {ours}: builds that begin with the same level form a cluster"
        ));
    }
    if names != Some(&reply.members) {
        let theirs: Vec<_> = reply.members.iter().map(NodeName::as_str).collect();
        return Some(if theirs.is_empty() {
            format!("{name} does not know all members yet")
        } else {
            format!("{name} wants to form a cluster of [{}]", theirs.join(", "))
        });
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::KnownAs;
    use crate::tests::builds::range;
    use rivven_core_types::RaftNodeId;

    fn voter(n: u8) -> MemberInfo {
        MemberInfo {
            name: NodeName::new(format!("node-{n}")).unwrap(),
            incarnation: Incarnation::from_bytes([n; 16]),
            raft_id: RaftNodeId::new(u64::from(n)),
            address: address(n),
        }
    }

    fn address(n: u8) -> Address {
        Address::new("127.0.0.1", 9000 + u16::from(n)).unwrap()
    }

    fn own(n: u8, others: &[u8]) -> OwnView {
        OwnView {
            node: voter(n),
            formation: Formation::Uninitialized,
            levels: LevelRange::FIRST_ONLY,
            others: others.iter().map(|o| (address(*o), None)).collect(),
        }
    }

    fn uninitialized(n: u8, members: &[u8]) -> (Address, ProbeReply) {
        let members = members.iter().map(|m| voter(*m).name).collect();
        let formation = Formation::Uninitialized;
        (
            address(n),
            ProbeReply {
                node: voter(n),
                formation,
                members,
                known_as: None,
                levels: LevelRange::FIRST_ONLY,
            },
        )
    }

    const CLUSTER: ClusterId = ClusterId::from_bytes([9; 16]);

    #[test]
    fn the_smallest_name_initializes_once_all_are_uninitialized_and_agree() {
        let replies = BTreeMap::from([uninitialized(2, &[1, 2, 3]), uninitialized(3, &[1, 2, 3])]);
        let voters = vec![voter(1), voter(2), voter(3)];
        let expected = Decision::Initialize {
            announced: None,
            voters,
        };
        assert_eq!(decide(&own(1, &[2, 3]), &replies), expected);
        let replies = BTreeMap::from([uninitialized(1, &[1, 2, 3]), uninitialized(3, &[1, 2, 3])]);
        assert!(matches!(decide(&own(2, &[1, 3]), &replies), Decision::Wait(r) if r.len() == 1));
    }

    /// A disk was replaced and its old incarnation removed. A member that was down still lists it.
    #[test]
    fn a_peer_that_missed_a_removal_does_not_block_the_new_incarnation() {
        let known = |n: u8, incarnation: u8, removed| {
            let (address, mut reply) = uninitialized(n, &[1, 2, 3]);
            reply.formation = Formation::Member(CLUSTER);
            reply.known_as = Some(KnownAs {
                incarnation: Incarnation::from_bytes([incarnation; 16]),
                removed,
            });
            (address, reply)
        };
        let behind = known(3, 7, false);
        let alone = BTreeMap::from([behind.clone()]);
        assert!(matches!(
            decide(&own(1, &[2, 3]), &alone),
            Decision::NameTaken { .. }
        ));
        let replies = BTreeMap::from([known(2, 7, true), behind]);
        assert!(matches!(
            decide(&own(1, &[2, 3]), &replies),
            Decision::Join { .. }
        ));
    }

    #[test]
    fn one_unreachable_member_delays_formation_and_is_named() {
        let replies = BTreeMap::from([uninitialized(2, &[1, 2, 3])]);
        let Decision::Wait(reasons) = decide(&own(1, &[2, 3]), &replies) else {
            panic!()
        };
        assert!(reasons.iter().any(|r| r.contains(":9003")), "{reasons:?}");
    }

    /// The first leader's level would stop the other nodes, or their level would keep it from registering.
    #[test]
    fn builds_that_begin_with_different_levels_form_no_cluster() {
        let mut replies = BTreeMap::from([uninitialized(2, &[1, 2])]);
        let mut own = own(1, &[2]);
        own.levels = range(2, 3);
        let Decision::Wait(reasons) = decide(&own, &replies) else {
            panic!("a build of the first level is among them")
        };
        assert!(
            reasons
                .iter()
                .any(|r| r.contains("1 to 1") && r.contains("2 to 3")),
            "{reasons:?}"
        );
        for reply in replies.values_mut() {
            reply.levels = range(2, 2);
        }
        assert!(matches!(
            decide(&own, &replies),
            Decision::Initialize { .. }
        ));
    }

    /// Level 1 builds neither send nor expect levels.
    #[test]
    fn levels_are_sent_in_the_body_of_a_probe_reply() {
        let (_, mut reply) = uninitialized(2, &[1, 2]);
        let silent = reply.to_response().unwrap();
        assert!(silent.body.is_empty());
        assert_eq!(ProbeReply::from_response(&silent).unwrap(), reply);
        reply.levels = range(2, 5);
        let announced = reply.to_response().unwrap();
        assert_eq!(announced.meta, silent.meta);
        assert_eq!(ProbeReply::from_response(&announced).unwrap(), reply);
    }

    #[test]
    fn a_member_with_another_list_means_wait() {
        let replies = BTreeMap::from([uninitialized(2, &[1, 2]), uninitialized(3, &[1, 2, 3])]);
        assert!(matches!(
            decide(&own(1, &[2, 3]), &replies),
            Decision::Wait(_)
        ));
    }

    #[test]
    fn a_member_of_a_cluster_is_never_initialized_again() {
        let mut replies =
            BTreeMap::from([uninitialized(2, &[1, 2, 3]), uninitialized(3, &[1, 2, 3])]);
        let waits = |d: Decision| assert!(matches!(d, Decision::Wait(_)), "{d:?}");
        replies.get_mut(&address(3)).unwrap().formation = Formation::Announced(CLUSTER);
        waits(decide(&own(1, &[2, 3]), &replies));
        // A node that finds a cluster joins it, however many peers are uninitialized.
        replies.get_mut(&address(3)).unwrap().formation = Formation::Member(CLUSTER);
        let join = Decision::Join {
            cluster: CLUSTER,
            members: vec![address(3)],
        };
        assert_eq!(decide(&own(1, &[2, 3]), &replies), join);
        let mut announced = own(1, &[2, 3]);
        announced.formation = Formation::Announced(CLUSTER);
        assert_eq!(decide(&announced, &replies), join);
        // It waits if it has accepted another cluster, or if it finds two.
        let other = ClusterId::from_bytes([8; 16]);
        announced.formation = Formation::Announced(other);
        waits(decide(&announced, &replies));
        replies.get_mut(&address(2)).unwrap().formation = Formation::Member(other);
        waits(decide(&own(1, &[2, 3]), &replies));
    }

    #[test]
    fn a_removed_incarnation_is_refused_and_a_new_one_may_take_its_name() {
        let mut replies =
            BTreeMap::from([uninitialized(2, &[1, 2, 3]), uninitialized(3, &[1, 2, 3])]);
        let reply = replies.get_mut(&address(3)).unwrap();
        reply.formation = Formation::Member(CLUSTER);
        reply.known_as = Some(KnownAs {
            incarnation: voter(1).incarnation,
            removed: true,
        });
        let by = voter(3).name;
        assert_eq!(decide(&own(1, &[2, 3]), &replies), Decision::Removed { by });
        let mut fresh = own(1, &[2, 3]);
        fresh.node.incarnation = Incarnation::from_bytes([42; 16]);
        assert!(matches!(decide(&fresh, &replies), Decision::Join { .. }));
    }

    #[test]
    fn a_crash_between_announcing_and_initializing_is_taken_up_again() {
        let mut replies =
            BTreeMap::from([uninitialized(2, &[1, 2, 3]), uninitialized(3, &[1, 2, 3])]);
        replies.get_mut(&address(2)).unwrap().formation = Formation::Announced(CLUSTER);
        let mut me = own(1, &[2, 3]);
        me.formation = Formation::Announced(CLUSTER);
        let decision = decide(&me, &replies);
        assert!(
            matches!(decision, Decision::Initialize { announced: Some(c), .. } if c == CLUSTER)
        );
    }

    #[test]
    fn an_empty_disk_under_a_known_name_is_refused() {
        let mut replies =
            BTreeMap::from([uninitialized(2, &[1, 2, 3]), uninitialized(3, &[1, 2, 3])]);
        let known = Incarnation::from_bytes([77; 16]);
        let reply = replies.get_mut(&address(3)).unwrap();
        reply.formation = Formation::Member(CLUSTER);
        reply.known_as = Some(KnownAs {
            incarnation: known,
            removed: false,
        });
        let decision = decide(&own(1, &[2, 3]), &replies);
        assert_eq!(
            decision,
            Decision::NameTaken {
                by: voter(3).name,
                known
            }
        );
    }

    #[test]
    fn a_peer_that_is_two_replacements_behind_does_not_turn_a_node_away() {
        let mut replies =
            BTreeMap::from([uninitialized(2, &[1, 2, 3]), uninitialized(3, &[1, 2, 3])]);
        for (reply, (disk, removed)) in replies.values_mut().zip([(77, false), (78, true)]) {
            reply.formation = Formation::Member(CLUSTER);
            reply.known_as = Some(KnownAs {
                incarnation: Incarnation::from_bytes([disk; 16]),
                removed,
            });
        }
        let decision = decide(&own(1, &[2, 3]), &replies);
        assert!(matches!(decision, Decision::Join { .. }), "{decision:?}");
    }

    #[test]
    fn two_nodes_with_one_name_never_form_a_cluster() {
        let mut replies =
            BTreeMap::from([uninitialized(2, &[1, 2, 2]), uninitialized(3, &[1, 2, 2])]);
        replies.get_mut(&address(3)).unwrap().node.name = voter(2).name;
        assert!(matches!(
            decide(&own(1, &[2, 3]), &replies),
            Decision::Wait(_)
        ));
    }
}
