use rivven_core_types::test_util::ManualClock;
use rivven_core_types::{
    Durability, LeaderEpoch, LogConfig, Offset, RpcResponse, TopicId, TopicName,
};

use super::*;
use crate::builds::registration;
use crate::lone_node::{LoneNode, peers};

fn b(n: u8) -> BrokerId {
    BrokerId::new(i32::from(n))
}

/// All replicas of both topics have lost power and some of their logs, and are back.
async fn after_power_loss(node: &LoneNode, topics: [(TopicId, [u8; 2]); 2], partitions: u32) {
    for n in 1..=5 {
        node.apply(&registration(n, 1, 1).into_command()).await;
    }
    let epoch = |n| node.state.current().broker(b(n)).unwrap().node_epoch;
    for n in 1..=5 {
        let (broker, node_epoch) = (b(n), epoch(n));
        node.apply(&Command::UnfenceBroker { broker, node_epoch })
            .await;
    }
    for (id, replicas) in topics {
        let replicas: Vec<BrokerId> = replicas.into_iter().map(b).collect();
        node.apply(&Command::CreateTopic {
            name: TopicName::new(format!("on-{}", replicas[0])).unwrap(),
            id,
            replicas: vec![replicas; usize::try_from(partitions).unwrap()],
            min_isr: 2,
            durability: Durability::Fsync,
            log: LogConfig::default(),
            placement: None,
        })
        .await;
    }
    for n in 2..=5 {
        let (broker, node_epoch) = (b(n), epoch(n));
        node.apply(&Command::FenceBroker { broker, node_epoch })
            .await;
    }
    for n in 2..=5 {
        let mut back = registration(n, 1, 1);
        let held = topics.iter().filter(|(_, replicas)| replicas.contains(&n));
        let lost = held.flat_map(|(id, _)| (0..partitions).map(|p| PartitionId::new(*id, p)));
        back.lossy = lost.collect();
        node.apply(&back.into_command()).await;
        let (broker, node_epoch) = (b(n), epoch(n));
        node.apply(&Command::UnfenceBroker { broker, node_epoch })
            .await;
    }
}

/// Two of the brokers hang, and each write of the log takes its time.
#[tokio::test(start_paused = true)]
async fn many_partitions_recover_at_once_and_brokers_that_hang_cost_one_deadline() {
    let node = LoneNode::controller().await;
    let (lost, well) = (TopicId::from_bytes([1; 16]), TopicId::from_bytes([2; 16]));
    let partitions = 2_500;
    after_power_loss(&node, [(lost, [2, 3]), (well, [4, 5])], partitions).await;
    assert_eq!(node.state.current().needing_recovery().count(), 5_000);

    let state = node.state.clone();
    let rpc = peers(move |peer, request| {
        let broker = state
            .current()
            .broker_by_name(peer)
            .map(|b| (b.id, b.node_epoch));
        let (id, node_epoch) = broker.unwrap();
        let asked: ClaimsRequest = messages::decode(&request.meta).unwrap();
        let claim = LogClaim::Reaches {
            last_epoch: Some(LeaderEpoch::new(0)),
            log_end: Offset::new(7).unwrap(),
        };
        let reply = ClaimsReply {
            node_epoch,
            claims: vec![claim; asked.partitions.len()],
            was_restored: false,
        };
        Box::pin(async move {
            if id < b(4) {
                tokio::time::sleep(request.deadline).await;
                return Err(RpcError::Refused("it hangs".to_owned()));
            }
            Ok(RpcResponse {
                meta: messages::encode(&reply)?,
                body: Bytes::new(),
            })
        })
    });
    let own_name = NodeName::new("node-1").unwrap();
    let recovery = Recovery {
        proposer: MetadataProposer::new(
            own_name.clone(),
            node.raft.handle(),
            Arc::clone(&rpc),
            Arc::new(ManualClock::default()),
            node.state.clone(),
        ),
        own_name,
        was_restored: Box::new(|| false),
        state: node.state.clone(),
        rpc,
        replication: Arc::default(),
        session: watch::Sender::new(SessionStatus::NONE).subscribe(),
    };
    node.scope.set_sync_delay(Duration::from_millis(5));
    let (started, mut states) = (Instant::now(), node.state.subscribe());
    let all_lead = async {
        let leads = |p: &PartitionState| p.leader.is_some();
        while !states
            .borrow_and_update()
            .partitions_of_topic(well)
            .all(leads)
        {
            states.changed().await.unwrap();
        }
    };
    tokio::select! {
        () = recovery.run(|| true) => {}
        () = all_lead => {}
    }
    let took = started.elapsed();
    assert!(took < CALL_DEADLINE + Duration::from_secs(1), "{took:?}");
    assert_eq!(node.state.current().needing_recovery().count(), 2_500);
}

#[tokio::test(start_paused = true)]
async fn a_replica_outside_the_last_in_sync_set_counts_if_it_has_more_of_the_same_history() {
    let node = LoneNode::controller().await;
    let topic = TopicId::from_bytes([1; 16]);
    let topics = [(topic, [2, 3]), (TopicId::from_bytes([2; 16]), [4, 5])];
    after_power_loss(&node, topics, 1).await;
    let (id, state) = (PartitionId::new(topic, 0), node.state.current());
    let mut partition = state.partition(&id).unwrap().clone();
    partition.replicas.push(b(4));
    let claim = |n, (epoch, end)| ReplicaClaim {
        broker: b(n),
        node_epoch: state.broker(b(n)).unwrap().node_epoch,
        last_epoch: Some(LeaderEpoch::new(epoch)),
        log_end: Offset::new(end).unwrap(),
    };
    // Whether it is active, what it answers, and how many claims are proposed at first and in the end.
    for (is_active, answer, proposed) in [
        (true, Some(Some((4, 9))), [Some(3), Some(3)]),
        (true, Some(Some((5, 9))), [Some(2), Some(2)]),
        (true, Some(None), [Some(2), Some(2)]),
        (true, None, [None, Some(2)]),
        (false, Some(Some((4, 9))), [None, Some(2)]),
        (false, Some(Some((4, 7))), [Some(2), Some(2)]),
        (false, None, [Some(2), Some(2)]),
    ] {
        let of_members = [2, 3].map(|n| ((id, b(n)), Some(claim(n, (4, 7)))));
        let mut claims = Claims::from(of_members);
        claims.extend(answer.map(|log| ((id, b(4)), log.map(|log| claim(4, log)))));
        let found = [true, false].map(|waits| claims_of(&partition, &claims, waits, |_| is_active));
        let found = found.map(|claims| Some(claims?.len()));
        assert_eq!(found, proposed, "{is_active} {answer:?}");
    }
    // Members whose logs are empty, for having lost them or since retention has removed all before offset 1,000.
    for (end, proposed) in [(0, 3), (1_000, 2)] {
        let empty = |n| ReplicaClaim {
            last_epoch: None,
            ..claim(n, (0, end))
        };
        let claims = [empty(2), empty(3), claim(4, (1, 10))];
        let claims = Claims::from(claims.map(|claim| ((id, claim.broker), Some(claim))));
        let found = claims_of(&partition, &claims, false, |_| true).unwrap();
        assert_eq!(found.len(), proposed);
    }
}
