//! Exposes the decoders of peer messages to the fuzzer. Requires the feature `fuzzing`.

use bytes::Bytes;
use rivven_consumer_groups::{GroupError, MemberRequest, MemberResponse};
use rivven_core_types::{
    Address, ClusterId, Incarnation, LeaderEpoch, NodeName, Offset, PartitionEpoch, PartitionId,
    RaftNodeId, RpcError, RpcKind, RpcRequest, TopicId,
};
use rivven_transactions::TransactionalId;
use serde::de::DeserializeOwned;

use crate::admin::quorum::QuorumStatus;
use crate::client::members::MEMBERS;
use crate::client::messages::{
    FetchFrom, FetchReply, FetchRequest, FetchedSlice, OffsetsReply, ProduceReply, ProduceRequest,
    Refusal,
};
use crate::client::share::messages::SHARE;
use crate::messages::{
    ClaimsReply, ClaimsRequest, CommitReply, CommitRequest, GroupLeaderReply, HeartbeatReply,
    HeartbeatRequest, JoinReply, JoinRequest, MemberInfo, ProbeReply, ProbeRequest, ProposeReply,
    ProposeRequest, RemoveReply, RemoveRequest,
};
use crate::peers::{Method, decode, encode, frame};
use crate::recovery::generation::messages::{Announcement, Report};
use crate::reports::messages::{Changes, Cursor, ReportReply, ReportRequest};
use crate::reports::{
    AccessReport, Evidence, FaultReport, GroupReport, GroupsReport, ListenerReport, LogReport,
    NodeReport,
};
use crate::transaction_service::messages::{Call, TRANSACTIONS};

const DECODERS: [fn(&[u8]) -> bool; 32] = [
    is::<Announcement>,
    is::<Report>,
    is::<ProbeRequest>,
    is::<ProbeReply>,
    is::<JoinRequest>,
    is::<JoinReply>,
    is::<RemoveRequest>,
    is::<RemoveReply>,
    is::<CommitRequest>,
    is::<CommitReply>,
    is::<ProposeRequest>,
    is::<ProposeReply>,
    is::<HeartbeatRequest>,
    is::<HeartbeatReply>,
    is::<GroupLeaderReply>,
    is::<QuorumStatus>,
    is::<ClaimsRequest>,
    is::<ClaimsReply>,
    is::<ProduceRequest>,
    is::<(ProduceRequest, TransactionalId)>,
    |bytes| is_body_of(&TRANSACTIONS, bytes),
    is::<ProduceReply>,
    is::<FetchRequest>,
    is::<FetchReply>,
    is::<OffsetsReply>,
    |bytes| is_body_of(&MEMBERS, bytes),
    |bytes| is_body_of(&SHARE, bytes),
    is::<ReportRequest>,
    |bytes| ReportReply::decode(bytes).is_ok(),
    |bytes| !bytes.is_empty() && Changes::decode(bytes).is_ok(),
    |bytes| MemberRequest::decode(bytes).is_ok(),
    |bytes| MemberResponse::decode(bytes).is_ok(),
];

fn is<T: DeserializeOwned>(bytes: &[u8]) -> bool {
    decode::<T>(bytes).is_ok()
}

/// Whether `bytes` is the body of a request or of a response.
fn is_body_of<Q, A>(method: &Method<Q, A>, bytes: &[u8]) -> bool {
    let request = RpcRequest::new(RpcKind::PEER_PING, bytes.to_vec());
    let response = frame(Bytes::new(), request.body.clone());
    method.read(&request).is_ok() | response.and_then(|frame| method.result(&frame)).is_ok()
}

/// Passes `bytes` to every message decoder. Returns whether any of them accepts the input.
pub fn decodes(bytes: &[u8]) -> bool {
    DECODERS.iter().filter(|decodes| decodes(bytes)).count() > 0
}

/// Valid messages that cover each kind of field: names, addresses, ids, lists and strings.
pub fn samples() -> Option<Vec<Vec<u8>>> {
    let node = MemberInfo {
        name: NodeName::new("node-1").ok()?,
        incarnation: Incarnation::from_bytes([1; 16]),
        raft_id: RaftNodeId::new(9),
        address: Address::new("node-1.example", 9093).ok()?,
    };
    let partition = PartitionId::new(TopicId::from_bytes([7; 16]), 3);
    let encoded = [
        encode(&CommitRequest {
            cluster: ClusterId::from_bytes([2; 16]),
            voters: vec![node.clone(); 2],
        }),
        encode(&HeartbeatReply::NotController {
            leader: Some(node.name.clone()),
        }),
        encode(&JoinRequest {
            node,
            forwarded: true,
        }),
        encode(&ClaimsRequest {
            partitions: vec![(partition, PartitionEpoch::new(4)); 2],
        }),
        encode(&ProposeReply::Unknown {
            reason: "the leader is gone".to_owned(),
        }),
        encode(&vec![Call::Abort(TransactionalId::new("billing").ok()?); 2]),
        encode(&ProduceRequest {
            partition,
            timeout_ms: 10_000,
        }),
        encode(&FetchRequest::Records {
            partitions: vec![
                FetchFrom {
                    partition,
                    offset: Offset::ZERO,
                    leader_epoch: LeaderEpoch::new(2)
                };
                2
            ],
            max_wait_ms: 500,
        }),
        encode::<FetchReply>(&vec![
            Ok(FetchedSlice {
                log_start: Offset::ZERO,
                high_watermark: Offset::MAX,
                length: 70,
            }),
            Err(Refusal::Retry("not the leader".to_owned())),
        ]),
    ];
    let refused = MemberResponse::refused(GroupError::InvalidRequest("no topics".to_owned()));
    encoded
        .into_iter()
        .chain(report_samples(partition))
        .map(Result::ok)
        .chain([refused.encode().ok()])
        .map(|bytes| bytes.map(Vec::from))
        .collect()
}

fn report_samples(partition: PartitionId) -> [Result<Bytes, RpcError>; 4] {
    let reply = ReportReply {
        node: NodeReport {
            disk: Some((1 << 30, 1 << 40)),
            storage_fault: Some("the Raft store has failed".to_owned()),
            ..NodeReport::default()
        },
        seen: Cursor::default(),
        has_more: true,
    };
    let log = LogReport {
        trailing_markers: 0,
        leader_epoch: LeaderEpoch::new(2),
        log_start: Offset::ZERO,
        high_watermark: Offset::MAX,
        log_end: Offset::MAX,
        size_bytes: 70,
    };
    let groups = vec![GroupReport {
        is_share_group: false,
        activity: None,
        id: "readers".to_owned(),
        state: "Empty".to_owned(),
        members: 0,
        offsets: vec![(partition, 5)],
    }];
    let changes = Changes {
        logs: vec![(partition, log); 2],
        groups: Some((9, GroupsReport { groups, count: 1 })),
        locked: Vec::new(),
    };
    let access = AccessReport {
        open_listeners: vec!["default (0.0.0.0:9092)".to_owned()],
        open_admin_port: Some("0.0.0.0:9094".to_owned()),
        acls: "audit".to_owned(),
        certificate_expires: Some(1 << 31),
    };
    let evidence = Evidence {
        faults: vec![FaultReport::default()],
        listeners: vec![ListenerReport::default()],
        settings: vec![("raft.voters".to_owned(), "3".to_owned())],
    };
    let newest = encode(&(&reply, 127_u8, Some(&access), vec![Some("t-0")], evidence));
    [
        encode(&reply),
        encode(&(&reply, access)),
        newest,
        changes.encode(),
    ]
}
