//! Consumer groups of real clients: members that join and leave, coordinators that crash, and the
//! `rivven-node group` commands.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use rivven_tests::flights::flights;
use rivven_tests::process::node_binary;
use rivven_tests::{Failure, wait};

use super::{Client, Fixture, LIMIT, is_installed, python, some_flights, works};

/// Records a second that are written while brokers die and restart.
const RATE: &str = "200";

pub(super) fn script(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join("system/clients")
        .join(name)
}

/// The protocols of confluent-kafka, with the assignors that make a difference to the coordinator.
const PROTOCOLS: [&[&str]; 3] = [
    &["consumer"],
    &["classic", "range"],
    &["classic", "cooperative-sticky"],
];

pub(super) fn has_confluent() -> bool {
    let found = works(Command::new(python()).args(["-c", "import confluent_kafka"]));
    is_installed("confluent", "confluent-kafka", found)
}

#[tokio::test(flavor = "multi_thread")]
async fn consumer_groups_of_both_protocols_process_every_record_while_members_come_and_go() {
    if !has_confluent() {
        return;
    }
    let mut fixture = Fixture::new().await;
    let script = script("groups.py");
    let mixed: &[&str] = &["mixed", "cooperative-sticky"];
    for arguments in PROTOCOLS.into_iter().chain([mixed]) {
        let topic = format!("groups-{}", arguments.join("-"));
        fixture.topic(&topic, 6).await;
        let records = fill(&fixture, &topic).await;
        let mut reader = Command::new(python());
        let count = records.to_string();
        reader
            .arg(&script)
            .args([fixture.brokers.as_str(), &topic, &count]);
        let reader = Client::start(reader.args(arguments));
        assert_eq!(
            reader.finish("a consumer group").await,
            ["ok"],
            "{arguments:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in cargo xtask soak clients"]
async fn a_static_member_of_either_protocol_restarts_without_a_rebalance() {
    if !has_confluent() {
        return;
    }
    let mut fixture = Fixture::new().await;
    let mut groups = Vec::new();
    for arguments in PROTOCOLS {
        let topic = arguments.join("-");
        fixture.topic(&topic, 6).await;
        let mut members = Command::new(python());
        members.arg(script("static_members.py"));
        members.args([fixture.brokers.as_str(), &topic, "6"]);
        groups.push((Client::start(members.args(arguments)), topic));
    }
    for (members, topic) in groups {
        assert_eq!(members.finish("static members").await, ["ok"], "{topic}");
    }
}

/// Writes some records; returns how many.
async fn fill(fixture: &Fixture, topic: &str) -> usize {
    let records = some_flights();
    let mut writer = writer(fixture, topic);
    for record in &records {
        writer.write(&format!("{}\n", record.value));
    }
    writer.finish("writing for a group").await;
    records.len()
}

/// confluent-kafka, which writes each line that it is given as a record.
pub(super) fn writer(fixture: &Fixture, topic: &str) -> Client {
    let write = "import sys; from confluent_kafka import Producer\n\
                 p = Producer({'bootstrap.servers': sys.argv[1], 'acks': 'all', \
                 'enable.idempotence': True, 'queue.buffering.max.messages': 1000000})\n\
                 for line in sys.stdin: p.produce(sys.argv[2], line.strip()); p.poll(0)\n\
                 sys.exit(p.flush(60))";
    let mut producer = Command::new(python());
    Client::start(producer.args(["-c", write, &fixture.brokers, topic]))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in cargo xtask soak clients"]
async fn consumer_groups_of_kafka_python_process_every_record_while_members_come_and_go() {
    let found = works(Command::new(python()).args(["-c", "import kafka.coordinator.assignors"]));
    if !is_installed("kafka-python", "kafka-python", found) || !has_confluent() {
        return;
    }
    let mut fixture = Fixture::new().await;
    for strategy in ["range", "sticky", "cooperative-sticky"] {
        let topic = format!("python-{strategy}");
        fixture.topic(&topic, 6).await;
        let count = fill(&fixture, &topic).await.to_string();
        let mut reader = Command::new(python());
        reader.arg(script("groups_kafka_python.py"));
        let reader = reader.args([fixture.brokers.as_str(), &topic, &count, strategy]);
        let reader = Client::start(reader);
        let printed = reader.finish("a consumer group of kafka-python").await;
        assert_eq!(printed, ["ok"], "{strategy}");
    }
    fixture.cluster.check_no_panic().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn kcat_reads_all_of_a_topic_as_a_consumer_group() {
    let found = works(Command::new("kcat").arg("-V"));
    if !is_installed("kcat", "kcat", found) || !has_confluent() {
        return;
    }
    let mut fixture = Fixture::new().await;
    fixture.topic("kcat-group", 6).await;
    let count = fill(&fixture, "kcat-group").await;
    // With -e it ends at the ends of all partitions, and commits what it has read.
    let mut reader = Command::new("kcat");
    reader.args(["-b", &fixture.brokers, "-G", "kcat-readers", "-e", "-q"]);
    reader.args([
        "-X",
        "auto.offset.reset=earliest",
        "-f",
        "%p:%o\\n",
        "kcat-group",
    ]);
    let read = Client::start(&mut reader).finish("kcat -G").await;
    let distinct: std::collections::BTreeSet<&String> = read.iter().collect();
    assert_eq!((read.len(), distinct.len()), (count, count));
    let described = group(&fixture, "describe kcat-readers").await.unwrap();
    assert!(described.contains(", lag 0\n"), "{described}");
}

/// Runs `rivven-node group ...` and returns its output or its error message.
pub(super) async fn group(fixture: &Fixture, arguments: &str) -> Result<String, String> {
    let mut command = Command::new(node_binary().await.unwrap());
    command.arg("group").args(arguments.split(' '));
    command.args(["--bootstrap", &fixture.brokers]);
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() {
        return Ok(text(output.stdout));
    }
    let error = text(output.stderr);
    let is_unknown_name = error.contains("does not exist") || error.contains("has no member");
    let status = if is_unknown_name { 2 } else { 1 };
    assert_eq!(output.status.code(), Some(status), "{arguments}: {error}");
    Err(text(output.stdout) + &error)
}

/// The next line of a client. Panics if none comes within `limit`.
async fn line(mut client: Client, limit: Duration) -> (Client, String) {
    let waited = client.lines.recv_timeout(limit);
    match waited {
        Ok(line) => (client, line),
        Err(error) => {
            drop(client.child.kill());
            client.finish("consumer groups").await;
            panic!("no line: {error}");
        }
    }
}

/// How long the whole scenario may take.
const SCENARIO_LIMIT: Duration = Duration::from_secs(200);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in cargo xtask soak clients"]
async fn groups_outlive_their_coordinator_and_a_rolling_restart_without_a_rebalance() {
    if !has_confluent() {
        return;
    }
    let mut fixture = Fixture::new().await;
    fixture.topic("flights", 6).await;
    let input = fixture.cluster.dir().join("flights");
    let records: Vec<String> = flights()
        .unwrap()
        .into_iter()
        .map(|r| r.value + "\n")
        .collect();
    std::fs::write(&input, records.concat()).unwrap();
    let mut command = Command::new(python());
    command
        .arg(script("failover.py"))
        .args([&fixture.brokers, "flights"]);
    command.args([input.as_os_str(), RATE.as_ref()]);
    let client = Client::start(&mut command);
    let (mut client, printed) = line(client, LIMIT).await;
    assert_eq!(printed, "stable");

    live_groups_are_described_and_protected(&fixture).await;

    let found = fixture.client.group_coordinator(LIMIT).await;
    let (coordinator, _) = fixture.pass(found);
    let node = fixture.cluster.node_of_broker(coordinator).await.unwrap();
    fixture.cluster.kill(node).unwrap();
    let elected = wait::until("another node coordinates", LIMIT, async || {
        let (successor, _) = fixture.client.group_coordinator(LIMIT).await?;
        if successor == coordinator {
            return Err(Failure::new("the survivors still name the dead one"));
        }
        Ok(())
    });
    let elected = elected.await;
    fixture.pass(elected);
    fixture.restart(node).await;
    client.write("report\n");
    let (mut client, printed) = line(client, LIMIT).await;
    assert_eq!(
        printed, "flights-consumer=0 flights-classic=0",
        "kill -9 of the coordinator"
    );

    for node in 0..fixture.cluster.nodes().len() {
        fixture.cluster.stop(node, LIMIT).await.unwrap();
        fixture.restart(node).await;
    }
    client.write("finish\n");
    let printed = client
        .finish_within("consumer groups", SCENARIO_LIMIT)
        .await;
    let kinds = ["consumer", "classic"];
    let want = kinds.map(|kind| format!("flights-{kind} rebalances=0 missing=0 skipped=0"));
    assert_eq!(printed, want);

    left_groups_are_reset_and_deleted(&fixture).await;
    fixture.cluster.check_no_panic().unwrap();
}

/// Such a client sends no heartbeats that would reveal the change of coordinator.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in cargo xtask soak clients"]
async fn clients_outside_a_group_get_current_offsets_after_the_coordinator_was_paused() {
    if !has_confluent() {
        return;
    }
    let mut fixture = Fixture::new().await;
    fixture.topic("alone", 1).await;
    let commit = "import sys; from confluent_kafka import Consumer, TopicPartition as P\n\
                  c = Consumer({'bootstrap.servers': sys.argv[1], 'group.id': 'alone'})\n\
                  c.commit(offsets=[P('alone', 0, 7)], asynchronous=False)\n\
                  from confluent_kafka import admin, ConsumerGroupTopicPartitions as G\n\
                  a = admin.AdminClient({'bootstrap.servers': sys.argv[1]})\n\
                  listed = lambda: a.list_consumer_group_offsets([G('alone')])['alone'].result()\n\
                  listed(); print('committed', flush=True); sys.stdin.readline()\n\
                  print(listed().topic_partitions[0].offset)\n\
                  print(c.committed([P('alone', 0)], timeout=60)[0].offset, flush=True)";
    let mut client = Command::new(python());
    let client = Client::start(client.args(["-c", commit, &fixture.brokers]));
    let (mut client, printed) = line(client, LIMIT).await;
    assert_eq!(printed, "committed");
    let found = fixture.client.group_coordinator(LIMIT).await;
    let (coordinator, _) = fixture.pass(found);
    let node = fixture.cluster.node_of_broker(coordinator).await.unwrap();
    fixture.cluster.node(node).freeze().unwrap();
    let elected = wait::until("another node coordinates", LIMIT, async || {
        let (successor, _) = fixture.client.group_coordinator(LIMIT).await?;
        if successor == coordinator {
            return Err(Failure::new("the others still name the paused node"));
        }
        Ok(())
    });
    let elected = elected.await;
    fixture.cluster.node(node).thaw().unwrap();
    fixture.pass(elected);
    let ready = fixture.cluster.wait_ready(LIMIT).await;
    fixture.pass(ready);
    let later = fixture
        .client
        .commit_offset("alone", ("alone", 0), 8, LIMIT);
    fixture.pass(later.await);
    client.write("go on\n");
    let printed = client.finish("a client without a group").await;
    assert_eq!(printed, ["8", "8"], "the admin client, then the consumer");
}

async fn live_groups_are_described_and_protected(fixture: &Fixture) {
    let listed = group(fixture, "list --state Stable").await.unwrap();
    for kind in ["consumer", "classic"] {
        let row = |line: &&str| line.starts_with(&format!("flights-{kind} "));
        let row = listed
            .lines()
            .find(row)
            .unwrap_or_else(|| panic!("{listed}"));
        let words: Vec<&str> = row.split_whitespace().skip(1).collect();
        assert_eq!(words[..3], [kind, "consumer", "Stable"]);
        assert!(words[3].parse::<u32>().unwrap() > 0, "members: {listed}");
        let name = format!("flights-{kind}");
        let described = group(fixture, &format!("describe {name}")).await.unwrap();
        assert!(
            described.starts_with(&format!("GROUP {name}: Stable ({kind}")),
            "{described}"
        );
        let partitions = described
            .lines()
            .filter(|l| l.starts_with("flights "))
            .count();
        assert_eq!(partitions, 6, "{described}");
        let json = group(fixture, &format!("describe {name} --json"))
            .await
            .unwrap();
        for key in [
            "\"lag\":",
            "\"time_lag_ms\":",
            "\"members\":[{\"member\":\"",
        ] {
            assert!(json.contains(key), "{key}: {json}");
        }
        let refused = group(fixture, &format!("reset {name} --to-earliest --execute")).await;
        assert!(refused.unwrap_err().contains("stop them first"));
        let refused = group(fixture, &format!("delete {name}")).await;
        assert!(refused.unwrap_err().contains("not deleted"));
        let refused = group(fixture, &format!("delete-offsets {name} --topic flights")).await;
        assert!(
            refused.unwrap_err().contains("flights-0"),
            "a member subscribes to it"
        );
        let refused = group(fixture, &format!("remove-member {name} --member nobody")).await;
        assert!(refused.unwrap_err().contains("no member nobody"));
    }
    let partly = group(fixture, "describe nothing flights-classic").await;
    let partly = partly.unwrap_err();
    assert!(partly.starts_with("GROUP flights-classic: Stable"));
    assert!(partly.contains("nothing does not exist"), "{partly}");
}

async fn left_groups_are_reset_and_deleted(fixture: &Fixture) {
    let name = "flights-consumer";
    let before = group(fixture, &format!("describe {name}")).await.unwrap();
    assert!(
        before.starts_with(&format!("GROUP {name}: Empty")),
        "{before}"
    );
    assert!(before.contains(", lag 0\n"), "{before}");
    let dry = group(fixture, &format!("reset {name} --to-earliest"))
        .await
        .unwrap();
    assert!(dry.contains("nothing is changed"), "{dry}");
    let after = group(fixture, &format!("describe {name}")).await.unwrap();
    // The second line has the age of the last commit.
    let lasting = |text: &str| {
        let lines = text.lines().enumerate().filter(|(at, _)| *at != 1);
        Vec::from_iter(lines.map(|(_, line)| line.to_owned()))
    };
    assert_eq!(lasting(&after), lasting(&before));
    let shift = format!("reset {name} --shift-by -5 --topic flights:1 --execute");
    let shifted = group(fixture, &shift).await.unwrap();
    assert!(shifted.contains("1 offsets of"), "{shifted}");
    let described = group(fixture, &format!("describe {name}")).await.unwrap();
    assert!(described.contains(", lag 5\n"), "{described}");
    // A requested offset is clamped to the log.
    let beyond = format!("reset {name} --to-offset 1000000000 --execute --json");
    let beyond = group(fixture, &beyond).await.unwrap();
    assert!(beyond.contains("\"executed\":true"), "{beyond}");
    let described = group(fixture, &format!("describe {name}")).await.unwrap();
    assert!(described.contains(", lag 0\n"), "{described}");
    let since = format!("reset {name} --to-datetime 2020-01-01T00:00:00Z --execute");
    group(fixture, &since).await.unwrap();
    let described = group(fixture, &format!("describe {name} --json"))
        .await
        .unwrap();
    assert!(described.contains("\"committed\":0"), "{described}");
    assert!(!described.contains("\"time_lag_ms\":0"), "{described}");
    let fresh = "reset unheard-of --topic flights --to-latest --execute";
    group(fixture, fresh).await.unwrap();
    let forgotten = group(fixture, "delete-offsets unheard-of --topic flights:0,1").await;
    assert_eq!(forgotten.unwrap(), "2 offsets of unheard-of are deleted\n");
    let deleted = group(
        fixture,
        &format!("delete {name} flights-classic unheard-of"),
    )
    .await;
    assert_eq!(deleted.unwrap().lines().count(), 3);
    assert_eq!(group(fixture, "list --json").await.unwrap(), "[]\n");
}
