//! librdkafka with `client.rack` reads from the follower in its rack (KIP-392): each node of a test's
//! cluster is alone in a rack of its name.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use rivven_tests::flights::InputRecord;
use rivven_tests::{Failure, http, wait};

use super::{
    Client, Fixture, LIMIT, RECORDS, by_key, is_installed, parse, print, python, some_flights,
    works,
};

/// How long a reader that must receive nothing is watched.
const SILENCE: Duration = Duration::from_secs(1);

fn has_confluent() -> bool {
    let found = works(Command::new(python()).args(["-c", "import confluent_kafka"]));
    is_installed("confluent", "confluent-kafka", found)
}

/// A client in the rack of `node` that writes what it is given, and prints what it reads.
fn client(fixture: &Fixture, topic: &str, node: usize, acks: &str) -> Client {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("system/clients/confluent.py");
    let rack = &fixture.cluster.node(node).name;
    let mut command = Command::new(python());
    let arguments = [&fixture.brokers, topic, &RECORDS.to_string(), rack, acks];
    Client::start(command.arg(script).args(arguments))
}

/// Waits until the client has read `count` records in total.
fn read_until(client: &Client, read: &mut Vec<String>, count: usize) {
    let deadline = Instant::now() + LIMIT;
    while read.len() < count {
        let left = deadline.saturating_duration_since(Instant::now());
        let line = client.lines.recv_timeout(left);
        read.push(line.unwrap_or_else(|e| panic!("{} of {count} records, then: {e}", read.len())));
    }
}

/// The leader of the only partition, and the two other nodes.
async fn roles(fixture: &mut Fixture, topic: &str) -> [usize; 3] {
    let info = fixture.client.led_topic(topic, LIMIT).await;
    let (leader, _) = fixture.pass(info).partitions[0].leader.unwrap();
    let leader = fixture.cluster.node_of_broker(leader).await.unwrap();
    [leader, (leader + 1) % 3, (leader + 2) % 3]
}

/// Bytes of records that a node has served as a follower.
async fn served_as_follower(fixture: &Fixture, node: usize) -> usize {
    let metrics = http::get(fixture.cluster.node(node).ports.admin, "/metrics").await;
    let metrics = fixture.pass(metrics).body;
    let mut values = metrics
        .lines()
        .filter_map(|line| line.strip_prefix("rivven_isr_follower_read_bytes_total "));
    values.next().map_or(0, |value| value.parse().unwrap())
}

fn bytes(records: &[InputRecord]) -> usize {
    records.iter().map(|record| record.value.len()).sum()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in cargo xtask soak clients"]
async fn a_consumer_reads_from_its_rack_and_misses_nothing_when_follower_and_leader_are_killed() {
    if !has_confluent() {
        return;
    }
    let mut fixture = Fixture::new().await;
    fixture.topic("near", 1).await;
    let [_, near, _] = roles(&mut fixture, "near").await;
    let records = some_flights();
    let third = RECORDS / 3;
    let mut client = client(&fixture, "near", near, "all");
    let mut read = Vec::new();
    client.write(&print(&records[..third]));
    read_until(&client, &mut read, third);
    let served = served_as_follower(&fixture, near).await;
    assert!(served >= bytes(&records[..third]), "{served} bytes");

    fixture.cluster.kill(near).unwrap();
    client.write(&print(&records[third..2 * third]));
    read_until(&client, &mut read, 2 * third);
    fixture.restart(near).await;

    let killed = fixture.kill_leader("near").await;
    client.write(&print(&records[2 * third..]));
    read.extend(client.finish("confluent-kafka with client.rack").await);
    assert_eq!(by_key(&parse(&read)), by_key(&records));
    fixture.restart(killed).await;
    fixture.check("near", &records).await;
    fixture.cluster.check_no_panic().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in cargo xtask soak clients"]
async fn a_consumer_at_a_follower_sees_no_record_before_it_is_committed() {
    if !has_confluent() {
        return;
    }
    let mut fixture = Fixture::new().await;
    // All three must have a record before it is committed (KIP-966).
    let created = fixture.client.create_topic("strict", 1, 3, 3, LIMIT).await;
    fixture.pass(created);
    fixture.cluster.wait_in_sync(LIMIT).await.unwrap();
    let [_, near, third] = roles(&mut fixture, "strict").await;
    let records = some_flights();
    let (committed, held_back) = records.split_at(RECORDS / 2);
    let mut client = client(&fixture, "strict", near, "1");
    let mut read = Vec::new();
    client.write(&print(committed));
    read_until(&client, &mut read, committed.len());
    assert!(served_as_follower(&fixture, near).await >= bytes(committed));

    fixture.cluster.kill(third).unwrap();
    let short = wait::until("the ISR has shrunk", LIMIT, async || {
        let status = fixture.cluster.node(near).status().await?;
        if status.under_replicated_partitions > 0 {
            return Ok(());
        }
        Err(Failure::new(format!("{status:?}")))
    });
    short.await.unwrap();
    client.write(&print(held_back));
    let last = &held_back.last().unwrap().value;
    let files = fixture.cluster.node(near).dir().join("data");
    let copied = wait::until("the follower holds the records", LIMIT, async || {
        if holds(&files, last.as_bytes())? {
            return Ok(());
        }
        Err(Failure::new("it does not"))
    });
    copied.await.unwrap();
    let early = client.lines.recv_timeout(SILENCE);
    assert!(early.is_err(), "read before it was committed: {early:?}");
    fixture.restart(third).await;
    read.extend(client.finish("confluent-kafka with acks=1").await);
    assert_eq!(by_key(&parse(&read)), by_key(&records));
    fixture.cluster.check_no_panic().unwrap();
}

/// Whether a segment file below the directory contains the text.
fn holds(dir: &Path, text: &[u8]) -> std::io::Result<bool> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let found = if path.is_dir() {
            holds(&path, text)?
        } else {
            path.extension().is_some_and(|e| e == "log")
                && std::fs::read(&path)?.windows(text.len()).any(|w| w == text)
        };
        if found {
            return Ok(true);
        }
    }
    Ok(false)
}
