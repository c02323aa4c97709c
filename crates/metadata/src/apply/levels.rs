//! Applies the commands that concern metadata levels.

use rivven_core_types::{FencedState, LogIndex};

use super::{brokers, min_isr, settlement};
use crate::command::levels::LevelCommand;
use crate::levels::MetadataLevel;
use crate::rejection::Rejection;
use crate::result::CommandResult;
use crate::state::ClusterState;

pub(super) fn apply(
    state: &mut ClusterState,
    index: LogIndex,
    command: LevelCommand,
) -> Result<CommandResult, Rejection> {
    match command {
        LevelCommand::Register(registration) => brokers::register(state, index, registration),
        LevelCommand::Raise { from, to } => raise(state, index, from, to),
        LevelCommand::SettleConfigs(settled) => {
            settlement::apply(state, index, settled);
            Ok(CommandResult::ConfigsAltered)
        }
        LevelCommand::ReportMinIsr(report) => min_isr::report(state, index, report),
    }
}

/// Raises the cluster's active metadata level. Idempotent.
fn raise(
    state: &mut ClusterState,
    index: LogIndex,
    from: MetadataLevel,
    to: MetadataLevel,
) -> Result<CommandResult, Rejection> {
    let active = state.level();
    if active == to {
        return Ok(CommandResult::LevelActive { level: to });
    }
    if active != from || to < active {
        return Err(Rejection::StaleLevel {
            found: from,
            active,
        });
    }
    let registered = state.brokers().filter(|b| b.state != FencedState::Removed);
    for broker in registered.map(|record| record.id) {
        let levels = state.levels_of(broker);
        if !levels.contains(to) {
            return Err(Rejection::LevelUnsupported {
                broker: Some(broker),
                level: to,
                levels,
            });
        }
    }
    state.set_level(to);
    // Only a new cluster is at the first level, because every release raises it.
    if from == MetadataLevel::FIRST && to >= MetadataLevel::ELEVENTH {
        state.set_auto_by_default();
    }
    settlement::after_raise(state, index, from);
    Ok(CommandResult::LevelActive { level: to })
}
