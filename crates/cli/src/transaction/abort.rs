//! `transaction abort`: aborts an open transaction and fences its producer.

use clap::builder::NonEmptyStringValueParser;
use kafka_protocol::ResponseError;
use rivven_kafka_client::is_retriable;
use serde_json::json;

use super::coordinator::{self, Described, ONGOING};
use super::leaders;
use crate::confirm::Confirm;
use crate::console::Console;
use crate::failure::Failure;
use crate::kafka_client::{Client, ClientError, KafkaArgs};
use crate::topic_lookup::{chosen_partitions, route, topic_name};

const EFFECT: &str = "discards its records and offsets, and fences its producer";
/// Through how many of a transaction's partitions the abort is tried.
const MAX_PARTITIONS_TRIED: usize = 16;

/// Abort an open transaction in all its partitions, and fence its producer
///
/// An application that commits after a restart, as Flink does, loses the transaction's records. Restart
/// the application instead, if you can. A transaction that is already committed stays committed.
///
/// The transaction's records and offsets are discarded. An orphan is aborted only in the partition that you
/// name. The exit status is 1 if no transaction is open, or if it is already decided.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  rivven-node transaction abort billing-1
  rivven-node transaction abort --producer-id 4007 --yes
  rivven-node transaction abort --topic orders --partition 3 --producer-id 4007")]
pub(super) struct AbortArgs {
    /// The transactional id
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    #[arg(required_unless_present_any = ["producer_id", "topic", "partition"])]
    #[arg(conflicts_with_all = ["producer_id", "topic", "partition"])]
    id: Option<String>,
    /// The producer id, in place of the transactional id
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(0..))]
    producer_id: Option<i64>,
    /// For an orphan, which the coordinator does not know: the topic in which it is open
    #[arg(short, long, value_parser = topic_name, requires_all = ["partition", "producer_id"])]
    topic: Option<String>,
    /// The partition of that topic
    #[arg(short, long, value_name = "N", requires = "topic")]
    partition: Option<i32>,
    /// Only show the transaction
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    kafka: KafkaArgs,
}

impl AbortArgs {
    fn confirm(&self, client: &mut Client, console: Console, shown: &str) -> Result<(), Failure> {
        let question = format!("{shown}Abort this transaction? That {EFFECT}.");
        self.confirm.require(
            console,
            &question,
            &format!("aborting a transaction {EFFECT}"),
        )?;
        client.disconnect();
        Ok(())
    }
}

pub(super) fn run(args: &AbortArgs, console: Console) -> Result<(), Failure> {
    let client = &mut args.kafka.client()?;
    let id = match (args.producer_id, args.topic.as_deref().zip(args.partition)) {
        (Some(producer), Some(at)) => return in_partition(client, producer, at, args, console),
        (Some(producer), None) => {
            let found = coordinator::ids(client, &[], &[producer])?.remove(&producer);
            found.ok_or_else(|| {
                Failure::BadInput(format!(
                    "no transactional id that {} may describe has the producer id {producer}; for an \
                     orphan, add --topic and --partition",
                    client.who()
                ))
            })?
        }
        (None, _) => args.id.clone().unwrap_or_default(),
    };
    let open = coordinator::describe(client, &id)?;
    if open.state != ONGOING {
        let why = match open.state.starts_with("Prepare") {
            true => ". It is decided and waits for its markers; `rivven-node status` says why",
            false => "",
        };
        let state = open.state;
        return Err(Failure::Failed(format!(
            "{id:?} has no open transaction: its state is {state}{why}"
        )));
    }
    let shown = coordinator::render([&open]);
    if !args.dry_run {
        args.confirm(client, console, &shown)?;
        abort(client, &open)?;
    }
    let value = json!({"aborted": open, "dry_run": args.dry_run});
    console.print(&value, || match args.dry_run {
        true => format!("Would abort:\n{shown}"),
        false => format!(
            "Aborted the transaction of {id:?}, and fenced producer {}",
            open.producer_id
        ),
    });
    Ok(())
}

/// Kafka has two ways. A leader takes an operator's abort, but only if the transaction has records in
/// its partition. The coordinator lets a new producer take the id over, which needs a right on the id.
fn abort(client: &mut Client, open: &Described) -> Result<(), Failure> {
    let id = &open.transactional_id;
    let mut now = coordinator::describe(client, id)?;
    let topics = open.topics.iter();
    let partitions = topics.flat_map(|(topic, indexes)| indexes.iter().map(move |i| (topic, *i)));
    let mut refusal = None;
    for (topic, index) in partitions.take(MAX_PARTITIONS_TRIED) {
        if !now.continues(open) || refusal.is_some() {
            break;
        }
        let route = route(client, topic)?;
        if route.leader(index).is_some() {
            refusal = leaders::abort(
                client,
                &route,
                index,
                (open.producer_id, open.producer_epoch),
            )
            .err();
            now = coordinator::describe(client, id)?;
        }
    }
    if now.continues(open) {
        coordinator::fence(client, open).map_err(|error| match refusal {
            Some(first) => {
                Failure::Failed(format!("neither way to abort works:\n{first}\n{error}"))
            }
            None => error.into(),
        })?;
        return match coordinator::describe(client, id)?.continues(open) {
            true => Err(Failure::Failed(format!(
                "the transaction of {id:?} is still open; try again"
            ))),
            false => Ok(()),
        };
    }
    match now.state.ends_with("Abort") {
        true => Ok(()),
        false => Err(Failure::Failed(format!(
            "the transaction has ended meanwhile, and may have committed; the state of {id:?} is now {}",
            now.state
        ))),
    }
}

fn in_partition(
    client: &mut Client,
    producer: i64,
    (topic, index): (&str, i32),
    args: &AbortArgs,
    console: Console,
) -> Result<(), Failure> {
    let route = route(client, topic)?;
    let partitions = chosen_partitions(&route, &[index])?;
    let find = |client: &mut Client| {
        let found = leaders::open_in(client, &route, &partitions).remove(&index);
        let found = found.ok_or_else(ClientError::no_result)?;
        let found = found.map_err(|why| Failure::Failed(format!("{topic}-{index}: {why}")))?;
        let own = found.into_iter().find(|open| open.producer_id == producer);
        own.ok_or_else(|| {
            Failure::Failed(format!(
                "producer {producer} has no open transaction in {topic}-{index}; `rivven-node \
                 transaction describe --topic {topic}` shows those that have"
            ))
        })
    };
    let open = find(client)?;
    let (epoch, first) = (open.producer_epoch, open.first_offset);
    let what =
        format!("the transaction of producer {producer} from offset {first} of {topic}-{index}");
    if !args.dry_run {
        args.confirm(client, console, &format!("Found {what}. "))?;
        if find(client)?.first_offset != first {
            return Err(Failure::Failed(format!("{what} has ended meanwhile")));
        }
        leaders::abort(client, &route, index, (producer, epoch)).map_err(|error| match error {
            ClientError::Refused { code, .. } if code == ResponseError::InvalidTxnState.code() => {
                Failure::Failed(format!("{what} is already committed"))
            }
            ClientError::Refused { code, .. } if is_retriable(code) => Failure::Failed(format!(
                "{error}; the abort may still take effect. It needs the coordinator and enough \
                 in-sync replicas: see `rivven-node status`"
            )),
            other => other.into(),
        })?;
    }
    let aborted = json!({
        "topic": topic, "partition": index, "first_offset": first,
        "producer_id": producer, "producer_epoch": epoch,
    });
    let verb = if args.dry_run {
        "Would abort"
    } else {
        "Aborted"
    };
    console.print(
        &json!({"aborted": aborted, "dry_run": args.dry_run}),
        || format!("{verb} {what}"),
    );
    Ok(())
}
