use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use rivven_core_types::{
    BatchBuilder, Lane, LeaderEpoch, Offset, PartitionId, ProducerEpoch, ProducerId, RpcError,
    RpcKind, RpcRequest,
};
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{Cluster, DEADLINE, address};
use super::{append, numbers, orders, plain_batch, read, rewritten, values};
use crate::client::messages::{FetchFrom, FetchRequest, ProduceRequest, Refusal};
use crate::client::produce::max_record_bytes;
use crate::client::{routing, serve};
use crate::{ClientError, NewRecord, NewTopic, partition_for_key, peers};

#[tokio::test(start_paused = true)]
async fn leaders_accept_records_as_soon_as_topics_and_partitions_are_created() {
    let cluster = Cluster::start(3).await;
    let creator = &cluster.nodes[cluster.index_of(cluster.nodes[0].controller().unwrap())];
    let on_each_node = || Some((0..3).map(|n| vec![cluster.broker(n)]).collect());
    let mut topic = NewTopic::new(orders());
    topic.assignment = on_each_node();
    let id = creator
        .create_topic_with_configs(&topic, [].into(), DEADLINE)
        .await
        .unwrap();
    let write_to_all = |first: u32| {
        let leaders = cluster.nodes.iter().zip(first..);
        join_all(leaders.map(|(node, n)| append(node, PartitionId::new(id, n), plain_batch("x"))))
    };
    for outcome in write_to_all(0).await {
        outcome.unwrap();
    }
    let added = creator.add_partitions(&topic.name, 6, on_each_node(), DEADLINE);
    added.await.unwrap();
    for outcome in write_to_all(3).await {
        outcome.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_crash_loses_and_duplicates_nothing_and_the_group_resumes_from_its_commit() {
    let cluster = Cluster::start(3).await;
    // The partition leader is also the group coordinator. The client's node has no replica.
    let leader = cluster.index_of(cluster.nodes[0].group_coordinator().await.unwrap());
    let (follower, own) = ((leader + 1) % 3, (leader + 2) % 3);
    let client = cluster.nodes[own].client();
    let mut topic = NewTopic::new(orders());
    topic.assignment = Some(vec![vec![cluster.broker(leader), cluster.broker(follower)]]);
    topic.min_isr = Some(1);
    let partition = PartitionId::new(client.create_topic_with(&topic).await.unwrap(), 0);
    let produce = |range| {
        let values = numbers(range).into_iter();
        join_all(values.map(|value| client.produce("orders", "key", value)))
    };
    let mut written = produce(0..10).await;
    let mut consumer = client.consumer("billing", ["orders"]).await.unwrap();
    assert_eq!(read(&mut consumer, 6).await, numbers(0..6));
    consumer.commit().await.unwrap();

    // The follower gets the next batch, but the acknowledgement never reaches the client.
    cluster
        .network
        .set_way(address(leader), address(own), false);
    let crash = async {
        let replica = cluster.nodes[follower].replication().unwrap();
        while replica.status(partition).unwrap().log_end.get() == 10 {
            sleep(Duration::from_millis(1)).await; // sleep-ok: the clock is paused
        }
        cluster.crash(leader).await;
    };
    let both = async { tokio::join!(produce(10..20), crash) };
    written.extend(timeout(DEADLINE, both).await.unwrap().0);
    written.extend(produce(20..30).await);

    let offsets = written.into_iter().map(|at| at.unwrap().offset);
    assert!(offsets.eq(0..30));
    let fetched = client.fetch("orders", 0, 0, DEADLINE).await.unwrap();
    assert_eq!(values(&fetched.records), numbers(0..30));
    assert_eq!((fetched.next_offset, fetched.high_watermark), (30, 30));
    assert_eq!(read(&mut consumer, 24).await, numbers(6..30));
    consumer.close().await.unwrap();
    let other = cluster.nodes[follower].client();
    let mut consumer = other.consumer("billing", ["orders"]).await.unwrap();
    assert_eq!(read(&mut consumer, 24).await, numbers(6..30));
    let stopped = cluster.nodes[leader].client();
    let refused = stopped.produce("orders", "key", "late").await;
    assert_eq!(refused, Err(ClientError::Shutdown));
}

#[tokio::test(start_paused = true)]
async fn records_after_a_timeout_or_a_cancellation_are_neither_dropped_nor_reordered() {
    let cluster = Cluster::start(3).await;
    let own = cluster.index_of(cluster.nodes[0].controller().unwrap());
    let leader = (own + 1) % 3;
    let client = cluster.nodes[own].client();
    let mut topic = NewTopic::new(orders());
    topic.assignment = Some(vec![vec![cluster.broker(leader)]]);
    client.create_topic_with(&topic).await.unwrap();
    client.produce("orders", "key", "0").await.unwrap();

    // Record 1 is written, but its caller times out. Record 2 must not reuse its sequence number.
    cluster
        .network
        .set_way(address(leader), address(own), false);
    let hasty = client.clone().with_timeout(Duration::from_millis(100));
    let error = hasty.produce("orders", "key", "1").await.unwrap_err();
    let text = error.to_string();
    assert!(text.starts_with("cannot produce to orders-0 within 100ms: "));
    cluster.network.restore_links();
    let cancelled = client.produce("orders", "key", "2").now_or_never();
    assert_eq!(cancelled, None);
    let fetched = client.fetch("orders", 0, 2, DEADLINE).await.unwrap();
    assert_eq!(values(&fetched.records), ["2"]);
    let last = client.produce("orders", "key", "3").await.unwrap();
    assert_eq!(last.offset, 3);
    let fetched = client.fetch("orders", 0, 0, DEADLINE).await.unwrap();
    assert_eq!(values(&fetched.records), numbers(0..4));

    // A long poll on the remote leader ends when a record arrives.
    let started = Instant::now();
    let later = async {
        sleep(Duration::from_millis(200)).await; // sleep-ok: the clock is paused
        client.produce("orders", "key", "4").await.unwrap();
    };
    let (fetched, ()) = tokio::join!(client.fetch("orders", 0, 4, DEADLINE), later);
    assert_eq!(values(&fetched.unwrap().records), ["4"]);
    assert!(started.elapsed() < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn batches_are_split_by_partition_and_size_and_bad_arguments_are_named() {
    let cluster = Cluster::start(1).await;
    let client = cluster.nodes[0].client();
    let id = client.create_topic("orders", 3).await.unwrap();
    assert_eq!(client.ensure_topic("orders", 9).await, Ok(id));
    assert_eq!(client.partition_count("orders").await, Ok(3));
    let keyed = partition_for_key(b"key", 3);
    let other = (keyed + 1) % 3;
    let max_bytes = max_record_bytes(&Default::default());
    let records = [
        NewRecord::new("small").key("key"),
        NewRecord::tombstone("key").partition(other),
        NewRecord::new(vec![7; max_bytes]).partition(keyed),
    ];
    let written = client.produce_batch("orders", records).await.unwrap();
    let written: Vec<_> = written.iter().map(|at| (at.partition, at.offset)).collect();
    assert_eq!(written, [(keyed, 0), (other, 0), (keyed, 1)]);
    let fetched = client.fetch("orders", other, 0, DEADLINE).await.unwrap();
    assert_eq!(fetched.records[0].key_text(), "key");
    assert_eq!(fetched.records[0].value, None);
    let nothing = client.fetch("orders", other, 1, Duration::from_millis(100));
    assert_eq!(nothing.await.unwrap().records, []);

    let record = NewRecord::new("x");
    let huge = NewRecord::new(vec![0; max_bytes + 1]);
    let fetch = async |offset| client.fetch("orders", other, offset, DEADLINE).await.err();
    let errors = [
        (client.create_topic("orders", 1).await.err(), "exists"),
        (client.create_topic("none", 0).await.err(), "a partition"),
        (client.send("a b", record.clone()).await.err(), "\"a b\""),
        (client.send("typo", record.clone()).await.err(), "typo does"),
        (
            client.send("orders", record.partition(3)).await.err(),
            "3 d",
        ),
        (client.send("orders", huge).await.err(), "1048545 bytes"),
        (
            client.consumer("billing", ["typo"]).await.err(),
            "typo does",
        ),
        (fetch(2).await, "offset 2 is outside 0..=1"),
        (fetch(-1).await, "-1"),
    ];
    for (error, expected) in errors {
        let text = error.unwrap().to_string();
        assert!(text.contains(expected), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_refuses_invalid_requests_and_appends_nothing() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    let limit = [("message.timestamp.before.max.ms".into(), "1000".into())];
    let topic = NewTopic::new(orders());
    let id = node
        .create_topic_with_configs(&topic, limit.into(), DEADLINE)
        .await;
    let partition = PartitionId::new(id.unwrap(), 0);
    let old = BatchBuilder::new(0).producer(ProducerId::new(9), ProducerEpoch::new(0), 0);
    let old = old.record(0, None, Some(b"value")).build().unwrap();
    let batches = [
        (plain_batch("x"), "producer id"),
        (rewritten(&old, 0x20, old.payload()), "attributes"),
        (rewritten(&old, 0, &[0x7e; 12]), "contradicts"),
        (old.clone(), "message.timestamp.before.max.ms"),
    ];
    for (batch, expected) in batches {
        let reply = serve::produce(node, partition, batch, None, DEADLINE).await;
        let is_named = matches!(&reply, Err(Refusal::Invalid(text)) if text.contains(expected));
        assert!(is_named, "{reply:?}");
    }

    let peer = &node.config().node.name;
    let request = |meta: Result<Bytes, RpcError>, body: Vec<u8>| RpcRequest {
        kind: RpcKind::CLIENT_PRODUCE,
        lane: Lane::Bulk,
        meta: meta.unwrap(),
        body: body.into(),
        deadline: DEADLINE,
    };
    let timeout_ms = 1;
    let produce = peers::encode(&ProduceRequest {
        partition,
        timeout_ms,
    });
    let from = FetchFrom {
        partition,
        offset: Offset::ZERO,
        leader_epoch: LeaderEpoch::new(0),
    };
    let wide = peers::encode(&FetchRequest::Records {
        partitions: vec![from; 257],
        max_wait_ms: 0,
    });
    let replies = [
        serve::handle_produce(node.clone(), peer, &request(produce.clone(), vec![])),
        serve::handle_produce(node.clone(), peer, &request(produce, old.bytes().repeat(2))),
        serve::handle_fetch(node.clone(), peer, &request(wide, vec![])),
        serve::handle_group(node.clone(), peer, &request(Ok(Bytes::new()), vec![9])),
    ];
    for reply in replies {
        assert!(matches!(reply, Err(RpcError::Malformed(_))), "{reply:?}");
    }
    let status = node.replication().unwrap().status(partition).unwrap();
    assert_eq!(status.log_end, Offset::ZERO);

    let kind = RpcKind::CLIENT_FETCH;
    let older = routing::describe(peer, &RpcError::UnknownKind { kind });
    assert!(older.contains("node-0 does not serve") && older.contains("older version"));
}
