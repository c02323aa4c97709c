//! The native client of `cargo xtask bench kafka` and `security`. It sends only standard Kafka
//! requests, and does not know which broker answers them.
#![allow(clippy::print_stderr, reason = "a program prints its errors")]

mod cluster;
mod connection;
mod consumer;
mod flood;
mod producer;
mod retention;
mod sasl;
#[cfg(target_os = "linux")]
mod sendfile;
mod share;
mod tail;
mod tally;
mod tls;
mod transactions;
mod wire;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::{NonZeroU64, NonZeroUsize};
use std::process::ExitCode;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

use cluster::Cluster;
use connection::Connector;
use producer::{Pace, Plan};
use sasl::Login;
use tls::Tls;
use transactions::Version;

const KEYS_HELP: &str = "\
Commands and their keys:

  create    partitions=1, and durability, flush.messages, retention.bytes and segment.bytes if set. The topic has
            three replicas and min ISR 2
  ready     Waits until all replicas are in sync and all leaders answer
  deleted   Counts the records before the log starts
  delete
  produce   seconds=3 value_bytes=128 batch_records=1 in_flight=5 batches_per_request max_records
            depth=1  A closed loop with this many batches in flight per partition
            rate     Records per second, instead of the closed loop
            producers=1  Each has its own connections, and the whole depth or rate
            leaders_move=false  Retries the writes that a former leader refuses
            retained_records  A topic with more is written beyond `seconds`, until its start moves
  tail      groups=3  As produce with a rate, while that many groups read and commit every record
  first     As produce, but writes one batch to each partition of a new topic
  failover  As produce, until another broker leads. Prints the line `writing` first
  consume   seconds=0  Reads the whole topic, and again until the time has passed
  sendfile  dir max_records partitions=1 value_bytes batch_records seconds  As consume, from bare
            sendfile loops over temporary files in `dir`. It contacts no broker
  catch-up  Reads the whole topic once while it writes, as produce does, to the topic in `beside`
  transact  seconds=3 producers=1 version=2|1 value_bytes=128 batch_records=1  Each producer commits
            one transaction after the other, with a batch for each partition. A read_committed
            consumer must get them all. Nothing else may write to the topic
  share     seconds=3 members=1 max_records=500 strict=false rate  The members of a new share group
            fetch and accept the records of partition 0. Prints the line `reading` first
  commit    seconds=3  The only member of a group commits an offset every 5 ms
  flood     kind=half-open|scram|plain connections=5000  Writes as produce does, and logs in again
            and again, while that many connections to the first partition's leader stall or fail
            to log in. Half-open ones are held for `seconds`. The leader must be on loopback

Every command takes ca_file for TLS, and user and password_file for SCRAM-SHA-512.
";
const TOPIC_CONFIGS: [&str; 4] = [
    "durability",
    "flush.messages",
    "retention.bytes",
    "segment.bytes",
];
const KEYS: [&str; 23] = [
    "dir",
    "leaders_move",
    "members",
    "strict",
    "partitions",
    "retained_records",
    "groups",
    "seconds",
    "value_bytes",
    "batch_records",
    "in_flight",
    "batches_per_request",
    "max_records",
    "depth",
    "rate",
    "beside",
    "producers",
    "version",
    "kind",
    "connections",
    "ca_file",
    "user",
    "password_file",
];

/// The longest wait for any progress.
const PATIENCE: Duration = Duration::from_secs(90);
/// The timeout in requests.
const TIMEOUT_MS: i32 = 60_000;

type Error = Box<dyn std::error::Error + Send + Sync>;
type Result<T> = std::result::Result<T, Error>;

#[expect(clippy::disallowed_methods, reason = "pacing and backoff are pauses")]
fn pause(time: Duration) {
    // sleep-ok: paces a load, or separates the attempts of a poll with a deadline
    std::thread::sleep(time);
}

fn join<T>(threads: Vec<ScopedJoinHandle<'_, Result<T>>>) -> Result<Vec<T>> {
    let joined = threads.into_iter().map(ScopedJoinHandle::join);
    joined
        .map(|end| end.map_err(|_| "a thread panicked")?)
        .collect()
}

/// Puts a load on a Kafka cluster, and prints one JSON object
#[derive(clap::Parser)]
#[command(after_help = KEYS_HELP)]
struct Options {
    /// The brokers
    #[arg(
        value_name = "IP:PORT[,IP:PORT...]",
        value_delimiter = ',',
        num_args = 1
    )]
    #[arg(required = true, action = clap::ArgAction::Set)]
    bootstrap: Vec<SocketAddr>,
    command: String,
    topic: String,
    #[arg(value_name = "KEY=VALUE", value_parser = setting)]
    settings: Vec<(String, String)>,
}

fn setting(word: &str) -> Result<(String, String)> {
    match word.split_once('=') {
        Some((key, value)) if KEYS.contains(&key) || TOPIC_CONFIGS.contains(&key) => {
            Ok((key.to_owned(), value.to_owned()))
        }
        _ => Err("unknown setting".into()),
    }
}

struct Settings<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> Settings<'a> {
    fn get<T: FromStr>(&self, key: &str) -> Result<Option<T>> {
        let parse = |text: &&str| {
            text.parse()
                .map_err(|_| format!("{key} cannot be {text:?}"))
        };
        Ok(self.0.get(key).map(parse).transpose()?)
    }

    fn positive(&self, key: &str, default: usize) -> Result<usize> {
        Ok(self.get(key)?.map_or(default, NonZeroUsize::get))
    }

    fn time(&self, default: f64) -> Result<Duration> {
        let seconds = self.get("seconds")?.unwrap_or(default);
        Ok(Duration::try_from_secs_f64(seconds)?)
    }

    fn connector(&self) -> Result<Connector> {
        let login = match (self.0.get("user"), self.0.get("password_file")) {
            (Some(user), Some(file)) => Some(Login::new(user, file)?),
            (None, None) => None,
            _ => return Err("user and password_file need each other".into()),
        };
        let tls = self.0.get("ca_file").copied().map(Tls::new).transpose()?;
        Ok(Connector { tls, login })
    }

    fn plan(&self, topic: &'a str) -> Result<Plan<'a>> {
        Ok(Plan {
            topic,
            pace: match self.get::<NonZeroU64>("rate")? {
                Some(rate) => Pace::Rate(rate.get()),
                None => Pace::Closed(self.positive("depth", 1)?),
            },
            value_bytes: self.get("value_bytes")?.unwrap_or(128),
            batch_records: self.positive("batch_records", 1)?,
            in_flight: self.positive("in_flight", 5)?,
            batches_per_request: self.positive("batches_per_request", usize::MAX)?,
            time: self.time(3.0)?,
            max_records: self.get("max_records")?.unwrap_or(u64::MAX),
            failover: false,
            leaders_move: self.get("leaders_move")?.unwrap_or(false),
        })
    }

    fn share(&self, plan: &Plan<'a>) -> Result<share::Load<'a>> {
        Ok(share::Load {
            topic: plan.topic,
            members: self.positive("members", 1)?,
            fetch_records: self.positive("max_records", 500)?,
            is_strict: self.get("strict")?.unwrap_or(false),
            rate: self.get("rate")?,
            time: plan.time,
        })
    }

    fn transactions(&self, plan: &Plan<'a>) -> Result<transactions::Load<'a>> {
        Ok(transactions::Load {
            topic: plan.topic,
            version: self.get("version")?.unwrap_or(Version::V2),
            producers: self.positive("producers", 1)?,
            value_bytes: plan.value_bytes,
            batch_records: plan.batch_records,
            time: plan.time,
        })
    }
}

fn main() -> ExitCode {
    match run(<Options as clap::Parser>::parse()) {
        Ok(json) => {
            println!("{json}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: Options) -> Result<String> {
    let topic = options.topic.as_str();
    let pairs = options.settings.iter();
    let settings = Settings(pairs.map(|(key, value)| (&**key, &**value)).collect());
    let cluster = Cluster {
        connector: settings.connector()?,
        bootstrap: options.bootstrap,
    };
    let produce = |plan: Plan<'_>| {
        producer::produce(&cluster, &plan, &AtomicBool::new(false)).map(|tally| tally.to_string())
    };
    let plan = settings.plan(topic)?;
    let retained = settings.get("retained_records")?;
    match options.command.as_str() {
        "create" => {
            let mut configs = vec![("min.insync.replicas", "2")];
            configs.extend(
                TOPIC_CONFIGS
                    .iter()
                    .filter_map(|key| Some((*key, *settings.0.get(key)?))),
            );
            let started = Instant::now();
            cluster.create(topic, settings.positive("partitions", 1)?, &configs)?;
            Ok(format!(
                r#"{{"seconds":{}}}"#,
                started.elapsed().as_secs_f64()
            ))
        }
        "ready" => {
            cluster.wait_in_sync(topic)?;
            let records: i64 = cluster.end_offsets(topic)?.iter().sum();
            let leaders = cluster.leaders(topic)?;
            let leaders: Vec<_> = leaders.iter().map(ToString::to_string).collect();
            Ok(format!(r#"{{"records":{records},"leaders":{leaders:?}}}"#))
        }
        "delete" => cluster.delete(topic).map(|()| "{}".to_owned()),
        "deleted" => Ok(format!(
            r#"{{"records":{}}}"#,
            cluster.deleted_records(topic)?
        )),
        "produce" => retention::until_deleted(&cluster, &plan, retained, |plan, stop| {
            let producers = settings.positive("producers", 1)?;
            Ok(producer::produce_together(&cluster, plan, producers, stop)?.to_string())
        }),
        "tail" => {
            let groups = settings.positive("groups", 3)?;
            let (produced, consumed) = tail::run(&cluster, &plan, groups, retained)?;
            Ok(format!(
                r#"{{"consumed":{consumed},"produced":{produced}}}"#
            ))
        }
        "first" => produce(Plan {
            pace: Pace::First,
            ..plan
        }),
        "failover" => produce(Plan {
            failover: true,
            time: PATIENCE,
            ..plan
        }),
        "consume" => Ok(consumer::consume(&cluster, topic, settings.time(0.0)?)?.to_string()),
        #[cfg(target_os = "linux")]
        "sendfile" => {
            let folder = settings.0.get("dir").ok_or("sendfile needs `dir`")?;
            Ok(
                sendfile::run(folder.as_ref(), &plan, settings.positive("partitions", 1)?)?
                    .to_string(),
            )
        }
        "catch-up" => {
            let beside = Plan {
                topic: settings.0.get("beside").ok_or("catch-up needs `beside`")?,
                time: Duration::MAX,
                ..plan
            };
            catch_up(&cluster, topic, &beside)
        }
        "transact" => Ok(settings.transactions(&plan)?.run(&cluster)?.to_string()),
        "share" => settings.share(&plan)?.run(&cluster),
        "commit" => Ok(tail::commit(&cluster, topic, plan.time)?.to_string()),
        "flood" => {
            let flood = flood::Flood {
                kind: settings.get("kind")?.ok_or("flood needs `kind`")?,
                connections: settings.positive("connections", 5_000)?,
                hold: plan.time,
            };
            let time = Duration::MAX;
            flood.run(&cluster, &Plan { time, ..plan })
        }
        other => Err(format!("there is no command {other:?}\n\n{KEYS_HELP}").into()),
    }
}

fn catch_up(cluster: &Cluster, topic: &str, beside: &Plan<'_>) -> Result<String> {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let producer = scope.spawn(|| producer::produce(cluster, beside, &stop));
        let consumed = consumer::consume(cluster, topic, Duration::ZERO);
        stop.store(true, Ordering::Relaxed);
        let produced = producer.join().map_err(|_| "the producer panicked")??;
        Ok(format!(
            r#"{{"consumed":{},"produced":{produced}}}"#,
            consumed?
        ))
    })
}
