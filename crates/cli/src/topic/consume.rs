//! `topic consume`: prints records, alone or as a member of a consumer group.

use std::collections::BTreeSet;
use std::io::{self, BufWriter, IsTerminal as _, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rivven_cluster::types::transaction::IsolationLevel;
use rivven_kafka_client::{ClientError, Consumer, Position, Record, Route, Sink};

use super::output::{self, Consumed, Format, Template};
use crate::codecs;
use crate::console::{Console, quoted, some_of};
use crate::failure::Failure;
use crate::kafka_client::KafkaArgs;
use crate::time::{self, Moment};
use crate::topic_lookup::{self, topic_name};

/// Print the records of topics, and wait for new ones
///
/// It prints each value on a line. With --json it prints each record as a JSON object on a line.
/// Without --group it joins no consumer group and commits no offsets.
///
/// It keeps the order within a partition, but not between partitions or topics. Transaction markers take an
/// offset each, and are never printed. If retention deletes records before they are read, the command says
/// so on standard error and continues.
///
/// A pipe or a file gets the bytes unchanged. A terminal gets \xNN for control characters and invalid
/// UTF-8. The command ends with status 0 when its reader does, as in `consume orders | head`. It fails at
/// once if no node responds.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  rivven-node topic consume orders
  rivven-node topic consume orders --offset -10 --until-end --json
  rivven-node topic consume orders refunds --since 2h --until 1h
  rivven-node topic consume orders --isolation-level read_committed
  rivven-node topic consume orders --group billing")]
pub(crate) struct ConsumeArgs {
    /// The names of the topics
    #[arg(value_name = "TOPIC", value_parser = topic_name, value_delimiter = ',')]
    #[arg(required_unless_present = "topic")]
    topics: Vec<String>,
    /// A topic, as other tools name it
    #[arg(short, long, value_parser = topic_name, value_delimiter = ',')]
    topic: Vec<String>,
    /// Share the partitions with this consumer group, begin at its offsets, and commit what is printed
    ///
    /// The command joins with the consumer protocol (KIP-848). --offset and --since apply only to
    /// partitions without a committed offset. It commits every second, before it gives up a partition, and
    /// when it ends, also after Ctrl-C or SIGTERM. After `kill -9`, the group reads the last records again.
    /// A record in a pipe counts as printed, so take a few records with --count and not with `head`.
    #[arg(short, long, conflicts_with = "partitions")]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    group: Option<String>,
    /// Where to begin in each partition: start, end, an offset, or -N for the last N offsets
    /// [default: start]
    ///
    /// -N gives fewer than N records where the offsets have gaps or transaction markers.
    #[arg(short, long, allow_negative_numbers = true, value_parser = Start::parse)]
    offset: Option<Start>,
    /// The same as --offset start
    #[arg(long, conflicts_with_all = ["offset", "since"])]
    from_beginning: bool,
    /// Begin at the first record of this time or later: '2026-03-01 14:00' (UTC), 1h for an hour ago,
    /// or the milliseconds that %d prints
    ///
    /// A time may also be `now`. A number of ten digits is refused, because it looks like seconds.
    #[arg(long, value_name = "TIME", conflicts_with = "offset", value_parser = time::moment)]
    #[arg(allow_hyphen_values = true)]
    since: Option<Moment>,
    /// Stop before the first record of this time or later
    ///
    /// A partition without such a record stops at its end once that time has passed.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = time::moment)]
    until: Option<Moment>,
    /// Only these partitions, separated by commas
    #[arg(
        short,
        long,
        alias = "partition",
        value_name = "N",
        value_delimiter = ','
    )]
    #[arg(value_parser = clap::value_parser!(i32).range(0..))]
    partitions: Vec<i32>,
    /// Stop after this many records
    #[arg(short = 'n', long, alias = "num", value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Stop at the offsets where the partitions end now
    ///
    /// With read_committed, a partition ends at its last stable offset, which is the start of its oldest
    /// open transaction. With --group, the command reads the partitions that it is assigned, and waits up
    /// to --timeout for other members to give them up.
    #[arg(short = 'e', long)]
    until_end: bool,
    /// Which records of transactions to print
    #[arg(
        long,
        value_name = "LEVEL",
        ignore_case = true,
        default_value = "read_uncommitted"
    )]
    isolation_level: Isolation,
    /// Print each record by a template, such as '%p %o %k %v\n': %t topic, %p partition, %o offset,
    /// %d timestamp, %k key, %v value, %h headers
    #[arg(short, long, value_name = "TEMPLATE", value_parser = Template::parse)]
    format: Option<Template>,
    /// Give up on a partition that cannot be read for this long
    #[arg(long, value_name = "DURATION", default_value = "30s")]
    #[arg(value_parser = time::duration)]
    timeout: Duration,
    #[command(flatten)]
    kafka: KafkaArgs,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
#[value(rename_all = "snake_case")]
enum Isolation {
    /// All records, also those of open and aborted transactions
    #[value(alias = "read-uncommitted")]
    ReadUncommitted,
    /// No aborted record, and nothing from the start of an open transaction on
    #[value(alias = "read-committed")]
    ReadCommitted,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Start {
    Offset(i64),
    /// This many offsets before the end.
    Last(i64),
}

impl Start {
    fn parse(text: &str) -> Result<Self, &'static str> {
        match (text.to_lowercase().as_str(), text.parse::<i64>()) {
            ("start" | "beginning" | "earliest", _) => Ok(Self::Offset(0)),
            ("end" | "latest", _) => Ok(Self::Last(0)),
            (_, Ok(number)) if text.starts_with('-') => Ok(Self::Last(number.saturating_abs())),
            (_, Ok(offset)) => Ok(Self::Offset(offset)),
            _ => Err("expected start, end, an offset, or -N for the last N offsets"),
        }
    }

    fn within(self, start: i64, end: i64) -> i64 {
        let offset = match self {
            Self::Offset(offset) => offset,
            Self::Last(count) => end.saturating_sub(count),
        };
        offset.min(end).max(start)
    }
}

/// Prints records until enough are printed or nobody reads them.
#[derive(Debug)]
struct Printer<W> {
    out: W,
    format: Format,
    topic: String,
    left: u64,
    /// Set when the reader has gone, or a signal asks for the end.
    is_closed: Arc<AtomicBool>,
    /// Whether a write has failed because the reader has gone. That is no failure of the command.
    is_broken: bool,
    console: Console,
    /// Whether the user knows that the command waits, or need not know.
    is_announced: bool,
}

impl<W: Write> Sink for Printer<W> {
    fn begin(&mut self, topic: &str) {
        topic.clone_into(&mut self.topic);
    }

    fn wanted(&self) -> u64 {
        self.left
    }

    fn take(&mut self, partition: i32, records: &[(i64, Record)]) -> Result<(), ClientError> {
        for (offset, record) in records {
            if self.left > 0 {
                let consumed = Consumed {
                    topic: &self.topic,
                    partition,
                    offset: *offset,
                    record,
                };
                self.left -= 1;
                let written = self.format.write(&mut self.out, &consumed);
                self.check(written)?;
            }
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), ClientError> {
        let flushed = self.out.flush();
        self.check(flushed)
    }

    fn is_done(&self) -> bool {
        self.left == 0 || self.is_closed.load(Ordering::Relaxed)
    }

    fn idle(&mut self) {
        if !std::mem::replace(&mut self.is_announced, true) {
            self.console.note("Waiting for records. Ctrl-C ends.");
        }
    }

    fn note(&self, text: &str) {
        self.console.note(text);
    }
}

impl<W> Printer<W> {
    fn check(&mut self, written: io::Result<()>) -> Result<(), ClientError> {
        written.map_err(|error| {
            self.is_broken = error.kind() == io::ErrorKind::BrokenPipe;
            ClientError::Failed(format!("cannot print a record: {error}"))
        })
    }
}

pub(super) fn run(args: &ConsumeArgs, console: Console) -> Result<(), Failure> {
    let format = Format::choose(console, args.format.clone())?;
    let mut consumer = consumer(args, console)?;
    let mut printer = Printer {
        out: BufWriter::new(io::stdout()),
        format,
        topic: String::new(),
        left: args.count.unwrap_or(u64::MAX),
        is_closed: output::watch_stdout(),
        is_broken: false,
        console,
        is_announced: args.until_end || !io::stdout().is_terminal(),
    };
    let outcome = match &args.group {
        Some(group) => {
            let has_start = args.offset.is_some() || args.since.is_some() || args.from_beginning;
            if has_start && consumer.has_offsets_in(group)? {
                let group = quoted(group);
                console.note(&format!(
                    "note: group {group} continues at its offsets where it has some; \
                     `rivven-node group reset {group}` moves them"
                ));
            }
            crate::signals::watch(Arc::clone(&printer.is_closed))?;
            consumer.run_in_group(group, &mut printer)
        }
        None => consumer.run(&mut printer, args.partitions.is_empty() && !args.until_end),
    };
    if printer.is_broken {
        return Ok(());
    }
    Ok(outcome?)
}

/// A consumer with the partitions and the range that the command line names.
fn consumer(args: &ConsumeArgs, console: Console) -> Result<Consumer, Failure> {
    if let (Some(since), Some(until)) = (args.since, args.until)
        && since.millis > until.millis
    {
        let message = "--since is later than --until; a duration counts back from now";
        return Err(Failure::BadInput(message.to_owned()));
    }
    for note in [args.since, args.until]
        .iter()
        .flatten()
        .filter_map(Moment::doubt)
    {
        console.note(&note);
    }
    let names = BTreeSet::from_iter(args.topics.iter().chain(&args.topic).cloned());
    let names = Vec::from_iter(names);
    let mut client = args.kafka.client()?;
    let metadata = topic_lookup::existing(&mut client, &names)?;
    let mut routes = names.iter().map(|name| Route::new(&metadata, name));
    let first = routes.next().ok_or_else(ClientError::no_result)??;
    let mut count = first.partition_count();
    let mut consumer = Consumer::new(client, first, codecs::decompress, args.timeout);
    consumer.set_isolation(match args.isolation_level {
        Isolation::ReadUncommitted => IsolationLevel::ReadUncommitted,
        Isolation::ReadCommitted => IsolationLevel::ReadCommitted,
    });
    for name in &names {
        assign(&mut consumer, (name, count), args, console)?;
        if let Some(next) = routes.next().transpose()? {
            count = next.partition_count();
            consumer.add_topic(next);
        }
    }
    if let Some(until) = args.until {
        consumer.stop_at_time(until.millis);
    }
    Ok(consumer)
}

/// Assigns the partitions to read, of the `count` that the topic has.
fn assign(
    consumer: &mut Consumer,
    (topic, count): (&str, i32),
    args: &ConsumeArgs,
    console: Console,
) -> Result<(), Failure> {
    let start = args.offset.unwrap_or(Start::Offset(0));
    let check = |index: &i32| topic_lookup::check_partition(topic, count, *index);
    let checked = args.partitions.iter().try_for_each(check);
    checked.map_err(Failure::BadInput)?;
    let mut partitions = Vec::from_iter(BTreeSet::from_iter(args.partitions.clone()));
    if partitions.is_empty() {
        partitions.extend(0..count);
    }
    if start == Start::Offset(0) && args.since.is_none() && !args.until_end {
        return Ok(consumer.assign_from_start(&partitions)?);
    }
    let bounds = consumer.bounds(&partitions, args.since.map(|since| since.millis))?;
    let highest = bounds.values().map(|bounds| bounds.end).max().unwrap_or(0);
    if let Start::Offset(offset @ 1..) = start {
        if offset > highest {
            return Err(Failure::BadInput(format!(
                "offset {offset} is beyond the end of {topic}, which is {highest}"
            )));
        }
        for (index, bounds) in bounds.iter().filter(|(_, b)| offset < b.start) {
            let start = bounds.start;
            let note = format!("{topic}-{index} starts at offset {start}.");
            console.note(&note);
        }
    }
    let held = bounds.iter().filter(|(_, b)| b.readable_end < b.end);
    let held: Vec<_> = held.map(|(index, _)| format!("{topic}-{index}")).collect();
    if args.until_end && !held.is_empty() {
        console.note(&format!(
            "note: reading stops at the last stable offset of {}; `rivven-node transaction describe \
             --topic {topic}` shows the open transactions. One that has ended holds that offset until \
             the replicas have its marker, and `rivven-node status` shows which are missing",
            some_of(&held)
        ));
    }
    for (index, bounds) in bounds {
        let stop = if args.until_end {
            bounds.readable_end
        } else {
            i64::MAX
        };
        let end = match start {
            Start::Offset(_) => bounds.end,
            Start::Last(_) => bounds.readable_end,
        };
        consumer.assign(index, Position::new(start.within(bounds.start, end), stop));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_count_ends_the_output_within_a_batch() {
        let mut printer = Printer {
            out: Vec::new(),
            format: Format::Text {
                template: Template::parse("%o ").unwrap(),
                escapes: false,
            },
            topic: "t".to_owned(),
            left: 1,
            is_closed: Arc::default(),
            is_broken: false,
            console: Console::new(false),
            is_announced: true,
        };
        printer
            .take(0, &[20, 22].map(|at| (at, Record::default())))
            .unwrap();
        assert!(printer.is_done());
        assert_eq!(printer.out, b"20 ");
    }

    #[test]
    fn a_start_is_kept_within_the_log() {
        let at = |text| Start::parse(text).map(|start| start.within(10, 20));
        let starts = ["start", "END", "15", "99", "-3", "-99", "-0"].map(at);
        assert_eq!(starts, [10, 20, 15, 20, 17, 10, 20].map(Ok));
        assert!(at("yesterday").is_err());
    }
}
