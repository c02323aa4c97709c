//! Linearizable reads on a member whose state is provisional. They use the leader's state.

use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{NodeName, ProposeError};

use super::Upgrade;
use crate::cluster::client::{RaftClient, reason_of};
use crate::cluster::forward::{self, Leader, Request};
use crate::runtime::{RaftInstant, guard, sleep};

/// Pause before a read looks again for a state that gives answers.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// How long a leader is not asked again for a state that it could not send.
const TOO_LARGE_PAUSE: Duration = Duration::from_secs(30);

/// Fetches the record of the leader's state linearizably, as a client outside the group does.
pub(super) async fn fetch(
    client: &RaftClient,
    upgrade: &Upgrade,
    leader: &NodeName,
    deadline: Duration,
) -> Result<Bytes, ProposeError> {
    let refusal = guard(&upgrade.too_large).clone();
    if let Some((_, error)) = refusal.filter(|(until, _)| !until.left().is_zero()) {
        return Err(error);
    }
    let (to, query) = (Leader::of(client, leader), [Bytes::new()]);
    let mut status = client.handle.watch_status();
    let sent = tokio::select! {
        biased;
        sent = forward::send(to, Request::ClientRead, &query, deadline) => sent,
        // An unresponsive former leader must not use up the deadline.
        _ = status.wait_for(|now| now.leader.as_ref() != Some(leader)) => {
            Err(ProposeError::NotLeader { leader: None })
        }
    };
    if let Err(error @ ProposeError::TooLarge { .. }) = &sent {
        *guard(&upgrade.too_large) = Some((RaftInstant::after(TOO_LARGE_PAUSE), error.clone()));
    }
    let reason = format!("{leader} sent no result");
    let answer = sent?.pop().ok_or(ProposeError::Unavailable { reason })?;
    Ok(answer?.result)
}

/// Returns the record of the leader's state. `None`, after a pause, if the caller should begin its
/// read again.
pub(crate) async fn leaders_state(
    client: &RaftClient,
    upgrade: &Upgrade,
    until: RaftInstant,
) -> Result<Option<Bytes>, ProposeError> {
    let unavailable = |reason| Err(ProposeError::Unavailable { reason });
    let leader = client.handle.published_leader();
    let mut cause = String::new();
    if let Some(leader) = leader.filter(|leader| *leader != client.name) {
        match fetch(client, upgrade, &leader, until.left()).await {
            Ok(record) => return Ok(Some(record)),
            // Retry: this new member is about to learn that its own state is final, and will not
            // need the leader's.
            Err(ProposeError::TooLarge { .. }) if upgrade.lineage.facts().is_unconfirmed() => {}
            Err(ProposeError::TooLarge { length, max }) => {
                // The leader may have switched since the caller's barrier.
                client.with_deadline(until.left()).read_barrier().await?;
                if !upgrade.lineage.is_provisional() {
                    return Ok(None);
                }
                return unavailable(format!(
                    "{}. Until then this member reads from the leader's state, whose {length} \
                     bytes exceed the limit of {max}: read on {leader}",
                    upgrade.waiting()
                ));
            }
            Err(error @ ProposeError::NotUnderstood { .. }) => return Err(error),
            Err(error) => cause = format!("; {leader} responded: {}", reason_of(error)),
        }
    }
    // Give up early enough that the next barrier does not fail with another reason.
    if until.left() < 5 * RETRY_PAUSE {
        return unavailable(upgrade.waiting() + &cause);
    }
    sleep(RETRY_PAUSE).await;
    Ok(None)
}
