//! Keeps the min ISR of topics at the nodes' default. [`crate::state::min_isr`] explains the rule.

use rivven_core_types::{FencedState, LogIndex, TopicId};

use super::{current_registration, topics};
use crate::command::levels::MinIsrReport;
use crate::records::TopicRecord;
use crate::rejection::Rejection;
use crate::result::CommandResult;
use crate::state::ClusterState;

/// Applies [`crate::LevelCommand::ReportMinIsr`]. Idempotent.
pub(super) fn report(
    state: &mut ClusterState,
    index: LogIndex,
    report: MinIsrReport,
) -> Result<CommandResult, Rejection> {
    let broker = current_registration(state, report.broker, report.node_epoch)?;
    if broker.state != FencedState::Removed {
        state.set_min_isr_report(report.broker, Some(report.min_isr));
        follow_all(state, index);
    }
    Ok(CommandResult::ConfigsAltered)
}

/// Updates the topics' min ISR after the brokers' reported defaults have changed.
pub(super) fn follow_all(state: &mut ClusterState, index: LogIndex) {
    let ids: Vec<TopicId> = state.configs().min_isr_followers().copied().collect();
    follow(state, index, ids);
}

/// Sets the brokers' default min ISR in each of these topics that follows the default.
pub(super) fn follow(
    state: &mut ClusterState,
    index: LogIndex,
    ids: impl IntoIterator<Item = TopicId>,
) {
    // Lower no topic's value while a broker that has not reported its default might have a higher
    // one.
    let reported = state.reported_min_isr(0);
    let may_fall = reported == state.reported_min_isr(u32::MAX);
    for id in ids {
        let topic = state.topic_by_id(&id);
        let Some(old) = topic.filter(|_| state.configs().has_default_min_isr(id)) else {
            continue;
        };
        let min_isr = if reported > old.min_isr {
            reported.min(state.most_replicas(id)).max(old.min_isr)
        } else {
            reported.max(1)
        };
        if min_isr > old.min_isr || min_isr < old.min_isr && may_fall {
            let (old, options) = (old.clone(), state.topic_options(&id));
            let new = TopicRecord {
                min_isr,
                ..old.clone()
            };
            topics::update(state, index, &old, new, options);
        }
    }
}
