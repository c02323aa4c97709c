//! Ends a member's provisional state. It does nothing while the state is final.

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::NodeName;

use super::peers::{self, Peer};
use super::{Upgrade, reads, transfer};
use crate::cluster::client::{DEFAULT_DEADLINE, RaftClient, reason_of};
use crate::error::RaftStoreError;
use crate::runtime::{RaftInstant, guard, sleep};
use crate::schema::record::Record;
use crate::status::{Member, RaftStatus};

/// The pause after the first round that leaves the state provisional. It doubles with each further
/// round.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
/// The longest pause of a leader. Commands wait during it.
const LEADER_PAUSE: Duration = Duration::from_secs(1);
/// The longest pause of any other member.
const FOLLOWER_PAUSE: Duration = Duration::from_secs(5);
/// How long an upgrade waits before that is logged.
const QUIET: Duration = Duration::from_secs(1);
/// Interval between log lines about the same obstacle.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// What a round waits for.
type Obstacle = String;

/// Runs for as long as the node does.
pub(in crate::cluster) async fn run(client: &RaftClient) {
    let Some(upgrade) = &client.link.upgrade else {
        return;
    };
    let mut facts = upgrade.lineage.watch();
    loop {
        if facts.borrow_and_update().is_switch_wanted() | upgrade.lineage.is_provisional() {
            pursue(client, upgrade).await;
            *guard(&upgrade.obstacle) = None;
        }
        if facts.changed().await.is_err() {
            return;
        }
    }
}

/// Runs rounds until the state is final and no member asks for a switch.
async fn pursue(client: &RaftClient, upgrade: &Arc<Upgrade>) {
    let (lineage, mut status) = (&upgrade.lineage, client.handle.watch_status());
    let (mut pause, mut next_log, mut logged) = (FIRST_PAUSE, RaftInstant::after(QUIET), None);
    while lineage.is_provisional() || lineage.facts().is_switch_wanted() {
        let before = status.borrow().clone();
        let is_replaced =
            |now: &RaftStatus| (now.term, &now.leader) != (before.term, &before.leader);
        let mut replaced = std::pin::pin!(status.wait_for(is_replaced));
        let outcome = tokio::select! {
            biased;
            _ = &mut replaced => None,
            outcome = round(client, upgrade, &before) => Some(outcome),
        };
        let Some(Err(waiting_for)) = outcome else {
            pause = FIRST_PAUSE;
            continue;
        };
        if next_log.left().is_zero() || logged.as_ref().is_some_and(|it| *it != waiting_for) {
            let (group, version) = (client.handle.group().get(), lineage.version);
            tracing::warn!(group, version, %waiting_for, "the switch to a STATE_VERSION waits");
            (next_log, logged) = (RaftInstant::after(LOG_INTERVAL), Some(waiting_for.clone()));
        }
        *guard(&upgrade.obstacle) = Some(waiting_for);
        let longest = if client.handle.is_leader() {
            LEADER_PAUSE
        } else {
            FOLLOWER_PAUSE
        };
        pause = tokio::select! {
            biased;
            _ = replaced => FIRST_PAUSE,
            () = sleep(pause) => longest.min(2 * pause),
        };
    }
}

/// Makes the state of a node without a network final.
pub(crate) async fn finish_alone(
    client: &RaftClient,
    upgrade: &Arc<Upgrade>,
) -> Result<(), RaftStoreError> {
    if !upgrade.lineage.is_provisional() {
        return Ok(());
    }
    let led = lead(client, upgrade).await;
    led.map_err(RaftStoreError::Unavailable)
}

async fn round(
    client: &RaftClient,
    upgrade: &Arc<Upgrade>,
    status: &RaftStatus,
) -> Result<(), Obstacle> {
    if status.leader.as_ref() == Some(&client.name) {
        return lead(client, upgrade).await;
    }
    if upgrade.lineage.facts().is_switch_wanted() {
        upgrade.lineage.set_wanted(None);
        return Ok(());
    }
    match &status.leader {
        Some(leader) => follow(client, upgrade, leader).await,
        None => Err(status
            .why_ended()
            .unwrap_or_else(|| "there is no leader".to_owned())),
    }
}

/// Names the members that keep the group from switching to `version`.
fn behind(peers: &[(Member, Peer)], version: u32) -> Option<Obstacle> {
    let describe = |(member, peer): &(Member, Peer)| match peer.version() {
        Some(has) if has < version => Some(format!("{} has STATE_VERSION {has}", member.name)),
        None if *peer == Peer::Released => Some(format!(
            "{} runs an earlier release of rivven-raft-store",
            member.name
        )),
        _ => None,
    };
    let names: Vec<_> = peers.iter().filter_map(describe).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

async fn catch_up(client: &RaftClient) -> Result<u64, Obstacle> {
    let confirmed = client.handle.read_barrier(DEFAULT_DEADLINE).await;
    confirmed.map(|index| index.get()).map_err(reason_of)
}

/// Records the `STATE_VERSION` at which the log began.
async fn confirm(client: &RaftClient, upgrade: &Arc<Upgrade>, origin: u32) {
    upgrade.lineage.set_origin(origin);
    let mut saved = upgrade.save(client).await;
    // Take a new snapshot. The existing one is marked as provisional, and an earlier release cannot
    // read that mark.
    if saved.is_ok() && client.handle.status().snapshot.is_some() {
        saved = client.handle.trigger_snapshot().await;
    }
    if let Err(error) = saved {
        tracing::warn!(%error, "cannot record at which STATE_VERSION the log began");
    }
}

async fn follow(
    client: &RaftClient,
    upgrade: &Arc<Upgrade>,
    leader: &NodeName,
) -> Result<(), Obstacle> {
    let (lineage, own) = (&upgrade.lineage, upgrade.lineage.version);
    let members = client.other_members();
    let member = members.iter().find(|member| member.name == *leader);
    let member = member.ok_or_else(|| format!("the leader {leader} is no member"))?;
    let peer = peers::ask(client, member, None).await;
    let version = match peer {
        Peer::Final(version) => Some(version),
        Peer::Released if lineage.facts().is_unconfirmed() => {
            let fetched = reads::fetch(client, upgrade, leader, DEFAULT_DEADLINE).await;
            let version = |bytes: &[u8]| Some(Record::parse(bytes).ok()?.value.version());
            fetched.ok().and_then(|bytes| version(&bytes))
        }
        _ => None,
    };
    if let Some(version) = version {
        if version > own {
            return Err(format!(
                "the leader {leader} has STATE_VERSION {version}: upgrade {}",
                client.name
            ));
        }
        // Catch up first. If the leader's state is final because of a switch, this member has then
        // applied that switch.
        let index = catch_up(client).await?;
        if lineage.facts().is_unconfirmed() {
            confirm(client, upgrade, version).await;
        }
        if !lineage.is_provisional() {
            return Ok(());
        }
        if peer == Peer::Final(own) {
            peers::ask(client, member, Some(index)).await;
        }
    }
    Err(match behind(&peers::survey(client).await, own) {
        Some(behind) => format!("{behind}: upgrade or remove each"),
        None => format!("the leader {leader} has not written its state into the log"),
    })
}

async fn lead(client: &RaftClient, upgrade: &Arc<Upgrade>) -> Result<(), Obstacle> {
    let (lineage, own) = (&upgrade.lineage, upgrade.lineage.version);
    catch_up(client).await?;
    if !lineage.is_provisional() {
        return switch_on_request(client, upgrade).await;
    }
    let peers = peers::survey(client).await;
    let status = client.handle.status();
    if lineage.facts().is_unconfirmed() {
        let is_new = !lineage.has_commands()
            && status.snapshot.is_none()
            && peers.iter().all(|(_, it)| *it == Peer::Provisional(own));
        if is_new || peers.iter().any(|(_, it)| *it == Peer::Final(own)) {
            confirm(client, upgrade, own).await;
            return Ok(());
        }
    }
    let is_voter = |(member, _): &(Member, Peer)| status.voters.contains(member);
    let (voters, learners): (Vec<_>, Vec<_>) = peers.into_iter().partition(is_voter);
    if let Some(obstacle) = hand_over(client, &voters, own).await {
        return Err(obstacle);
    }
    let silent = voters.iter().filter(|(_, peer)| *peer == Peer::Silent);
    let silent: Vec<_> = silent.map(|(member, _)| member.name.as_str()).collect();
    if 2 * silent.len() >= status.voters.len() {
        return Err(format!("no response from {}", silent.join(", ")));
    }
    // A learner cannot lead, so waiting for it would stop all commands.
    if let Some(learners) = behind(&learners, own) {
        let group = client.handle.group().get();
        tracing::warn!(group, %learners, "these learners stop at the switch until they are upgraded");
    }
    write_state(client, upgrade).await
}

async fn write_state(client: &RaftClient, upgrade: &Upgrade) -> Result<(), Obstacle> {
    let written = transfer::write_state(client, upgrade).await;
    written.map_err(|why| format!("{} cannot write its state into the log: {why}", client.name))
}

/// Switches the group's state for a member that has migrated a snapshot which the other members
/// treat as final. Commands do not depend on this switch, so it waits until every member is known
/// to understand it.
async fn switch_on_request(client: &RaftClient, upgrade: &Upgrade) -> Result<(), Obstacle> {
    let lineage = &upgrade.lineage;
    if !lineage.facts().is_switch_wanted() {
        return Ok(());
    }
    // Clear the request even if no switch follows. The member repeats it for as long as it needs
    // one.
    lineage.set_wanted(None);
    let peers = peers::survey(client).await;
    let understands = |(_, peer): &(Member, Peer)| peer.version() >= Some(lineage.version);
    if !peers.iter().all(understands) {
        return Ok(());
    }
    write_state(client, upgrade).await
}

/// Transfers leadership to the voter that can serve the most members, if one is better placed than
/// this provisional leader. Returns what the upgrade then waits for.
async fn hand_over(client: &RaftClient, voters: &[(Member, Peer)], own: u32) -> Option<Obstacle> {
    let matched = client.handle.membership().unwrap_or_default().matched;
    let last = client.handle.status().last_log;
    let candidates = voters.iter().filter_map(|(member, peer)| {
        let rank = match *peer {
            Peer::Final(version) => (0, version),
            Peer::Released => (1, 0),
            Peer::Provisional(version) if version < own => (2, version),
            _ => return None,
        };
        let lags = matched.get(&member.raft_id).copied() < last;
        Some((lags, rank, &member.name))
    });
    let (lags, _, successor) = candidates.min()?;
    let behind = behind(voters, own).map_or_else(String::new, |names| names + "; ");
    if lags {
        return Some(format!("{behind}{successor} must catch up and lead"));
    }
    let group = client.handle.group().get();
    tracing::info!(group, %successor, "this member's state is provisional; transferring leadership");
    Some(match client.handle.transfer_leadership(successor).await {
        Ok(()) => format!("{behind}{successor} must lead"),
        Err(error) => format!("{behind}{successor} must lead: {error}"),
    })
}
