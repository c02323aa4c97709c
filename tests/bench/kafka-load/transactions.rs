//! Producers that commit transactions back to back, and a `read_committed` consumer that sees them.
//!
//! A transaction writes one batch to each partition. Its latency runs from the commit call until
//! the consumer has the last of those batches.

mod consumer;
mod producer;

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Barrier, OnceLock};
use std::time::{Duration, Instant};

use crate::cluster::{Cluster, by_leader};
use crate::tally::Tally;
use crate::{Result, join};
use consumer::{Arrivals, Consumer};
use producer::Producer;
pub(crate) use producer::Version;

pub(crate) struct Load<'a> {
    pub(crate) topic: &'a str,
    pub(crate) version: Version,
    pub(crate) producers: usize,
    pub(crate) value_bytes: usize,
    pub(crate) batch_records: usize,
    /// No transaction begins after this time.
    pub(crate) time: Duration,
}

/// When a producer began a transaction, asked to commit it, and had the answer.
struct Commit {
    begun: Instant,
    called: Instant,
    answered: Instant,
}

/// What one producer did. Its first transaction is not measured.
struct History {
    commits: Vec<Commit>,
    retries: u64,
}

#[derive(Default)]
pub(crate) struct Figures {
    transactions: u64,
    retries: u64,
    /// With the latencies from the commit call to its answer.
    committed: Tally,
    /// With the latencies from the commit call to the consumer.
    visible: Tally,
}

impl Load<'_> {
    /// Fails unless the consumer gets each committed batch once, in order, and after its commit call.
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<Figures> {
        let starts = cluster.end_offsets(self.topic)?;
        let led = Vec::from_iter(by_leader(&cluster.leaders(self.topic)?));
        let (all_ready, total) = (Barrier::new(self.producers), OnceLock::new());
        let produce = |index| self.produce(cluster, &led, index, &all_ready);
        let consume = |(broker, partitions): &(SocketAddr, Vec<usize>)| {
            Consumer::new(self, partitions, &starts).run(cluster.connector.open(*broker)?, &total)
        };
        std::thread::scope(|scope| {
            let consumers = led.iter().map(|each| scope.spawn(move || consume(each)));
            let consumers = consumers.collect();
            let producers = (0..self.producers).map(|index| scope.spawn(move || produce(index)));
            let histories = join(producers.collect());
            // After a failure the total is 0, which ends the consumers too.
            total.get_or_init(|| histories.iter().flatten().map(|h| h.commits.len()).sum());
            let (histories, arrivals) = (histories?, join(consumers)?);
            self.evaluate(&histories, &arrivals.concat())
        })
    }

    fn produce(
        &self,
        cluster: &Cluster,
        led: &[(SocketAddr, Vec<usize>)],
        index: usize,
        all_ready: &Barrier,
    ) -> Result<History> {
        let prepared = Producer::init(cluster, self, led, index)
            .and_then(|mut producer| Ok((vec![producer.transact(0)?], producer)));
        all_ready.wait();
        let (mut commits, mut producer) = prepared?;
        let (started, earlier_retries) = (Instant::now(), producer.retries());
        while started.elapsed() < self.time {
            commits.push(producer.transact(commits.len())?);
        }
        let retries = producer.retries() - earlier_retries;
        Ok(History { commits, retries })
    }

    fn evaluate(&self, histories: &[History], partitions: &[Arrivals]) -> Result<Figures> {
        let mut figures = Figures::default();
        let firsts = histories.iter().filter_map(|each| each.commits.get(1));
        let started = firsts.map(|commit| commit.begun).min();
        let started = started.ok_or("nothing was committed")?;
        for (producer, history) in histories.iter().enumerate() {
            figures.retries += history.retries;
            for (number, commit) in history.commits.iter().enumerate().skip(1) {
                let wrong = |what| format!("transaction {number} of producer {producer} {what}");
                let mut visible = commit.called;
                for arrivals in partitions {
                    match arrivals[producer].get(number) {
                        Some(at) if *at >= commit.called => visible = visible.max(*at),
                        Some(_) => return Err(wrong("was read before its commit").into()),
                        None => return Err(wrong("lacks a batch").into()),
                    }
                }
                figures.transactions += 1;
                for (tally, at) in [
                    (&mut figures.committed, commit.answered),
                    (&mut figures.visible, visible),
                ] {
                    tally.records += (partitions.len() * self.batch_records) as u64;
                    tally.elapsed = tally.elapsed.max(at - started);
                    tally.add_latency(at - commit.called);
                }
            }
        }
        Ok(figures)
    }
}

/// A JSON object.
impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            r#"{{"transactions":{},"retries":{},"committed":{},"visible":{}}}"#,
            self.transactions, self.retries, self.committed, self.visible,
        )
    }
}
