//! Nodes added by name, and rebalancing by name.

use super::*;
use crate::Limiting;

fn named(nodes: &[NodeInfo]) -> PartitionPlacer {
    let mut placer = PartitionPlacer::default();
    for node in nodes {
        let rack = node.rack.as_ref().map(RackId::as_str);
        placer.add_named(&node.name, rack).unwrap();
    }
    placer
}

#[test]
fn a_node_added_by_name_is_placed_like_one_with_addresses() {
    let mut nodes = cluster(5, 3);
    nodes.push(node("no-rack", None));
    let (mut by_name, mut by_info) = (named(&nodes), placer(&nodes));
    nodes[0].weight = 300;
    by_info.add_node(&nodes[0]);
    by_name.add_weighted("n000", "r0", 300).unwrap();
    assert_eq!(
        by_name.assign_topic("t", 30, 3),
        by_info.assign_topic("t", 30, 3)
    );
}

#[test]
fn an_invalid_name_or_rack_is_refused_and_adds_nothing() {
    let mut placer = PartitionPlacer::default();
    for (node, rack) in [("a b", None), ("a", Some("a b"))] {
        let error = placer.add_named(node, rack).unwrap_err();
        assert!(matches!(error, PlacementError::InvalidNode(_)));
        assert!(error.to_string().contains("\"a b\""), "{error}");
    }
    assert_eq!(placer.nodes().count(), 0);
    assert!(!placer.remove_named("a b"));
}

#[test]
fn a_rebalance_replaces_a_removed_node_fills_new_ones_and_then_has_nothing_to_do() {
    let plan_of = |nodes: &[NodeInfo]| {
        let mut placer = named(nodes);
        placer.assign_topic("u", 6, 3).unwrap();
        placer.assign_topic("t", 6, 3).unwrap();
        assert!(placer.remove_named("n000"));
        for (node, rack) in [("m0", "r0"), ("m1", "r0"), ("m2", "r1"), ("m3", "r2")] {
            placer.add_named(node, rack).unwrap();
        }
        (placer.plan_rebalance(), placer)
    };
    let mut nodes = cluster(3, 3);
    let (rebalance, mut placer) = plan_of(&nodes);
    nodes.reverse();
    assert_eq!(plan_of(&nodes).0, rebalance);
    assert_eq!(rebalance.shortages, []);

    let mut copies = 0;
    for step in &rebalance.reassignments {
        let held = placer.assignment(&step.topic, step.partition);
        assert_eq!(held.as_ref(), Some(&step.before));
        assert!(step.removed().any(|node| node.as_str() == "n000"));
        copies += step.added().count();
        let adopted = placer.adopt(&step.topic, step.partition, &step.after);
        adopted.unwrap();
    }
    assert_eq!(copies, 4 * 6, "only the new nodes receive copies");
    let even = NodeLoad {
        replicas: 6,
        leaders: 2,
    };
    assert_eq!(loads(&placer), [even; 6]);
    assert_eq!(placer.plan_rebalance().reassignments, []);
}

#[test]
fn a_rebalance_reports_a_replica_that_it_cannot_replace() {
    let mut placer = named(&cluster(3, 3));
    placer.assign_topic("t", 3, 3).unwrap();
    placer.remove_named("n001");
    let shortages = placer.plan_rebalance().shortages;
    let found: Vec<_> = shortages.iter().map(|s| (s.limiting, s.replicas)).collect();
    assert_eq!(found, [(Limiting::Nodes, 3)]);
}
