//! A broker returns and takes over a partition, while a consumer's metadata does not list it.

use std::process::Command;

use super::groups::writer;
use super::{Client, Fixture, LIMIT, is_installed, python, works};

const TOPIC: &str = "returned";
/// Waits for the second record. Like an ordinary application, it catches no exception.
/// After a seek it knows no leader epoch, so it fetches from a new leader without a check.
const READ: &str = "import sys; from kafka import KafkaConsumer, TopicPartition\n\
    partition = TopicPartition(sys.argv[2], 0)\n\
    consumer = KafkaConsumer(bootstrap_servers=sys.argv[1])\n\
    consumer.assign([partition])\n\
    consumer.seek(partition, 1)\n\
    while consumer.highwater(partition) is None: consumer.poll(timeout_ms=200)\n\
    print('waiting', flush=True)\n\
    print(next(consumer).value.decode())";

async fn write(fixture: &Fixture, value: &str) {
    let mut writer = writer(fixture, TOPIC);
    writer.write(&format!("{value}\n"));
    writer.finish("writing").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in cargo xtask soak clients"]
async fn kafka_python_follows_a_leader_that_was_down_when_it_read_the_metadata() {
    let module = |name: &str| works(Command::new(python()).args(["-c", &format!("import {name}")]));
    if !is_installed("kafka-python", "kafka-python", module("kafka"))
        || !is_installed("confluent", "confluent-kafka", module("confluent_kafka"))
    {
        return;
    }
    let mut fixture = Fixture::new().await;
    let topic = fixture.topic(TOPIC, 1).await;
    let preferred = topic.partitions[0].replicas[0];
    let node = fixture.cluster.node_of_broker(preferred).await.unwrap();
    fixture.cluster.stop(node, LIMIT).await.unwrap();
    write(&fixture, "before").await;
    let other = fixture.cluster.node((node + 1) % 3).ports.client;
    let mut command = Command::new(python());
    let reader = Client::start(command.args(["-c", READ, &other.to_string(), TOPIC]));
    assert_eq!(reader.lines.recv_timeout(LIMIT).unwrap(), "waiting");

    fixture.restart(node).await;
    fixture.client.elect_preferred(TOPIC, 0).await.unwrap();
    write(&fixture, "after").await;

    assert_eq!(reader.finish("reading").await, ["after"]);
    fixture.cluster.check_no_panic().unwrap();
}
