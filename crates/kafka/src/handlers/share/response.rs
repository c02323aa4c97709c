//! The responses to ShareFetch and ShareAcknowledge.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_protocol::ResponseError as Kafka;
use rivven_coordinator::share_groups::{Delivery, ShareError};

use super::{millis, write_error};
use crate::handlers::authorized::Refused;
use crate::handlers::{Context, Handled, Outcome, Reply};
use crate::protocol::api::{ApiKey, Call};
use crate::protocol::requests::share::NamedPartition;
use crate::protocol::writer::Writer;

#[derive(Default)]
pub(super) struct Response {
    pub(super) error: Option<Refused>,
    /// Why a partition has delivered nothing. It is reported only to `status`, because clients
    /// would stop on its error code.
    pub(super) obstacle: Option<ShareError>,
    pub(super) throttle_time_ms: i32,
    pub(super) lock_duration: Duration,
    partitions: BTreeMap<NamedPartition, Partition>,
}

#[derive(Default)]
pub(super) struct Partition {
    pub(super) fetch_error: Option<Refused>,
    pub(super) acknowledge_error: Option<Refused>,
    pub(super) delivery: Option<Delivery>,
}

impl Response {
    pub(super) fn partition(&mut self, named: NamedPartition) -> &mut Partition {
        self.partitions.entry(named).or_default()
    }

    pub(super) fn write(self, context: &Context, call: Call, group: &str) -> Handled {
        let (mut out, mut outcome) = (Writer::new(call), Outcome::Ok);
        let (is_fetch, mut leaders) = (call.api == ApiKey::ShareFetch, BTreeMap::new());
        if let Some(obstacle) = &self.obstacle {
            outcome.add(obstacle.code(), group, obstacle);
        }
        write_error(
            out.i32(self.throttle_time_ms),
            &mut outcome,
            group,
            self.error.as_ref(),
        );
        if is_fetch || call.version >= 2 {
            out.i32(millis(self.lock_duration));
        }
        let mut leader_of = |(topic, index): &NamedPartition| {
            let cluster = context.broker.cluster();
            let state = cluster
                .topic_by_id(topic)?
                .partitions
                .get(usize::try_from(*index).ok()?)?;
            let leader = state.leader?;
            leaders.insert(leader, context.addresses().of(&cluster, leader)?);
            Some((leader.get(), state.leader_epoch.get()))
        };
        let partitions = Vec::from_iter(self.partitions);
        let topics: Vec<_> = partitions.chunk_by(|a, b| a.0.0 == b.0.0).collect();
        out.structs(topics, |out, topic| {
            out.raw(topic[0].0.0.as_bytes())
                .structs(topic, |out, (named, partition)| {
                    let errors = [
                        partition.fetch_error.as_ref(),
                        partition.acknowledge_error.as_ref(),
                    ];
                    out.i32(named.1);
                    for error in &errors[usize::from(!is_fetch)..] {
                        write_error(out, &mut outcome, group, *error);
                    }
                    let has_moved = errors
                        .iter()
                        .flatten()
                        .any(|e| e.code == Kafka::NotLeaderOrFollower.code());
                    let (leader, epoch) = has_moved
                        .then(|| leader_of(named))
                        .flatten()
                        .unwrap_or((-1, -1));
                    out.i32(leader).i32(epoch).end_struct();
                    match &partition.delivery {
                        Some(delivery) => write_delivery(out, delivery),
                        None if is_fetch => _ = out.count(0).count(0),
                        None => {}
                    }
                });
        });
        out.structs(leaders.values(), |out, broker| {
            out.i32(broker.id.get())
                .string(&broker.host)
                .i32(broker.port.into());
            out.nullable_string(broker.rack.as_ref().map(|rack| rack.as_str()));
        });
        Ok(Reply::write(out.finish()?, outcome))
    }
}

fn write_delivery(out: &mut Writer, delivery: &Delivery) {
    out.records(&delivery.batches)
        .structs(&delivery.acquired, |out, range| {
            out.i64(range.offsets.start)
                .i64(range.offsets.end - 1)
                .i16(range.delivery_count);
        });
}
