//! The Fetch encoder writes the same bytes as the generated one, at every advertised version.

use bytes::{Buf, Bytes, BytesMut};
use kafka_protocol::messages as kp;
use kafka_protocol::messages::fetch_response as kpf;
use kafka_protocol::protocol::{Encodable, StrBytes};
use proptest::prelude::*;
use rivven_core_types::transaction::AbortedTransaction;
use uuid::Uuid;

use super::fake::broker_info;
use crate::broker::error::CurrentLeader;
use crate::protocol::api::{ApiKey, Call};
use crate::protocol::fetch_response::{FetchResponse, PartitionResponse, TopicResponse};
use crate::protocol::frame::{Frame, put_header};

fn generated(call: Call, ours: &FetchResponse) -> Bytes {
    let partition = |ours: &PartitionResponse| {
        let aborted = ours.aborted.iter().map(|aborted| {
            kpf::AbortedTransaction::default()
                .with_producer_id(aborted.producer_id.get().into())
                .with_first_offset(aborted.first_offset.get())
        });
        let mut partition = kpf::PartitionData::default()
            .with_partition_index(ours.index)
            .with_error_code(ours.error)
            .with_high_watermark(ours.high_watermark)
            .with_last_stable_offset(ours.last_stable_offset)
            .with_log_start_offset(ours.log_start)
            .with_aborted_transactions(ours_committed(ours, call).then(|| aborted.collect()))
            .with_records(Some(ours.records.clone()));
        if let Some(leader) = ours.leader.filter(|_| call.version >= 16) {
            partition.current_leader = kpf::LeaderIdAndEpoch::default()
                .with_leader_id(leader.broker.get().into())
                .with_leader_epoch(leader.epoch.get());
        }
        if let Some(replica) = ours.preferred_read_replica.filter(|_| call.version >= 11) {
            partition.preferred_read_replica = replica.get().into();
        }
        partition
    };
    let topic = |ours: &TopicResponse| {
        kpf::FetchableTopicResponse::default()
            .with_topic(ours.name.clone().into())
            .with_topic_id(Uuid::from_bytes(ours.id))
            .with_partitions(ours.partitions.iter().map(partition).collect())
    };
    let endpoint = |broker: &crate::BrokerInfo| {
        kpf::NodeEndpoint::default()
            .with_node_id(broker.id.get().into())
            .with_host(StrBytes::from_string(broker.host.clone()))
            .with_port(i32::from(broker.port))
            .with_rack(
                broker
                    .rack
                    .as_ref()
                    .map(|r| StrBytes::from_string(r.to_string())),
            )
    };
    let mut response = kp::FetchResponse::default()
        .with_throttle_time_ms(ours.throttle_time_ms)
        .with_error_code(ours.error)
        .with_session_id(if call.version >= 7 {
            ours.session_id
        } else {
            0
        })
        .with_responses(ours.topics.iter().map(topic).collect());
    if call.version >= 16 {
        response.node_endpoints = ours.endpoints.iter().map(endpoint).collect();
    }
    let mut bytes = BytesMut::new();
    put_header(&mut bytes, call);
    response.encode(&mut bytes, call.version).unwrap();
    bytes.freeze()
}

/// The generated structure lists aborted transactions per partition, while ours has one flag. The
/// tests mark `read_committed` with an even correlation id.
const fn ours_committed(_: &PartitionResponse, call: Call) -> bool {
    call.correlation % 2 == 0
}

fn flat(mut frame: Frame) -> Bytes {
    let announced = usize::try_from(frame.get_i32()).unwrap();
    assert_eq!(announced, frame.remaining());
    frame.copy_to_bytes(frame.remaining())
}

prop_compose! {
    fn partitions()(
        index in any::<i32>(),
        error in any::<i16>(),
        high_watermark in any::<i64>(),
        last_stable_offset in any::<i64>(),
        aborted in prop::collection::vec((any::<i64>(), 0..i64::MAX), 0..3),
        log_start in any::<i64>(),
        // The generated encoder omits the default (-1, -1), which ours never contains.
        leader in prop::option::of((0i32..9, 0i32..1000)),
        replica in prop::option::of(0i32..9),
        records in prop::collection::vec(any::<u8>(), 0..300),
    ) -> PartitionResponse {
        let leader = leader.map(|(broker, epoch)| CurrentLeader {
            broker: rivven_core_types::BrokerId::new(broker),
            epoch: rivven_core_types::LeaderEpoch::new(epoch),
        });
        let aborted = aborted.into_iter().map(|(producer, first)| {
            let first = crate::Offset::new(first).unwrap();
            AbortedTransaction::new(crate::ProducerId::new(producer), first, first)
        });
        PartitionResponse {
            index,
            error,
            high_watermark,
            last_stable_offset,
            aborted: aborted.collect(),
            log_start,
            leader,
            preferred_read_replica: replica.map(rivven_core_types::BrokerId::new),
            records: records.into(),
            region: None,
        }
    }
}

prop_compose! {
    fn responses()(
        error in any::<i16>(),
        session_id in any::<i32>(),
        throttle_time_ms in any::<i32>(),
        read_committed in any::<bool>(),
        topics in prop::collection::vec(
            ("[a-z]{0,200}", any::<[u8; 16]>(), prop::collection::vec(partitions(), 0..4)), 0..4),
        endpoints in prop::collection::vec(1i32..4, 0..3),
    ) -> FetchResponse {
        let topics = topics.into_iter().map(|(name, id, partitions)| TopicResponse {
            name: StrBytes::from_string(name), id, partitions,
        });
        FetchResponse {
            throttle_time_ms,
            error,
            session_id,
            read_committed,
            topics: topics.collect(),
            endpoints: endpoints.into_iter().map(broker_info).collect(),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn fetch_responses_are_those_of_the_generated_encoder(response in responses()) {
        for version in ApiKey::Fetch.versions() {
            let correlation = if response.read_committed { 2 } else { 1 };
            let call = Call { api: ApiKey::Fetch, version, correlation };
            let want = generated(call, &response);
            prop_assert_eq!(flat(response.clone().write(call).unwrap()), want, "version {}", version);
        }
    }
}

#[test]
fn records_are_written_from_where_they_are() {
    let records = Bytes::from(vec![1u8; 4096]);
    let response = FetchResponse {
        topics: vec![TopicResponse {
            name: StrBytes::default(),
            id: [1; 16],
            partitions: vec![PartitionResponse {
                records: records.clone(),
                ..PartitionResponse::failed(0, 0, None)
            }],
        }],
        ..FetchResponse::default()
    };
    let call = Call {
        api: ApiKey::Fetch,
        version: 16,
        correlation: 1,
    };
    let frame = response.write(call).unwrap();
    let mut slices = [std::io::IoSlice::new(&[]); 8];
    let filled = frame.chunks_vectored(&mut slices);
    let same = slices[..filled]
        .iter()
        .filter(|s| s.as_ptr() == records.as_ptr());
    assert_eq!(same.count(), 1);
}
