//! `transaction describe`: shows where transactions are open, as the partitions' leaders see it.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use rivven_cluster::types::Gather as _;
use rivven_cluster::types::transaction::IsolationLevel;
use rivven_kafka_client::Route;
use serde::Serialize;

use super::coordinator::{self, Described};
use super::leaders::{self, Open};
use crate::console::{Console, or_dash, short_table, some_of};
use crate::failure::Failure;
use crate::group::output::number;
use crate::kafka_client::{Client, ClientError, KafkaArgs};
use crate::refusal::fail_on;
use crate::topic_lookup::{chosen_partitions, route, topic_name};

/// Show transactions with their partitions, or the transactions that are open in a topic
///
/// FIRST is the transaction's first offset in the partition. Consumers with read_committed stop at
/// STABLE, the last stable offset. END is the high watermark.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  rivven-node transaction describe billing-1
  rivven-node transaction describe --topic orders --partitions 0,3")]
pub(super) struct DescribeArgs {
    /// The transactional ids
    #[arg(value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    #[arg(required_unless_present = "topic", conflicts_with_all = ["topic", "partitions"])]
    ids: Vec<String>,
    /// Ask this topic's leaders, which also know orphans and need no coordinator
    #[arg(short, long, value_parser = topic_name)]
    topic: Option<String>,
    /// Only these partitions of the topic, separated by commas
    #[arg(
        short,
        long,
        alias = "partition",
        value_name = "N",
        value_delimiter = ','
    )]
    partitions: Vec<i32>,
    #[command(flatten)]
    kafka: KafkaArgs,
}

/// A transaction's place in a partition. `None` if it has no record there, or the leader does not say.
#[derive(Debug, Clone, Serialize)]
struct Place {
    topic: String,
    partition: i32,
    first_offset: Option<i64>,
    last_stable_offset: Option<i64>,
    end: Option<i64>,
}

impl Place {
    const HEAD: [&str; 5] = ["TOPIC", "PARTITION", "FIRST", "STABLE", "END"];

    fn cells(&self) -> Vec<String> {
        let mut cells = vec![self.topic.clone(), self.partition.to_string()];
        cells.extend([self.first_offset, self.last_stable_offset, self.end].map(number));
        cells
    }
}

#[derive(Debug, Serialize)]
struct Report {
    #[serde(flatten)]
    transaction: Described,
    partitions: Vec<Place>,
}

#[derive(Debug, Serialize)]
struct OpenRow {
    #[serde(flatten)]
    place: Place,
    producer_id: i64,
    producer_epoch: i16,
    /// `None` if the coordinator does not name it to this client.
    transactional_id: Option<String>,
}

pub(super) fn run(args: &DescribeArgs, console: Console) -> Result<(), Failure> {
    let client = &mut args.kafka.client()?;
    match &args.topic {
        Some(topic) => of_topic(client, topic, &args.partitions, console),
        None => of_ids(client, &args.ids, console),
    }
}

/// Returns each partition with its open transactions. Adds one line to `errors` for each distinct error
/// of the leaders.
fn ask_leaders(
    client: &mut Client,
    route: &mut Route,
    partitions: &[i32],
    errors: &mut Vec<String>,
) -> Result<Vec<(Place, Vec<Open>)>, ClientError> {
    let open = leaders::open_in(client, route, partitions);
    let bounds = route.bounds_at(
        IsolationLevel::ReadCommitted,
        client,
        partitions,
        None,
        Duration::ZERO,
    )?;
    let topic = route.name();
    for why in BTreeSet::from_iter(open.values().filter_map(|open| open.as_ref().err())) {
        let failed = open
            .iter()
            .filter(|(_, open)| open.as_ref().err() == Some(why));
        let names: Vec<_> = failed
            .map(|(index, _)| format!("{topic}-{index}"))
            .collect();
        errors.push(format!("{}: {why}", some_of(&names)));
    }
    let places = open.into_iter().map(|(partition, open)| {
        let bounds = bounds.get(&partition).and_then(|found| found.as_ref().ok());
        let place = Place {
            topic: topic.to_owned(),
            partition,
            first_offset: None,
            last_stable_offset: bounds.map(|bounds| bounds.readable_end),
            end: bounds.map(|bounds| bounds.end),
        };
        (place, open.unwrap_or_default())
    });
    Ok(places.collect())
}

/// Describes the ids that exist, and reports those that do not.
fn of_ids(client: &mut Client, ids: &[String], console: Console) -> Result<(), Failure> {
    let (mut reports, mut missing, mut errors) = (Vec::new(), Vec::new(), Vec::new());
    for id in ids {
        let transaction = match coordinator::describe(client, id) {
            Err(ClientError::BadInput(text)) => {
                missing.push(text);
                continue;
            }
            found => found?,
        };
        let mut partitions = Vec::new();
        for (topic, indexes) in &transaction.topics {
            let mut route = route(client, topic)?;
            for (mut place, open) in ask_leaders(client, &mut route, indexes, &mut errors)? {
                let own = open
                    .iter()
                    .find(|open| open.producer_id == transaction.producer_id);
                place.first_offset = own.map(|open| open.first_offset);
                partitions.push(place);
            }
        }
        reports.push(Report {
            transaction,
            partitions,
        });
    }
    if !reports.is_empty() {
        console.print(&reports, || {
            Vec::from_iter(reports.iter().map(render)).join("\n")
        });
    }
    for error in errors {
        console.note(&format!("note: no first offset for {error}"));
    }
    match missing.is_empty() {
        true => Ok(()),
        false => Err(Failure::BadInput(missing.join("\n"))),
    }
}

fn render(report: &Report) -> String {
    let head = coordinator::render([&report.transaction]);
    if report.partitions.is_empty() {
        return head;
    }
    let places = short_table(&Place::HEAD, report.partitions.iter().map(Place::cells));
    format!("{head}\n{places}")
}

fn of_topic(
    client: &mut Client,
    topic: &str,
    named: &[i32],
    console: Console,
) -> Result<(), Failure> {
    let mut route = route(client, topic)?;
    let partitions = chosen_partitions(&route, named)?;
    let (mut rows, mut errors) = (Vec::new(), Vec::new());
    for (place, open) in ask_leaders(client, &mut route, &partitions, &mut errors)? {
        rows.extend(open.iter().map(|open| OpenRow {
            place: Place {
                first_offset: Some(open.first_offset),
                ..place.clone()
            },
            producer_id: open.producer_id,
            producer_epoch: open.producer_epoch,
            transactional_id: None,
        }));
    }
    let producers: BTreeSet<_> = rows.iter().map(|row| row.producer_id).gather();
    if !producers.is_empty() {
        match coordinator::ids(client, &[], &Vec::from_iter(producers)) {
            Ok(ids) => {
                for row in &mut rows {
                    row.transactional_id = ids.get(&row.producer_id).cloned();
                }
            }
            Err(error) => {
                console.note(&format!("note: the transactional ids are unknown: {error}"))
            }
        }
    }
    let cells = |row: &OpenRow| {
        let id = or_dash(row.transactional_id.as_deref().unwrap_or_default());
        let producer = vec![
            row.producer_id.to_string(),
            row.producer_epoch.to_string(),
            id,
        ];
        [row.place.cells(), producer].concat()
    };
    let header = [&Place::HEAD[..], &["PRODUCER", "EPOCH", "TRANSACTIONAL-ID"]].concat();
    console.print(&rows, || short_table(&header, rows.iter().map(cells)));
    fail_on(&errors)
}
