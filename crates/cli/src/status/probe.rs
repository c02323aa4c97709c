//! `status --probe`: produces, consumes and commits through every node, with the caller's login.
//!
//! The probe has a topic with one partition for each node, and a group of the same name. It deletes
//! both, also after Ctrl-C. If it is killed, the nodes do.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::mpsc::{self, Sender};
use std::time::{Duration, Instant, SystemTime};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::fetch_request::FetchTopic;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    CreateTopicsRequest, DeleteGroupsRequest, DeleteTopicsRequest, OffsetCommitRequest,
    OffsetCommitResponse,
};
use rivven_cluster::types::{Address, BatchBuilder, Bytes};
use rivven_health::model::{Node, Overview};
use rivven_health::probe::{self, LIFETIME};
use rivven_kafka_client::requests::{self, METADATA_VERSION, PRODUCE_VERSION};
use rivven_kafka_client::{Connector, is_retriable, next_batch, pause};
use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};

use crate::console::{Console, table};
use crate::failure::Failure;
use crate::kafka_client::{
    Client, ClientError, Operation, Resource, Result, address, reason, text,
};

const CREATE_TOPICS_VERSION: i16 = 7;
const DELETE_TOPICS_VERSION: i16 = 6;
const DELETE_GROUPS_VERSION: i16 = 2;
const FETCH_VERSION: i16 = 11;
const OFFSET_COMMIT_VERSION: i16 = 8;
/// How long a node may take for a request, and for how long a step is repeated.
const STEP_TIME: Duration = Duration::from_secs(5);
const STEP_MS: i32 = 5_000;
/// How long the creation and the deletion of the topic may take, in milliseconds.
const CHANGE_MS: i32 = 15_000;
/// How long all steps may take. It is well below [`LIFETIME`].
const TOTAL_TIME: Duration = Duration::from_secs(25);
/// The most replicas of a partition of the probe.
const MAX_REPLICAS: usize = 3;
const MAX_FETCH_BYTES: i32 = 1 << 16;
/// The exit status after an interruption, as a shell gives it.
const INTERRUPTED: u8 = 130;

/// The outcome of a probe.
#[derive(Debug, Default, Serialize)]
pub(super) struct Probe {
    /// Why the probe could not begin.
    error: Option<String>,
    nodes: Vec<Row>,
}

/// The milliseconds that each step took through one node.
#[derive(Debug, Clone, Default, Serialize)]
struct Row {
    node: String,
    broker: Option<u32>,
    connect_ms: Option<f64>,
    produce_ms: Option<f64>,
    consume_ms: Option<f64>,
    commit_ms: Option<f64>,
    error: Option<String>,
}

impl Probe {
    /// What has failed, each as a sentence.
    pub(super) fn failures(&self) -> Vec<String> {
        let rows = self.nodes.iter().filter_map(|row| {
            let node = super::screen::with_broker(&row.node, row.broker);
            Some(format!(
                "The probe through {node} fails: {}.",
                row.error.as_ref()?
            ))
        });
        let whole = self
            .error
            .iter()
            .map(|error| format!("The probe fails: {error}."));
        whole.chain(rows).collect()
    }

    pub(super) fn table(&self) -> String {
        let header = [
            "PROBE", "BROKER", "CONNECT", "PRODUCE", "CONSUME", "COMMIT", "RESULT",
        ];
        let rows = self.nodes.iter().map(|row| {
            let times = [
                row.connect_ms,
                row.produce_ms,
                row.consume_ms,
                row.commit_ms,
            ];
            let times =
                times.map(|ms| ms.map_or_else(|| "-".to_owned(), |ms| format!("{ms:.1} ms")));
            let broker = row
                .broker
                .map_or_else(|| "-".to_owned(), |id| id.to_string());
            let result = if row.error.is_some() { "failed" } else { "ok" };
            let cells = [row.node.clone(), broker].into_iter().chain(times);
            cells.chain([result.to_owned()]).collect()
        });
        match self.nodes.is_empty() {
            true => String::new(),
            false => format!("\n{}", table(&header, rows)),
        }
    }
}

enum Event {
    Done(usize, Row),
    Interrupted,
}

fn client(addresses: Vec<Address>, connector: &Connector) -> Client {
    Client::new(addresses, connector.clone(), |text| {
        Console::new(false).note(text)
    })
}

/// Fails if the caller's login or rights do not allow a probe, which says nothing about the cluster.
pub(super) fn run(
    (bootstrap, connector): (Vec<Address>, Connector),
    overview: &Overview,
    console: Console,
) -> Result<Probe, Failure> {
    let mut admin = client(bootstrap, &connector);
    let name = probe::name(RandomState::new().hash_one(SystemTime::now()));
    let (sender, events) = mpsc::channel();
    let failed = |error: ClientError| match error {
        ClientError::Denied(_) | ClientError::BadInput(_) => Err(Failure::from(error)),
        error => Ok(Probe {
            error: Some(error.to_string()),
            nodes: Vec::new(),
        }),
    };
    let addresses = match addresses(&mut admin, overview) {
        Ok(addresses) => addresses,
        Err(error) => return failed(error),
    };
    let nodes = || overview.nodes.iter().zip(&addresses);
    let leaders = nodes().filter(|(node, at)| at.is_some() && node.state == "up" && !node.draining);
    let leaders: Vec<_> = leaders.filter_map(|(node, _)| broker(node)).collect();
    catch_signals(sender.clone()).map_err(|error| Failure::Failed(error.to_string()))?;
    if let Err(error) = create(&mut admin, &name, &leaders) {
        if !error.had_no_effect() {
            drop(delete(&mut admin, &name));
        }
        return failed(error);
    }
    let mut rows = Vec::new();
    for (index, (node, address)) in nodes().enumerate() {
        let mut row = Row {
            node: node.name.clone(),
            broker: node.broker,
            ..Row::default()
        };
        let late = Some(format!("it has not finished in {} s", TOTAL_TIME.as_secs()));
        rows.push(Row {
            error: late,
            ..row.clone()
        });
        let partition = (0..)
            .zip(&leaders)
            .find(|(_, id)| Some(**id) == broker(node));
        let (partition, address) = (partition.map(|(index, _)| index), address.clone());
        let absence = match node.state.as_str() {
            "up" => "clients of this listener are not told of it".to_owned(),
            state => format!("its state is {state}"),
        };
        let (sender, connector, name) = (sender.clone(), connector.clone(), name.clone());
        std::thread::spawn(move || {
            row.error = match address {
                Some(at) => through(&mut row, &connector, &at, &name, partition).err(),
                None => Some(absence),
            };
            drop(sender.send(Event::Done(index, row)));
        });
    }
    let (started, mut is_interrupted) = (Instant::now(), false);
    for _ in 0..rows.len() {
        match events.recv_timeout(TOTAL_TIME.saturating_sub(started.elapsed())) {
            Ok(Event::Done(index, row)) => rows[index] = row,
            ended => {
                is_interrupted = ended.is_ok();
                break;
            }
        }
    }
    if let Err(error) = delete(&mut admin, &name) {
        let seconds = LIFETIME.as_secs();
        console.note(&format!(
            "The nodes will delete {name} in {seconds} s: {error}"
        ));
    }
    match is_interrupted {
        true => Err(Failure::Status(INTERRUPTED)),
        false => Ok(Probe {
            error: None,
            nodes: rows,
        }),
    }
}

fn broker(node: &Node) -> Option<i32> {
    node.broker?.try_into().ok()
}

/// The address that clients are given for each node of `overview`.
fn addresses(client: &mut Client, overview: &Overview) -> Result<Vec<Option<Address>>> {
    let metadata = client.metadata(&[])?;
    if overview.cluster.is_some() && metadata.cluster_id.as_deref() != overview.cluster.as_deref() {
        let text =
            "the Kafka port and the admin port belong to different clusters; pass --bootstrap";
        return Err(ClientError::BadInput(text.to_owned()));
    }
    let of = |node| {
        let found = metadata
            .brokers
            .iter()
            .find(|b| Some(b.node_id.0) == broker(node));
        found
            .map(|found| address(&found.host, found.port))
            .transpose()
    };
    overview.nodes.iter().map(of).collect()
}

/// Sends an event at the first SIGINT, SIGTERM or SIGHUP, and ends the process at the second.
fn catch_signals(sender: Sender<Event>) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let entered = runtime.enter();
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    drop(entered);
    std::thread::spawn(move || {
        let mut next = || {
            runtime.block_on(async {
                tokio::select! {
                    _ = interrupt.recv() => {}
                    _ = terminate.recv() => {}
                    _ = hangup.recv() => {}
                }
            });
        };
        next();
        if sender.send(Event::Interrupted).is_ok() {
            next();
        }
        std::process::exit(INTERRUPTED.into());
    });
    Ok(())
}

/// Creates the topic, with one partition for each of `leaders`.
fn create(client: &mut Client, name: &str, leaders: &[i32]) -> Result<()> {
    if leaders.is_empty() {
        return Err(ClientError::Failed("no node can take its topic".to_owned()));
    }
    let assignment = |(index, first): (i32, usize)| {
        let replicas = leaders
            .iter()
            .cycle()
            .skip(first)
            .take(leaders.len().min(MAX_REPLICAS));
        CreatableReplicaAssignment::default()
            .with_partition_index(index)
            .with_broker_ids(replicas.map(|id| (*id).into()).collect())
    };
    let topic = CreatableTopic::default()
        .with_name(text(name).into())
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_assignments((0..).zip(0..leaders.len()).map(assignment).collect());
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(CHANGE_MS);
    let created = client.any(CREATE_TOPICS_VERSION, &request)?.topics.pop();
    let created = created.ok_or_else(ClientError::no_result)?;
    client.require(created.error_code, Operation::Create, Resource::Topic(name))?;
    // A request that was repeated at another node finds the topic.
    if [0, ResponseError::TopicAlreadyExists.code()].contains(&created.error_code) {
        return Ok(());
    }
    let reason = reason(created.error_code, created.error_message.as_ref());
    Err(ClientError::Failed(format!(
        "its topic cannot be created: {reason}"
    )))
}

/// Deletes the topic first, so that no late commit creates the group again.
fn delete(client: &mut Client, name: &str) -> Result<()> {
    let topic = DeleteTopicState::default().with_name(Some(text(name).into()));
    let request = DeleteTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(CHANGE_MS);
    let topics = client.any(DELETE_TOPICS_VERSION, &request)?.responses;
    let request = DeleteGroupsRequest::default().with_groups_names(vec![text(name).into()]);
    let groups = client.at_coordinator(name, DELETE_GROUPS_VERSION, &request, |response| {
        response.results.first().map_or(0, |group| group.error_code)
    })?;
    let gone = [
        ResponseError::UnknownTopicOrPartition,
        ResponseError::GroupIdNotFound,
    ];
    let codes = topics.iter().map(|topic| topic.error_code);
    let codes = codes.chain(groups.results.iter().map(|group| group.error_code));
    codes
        .filter(|code| !gone.iter().any(|gone| gone.code() == *code))
        .try_for_each(|code| crate::kafka_client::check(code, || "cannot delete it".to_owned()))
}

/// Repeats `attempt` while its error code may pass. Returns the milliseconds of the last attempt.
fn timed(step: &str, mut attempt: impl FnMut() -> Result<i16>) -> Result<Option<f64>, String> {
    let first = Instant::now();
    loop {
        let started = Instant::now();
        match attempt().map_err(|error| format!("cannot {step}: {error}"))? {
            0 => return Ok(Some((started.elapsed().as_secs_f64() * 1e4).round() / 10.0)),
            code if is_retriable(code) && first.elapsed() < STEP_TIME => pause(),
            code => return Err(format!("cannot {step}: {}", reason(code, None))),
        }
    }
}

/// Runs the steps through the node at `at`. One without a partition, as in a drain, only connects.
fn through(
    row: &mut Row,
    connector: &Connector,
    at: &Address,
    name: &str,
    partition: Option<i32>,
) -> Result<(), String> {
    let mut client = client(vec![at.clone()], connector);
    row.connect_ms = timed("connect", || {
        client
            .call(at, METADATA_VERSION, &requests::metadata([]))
            .map(|_| 0)
    })?;
    let Some(partition) = partition else {
        return Ok(());
    };
    let now = jiff::Timestamp::now().as_millisecond();
    let batch = BatchBuilder::new(now).record(0, Some(b"probe"), Some(row.node.as_bytes()));
    let batch = batch.build().map_err(|error| error.to_string())?;
    let request = requests::produce(name, vec![(partition, batch.bytes().clone())], STEP_TIME);
    let mut offset = 0;
    row.produce_ms = timed("produce", || {
        let topic = client.call(at, PRODUCE_VERSION, &request)?.responses.pop();
        let result = topic.and_then(|mut topic| topic.partition_responses.pop());
        let result = result.ok_or_else(ClientError::no_result)?;
        client.require(result.error_code, Operation::Write, Resource::Topic(name))?;
        offset = result.base_offset;
        Ok(result.error_code)
    })?;
    let topic = FetchTopic::default().with_topic(text(name).into());
    let request = requests::fetch(
        topic,
        &[(partition, offset)],
        STEP_MS,
        (MAX_FETCH_BYTES, MAX_FETCH_BYTES),
    );
    row.consume_ms = timed("consume", || {
        let topic = client.call(at, FETCH_VERSION, &request)?.responses.pop();
        let result = topic.and_then(|mut topic| topic.partitions.pop());
        let result = result.ok_or_else(ClientError::no_result)?;
        client.require(result.error_code, Operation::Read, Resource::Topic(name))?;
        let read = next_batch(&mut result.records.unwrap_or_else(Bytes::new));
        let read = read.map_err(ClientError::Failed)?;
        match result.error_code {
            0 if read.is_none_or(|read| !holds(read.payload(), &row.node)) => Err(
                ClientError::Failed("the record has not come back".to_owned()),
            ),
            code => Ok(code),
        }
    })?;
    let request = commit(name, partition, offset + 1);
    row.commit_ms = timed("commit", || {
        let code = |response: &OffsetCommitResponse| {
            let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            partitions
                .next()
                .map_or(0, |partition| partition.error_code)
        };
        Ok(code(&client.at_coordinator(
            name,
            OFFSET_COMMIT_VERSION,
            &request,
            code,
        )?))
    })?;
    Ok(())
}

/// Whether the records of a batch end in one with this value and no headers.
fn holds(records: &[u8], value: &str) -> bool {
    records.ends_with(&[value.as_bytes(), &[0]].concat())
}

fn commit(name: &str, partition: i32, offset: i64) -> OffsetCommitRequest {
    let partition = OffsetCommitRequestPartition::default()
        .with_partition_index(partition)
        .with_committed_offset(offset);
    let topic = OffsetCommitRequestTopic::default()
        .with_name(text(name).into())
        .with_partitions(vec![partition]);
    OffsetCommitRequest::default()
        .with_group_id(text(name).into())
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic])
}
