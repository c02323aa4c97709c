//! One run: starts the cluster, injects and heals faults repeatedly, and checks the result.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use super::compaction::{CompactedTopic, Written};
use super::creators::{Creators, Races};
use super::librdkafka::Librdkafka;
use super::nemesis::{Episode, Nemesis, Schedule};
use super::options::ChaosOptions;
use super::queue::Queue;
use super::report::{ChaosReport, Figure};
use super::testbed::{LIMIT, NODES, Testbed, obstacle};
use super::transactions::Pipeline;
use super::workload::Workload;
use crate::Failure;
use crate::check::{LogReport, compare_replicas};
use crate::demo::Console;
use crate::kafka::{KafkaClient, ReadPartition, TopicInfo};
use crate::process::python_with_librdkafka;
use crate::wait;

/// The topic of our own clients.
const TOPIC: &str = "chaos";
const PARTITIONS: i32 = 6;
/// The topic of librdkafka.
const OTHER_TOPIC: &str = "librdkafka";
const OTHER_PARTITIONS: u32 = 3;
const REPLICAS: i16 = 3;
const MIN_ISR: i32 = 2;
/// The small disk's space for everything but records, the space of one record, and the disk's
/// maximum size.
const DISK_MEBIBYTES: u64 = 96;
const BYTES_PER_RECORD: u64 = 200;
const MAX_DISK_MEBIBYTES: u64 = 2_048;
/// What the transactions add to the small disk.
const TRANSACTION_BYTES_PER_SEC: u64 = 32 << 10;
/// What an episode takes on average, with its recovery.
const SECS_PER_EPISODE: u64 = 10;

/// Returns false if a check failed, and an error only if the run could not start.
pub async fn run_chaos(options: ChaosOptions) -> Result<bool, Failure> {
    let console = Console::new();
    let seed = options
        .seed
        .unwrap_or_else(|| RandomState::new().hash_one("chaos") >> 32);
    let mut report = ChaosReport::new(seed);
    let mut nemeses = Vec::new();
    for nemesis in &options.only {
        match obstacle(*nemesis) {
            None => nemeses.push(*nemesis),
            Some(reason) => report.skip(&console, nemesis.name(), &reason),
        }
    }
    if nemeses.is_empty() {
        console.line("every nemesis was skipped");
        return Ok(true);
    }
    let names: Vec<&str> = nemeses.iter().map(|nemesis| nemesis.name()).collect();
    console.line(&format!("seed {seed}; {}", names.join(", ")));
    let testbed = Testbed::start(&nemeses, disk_mebibytes(&options), seed).await?;
    let mut run = Run {
        client: KafkaClient::new(testbed.cluster.bootstrap()),
        testbed,
        console,
        options,
        report,
        active_fault: None,
    };
    let outcome = run.proceed(&nemeses).await;
    let panicked = run.testbed.cluster.check_no_panic();
    let Run {
        testbed,
        console,
        options,
        mut report,
        ..
    } = run;
    for failure in [outcome, panicked].into_iter().filter_map(Result::err) {
        report.violation(&console, "run", &failure.to_string());
    }
    if !report.is_ok() {
        let files = testbed.keep();
        if let Err(error) = report.keep(&files) {
            console.line(&format!("cannot save the violations: {error}"));
        }
        console.line(&format!("logs and data of all nodes: {}", files.display()));
    }
    report.print_report(&console);
    if options.json {
        console.line(&report.to_json());
    }
    Ok(report.is_ok())
}

struct Run {
    testbed: Testbed,
    client: KafkaClient,
    console: Console,
    options: ChaosOptions,
    report: ChaosReport,
    /// The fault that has not been healed yet, and its target node.
    active_fault: Option<(Episode, usize)>,
}

/// All clients of the cluster.
struct Clients {
    own: Workload,
    compacted: CompactedTopic,
    creators: Creators,
    librdkafka: Option<Librdkafka>,
    pipeline: Option<Pipeline>,
    queue: Queue,
}

impl Run {
    async fn proceed(&mut self, nemeses: &[Nemesis]) -> Result<(), Failure> {
        let mut clients = self.clients().await?;
        self.testbed.check_preload()?;
        let started = Instant::now();
        let outcome = self.episodes(nemeses, started, &mut clients).await;
        self.report.secs = started.elapsed().as_secs();
        if let Err(failure) = &outcome {
            // Acknowledged records are checked even after a failed episode.
            let text = format!("given up: {failure}; running the final checks");
            self.console.line(&text);
            if let Some((episode, target)) = self.active_fault.take()
                && let Err(failure) = self.testbed.heal(&episode, target).await
            {
                self.console
                    .line(&format!("           not healed: {failure}"));
            }
        }
        let checked = self.final_checks(clients).await;
        if let (Err(_), Err(failure)) = (&outcome, &checked) {
            self.report
                .violation(&self.console, "final checks", &failure.to_string());
        }
        outcome.and(checked)
    }

    async fn episodes(
        &mut self,
        nemeses: &[Nemesis],
        started: Instant,
        clients: &mut Clients,
    ) -> Result<(), Failure> {
        let mut schedule = Schedule::new(self.report.seed, nemeses, NODES);
        let most = self.options.episodes.unwrap_or(usize::MAX);
        let mut done = 0;
        while done < most && started.elapsed() < self.options.time() {
            let Some(episode) = schedule.next() else {
                break;
            };
            done += 1;
            self.episode(done, &episode, clients).await?;
        }
        Ok(())
    }

    async fn clients(&mut self) -> Result<Clients, Failure> {
        let create = |topic: &'static str, partitions| {
            self.client
                .create_topic(topic, partitions, REPLICAS, MIN_ISR, LIMIT)
        };
        let topic: TopicInfo = create(TOPIC, PARTITIONS).await?;
        let (librdkafka, pipeline) = match python_with_librdkafka().await {
            None => {
                let reason = "confluent-kafka is not installed";
                self.report.skip(&self.console, "librdkafka", reason);
                (None, None)
            }
            Some(python) => {
                let partitions = i32::try_from(OTHER_PARTITIONS).unwrap_or(1);
                create(OTHER_TOPIC, partitions).await?;
                let brokers = self.testbed.cluster.bootstrap();
                let client = Librdkafka::start(&python, &brokers, OTHER_TOPIC, OTHER_PARTITIONS)?;
                let pipeline = Pipeline::start(&python, &self.testbed.cluster, self.report.seed);
                (Some(client), Some(pipeline.await?))
            }
        };
        let own = Workload::start(&self.client, &topic, self.options.rate).await?;
        let compacted = CompactedTopic::start(&self.client, self.report.seed).await?;
        let creators = Creators::start(self.testbed.cluster.bootstrap());
        Ok(Clients {
            own,
            compacted,
            creators,
            librdkafka,
            pipeline,
            queue: Queue::start(&self.client, self.report.seed).await?,
        })
    }

    async fn episode(
        &mut self,
        number: usize,
        episode: &Episode,
        clients: &mut Clients,
    ) -> Result<(), Failure> {
        let name = episode.nemesis.name();
        let during = |failure: Failure| failure.during(&format!("episode {number}, {name}"));
        wait::pause(episode.calm).await;
        clients.own.check().map_err(during)?;
        let target = self.testbed.aim(episode, &self.client, TOPIC).await;
        let target = target.map_err(during)?;
        clients.own.seen.take_longest_wait();
        self.active_fault = Some((*episode, target));
        let what = self.testbed.inject(episode, target).await.map_err(during)?;
        wait::pause(episode.hold).await;
        let healed = Instant::now();
        let restart_note = self.testbed.heal(episode, target).await.map_err(during)?;
        self.active_fault = None;
        let recovered = self.testbed.cluster.wait_in_sync(LIMIT).await;
        recovered.map_err(during)?;
        clients.own.check().map_err(during)?;
        clients.compacted.check().map_err(during)?;
        let took = healed.elapsed();
        let wait = clients.own.seen.take_longest_wait();
        let acked = clients.own.seen.lock().acked;
        let mut text = format!("{number:4} {name:<11} node-{} ", target + 1);
        for part in [what.as_str(), restart_note.as_str()] {
            if !part.is_empty() {
                text.push_str(part);
                text.push_str("; ");
            }
        }
        text.push_str(&format!(
            "held {:.1} s, recovered after {:.1} s, longest wait for an ack {:.1} s, {acked} acked",
            episode.hold.as_secs_f64(),
            took.as_secs_f64(),
            wait.as_secs_f64()
        ));
        if let Some(pipeline) = &mut clients.pipeline {
            let waited = pipeline.wait_for_commit().await.map_err(during)?;
            text.push_str(&format!(
                ", next commit {:.1} s later",
                waited.as_secs_f64()
            ));
        }
        self.console.event(&text);
        self.report.episode(episode.nemesis, took, wait);
        Ok(())
    }

    async fn final_checks(&mut self, clients: Clients) -> Result<(), Failure> {
        let races = clients.creators.finish().await?;
        self.check_races(&races);
        let seen = clients.own.stop().await?;
        let (log, mut read) = seen.finish(&self.client, TOPIC, LIMIT).await?;
        self.check_log("own clients", &log);
        if let Some(librdkafka) = clients.librdkafka {
            let (seen, warnings) = librdkafka.stop(2 * LIMIT).await?;
            for warning in warnings {
                self.console
                    .line(&format!("           librdkafka: {warning}"));
            }
            let failed: BTreeMap<String, usize> = seen.lock().errors_by_reason.clone();
            let (log, others) = seen.finish(&self.client, OTHER_TOPIC, LIMIT).await?;
            self.check_log("librdkafka", &log);
            if !failed.is_empty() {
                let text = format!("librdkafka gave up records: {failed:?}");
                self.report.violation(&self.console, "librdkafka", &text);
            }
            read.extend(others);
        }
        let compacted = clients.compacted.stop().await;
        if let Some(pipeline) = clients.pipeline {
            read.extend(self.check_transactions(pipeline).await);
        }
        match clients.queue.finish().await {
            Ok(summary) => self.console.line(&format!("share group: {summary}")),
            Err(failure) => {
                self.report
                    .violation(&self.console, "share group", &failure.to_string())
            }
        }
        self.compare(&read).await?;
        self.check_compacted(compacted?);
        Ok(())
    }

    /// Returns the partitions of the output, if they could be read.
    async fn check_transactions(&mut self, pipeline: Pipeline) -> Vec<ReadPartition> {
        const WHO: &str = "transactions";
        let (verdict, read) = match pipeline.finish().await {
            Ok(finished) => finished,
            Err(failure) => {
                self.report
                    .violation(&self.console, WHO, &failure.to_string());
                return Vec::new();
            }
        };
        let mut summary = Vec::new();
        for (metric, count) in verdict.counts {
            summary.push(format!("{count} {metric}"));
            self.report.figures.push(Figure::count(WHO, metric, count));
        }
        self.console.line(&format!("{WHO}: {}", summary.join(", ")));
        for (anomaly, (count, first)) in verdict.anomalies {
            let text = format!("{anomaly:?} {count} times, first: {first}");
            self.report.violation(&self.console, WHO, &text);
        }
        read
    }

    /// Checks the compacted topic on the disks of the stopped nodes.
    fn check_compacted(&mut self, written: Written) {
        let nodes = self.testbed.cluster.nodes();
        let dirs: Vec<_> = nodes.iter().map(|node| node.data_dir()).collect();
        match written.check(&dirs) {
            Ok(summary) => {
                self.console.line(&format!("compacted topic: {summary}"));
                self.report.figures.extend([
                    Figure::count("compacted topic", "acked", summary.acked),
                    Figure::count("compacted topic", "removed", summary.removed),
                    Figure::count(
                        "compacted topic",
                        "dropped tombstones",
                        summary.dropped_tombstones,
                    ),
                ]);
            }
            Err(failure) => {
                let text = failure.to_string();
                self.report
                    .violation(&self.console, "compacted topic", &text);
            }
        }
    }

    fn check_races(&mut self, races: &Races) {
        self.report.figures.extend([
            Figure::count("create races", "topics", races.topics),
            Figure::count("create races", "operations", races.operations),
            Figure::count("create races", "unknown", races.unknown),
        ]);
        if let Some(violation) = &races.violation {
            let text = format!("CreateTopics is not linearizable: {violation}");
            self.report.violation(&self.console, "create races", &text);
        }
    }

    fn check_log(&mut self, who: &str, log: &LogReport) {
        self.report.log(who, log);
        for example in &log.examples {
            self.report.violation(&self.console, who, example);
        }
    }

    /// Stops all nodes cleanly and compares their logs.
    async fn compare(&mut self, read: &[ReadPartition]) -> Result<(), Failure> {
        self.testbed.cluster.wait_in_sync(LIMIT).await?;
        for node in 0..NODES {
            self.testbed.cluster.stop(node, LIMIT).await?;
        }
        let nodes = self.testbed.cluster.nodes();
        let dirs: Vec<_> = nodes.iter().map(|node| node.data_dir()).collect();
        let dirs: Vec<_> = dirs.iter().map(std::path::PathBuf::as_path).collect();
        match compare_replicas(&dirs, read) {
            Ok(()) => self.report.replicas_are_equal = true,
            Err(failure) => {
                let text = failure.to_string();
                self.report.violation(&self.console, "replicas", &text);
            }
        }
        Ok(())
    }
}

/// The size of the disk that is filled: enough for everything that a run writes.
fn disk_mebibytes(options: &ChaosOptions) -> u64 {
    let most = |episodes| u64::try_from(episodes).unwrap_or(u64::MAX);
    let secs = options.episodes.map_or(u64::MAX, |episodes| {
        most(episodes).saturating_mul(SECS_PER_EPISODE)
    });
    let secs = secs.min(options.time().as_secs());
    let records = (secs * (options.rate * BYTES_PER_RECORD + TRANSACTION_BYTES_PER_SEC)) >> 20;
    (DISK_MEBIBYTES + records).min(MAX_DISK_MEBIBYTES)
}

/// A duration in milliseconds.
pub(super) fn millis(duration: Duration) -> usize {
    usize::try_from(duration.as_millis()).unwrap_or(usize::MAX)
}
