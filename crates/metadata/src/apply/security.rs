//! Applies the commands that change users, ACLs, quotas and endpoints.

use rivven_core_types::{FencedState, LogIndex};

use super::current_registration;
use crate::rejection::Rejection;
use crate::result::CommandResult;
use crate::security::{SecurityCommand, SecurityRequest};
use crate::state::ClusterState;

pub(super) fn apply(
    state: &mut ClusterState,
    index: LogIndex,
    request: SecurityRequest,
) -> Result<CommandResult, Rejection> {
    if let SecurityCommand::SetEndpoints {
        broker, node_epoch, ..
    } = *request.command()
        && current_registration(state, broker, node_epoch)?.state == FencedState::Removed
    {
        return Err(Rejection::BrokerRemoved { broker });
    }
    let (next, result) = state.security().applying(index, request)?;
    state.set_security(next);
    Ok(CommandResult::Security(result))
}
