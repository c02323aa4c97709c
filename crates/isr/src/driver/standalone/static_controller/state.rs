//! The static controller's stored state and its rules, without I/O.

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::limits::{MAX_BROKERS, MAX_REPLICATION_FACTOR};
use rivven_core_types::{
    Address, AlterPartitionError, AlterPartitionProposal, BrokerId, Durability, Gather as _,
    LeaderEpoch, NodeEpoch, NodeName, Offset, PartitionEpoch, PartitionId, PartitionState,
    RecoveryState,
};
use serde::{Deserialize, Serialize};

use crate::driver::api::setup_error::SetupError;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    /// Increases with every change.
    pub(super) version: u64,
    pub(super) brokers: BTreeMap<BrokerId, Broker>,
    pub(super) partitions: BTreeMap<PartitionId, PartitionState>,
}

/// The latest registration of a broker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Broker {
    pub(super) name: NodeName,
    pub(super) address: Address,
    pub(super) boot_id: u64,
    pub(super) node_epoch: NodeEpoch,
}

/// The end of a replica's log while its partition has no leader.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct LogEnd {
    pub(super) partition: PartitionId,
    /// The partition epoch that the replica had applied when it reported. A report from another
    /// epoch is ignored.
    pub(super) partition_epoch: PartitionEpoch,
    pub(super) last_epoch: Option<LeaderEpoch>,
    pub(super) end: Offset,
}

impl State {
    pub(super) fn assign(
        &mut self,
        id: PartitionId,
        replicas: Vec<BrokerId>,
        min_isr: u32,
    ) -> Result<(), SetupError> {
        let count = replicas.len();
        let distinct = replicas.iter().gather::<BTreeSet<_>>().len();
        if distinct != count || !(1..=MAX_REPLICATION_FACTOR).contains(&count) {
            return Err(SetupError::invalid(format!(
                "the replicas {replicas:?} are not 1 to {MAX_REPLICATION_FACTOR} distinct brokers"
            )));
        }
        if !usize::try_from(min_isr).is_ok_and(|min| (1..=count).contains(&min)) {
            return Err(SetupError::invalid(format!(
                "min_isr {min_isr} is not between 1 and the number of replicas, {count}"
            )));
        }
        let record = self.partitions.entry(id).or_insert_with(|| PartitionState {
            id,
            replicas: replicas.clone(),
            isr: Vec::new(),
            elr: Vec::new(),
            last_known_isr: Vec::new(),
            leader: None,
            leader_epoch: LeaderEpoch::new(0),
            partition_epoch: PartitionEpoch::new(0),
            recovery: RecoveryState::Recovered,
            min_isr,
            durability: Durability::Fsync,
        });
        if record.replicas != replicas || record.min_isr != min_isr {
            return Err(SetupError::invalid(format!(
                "{id} is already assigned to {:?} with min_isr {}, which cannot change",
                record.replicas, record.min_isr
            )));
        }
        Ok(())
    }

    pub(super) fn elect(&mut self, id: PartitionId, broker: BrokerId) -> Result<(), SetupError> {
        let unknown = || SetupError::invalid(format!("{id} is not assigned"));
        let record = self.partitions.get_mut(&id).ok_or_else(unknown)?;
        if !record.isr.contains(&broker) {
            return Err(SetupError::NotInSync {
                partition: id,
                broker,
                isr: record.isr.clone(),
            });
        }
        let previous = record.leader;
        if previous != Some(broker) {
            // The old leader has usually failed. In the ISR it would block commits for the lag time.
            record.isr.retain(|member| Some(*member) != previous);
            set_leader(record, Some(broker))?;
        }
        Ok(())
    }

    /// Registers a broker process. `intact` lists its logs that are non-empty and lost nothing.
    pub(super) fn register(
        &mut self,
        id: BrokerId,
        mut broker: Broker,
        intact: &BTreeSet<PartitionId>,
    ) -> Result<(), SetupError> {
        let previous = self.brokers.get(&id);
        if previous.is_some_and(|previous| previous.boot_id == broker.boot_id) {
            return Ok(());
        }
        let mut others = self.brokers.iter().filter(|(other, _)| **other != id);
        if let Some((other, _)) = others.find(|(_, other)| other.name == broker.name) {
            let text = format!("the node name {} belongs to broker {other}", broker.name);
            return Err(SetupError::invalid(text));
        }
        if previous.is_none() && self.brokers.len() >= MAX_BROKERS {
            let text = format!("there are already {MAX_BROKERS} brokers");
            return Err(SetupError::invalid(text));
        }
        broker.node_epoch = NodeEpoch::new(previous.map_or(0, |p| p.node_epoch.get()) + 1);
        self.brokers.insert(id, broker);
        for record in self.partitions.values_mut() {
            if !record.isr.contains(&id) {
                continue;
            }
            let is_intact = intact.contains(&record.id);
            if !is_intact {
                record.isr.retain(|member| *member != id);
            }
            if record.leader == Some(id) {
                // A restarted leader needs a new epoch: followers may have records that it lost.
                let mut assigned = record.replicas.iter().copied();
                let successor = assigned.find(|replica| record.isr.contains(replica));
                set_leader(record, if is_intact { Some(id) } else { successor })?;
            } else if !is_intact {
                bump(record)?;
            }
        }
        Ok(())
    }

    /// Gives a leaderless partition the replica with the most complete log as its leader, once all
    /// its replicas have reported. Ties go to the replica that comes first in the assignment.
    pub(super) fn recover(
        &mut self,
        id: PartitionId,
        ends: &BTreeMap<(BrokerId, PartitionId), LogEnd>,
    ) -> Result<(), SetupError> {
        let Some(record) = self.partitions.get_mut(&id).filter(|r| r.leader.is_none()) else {
            return Ok(());
        };
        let rank = |broker: &BrokerId| {
            let log = ends.get(&(*broker, id))?;
            let is_current = log.partition_epoch == record.partition_epoch;
            // An epoch says nothing about a log without records.
            let epoch = log.last_epoch.filter(|_| log.end > Offset::ZERO);
            is_current.then_some((*broker, (epoch, log.end), log.last_epoch))
        };
        let Some(logs) = record.replicas.iter().map(rank).collect::<Option<Vec<_>>>() else {
            return Ok(());
        };
        let best = logs.iter().map(|(_, rank, _)| *rank).max();
        let complete = logs.iter().filter(|(_, rank, _)| Some(*rank) == best);
        record.isr = complete.map(|(broker, ..)| *broker).collect();
        let used = logs.iter().filter_map(|(.., last_epoch)| *last_epoch);
        record.leader_epoch = used.fold(record.leader_epoch, LeaderEpoch::max);
        set_leader(record, record.isr.first().copied())
    }

    /// Decides on an ISR change with the checks of Kafka's controller (KIP-497, KIP-903).
    pub(super) fn alter(
        &mut self,
        sender: BrokerId,
        proposal: &AlterPartitionProposal,
    ) -> Result<PartitionState, AlterPartitionError> {
        let record = self.partitions.get_mut(&proposal.partition);
        let record = record.ok_or(AlterPartitionError::UnknownPartition)?;
        if proposal.leader_epoch != record.leader_epoch {
            return Err(AlterPartitionError::FencedLeaderEpoch);
        }
        if proposal.partition_epoch != record.partition_epoch {
            return Err(AlterPartitionError::InvalidUpdateVersion);
        }
        let isr: Vec<BrokerId> = proposal.new_isr.iter().map(|m| m.broker).collect();
        let assigned = record.replicas.iter().filter(|b| isr.contains(b)).count();
        if record.leader != Some(sender) || !isr.contains(&sender) || assigned != isr.len() {
            return Err(AlterPartitionError::InvalidRequest);
        }
        for member in &proposal.new_isr {
            let registered = self.brokers.get(&member.broker).map(|b| b.node_epoch);
            if registered != Some(member.node_epoch) {
                return Err(AlterPartitionError::IneligibleReplica);
            }
        }
        bump(record).map_err(|_| AlterPartitionError::InvalidRequest)?;
        record.isr = isr;
        Ok(record.clone())
    }
}

fn set_leader(record: &mut PartitionState, leader: Option<BrokerId>) -> Result<(), SetupError> {
    let next = record.leader_epoch.next();
    record.leader_epoch = next.ok_or_else(|| exhausted(record.id))?;
    record.leader = leader;
    bump(record)
}

fn bump(record: &mut PartitionState) -> Result<(), SetupError> {
    let next = record.partition_epoch.next();
    record.partition_epoch = next.ok_or_else(|| exhausted(record.id))?;
    Ok(())
}

fn exhausted(id: PartitionId) -> SetupError {
    SetupError::invalid(format!("the epochs of {id} are used up"))
}
