//! `transaction list`: shows the transactional ids.

use std::time::Duration;

use rivven_cluster::types::Arrange as _;

use super::coordinator::{self, Described, ONGOING};
use crate::console::Console;
use crate::failure::Failure;
use crate::kafka_client::KafkaArgs;
use crate::time;
use crate::topic_lookup::{existing, topic_name};

const STATES: [&str; 6] = [
    "Empty",
    ONGOING,
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
];

/// List the transactional ids, each with the state of its latest transaction
///
/// The state is Empty before the producer has begun a transaction, and Ongoing while one is open.
/// PrepareCommit and PrepareAbort mean that it is decided and that its markers are being written.
/// CompleteCommit and CompleteAbort mean that it has ended.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  rivven-node transaction list
  rivven-node transaction list billing --state Ongoing
  rivven-node transaction list --topic orders --older-than 1m --json")]
pub(super) struct ListArgs {
    /// Only the ids that contain this text
    text: Option<String>,
    /// Only these states, separated by commas
    #[arg(long, value_delimiter = ',', ignore_case = true, value_parser = STATES)]
    state: Vec<String>,
    /// Only these producer ids, separated by commas
    #[arg(long, value_name = "N", value_delimiter = ',')]
    #[arg(value_parser = clap::value_parser!(i64).range(0..))]
    producer_id: Vec<i64>,
    /// Only transactions in progress that write to one of these topics
    #[arg(short, long, value_parser = topic_name, value_delimiter = ',')]
    topic: Vec<String>,
    /// Only transactions that have been in progress for this long
    #[arg(long, value_name = "DURATION", value_parser = time::duration)]
    older_than: Option<Duration>,
    #[command(flatten)]
    kafka: KafkaArgs,
}

impl ListArgs {
    fn names(&self, state: &str) -> bool {
        self.state
            .iter()
            .any(|named| named.eq_ignore_ascii_case(state))
    }

    fn keeps(&self, row: &Described) -> bool {
        let age = row
            .age_ms
            .map(|age| Duration::from_millis(age.unsigned_abs()));
        // The state may have changed since the id was listed.
        (self.state.is_empty() || self.names(&row.state))
            && (self.topic.is_empty() || self.topic.iter().any(|t| row.topics.contains_key(t)))
            && self.older_than.is_none_or(|least| age >= Some(least))
    }
}

pub(super) fn run(args: &ListArgs, console: Console) -> Result<(), Failure> {
    let client = &mut args.kafka.client()?;
    if !args.topic.is_empty() {
        existing(client, &args.topic)?;
    }
    let states: Vec<_> = STATES
        .into_iter()
        .filter(|state| args.names(state))
        .collect();
    let ids = coordinator::ids(client, &states, &args.producer_id)?.into_values();
    let text = args.text.as_deref().unwrap_or_default();
    let ids: Vec<_> = ids.filter(|id| id.contains(text)).collect();
    let mut rows = coordinator::describe_all(client, &ids)?;
    rows.retain(|row| args.keeps(row));
    rows.arrange_by(|a, b| rivven_health::natural_order(&a.transactional_id, &b.transactional_id));
    console.print(&rows, || coordinator::render(&rows));
    Ok(())
}
