//! `rivven-node topic` against a cluster of processes.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use rivven_harness::process::{ClusterOptions, ProcessCluster};
use rivven_harness::{Failure, wait};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::tools::has_tool;

pub(crate) const NODE: &str = env!("CARGO_BIN_EXE_rivven-node");
pub(crate) const LIMIT: Duration = Duration::from_secs(90);

/// Runs a command to its end with `input` on a pipe.
pub(crate) fn run(command: &mut Command, input: &[u8]) -> Output {
    let command = command.stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let (mut stdin, input) = (child.stdin.take().unwrap(), input.to_vec());
    std::thread::spawn(move || stdin.write_all(&input));
    child.wait_with_output().unwrap()
}

/// The standard output of a command that must have succeeded.
#[track_caller]
pub(crate) fn success(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[track_caller]
pub(crate) fn assert_fails(output: &Output, status: i32, text: &str) {
    let printed =
        String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(status), "{printed}");
    assert!(printed.contains(text), "{printed}");
}

/// Runs `rivven-node topic` against these Kafka ports.
pub(crate) struct Topics(String);

impl Topics {
    pub(crate) fn of(cluster: &ProcessCluster) -> Self {
        let ports: Vec<String> = cluster.bootstrap().iter().map(|a| a.to_string()).collect();
        Self(ports.join(","))
    }

    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = Command::new(NODE);
        command.arg("topic").args(line.split(' '));
        command.args(["--bootstrap", &self.0]);
        command
    }

    #[track_caller]
    pub(crate) fn feed(&self, line: &str, input: &str) -> String {
        success(run(&mut self.command(line), input.as_bytes()))
    }

    #[track_caller]
    pub(crate) fn text(&self, line: &str) -> String {
        self.feed(line, "")
    }

    #[track_caller]
    pub(crate) fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.text(&format!("{line} --json"))).unwrap()
    }

    /// The records of a topic, ordered by partition and offset.
    pub(crate) fn records(&self, topic: &str) -> Vec<Value> {
        let text = self.text(&format!("consume {topic} --until-end --json"));
        let parse = |line| serde_json::from_str::<Value>(line).unwrap();
        let mut records: Vec<Value> = text.lines().map(parse).collect();
        records.sort_by_key(|record| record["partition"].as_i64());
        records
    }

    /// Waits until `describe` shows this config, since the node that answers may lag.
    pub(crate) async fn expect_config(&self, topic: &str, name: &str, value: &str) {
        let shown = wait::until(name, LIMIT, async || {
            let described = self.json(&format!("describe {topic}"));
            let mut configs = described["configs"].as_array().unwrap().iter();
            let found = configs.any(|c| c["name"] == name && c["value"] == value);
            found
                .then_some(())
                .ok_or_else(|| Failure::new(described.to_string()))
        });
        shown.await.unwrap();
    }

    fn start(&self, line: &str) -> Running {
        let mut command = self.command(line);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        Running(command.spawn().unwrap())
    }
}

/// A process that is killed on drop.
pub(crate) struct Running(pub(crate) Child);

impl Running {
    /// The first `count` lines of standard output, which is then closed.
    fn lines(&mut self, count: usize) -> Receiver<String> {
        let (sender, receiver) = channel();
        let lines = BufReader::new(self.0.stdout.take().unwrap()).lines();
        std::thread::spawn(move || lines.take(count).try_for_each(|l| sender.send(l.unwrap())));
        receiver
    }

    pub(crate) async fn exit_status(&mut self, limit: Duration) -> Option<i32> {
        let ended = wait::until("the process ends", limit, async || {
            self.0.try_wait()?.ok_or_else(|| Failure::new("it runs"))
        });
        ended.await.unwrap().code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[tokio::test]
async fn topics_are_managed_written_and_read_from_the_command_line() {
    let options = ClusterOptions::with_long_timeouts();
    let mut cluster = ProcessCluster::start(options, LIMIT).await.unwrap();
    let topics = Topics::of(&cluster);
    manage(&topics).await;
    refuse_bad_input(&topics);
    write_and_read(&topics);
    read_ranges_and_as_a_group(&topics).await;
    agree_with_kcat(&topics);
    survive_a_killed_leader(&mut cluster, &topics).await;
    cluster.check_no_panic().unwrap();
}

#[tokio::test]
async fn a_topic_is_read_from_its_start_without_a_quorum() {
    let mut options = ClusterOptions::with_long_timeouts();
    options.nodes = 2;
    let mut cluster = ProcessCluster::start(options, LIMIT).await.unwrap();
    let topics = Topics::of(&cluster);
    topics.text("create t -p 1 -r 2");
    topics.feed("produce t", "a\nb\n");
    assert_eq!(topics.text("consume t -e -p 0,0"), "a\nb\n");
    let leader = topics.json("describe t")["partitions"][0]["leader"].clone();
    let leader = i32::try_from(leader.as_i64().unwrap()).unwrap();
    let follower = 1 - cluster.node_of_broker(leader).await.unwrap();
    cluster.kill(follower).unwrap();
    let end_is_unknown = wait::until("the leader's session ends", LIMIT, async || {
        let output = run(&mut topics.command("consume t -e --timeout 1s"), b"");
        if output.status.success() {
            return Err(Failure::new("it tells the log end"));
        }
        Ok(())
    });
    end_is_unknown.await.unwrap();
    assert_eq!(topics.text("consume t -n 2"), "a\nb\n");
}

async fn manage(topics: &Topics) {
    let created = topics.json("create orders spare -p 2 --set retention.ms=7d");
    let orders = json!({"name": "orders", "created": true, "partitions": 2, "replicas": 3});
    assert_eq!(created["topics"][0], orders);
    topics
        .expect_config("orders", "retention.ms", "604800000")
        .await;
    let again = topics.json("create orders --if-not-exists");
    assert_eq!(again["topics"][0]["created"], false);
    topics.text("alter orders -p 3 --set segment.bytes=2MiB --unset retention.ms");
    topics
        .expect_config("orders", "segment.bytes", "2097152")
        .await;
    topics.expect_config("orders", "retention.ms", "-1").await;
    topics.text("create never --dry-run");
    assert_eq!(
        topics.json("delete spare --yes")["deleted"],
        json!(["spare"])
    );
}

fn refuse_bad_input(topics: &Topics) {
    for (line, input, cause) in [
        ("create fresh orders", "", "exists"),
        ("create fresh -r 4", "", "4"),
        ("create fresh -s retention.ms=soon", "", "soon"),
        ("create fresh -s retension.ms=1d", "", "mean retention.ms?"),
        ("create fresh -c retention.ms=1d", "", "--set"),
        ("create a/b", "", "a/b"),
        ("create thin -r 1 -s min.insync.replicas=2", "", "replicas"),
        ("alter orders -p 9 -s min.insync.replicas=7", "", "replicas"),
        ("alter orders -p 1", "", "has 3 partitions"),
        ("describe ordres", "", "did you mean \"orders\"?"),
        ("delete orders", "y\n", "--yes"),
        ("delete orders absent --yes", "", "absent"),
        ("produce orders -p 3", "x\n", "no partition 3"),
        ("produce __consumer_offsets", "x\n", "read-only"),
        ("delete-records __consumer_offsets --all", "", "read-only"),
        ("alter __consumer_offsets -p 2", "", "read-only"),
        ("delete __consumer_offsets --dry-run", "", "read-only"),
        ("delete orders __consumer_offsets --yes", "", "read-only"),
        ("produce orders -K :", "k:v\nv\n", "line 2"),
        ("consume orders -o 5", "", "beyond the end"),
    ] {
        assert_fails(&run(&mut topics.command(line), input.as_bytes()), 2, cause);
    }
    let listed = topics.json("list");
    assert_eq!(listed["topics"].as_array().unwrap().len(), 1, "{listed}");
    assert_eq!(listed["topics"][0]["partitions"], 3);
    assert_eq!(topics.records("orders"), Vec::<Value>::new());
}

fn write_and_read(topics: &Topics) {
    let line = "produce orders -p 1 -K : -H a=1 -H a=2 --tombstones";
    success(run(&mut topics.command(line), b"k:\xff\x00\nk:\n"));
    topics.feed("produce orders -p 1", "two\nthree\nfour");
    let records = topics.records("orders");
    assert_eq!(records[0]["value"], json!({"base64": "/wA="}));
    assert_eq!(records[0]["headers"][1], json!({"key": "a", "value": "2"}));
    assert_eq!(records[1]["key"], "k");
    assert_eq!(records[1]["value"], Value::Null);
    assert_eq!(topics.text("consume orders -e -o -2"), "three\nfour\n");
    assert_eq!(
        topics.text("consume orders -p 1 -o 2 -n 1 -f %o=%v"),
        "2=two"
    );
    assert_eq!(topics.text("consume orders -e -o end"), "");
    assert_eq!(topics.text("consume orders -e --since 2200-01-01"), "");
    assert_eq!(
        topics.text("consume orders -e --since 2001-01-01 -f %o"),
        "01234"
    );
    let described = &topics.json("describe orders")["partitions"][1];
    assert_eq!(described["end_offset"], 5);
    assert_eq!(described["replicas"].as_array().unwrap().len(), 3);

    topics.text("create copy -p 2");
    let exported = topics.text("consume orders -e --json");
    topics.feed("produce copy -p 1 --from-json", &exported);
    let copied = topics.text("consume copy -e --json");
    assert_eq!(copied.replace("\"copy\"", "\"orders\""), exported);

    topics.text("alter copy --set message.timestamp.before.max.ms=1h");
    let old = br#"{"value": "old", "timestamp": 1}"#;
    // The leader may learn of the config later than the node that took the change.
    let attempts =
        std::iter::repeat_with(|| run(&mut topics.command("produce copy --from-json"), old));
    let rejected = attempts.take(100).find(|output| !output.status.success());
    assert_fails(&rejected.unwrap(), 1, "Records acknowledged: 0");
}

async fn read_ranges_and_as_a_group(topics: &Topics) {
    let sorted = |line: &str| {
        let mut values: Vec<char> = topics
            .text(&format!("consume {line} -f %v"))
            .chars()
            .collect();
        values.sort_unstable();
        String::from_iter(values)
    };
    let add = |topic: &str, values: std::ops::Range<u32>| {
        let record = |n| json!({"value": n, "timestamp": 1_700_000_000_000_i64 + i64::from(n)});
        let array = Value::from_iter(values.map(record)).to_string();
        topics.feed(&format!("produce {topic} --from-json"), &array);
    };
    topics.text("create left right -p 1");
    add("left", 0..4);
    add("right", 4..8);
    let range = "left right --since 1700000000002 --until 1700000000006";
    assert_eq!(sorted(range), "2345");
    assert_eq!(
        sorted("-t left,right --from-beginning --until 1h"),
        "01234567"
    );
    assert_eq!(sorted("left --since 1h -e"), "");

    // A count within a batch commits exactly what was printed.
    assert_eq!(sorted("left -g readers -n 3"), "012");
    assert_eq!(sorted("left right -g readers -e"), "34567");
    let mut member = topics.start("consume left right -g readers");
    let seen = member.lines(2);
    add("left", 8..9);
    assert_eq!(seen.recv_timeout(LIMIT).unwrap(), "8");
    kill_process(Pid::from_child(&member.0), Signal::INT).unwrap();
    assert_eq!(member.exit_status(LIMIT).await, Some(0));
    add("right", 9..10);
    assert_eq!(sorted("left right -g readers -e"), "9");
}

fn agree_with_kcat(topics: &Topics) {
    if !has_tool("kcat") {
        return;
    }
    let kcat = |line: &str, input: &str| {
        let mut command = Command::new("kcat");
        command.args(["-b", &topics.0, "-t", "mixed"]);
        success(run(command.args(line.split(' ')), input.as_bytes()))
    };
    topics.text("create mixed -p 5");
    let line = |key| format!("key-{key}:{}\n", "value".repeat(50));
    let input: String = (0..10).map(line).collect();
    for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
        topics.feed(&format!("produce mixed -K : -H h=1 -z {codec}"), &input);
        let partitioner = "-X partitioner=murmur2_random";
        kcat(&format!("-P -K : -H h=1 -z {codec} {partitioner}"), &input);
    }
    let sorted = |text: String| {
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    };
    let format = r"-f %k/%p/%o/%T/%h/%s\n";
    let ours = sorted(topics.text(&format!("consume mixed -e {format}")));
    assert_eq!(ours, sorted(kcat(&format!("-C -e -q {format}"), "")));
    assert_eq!(ours.len(), 100);
    let mut places: Vec<_> = ours.iter().map(|line| &line[.."key-0/0".len()]).collect();
    places.dedup();
    assert_eq!(places.len(), 10, "a key has two partitions: {places:?}");

    topics.text("create imported -p 1");
    topics.feed("produce imported --from-json", &kcat("-C -e -q -J", ""));
    let [original, imported] = ["mixed", "imported"]
        .map(|topic| sorted(topics.text(&format!(r"consume {topic} -e -f %k/%T/%h/%s\n"))));
    assert_eq!(original, imported);
}

async fn survive_a_killed_leader(cluster: &mut ProcessCluster, topics: &Topics) {
    const RECORDS: usize = 6_000;
    topics.text("create stream -p 3");
    topics.text("create strict -p 1 --set min.insync.replicas=3");
    cluster.wait_in_sync(LIMIT).await.unwrap();
    let controller = cluster.controller(LIMIT).await.unwrap();
    let partitions = topics.json("describe stream")["partitions"].clone();
    let mut leaders = Vec::new();
    for partition in partitions.as_array().unwrap() {
        let broker = i32::try_from(partition["leader"].as_i64().unwrap()).unwrap();
        leaders.push(cluster.node_of_broker(broker).await.unwrap());
    }
    // Keeping the controller saves the time of an election.
    let victim = *leaders.iter().max_by_key(|n| **n != controller).unwrap();
    let through_victim = Topics(cluster.node(victim).ports.client.to_string());
    let mut consumer = through_victim.start("consume stream --timeout 90s");
    let mut producer = through_victim.start("produce stream -K : --timeout 90s");
    let (seen, mut stdin) = (consumer.lines(RECORDS), producer.0.stdin.take().unwrap());
    let mut values = Vec::new();
    for number in 0..RECORDS {
        stdin
            .write_all(format!("{}:{number}\n", number % 20).as_bytes())
            .unwrap();
        if number == 0 {
            // One line arrives while the input is still open.
            values.push(seen.recv_timeout(LIMIT).unwrap());
        } else if number == RECORDS / 2 {
            cluster.kill(victim).unwrap();
        }
    }
    drop(stdin);
    assert_eq!(producer.exit_status(LIMIT).await, Some(0));
    values.extend((1..RECORDS).map(|_| seen.recv_timeout(LIMIT).unwrap()));
    // The consumer notices its closed pipe without another record.
    assert_eq!(consumer.exit_status(LIMIT).await, Some(0));
    let mut next = BTreeMap::new();
    for number in values.iter().map(|value| value.parse::<usize>().unwrap()) {
        let expected = next.insert(number % 20, number + 20);
        assert_eq!(number, expected.unwrap_or(number % 20));
    }
    assert_eq!(topics.records("stream").len(), RECORDS);

    let mut strict = topics.command("produce strict --timeout 1s");
    assert_fails(&run(&mut strict, b"too few replicas\n"), 1, "Line 1 and");
}
