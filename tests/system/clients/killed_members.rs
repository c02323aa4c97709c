//! Group members are killed without leaving the group, and their successors continue from the
//! committed offsets. Meanwhile the coordinator is killed and every node is restarted.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rivven_tests::flights::{flights, flights_from};
use rivven_tests::{Failure, wait};

use super::groups::{group, script};
use super::{Client, Fixture, is_installed, python, works};

/// A CSV file of flights, compressed by zstd, to be read instead of those of January.
const FLIGHTS: &str = "RIVVEN_FLIGHTS";
const TOPIC: &str = "flights";
const PARTITIONS: i32 = 6;
/// The timeout of one step. A KIP-848 session lasts at least half a minute.
const STEP: Duration = Duration::from_secs(120);

/// The client of each group, and its protocol or assignor.
const KINDS: [(&str, &str); 6] = [
    ("confluent", "consumer"),
    ("confluent", "range"),
    ("confluent", "cooperative-sticky"),
    ("kafka-python", "range"),
    ("kafka-python", "cooperative-sticky"),
    ("kcat", "range"),
];

/// A group and the records that its members, including killed ones, have processed.
struct Group {
    name: String,
    kind: (&'static str, &'static str),
    members: Vec<Client>,
    processed: BTreeMap<u32, BTreeSet<u64>>,
}

impl Group {
    fn new(kind: (&'static str, &'static str)) -> Self {
        Self {
            name: format!("{}-{}", kind.0, kind.1),
            kind,
            members: Vec::new(),
            processed: BTreeMap::new(),
        }
    }

    fn join(&mut self, fixture: &Fixture) {
        let (client, strategy) = self.kind;
        let mut command = if client == "kcat" {
            let mut command = Command::new("kcat");
            command.args(["-b", &fixture.brokers, "-G", &self.name, "-u", "-q"]);
            // librdkafka counts a broker as down until it needs it again, so after a rolling
            // restart it reports that all brokers are down. It recovers, but kcat exits unless it
            // gets `-E`.
            command.arg("-E");
            for setting in [
                "auto.offset.reset=earliest",
                "session.timeout.ms=6000",
                "heartbeat.interval.ms=600",
                "auto.commit.interval.ms=500",
            ] {
                command.args(["-X", setting]);
            }
            command.args(["-f", "%p %o %o\\n", TOPIC]);
            command
        } else {
            let mut command = Command::new(python());
            command.arg(script("member.py"));
            command.args([&fixture.brokers, TOPIC, &self.name, client, strategy]);
            command
        };
        self.members.push(Client::start(&mut command));
    }

    /// Sends SIGKILL to the oldest member while it is working.
    fn kill_one(&mut self) {
        let mut dead = self.members.remove(0);
        dead.child.kill().unwrap();
        // Count the records that it reported before the kill.
        let mut last: Vec<String> = dead.lines.iter().collect();
        // kcat writes a line in pieces, so the kill can cut it short. That record is not processed.
        last.pop_if(|line| line.split_whitespace().count() < 3);
        self.note(&last);
    }

    fn note(&mut self, lines: &[String]) {
        for line in lines {
            let numbers = line.split(' ').map(|n| n.parse().unwrap());
            let [partition, first, last] = numbers.collect::<Vec<u64>>()[..] else {
                panic!("{}: {line}", self.name);
            };
            let partition = u32::try_from(partition).unwrap();
            let processed = self.processed.entry(partition).or_default();
            processed.extend(first..=last);
        }
    }

    fn count(&mut self) -> usize {
        for member in &mut self.members {
            if let Some(status) = member.child.try_wait().unwrap() {
                let errors = member.errors.take().unwrap().join().unwrap();
                panic!("a member of {} has ended: {status}\n{errors}", self.name);
            }
        }
        let lines = self.members.iter().flat_map(|m| m.lines.try_iter());
        let lines: Vec<String> = lines.collect();
        self.note(&lines);
        self.processed.values().map(BTreeSet::len).sum()
    }
}

/// Waits until every group has processed `count` records.
async fn processed(fixture: &Fixture, groups: &mut [Group], count: usize) {
    let what = format!("every group has processed {count} records");
    let done = wait::until(&what, STEP, async || {
        let missing = groups.iter_mut().filter_map(|group| {
            let has = group.count();
            (has < count).then(|| format!("{} has {has}", group.name))
        });
        let missing: Vec<String> = missing.collect();
        if missing.is_empty() {
            return Ok(());
        }
        Err(Failure::new(missing.join(", ")))
    });
    let done = done.await;
    fixture.pass(done);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: cargo xtask soak clients"]
async fn every_record_is_processed_though_members_and_their_coordinator_are_killed() {
    let module = |name: &str| works(Command::new(python()).args(["-c", &format!("import {name}")]));
    let confluent = is_installed("confluent", "confluent-kafka", module("confluent_kafka"));
    let python = is_installed(
        "kafka-python",
        "kafka-python",
        module("kafka.coordinator.assignors"),
    );
    let kcat = is_installed("kcat", "kcat", works(Command::new("kcat").arg("-V")));
    if !confluent {
        return;
    }
    let records = match std::env::var_os(FLIGHTS) {
        Some(file) => flights_from(Path::new(&file)),
        None => flights(),
    };
    let lines: Vec<String> = records
        .unwrap()
        .into_iter()
        .map(|r| r.value + "\n")
        .collect();
    let mut fixture = Fixture::new().await;
    fixture.topic(TOPIC, PARTITIONS).await;
    let there = |(client, _): &(&str, &str)| match *client {
        "kcat" => kcat,
        "kafka-python" => python,
        _ => true,
    };
    let kinds = KINDS.into_iter().filter(there);
    let mut groups: Vec<Group> = kinds.map(Group::new).collect();
    for group in &mut groups {
        group.join(&fixture);
        group.join(&fixture);
    }
    let mut writer = super::groups::writer(&fixture, TOPIC);
    let third = lines.len() / 3;

    writer.write(&lines[..third].concat());
    processed(&fixture, &mut groups, third / 2).await;
    for group in &mut groups {
        group.kill_one();
        group.join(&fixture);
    }
    writer.write(&lines[third..2 * third].concat());
    // More than the survivors can process without the partitions of the killed members.
    processed(&fixture, &mut groups, 2 * third - third / 10).await;

    let found = fixture.client.group_coordinator(STEP).await;
    let (coordinator, _) = fixture.pass(found);
    let node = fixture.cluster.node_of_broker(coordinator).await.unwrap();
    fixture.cluster.kill(node).unwrap();
    writer.write(&lines[2 * third..].concat());
    for group in &mut groups {
        group.kill_one();
        group.join(&fixture);
    }
    fixture.restart(node).await;
    for node in 0..fixture.cluster.nodes().len() {
        fixture.cluster.stop(node, STEP).await.unwrap();
        fixture.restart(node).await;
    }
    writer.finish_within("writing for the groups", STEP).await;
    processed(&fixture, &mut groups, lines.len()).await;

    for group in &mut groups {
        removed_members_come_back(&fixture, group).await;
        // Nothing is there that was not written, and each partition is read without a gap.
        assert_eq!(group.count(), lines.len(), "{}", group.name);
        for (partition, offsets) in &group.processed {
            let end = offsets.last().unwrap() + 1;
            let missing = u64::try_from(offsets.len()).unwrap() - end;
            assert_eq!(missing, 0, "{} skipped some of {partition}", group.name);
        }
    }
    fixture.cluster.check_no_panic().unwrap();
}

/// An operator removes a member. It rejoins, and the group has two members again.
async fn removed_members_come_back(fixture: &Fixture, readers: &mut Group) {
    let name = readers.name.clone();
    // A KIP-848 consumer rejoins with the same member id, in a later epoch.
    let mut members = async || {
        readers.count();
        let described = group(fixture, &format!("describe {name} --json")).await;
        let described: serde_json::Value =
            serde_json::from_str(&described.map_err(Failure::new)?).unwrap();
        let found = &described[0];
        let members = found["members"].as_array().unwrap();
        let ids: BTreeSet<String> = members.iter().map(|m| m["member"].to_string()).collect();
        if ids.len() != 2 || found["state"] != "Stable" {
            return Err(Failure::new(described.to_string()));
        }
        Ok((ids, found["epoch"].as_i64()))
    };
    let what = format!("{name} has two members");
    let before = wait::until(&what, STEP, &mut members).await;
    let before = fixture.pass(before);
    let gone = before.0.first().unwrap().trim_matches('"');
    let removed = group(fixture, &format!("remove-member {name} --member {gone}")).await;
    fixture.pass(removed.map_err(Failure::new));
    let after = wait::until(&what, STEP, async || {
        let after = members().await?;
        if after == before {
            return Err(Failure::new(format!("{gone} was never away")));
        }
        Ok(())
    });
    let after = after.await;
    fixture.pass(after);
}
