//! Applies one command. Each command is fully validated before it changes the state.

mod balancer;
mod brokers;
mod bucket;
mod configs;
mod counters;
mod levels;
mod min_isr;
mod mirror;
mod partitions;
mod placement;
mod security;
mod settlement;
pub(crate) mod topic_validation;
mod topics;

use rivven_core_types::{BrokerId, ClusterId, LogIndex, NodeEpoch, ProducerId};

use crate::command::levels::Registration;
use crate::command::{Command, TopicSpec};
use crate::levels::LevelRange;
use crate::records::BrokerRecord;
use crate::rejection::Rejection;
use crate::result::{CommandResult, PRODUCER_ID_BLOCK};
use crate::state::ClusterState;

/// Applies a command at `index`. An error means that nothing has changed.
pub(crate) fn apply(
    state: &mut ClusterState,
    index: LogIndex,
    command: Command,
) -> Result<CommandResult, Rejection> {
    if let Command::FormCluster { cluster_id } = command {
        return form_cluster(state, cluster_id);
    }
    if state.cluster_id().is_none() {
        return Err(Rejection::NotFormed);
    }
    state.check_level(&command)?;
    match command {
        Command::FormCluster { cluster_id } => form_cluster(state, cluster_id),
        Command::RegisterBroker {
            info,
            incarnation,
            raft_id,
            log_dir,
            lossy,
        } => {
            let registration = Registration {
                info,
                incarnation,
                raft_id,
                log_dir,
                lossy,
                levels: LevelRange::FIRST_ONLY,
            };
            brokers::register(state, index, registration)
        }
        Command::UnfenceBroker { broker, node_epoch } => {
            brokers::unfence(state, index, broker, node_epoch)
        }
        Command::FenceBroker { broker, node_epoch } => {
            brokers::fence(state, index, broker, node_epoch)
        }
        Command::BeginControlledShutdown { broker, node_epoch } => {
            brokers::begin_shutdown(state, index, broker, node_epoch)
        }
        Command::CreateTopic {
            name,
            id,
            replicas,
            min_isr,
            durability,
            log,
            placement,
        } => {
            let topic = TopicSpec {
                name,
                id,
                replicas,
                min_isr,
                durability,
                log,
                placement,
            };
            topics::create(state, index, topic, &[])
        }
        Command::CreateTopicWithOptions(topic, options) => {
            topics::create(state, index, topic, &options)
        }
        Command::CreateTopicWithConfigs(topic, set) => {
            configs::create_topic(state, index, topic, &set)
        }
        Command::AlterConfigs {
            resource,
            change,
            default_min_isr,
        } => configs::alter(state, index, &resource, &change, default_min_isr),
        Command::DeleteTopic { name } => topics::delete(state, index, &name),
        Command::AlterPartitions {
            broker,
            node_epoch,
            proposals,
        } => partitions::alter(state, index, (broker, node_epoch), &proposals),
        Command::AllocateProducerIds { broker, node_epoch } => {
            allocate_producer_ids(state, broker, node_epoch)
        }
        Command::RecoverPartition {
            partition,
            partition_epoch,
            claims,
        } => partitions::recover(state, index, partition, partition_epoch, &claims),
        Command::ElectUnclean { partition } => partitions::elect_unclean(state, index, partition),
        Command::ElectLongest {
            partition,
            partition_epoch,
            claims,
        } => partitions::elect_longest(state, index, partition, partition_epoch, &claims),
        Command::RemoveBroker {
            broker,
            node_epoch,
            accept_loss,
        } => brokers::remove(state, index, (broker, node_epoch), accept_loss),
        Command::AlterTopic { name, change } => topics::alter(state, index, &name, &change, &[]),
        Command::RaiseCounters(to) => Ok(counters::raise(state, index, to)),
        Command::Balance(command) => balancer::apply(state, index, command),
        Command::Mirror(command) => mirror::apply(state, index, command),
        Command::Bucket(command) => bucket::apply(state, index, command),
        Command::Place(command) => placement::apply(state, index, command),
        Command::Level(command) => levels::apply(state, index, command),
        Command::Topic { name, id, action } => topics::act(state, index, &name, id, &action),
        Command::Security(request) => security::apply(state, index, request),
        Command::ResignLeader {
            broker,
            partition,
            leader_epoch,
            holder,
            lacking,
            holder_leads,
        } => {
            let leader = (broker, leader_epoch);
            partitions::resign(
                state,
                index,
                partition,
                leader,
                (holder, holder_leads),
                &lacking,
            )
        }
    }
}

fn form_cluster(
    state: &mut ClusterState,
    cluster_id: ClusterId,
) -> Result<CommandResult, Rejection> {
    match state.cluster_id() {
        Some(ours) if ours != cluster_id => Err(Rejection::ForeignCluster {
            ours,
            theirs: cluster_id,
        }),
        Some(_) => Ok(CommandResult::ClusterFormed { cluster_id }),
        None => {
            state.set_cluster_id(cluster_id);
            Ok(CommandResult::ClusterFormed { cluster_id })
        }
    }
}

/// Returns the broker's record if `node_epoch` is its current node epoch (KIP-841, KIP-903).
fn current_registration(
    state: &ClusterState,
    broker: BrokerId,
    node_epoch: NodeEpoch,
) -> Result<&BrokerRecord, Rejection> {
    let record = state
        .broker(broker)
        .ok_or(Rejection::UnknownBroker { broker })?;
    if record.node_epoch != node_epoch {
        return Err(Rejection::StaleNodeEpoch {
            broker,
            found: node_epoch,
            current: record.node_epoch,
        });
    }
    Ok(record)
}

/// Converts a length to the `u32` that a rejection carries, saturating.
fn clamp(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}

fn allocate_producer_ids(
    state: &mut ClusterState,
    broker: BrokerId,
    node_epoch: NodeEpoch,
) -> Result<CommandResult, Rejection> {
    current_registration(state, broker, node_epoch)?;
    let first = state.next_producer_id();
    let next = first
        .get()
        .checked_add(i64::from(PRODUCER_ID_BLOCK))
        .ok_or(Rejection::ProducerIdsExhausted)?;
    state.set_next_producer_id(ProducerId::new(next));
    Ok(CommandResult::ProducerIdBlock {
        first,
        len: PRODUCER_ID_BLOCK,
    })
}
