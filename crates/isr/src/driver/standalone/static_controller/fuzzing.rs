//! The fuzzer's access to the `REPLICA_CONTROL` messages and to the controller's state file.

use std::collections::BTreeSet;

use rivven_core_types::{
    Address, AlterPartitionError, AlterPartitionOutcome, AlterPartitionProposal, IsrMember,
    NodeEpoch, NodeName, Offset, PartitionState,
};

use super::state::{Broker, LogEnd, State};
use super::{Action, Request, Response};
use crate::checksummed;
use crate::driver::manager::network;

/// Whether `bytes` decode as a request, as a response, and as a state file without its checksum.
pub(crate) fn decodes(bytes: &[u8]) -> [bool; 3] {
    [
        network::decode::<Request>(bytes).is_ok(),
        network::decode::<Response>(bytes).is_ok(),
        checksummed::fuzzing::decodes::<State>(bytes),
    ]
}

/// Every kind of request and response, and a state file, all about the partition of `record`.
pub(crate) fn samples(record: &PartitionState) -> Option<Vec<Vec<u8>>> {
    let (partition, broker, boot_id) = (record.id, record.leader?, 77);
    let (address, node_epoch) = (Address::new("localhost", 9093).ok()?, NodeEpoch::new(4));
    let registration = Broker {
        name: NodeName::new("broker-1").ok()?,
        address: address.clone(),
        boot_id,
        node_epoch,
    };
    let state = State {
        version: 9,
        brokers: [(broker, registration)].into(),
        partitions: [(partition, record.clone())].into(),
    };
    let log_end = LogEnd {
        partition,
        partition_epoch: record.partition_epoch,
        last_epoch: Some(record.leader_epoch),
        end: Offset::new(900).ok()?,
    };
    let proposal = AlterPartitionProposal {
        partition,
        leader_epoch: record.leader_epoch,
        partition_epoch: record.partition_epoch,
        new_isr: vec![IsrMember { broker, node_epoch }],
        recovery: record.recovery,
    };
    let actions = [
        Action::Register {
            address,
            intact: BTreeSet::from([partition]),
        },
        Action::Poll {
            applied: 8,
            leaderless: vec![log_end],
        },
        Action::Alter(vec![proposal]),
    ];
    let results = [
        Ok(record.clone()),
        Err(AlterPartitionError::FencedLeaderEpoch),
    ];
    let outcomes = results.map(|result| AlterPartitionOutcome { partition, result });
    let mut samples = vec![checksummed::fuzzing::sample(&state)?];
    for action in actions {
        let request = Request {
            broker,
            boot_id,
            action,
        };
        samples.push(network::encode(&request).ok()?.body.into());
    }
    for response in [
        Response::State(state),
        Response::Unchanged,
        Response::Altered(outcomes.into()),
    ] {
        samples.push(network::encode(&response).ok()?.body.into());
    }
    Some(samples)
}
