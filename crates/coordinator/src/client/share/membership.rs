//! Keeps a member in its group: it joins, sends heartbeats, joins again if it was removed, and leaves.

use std::time::Duration;

use rivven_core_types::PartitionId;
use rivven_share_groups::{Heartbeat, ShareError};
use tokio::sync::oneshot;
use tokio::time::{timeout, timeout_at};

use super::inbox::Inbox;
use super::member::{MISMATCH, Member};
use super::messages::{Answer, Beat, Call};
use crate::client::serve::MAX_WAIT;
use crate::client::{ClientError, group, routing};

/// The pause before the next heartbeat, if the coordinator does not know a topic yet.
const SHORT_PAUSE: Duration = Duration::from_millis(200);
/// The pause after a heartbeat that has failed.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

/// Takes the outcome of the first join: the partitions in which the group has a start offset.
pub(super) type Joined = oneshot::Sender<Result<Vec<PartitionId>, ClientError>>;

/// Runs until the consumer is closed or dropped, and returns the outcome of leaving.
///
/// A heartbeat in flight is completed first. A join that overtook the leave would keep partitions
/// for a member that does not exist.
pub(super) async fn run(member: &Member, inbox: &Inbox, joined: Joined) -> Result<(), ClientError> {
    let (mut epoch, mut joined) = (Heartbeat::JOIN, Some(joined));
    while inbox.exit().is_none() {
        let pause = match heartbeat(member, epoch, || inbox.exit().is_none()).await {
            Ok(beat) => {
                let pause = pause_after(member, &beat);
                epoch = beat.epoch;
                inbox.assign(beat.assignment);
                if let Some(joined) = joined.take() {
                    drop(joined.send(Ok(beat.started)));
                }
                pause
            }
            Err(ClientError::Share(ShareError::UnknownMember | ShareError::FencedMemberEpoch))
                if epoch != Heartbeat::JOIN =>
            {
                epoch = Heartbeat::JOIN;
                continue;
            }
            Err(error) => {
                match joined.take() {
                    Some(joined) => drop(joined.send(Err(error))),
                    None => inbox.report(error),
                }
                FAILURE_PAUSE
            }
        };
        let _elapsed = timeout(pause, inbox.exited()).await;
    }
    match heartbeat(member, Heartbeat::LEAVE, || true).await {
        Ok(_) | Err(ClientError::Share(ShareError::UnknownMember)) => Ok(()),
        Err(error) => Err(error),
    }
}

fn pause_after(member: &Member, beat: &Beat) -> Duration {
    let state = member.client.node.cluster_state();
    let mut topics = member.topics.iter().filter_map(|name| state.topic(name));
    let interval = Duration::from_millis(beat.interval_ms.max(1).into());
    // Every subscriber of a topic gets some of its partitions. So if a topic is missing from the
    // assignment, the coordinator does not know it yet, and the next heartbeat comes sooner.
    if topics.all(|topic| beat.assignment.iter().any(|(id, _)| *id == topic.id)) {
        interval
    } else {
        interval.min(SHORT_PAUSE)
    }
}

/// Sends a heartbeat. It retries until the client's timeout, as long as `is_wanted` says so.
async fn heartbeat(
    member: &Member,
    epoch: i32,
    is_wanted: impl Fn() -> bool,
) -> Result<Beat, ClientError> {
    let mut deadline = member.client.deadline();
    let operation = || match epoch {
        Heartbeat::JOIN => format!("join share group {}", member.group),
        Heartbeat::LEAVE => format!("leave share group {}", member.group),
        _ => format!("send a heartbeat to share group {}", member.group),
    };
    loop {
        let attempt = timeout_at(deadline.at, attempt(member, epoch)).await;
        let cause = match attempt.map_err(|_| deadline.expired(operation()))? {
            Ok(Ok(beat)) => return Ok(beat),
            Ok(Err(error @ (ShareError::NotCoordinator | ShareError::Unavailable))) => {
                error.to_string()
            }
            Ok(Err(error)) => return Err(ClientError::Share(error)),
            Err(cause) => cause,
        };
        if !is_wanted() {
            return Err(ClientError::Unavailable { reason: cause });
        }
        deadline.retry(cause, operation).await?;
    }
}

/// Returns the coordinator's response, or why there is none.
async fn attempt(member: &Member, epoch: i32) -> Result<Result<Beat, ShareError>, String> {
    let node = &member.client.node;
    let coordinator = group::find_coordinator(node).await;
    let coordinator = coordinator.ok_or("no group coordinator is elected")?;
    let topics = member.topics.iter().map(ToString::to_string).collect();
    let call = Call::Heartbeat { epoch, topics };
    tokio::select! {
        biased;
        response = member.send(&coordinator, call, MAX_WAIT) => match response {
            Ok(Ok(Answer::Heartbeat(beat))) => Ok(Ok(beat)),
            Ok(Ok(_)) => Err(MISMATCH.to_owned()),
            Ok(Err(error)) => Ok(Err(error)),
            Err(error) => Err(routing::describe(&coordinator, &error)),
        },
        () = group::replaced(node, &coordinator) => {
            Err(format!("{coordinator} is no longer the coordinator"))
        }
    }
}
