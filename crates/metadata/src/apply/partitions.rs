//! Applies ISR changes from partition leaders, and elections for partitions without an electable
//! replica.

use rivven_core_types::{
    AlterPartitionError, AlterPartitionOutcome, AlterPartitionProposal, BrokerId, FencedState,
    IsrMember, LeaderEpoch, LogIndex, NodeEpoch, PartitionEpoch, PartitionId, PartitionState,
    RecoveryState, limits,
};

use super::placement::complete;
use super::{clamp, current_registration};
use crate::command::ReplicaClaim;
use crate::election::{IsrChange, change_isr, install_leader, replace_lacking};
use crate::rejection::Rejection;
use crate::result::CommandResult;
use crate::state::ClusterState;

pub(super) fn alter(
    state: &mut ClusterState,
    index: LogIndex,
    (broker, node_epoch): (BrokerId, NodeEpoch),
    proposals: &[AlterPartitionProposal],
) -> Result<CommandResult, Rejection> {
    current_registration(state, broker, node_epoch)?;
    if proposals.len() > limits::MAX_PARTITIONS_PER_REQUEST {
        return Err(Rejection::TooManyItems {
            found: clamp(proposals.len()),
            max: clamp(limits::MAX_PARTITIONS_PER_REQUEST),
        });
    }
    let outcomes = proposals
        .iter()
        .map(|proposal| AlterPartitionOutcome {
            partition: proposal.partition,
            result: alter_one(state, index, broker, proposal),
        })
        .collect();
    Ok(CommandResult::PartitionsAltered { outcomes })
}

fn alter_one(
    state: &mut ClusterState,
    index: LogIndex,
    sender: BrokerId,
    proposal: &AlterPartitionProposal,
) -> Result<PartitionState, AlterPartitionError> {
    let old = state
        .partition(&proposal.partition)
        .ok_or(AlterPartitionError::UnknownPartition)?;
    validate(state, old, sender, proposal)?;
    let isr: Vec<BrokerId> = proposal.new_isr.iter().map(|m| m.broker).collect();
    let change = IsrChange {
        isr: &isr,
        lost: None,
        recovery: proposal.recovery,
    };
    let new = change_isr(old, &change, |b| state.is_active(b)).unwrap_or_else(|| {
        // The ISR is unchanged, but the partition epoch still increases. A leader uses this to
        // invalidate an earlier proposal that may still be in flight.
        let mut new = old.clone();
        new.partition_epoch = old.partition_epoch.next().unwrap_or(old.partition_epoch);
        new
    });
    state.put_partition(new.clone(), index);
    Ok(complete(state, index, &proposal.partition).unwrap_or(new))
}

/// Runs the checks of KIP-497, KIP-841 and KIP-903 in the same order as Kafka's controller. The
/// sender's next step depends on which check fails first (KAFKA-14154).
fn validate(
    state: &ClusterState,
    old: &PartitionState,
    sender: BrokerId,
    proposal: &AlterPartitionProposal,
) -> Result<(), AlterPartitionError> {
    if proposal.leader_epoch > old.leader_epoch || proposal.partition_epoch > old.partition_epoch {
        return Err(AlterPartitionError::NotController);
    }
    if proposal.leader_epoch < old.leader_epoch {
        return Err(AlterPartitionError::FencedLeaderEpoch);
    }
    if old.leader != Some(sender) {
        return Err(AlterPartitionError::InvalidRequest);
    }
    if proposal.partition_epoch < old.partition_epoch {
        return Err(AlterPartitionError::InvalidUpdateVersion);
    }
    let members = &proposal.new_isr;
    let is_set_of_replicas = members.len() <= old.replicas.len()
        && members.iter().enumerate().all(|(position, member)| {
            let earlier = members.iter().take(position);
            old.is_replica(member.broker) && earlier.clone().all(|m| m.broker != member.broker)
        });
    let recovering = proposal.recovery == RecoveryState::Recovering;
    let valid = is_set_of_replicas
        && members.iter().any(|member| member.broker == sender)
        && !(recovering && members.len() > 1)
        && !(recovering && old.recovery == RecoveryState::Recovered)
        && old.partition_epoch.next().is_some();
    if !valid {
        return Err(AlterPartitionError::InvalidRequest);
    }
    let eligible = members.iter().all(|member| {
        let record = state.broker(member.broker);
        record.is_some_and(|b| b.is_active() && b.node_epoch == member.node_epoch)
    });
    let is_avoided = |m: &IsrMember| {
        state.is_slow(m.broker) && !old.isr.contains(&m.broker) && !state.needs_slow(old, m.broker)
    };
    if !eligible || members.iter().any(is_avoided) {
        return Err(AlterPartitionError::IneligibleReplica);
    }
    Ok(())
}

/// Replaces a leader that lacks committed records. A repeated command changes nothing.
pub(super) fn resign(
    state: &mut ClusterState,
    index: LogIndex,
    id: PartitionId,
    (leader, leader_epoch): (BrokerId, LeaderEpoch),
    (holder, holder_leads): (IsrMember, bool),
    lacking: &[BrokerId],
) -> Result<CommandResult, Rejection> {
    let old = state.partition(&id);
    let old = old.ok_or(Rejection::UnknownPartition { partition: id })?;
    if (old.leader, old.leader_epoch) != (Some(leader), leader_epoch) {
        let partition = old.clone();
        return Ok(CommandResult::PartitionElected { partition });
    }
    let lacks = |broker: BrokerId| broker == leader || lacking.contains(&broker);
    if lacks(holder.broker) {
        let broker = holder.broker;
        return Err(Rejection::InvalidClaim { broker });
    }
    let is_unchanged = current_registration(state, holder.broker, holder.node_epoch)
        .is_ok_and(|record| record.state != FencedState::Removed && old.is_replica(record.id));
    let can_lead = !holder_leads || state.is_active(holder.broker);
    let holder = (is_unchanged && can_lead).then_some((holder.broker, holder_leads));
    let new = replace_lacking(old, lacks, holder, |b| state.is_active(b));
    state.put_partition(new.clone(), index);
    let partition = complete(state, index, &id).unwrap_or(new);
    Ok(CommandResult::PartitionElected { partition })
}

/// Returns the partition if it has no leader.
fn leaderless(state: &ClusterState, id: PartitionId) -> Result<&PartitionState, Rejection> {
    let partition = state
        .partition(&id)
        .ok_or(Rejection::UnknownPartition { partition: id })?;
    match partition.leader {
        Some(leader) => Err(Rejection::ElectionNotNeeded { leader }),
        None => Ok(partition),
    }
}

pub(super) fn recover(
    state: &mut ClusterState,
    index: LogIndex,
    id: PartitionId,
    partition_epoch: PartitionEpoch,
    claims: &[ReplicaClaim],
) -> Result<CommandResult, Rejection> {
    let old = leaderless_at(state, id, partition_epoch)?;
    if let Some(broker) = old.elr.first().copied() {
        return Err(Rejection::AwaitingEligibleReplica { broker });
    }
    let winner = longest_log(state, old, claims, &old.last_known_isr)?;
    let new = install_leader(old, winner, RecoveryState::Recovered);
    state.record_unclean_election(&new);
    state.put_partition(new.clone(), index);
    let partition = complete(state, index, &id).unwrap_or(new);
    Ok(CommandResult::PartitionElected { partition })
}

pub(super) fn elect_longest(
    state: &mut ClusterState,
    index: LogIndex,
    id: PartitionId,
    partition_epoch: PartitionEpoch,
    claims: &[ReplicaClaim],
) -> Result<CommandResult, Rejection> {
    let old = leaderless_at(state, id, partition_epoch)?;
    let winner = longest_log(state, old, claims, &[])?;
    let new = install_leader(old, winner, RecoveryState::Recovering);
    state.record_unclean_election(&new);
    state.put_partition(new.clone(), index);
    Ok(CommandResult::PartitionElected { partition: new })
}

/// Returns the partition if it has no leader and is still at `partition_epoch`, at which its
/// replicas reported their logs.
fn leaderless_at(
    state: &ClusterState,
    id: PartitionId,
    partition_epoch: PartitionEpoch,
) -> Result<&PartitionState, Rejection> {
    let partition = leaderless(state, id)?;
    if partition.partition_epoch != partition_epoch {
        return Err(Rejection::StalePartitionEpoch {
            found: partition_epoch,
            current: partition.partition_epoch,
        });
    }
    Ok(partition)
}

/// Returns the replica whose claim (its report of its log) has the greatest (last epoch, end
/// offset), as in a Raft election. Ties go to the first in replica order.
///
/// Every broker in `must_report` must have a claim. The command's proposer must judge whether any
/// other claim is safe to include: a replica that was not in sync may have a higher last epoch in
/// which nothing was committed.
fn longest_log(
    state: &ClusterState,
    partition: &PartitionState,
    claims: &[ReplicaClaim],
    must_report: &[BrokerId],
) -> Result<BrokerId, Rejection> {
    if claims.len() > limits::MAX_REPLICATION_FACTOR {
        return Err(Rejection::TooManyItems {
            found: clamp(claims.len()),
            max: clamp(limits::MAX_REPLICATION_FACTOR),
        });
    }
    for (position, claim) in claims.iter().enumerate() {
        let broker = claim.broker;
        let twice = claims.iter().take(position).any(|c| c.broker == broker);
        let from_the_future = claim.last_epoch > Some(partition.leader_epoch);
        if twice || from_the_future || !partition.is_replica(broker) {
            return Err(Rejection::InvalidClaim { broker });
        }
        if !current_registration(state, broker, claim.node_epoch)?.is_active() {
            return Err(Rejection::MissingClaim { broker });
        }
    }
    let claim_of = |broker: &BrokerId| claims.iter().find(|claim| claim.broker == *broker);
    // A broker whose disk was replaced has a log, but not the one that held the committed records.
    let lost = state.lost_members(&partition.id);
    let missing = must_report
        .iter()
        .find(|b| claim_of(b).is_none() || lost.contains(b));
    if let Some(broker) = missing {
        return Err(Rejection::MissingClaim { broker: *broker });
    }
    let mut best: Option<&ReplicaClaim> = None;
    for claim in partition.replicas.iter().filter_map(claim_of) {
        let length = |c: &ReplicaClaim| (c.last_epoch, c.log_end);
        if best.is_none_or(|best| length(claim) > length(best)) {
            best = Some(claim);
        }
    }
    let index = partition.id.index.get();
    best.map(|claim| claim.broker)
        .ok_or(Rejection::NoActiveReplica { index })
}

pub(super) fn elect_unclean(
    state: &mut ClusterState,
    index: LogIndex,
    id: PartitionId,
) -> Result<CommandResult, Rejection> {
    let old = leaderless(state, id)?;
    // Members of the last known ISR lack the fewest records, unless their disks were replaced.
    let active = |broker: &&BrokerId| state.is_active(**broker);
    let lost = state.lost_members(&id);
    let kept = |broker: &&BrokerId| active(broker) && !lost.contains(broker);
    let winner = old
        .last_known_isr
        .iter()
        .find(kept)
        .or_else(|| old.replicas.iter().find(kept))
        .or_else(|| lost.iter().find(active))
        .copied()
        .ok_or_else(|| Rejection::NoActiveReplica {
            index: id.index.get(),
        })?;
    let new = install_leader(old, winner, RecoveryState::Recovering);
    state.record_unclean_election(&new);
    state.put_partition(new.clone(), index);
    Ok(CommandResult::PartitionElected { partition: new })
}
