//! `redrive`: sends the dead letters of a share group back to the topics that they came from.
//!
//! A consumer group stores how far the dead-letter topic has been sent back. It commits after the
//! records are acknowledged, so a failure can repeat a record and cannot skip one.

mod letter;
mod sender;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rivven_cluster::types::Gather as _;
use rivven_cluster::types::text::quoted;
use rivven_cluster::types::transaction::IsolationLevel;
use rivven_kafka_client::{Consumer, Position};
use serde_json::json;

use self::sender::Sender;
use super::{positions, share};
use crate::configs::Owner;
use crate::confirm::Confirm;
use crate::console::{Console, counted};
use crate::failure::Failure;
use crate::kafka_client::{Client, KafkaArgs, clients_of};
use crate::topic_lookup::{route, topic_name};
use crate::{codecs, signals};

pub(super) const TOPIC_KEY: &str = "errors.deadletterqueue.topic.name";
/// How long a partition may be unavailable. It outlasts the session of a run that was killed.
const TIMEOUT: Duration = Duration::from_secs(75);

/// Send the dead letters of a share group back to the topics that they came from
///
/// Each run goes on where the last one has stopped. The consumer group GROUP.redrive stores that
/// position. Every group that reads such a topic gets the records again.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  rivven-node group redrive workers --dry-run
  rivven-node group redrive workers --count 10 --yes")]
pub(crate) struct RedriveArgs {
    /// The share group
    group: String,
    /// The dead-letter topic [default: the group's errors.deadletterqueue.topic.name]
    #[arg(long, value_name = "TOPIC", value_parser = topic_name)]
    from: Option<String>,
    /// Send the records to this topic instead
    #[arg(long, value_name = "TOPIC", value_parser = topic_name)]
    to: Option<String>,
    /// Send at most this many
    #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Only count the dead letters
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    kafka: KafkaArgs,
}

pub(super) fn run(args: &RedriveArgs, console: Console) -> Result<(), Failure> {
    let connect = &clients_of(args.kafka.target())?;
    let client = &mut connect();
    // The letters of a deleted group can still be sent.
    if !(args.from.is_some() && args.to.is_some() || share::exists(client, &args.group)?) {
        let group = quoted(&args.group);
        let message =
            format!("there is no share group {group}; `rivven-node group list` shows them");
        return Err(Failure::BadInput(message));
    }
    let from = dead_letter_topic(client, args)?;
    if args.to.as_ref() == Some(&from) {
        let message = format!("--to names the dead-letter topic {from} itself");
        return Err(Failure::BadInput(message));
    }
    // Send records only to topics that the group reads. Otherwise a client that may write dead letters
    // could make the operator write to any topic.
    let [starts, _] = share::offsets(client, &args.group)?;
    let origins: BTreeSet<_> = starts.into_keys().map(|(topic, _)| topic).gather();
    let sender = || Sender::new(args, &origins, connect, console);
    let progress = format!("{}.redrive", args.group);

    let mut counter = sender().only_counting();
    let (mut letters, unread) = reader(connect(), &from, &progress)?;
    unread.warn(&from, console);
    letters.run(&mut counter, false)?;
    if args.dry_run || counter.sent.is_empty() {
        report(&counter, &from, args.dry_run, console);
        return Ok(());
    }
    let what = summary(&counter, &from);
    let effect = "every group that reads there gets them";
    let (question, effect) = (
        format!("Send {what}? Then {effect}."),
        format!("this sends {what}, and {effect}"),
    );
    args.confirm.require(console, &question, &effect)?;
    let mut sender = sender();
    signals::watch(Arc::clone(&sender.is_stopped))?;
    let outcome = reader(connect(), &from, &progress)?
        .0
        .run_in_group(&progress, &mut sender);
    match outcome {
        Ok(()) => report(&sender, &from, false, console),
        Err(_) if sender.sent.is_empty() => {}
        Err(_) => console.note(&format!("Sent {}.", summary(&sender, &from))),
    }
    Ok(outcome?)
}

fn dead_letter_topic(client: &mut Client, args: &RedriveArgs) -> Result<String, Failure> {
    if let Some(from) = &args.from {
        return Ok(from.clone());
    }
    let configs = Owner::Group(&args.group).describe(client)?.into_iter();
    let name = configs
        .filter(|c| c.name == TOPIC_KEY)
        .find_map(|c| c.value);
    name.filter(|name| !name.is_empty()).ok_or_else(|| {
        let group = quoted(&args.group);
        Failure::BadInput(format!(
            "group {group} has no dead-letter topic; `rivven-node group config {group} --set \
             {TOPIC_KEY}=TOPIC` sets one, and --from names an earlier one"
        ))
    })
}

/// The records of a dead-letter topic that a run cannot read.
#[derive(Default)]
struct Unread {
    /// Deleted since the last run.
    expired: i64,
    /// Behind an open transaction.
    held_back: i64,
}

impl Unread {
    fn warn(&self, topic: &str, console: Console) {
        let Self { expired, held_back } = *self;
        if expired > 0 {
            console.note(&format!(
                "warning: {expired} records of {topic} were deleted before a redrive had read them"
            ));
        }
        if held_back > 0 {
            console.note(&format!(
                "warning: an open transaction holds back the last {held_back} offsets of {topic}; redrive again when it has ended"
            ));
        }
    }
}

/// Reads up to the present end, so that a record which fails again is not sent in a circle.
fn reader(mut client: Client, topic: &str, progress: &str) -> Result<(Consumer, Unread), Failure> {
    let (route, done) = (
        route(&mut client, topic)?,
        positions::committed(&mut client, progress)?,
    );
    let partitions: Vec<_> = (0..route.partition_count()).collect();
    let mut consumer = Consumer::new(client, route, codecs::decompress, TIMEOUT);
    consumer.set_isolation(IsolationLevel::ReadCommitted);
    let mut unread = Unread::default();
    for (index, bounds) in consumer.bounds(&partitions, None)? {
        let done = done.get(&(topic.to_owned(), index)).copied();
        let start = done.unwrap_or(0).max(bounds.start);
        unread.expired += start - done.unwrap_or(start);
        unread.held_back += bounds.end - bounds.readable_end;
        consumer.assign(index, Position::new(start, bounds.readable_end));
    }
    Ok((consumer, unread))
}

fn summary(sender: &Sender<'_>, from: &str) -> String {
    let each = |(topic, count): (&String, &usize)| {
        format!("{} from {from} to {topic}", counted(*count, "dead letter"))
    };
    Vec::from_iter(sender.sent.iter().map(each)).join(", and ")
}

fn report(sender: &Sender<'_>, from: &str, dry_run: bool, console: Console) {
    let (sent, gone) = (&sender.sent, sender.gone);
    let value = json!({"from": from, "sent": sent, "gone": gone, "dry_run": dry_run});
    console.print(&value, || {
        let mut text = match (sent.is_empty(), dry_run) {
            (true, _) => format!(
                "No dead letters of this group are left to send from {from}. \
                 `rivven-node status` reports any that cannot be stored there"
            ),
            (false, true) => format!("Would send {}", summary(sender, from)),
            (false, false) => format!("Sent {}", summary(sender, from)),
        };
        if gone > 0 {
            let gone = counted(gone, "dead letter");
            text += &format!("\nSkipped {gone} without a copy, whose record was not found");
        }
        text
    });
}
