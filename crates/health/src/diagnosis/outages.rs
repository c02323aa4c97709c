//! Joins the findings of nodes that have failed together.

use super::{Facts, NodeFacts, finding, grouped, list};
use crate::model::{Cause, Finding};

/// If at least this many nodes have the same finding, they are merged even without a common rack or
/// host.
const MANY: usize = 3;

/// A finding with all nodes that it covers. The finding's own list of subjects may be shorter.
pub(super) type Root<'a> = (Finding, Vec<&'a str>);

/// `found` has the finding of each node that does not serve its replicas.
pub(super) fn join<'a>(
    facts: &Facts<'a>,
    mut found: Vec<(&'a NodeFacts, Finding)>,
) -> Vec<Root<'a>> {
    type Place = fn(&NodeFacts) -> Option<&str>;
    let places: [(&str, Place); 2] = [
        ("rack", |node| node.rack.as_deref()),
        ("host", |node| Some(node.address.rsplit_once(':')?.0)),
    ];
    let is_lost = |finding: &Finding| matches!(finding.cause, Cause::NodeDown | Cause::NodePaused);
    let mut roots = Vec::new();
    for (kind, place_of) in places {
        let placed = facts
            .nodes
            .iter()
            .filter_map(|n| Some((place_of(n)?, n.name.as_str())));
        for (place, names) in grouped(placed) {
            let is_here =
                |(node, f): &(&NodeFacts, Finding)| place_of(node) == Some(place) && is_lost(f);
            if names.len() < 2 || found.iter().filter(|each| is_here(each)).count() < names.len() {
                continue;
            }
            let lost: Vec<_> = found.extract_if(.., |each| is_here(each)).collect();
            let message = format!(
                "The {kind} {place} is lost: none of its {} nodes responds ({}).",
                names.len(),
                list(&names)
            );
            let action = format!(
                "Check the power and the network of the {kind} {place}, and start its nodes."
            );
            let joined = finding(Cause::NodeDown, lost[0].1.severity, &names, message, action);
            roots.push((joined, names));
        }
    }
    for (_, mut alike) in grouped(
        found
            .into_iter()
            .map(|each| ((each.1.cause, each.1.severity), each)),
    ) {
        if alike.len() < MANY {
            roots.extend(
                alike
                    .into_iter()
                    .map(|(node, f)| (f, vec![node.name.as_str()])),
            );
            continue;
        }
        let names: Vec<_> = alike.iter().map(|(node, _)| node.name.as_str()).collect();
        let first = alike.swap_remove(0).1;
        let (others, count) = (list(&names[1..]), names.len());
        let message = format!(
            "{} The same holds for {others}: {count} nodes in all.",
            first.message
        );
        let mut joined = finding(first.cause, first.severity, &names, message, first.action);
        joined.consequences = first.consequences;
        roots.push((joined, names));
    }
    roots
}
