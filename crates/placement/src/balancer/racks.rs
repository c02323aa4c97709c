//! Spreads the replicas that share a rack unnecessarily.

use rivven_core_types::MoveReason;

use super::model::{Freedom, Model};
use super::timers::Timers;

pub(super) fn plan(model: &mut Model<'_>, timers: &Timers) {
    let (now, delay) = (model.now, model.settings.fill_delay);
    let is_settled = |node: usize| timers.up.has_passed(model.nodes[node].node.id, now, delay);
    if model.racks < 2 || !model.takers().all(is_settled) {
        return;
    }
    for partition in 0..model.replicas.len() {
        let replicas = &model.replicas[partition];
        if model.freedom[partition] != Freedom::Free
            || model.racks_of(partition) >= replicas.len().min(model.racks)
        {
            continue;
        }
        let crowded = (replicas.iter().copied()).filter(|node| {
            model.nodes[*node].takes() && model.shares_rack(partition, *node, *node)
        });
        let from = crowded.max_by_key(|node| model.weighted(*node, model.nodes[*node].bytes));
        let Some(from) = from.filter(|_| model.search()) else {
            continue;
        };
        let is_elsewhere = |to| !model.shares_rack(partition, from, to);
        if let Some(to) = model.best_target(partition, from, model.balance_percent(), is_elsewhere)
        {
            model.copy(partition, from, to, MoveReason::Rack);
        }
    }
}
