//! A paced producer, and consumer groups that follow it and commit their offsets.
//!
//! A record's latency runs from when it is due at the producer until a group has it. The producer
//! serves the partitions in turn and never retries, so the offset tells when a record was due.

mod member;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

use crate::cluster::{BACKOFF, Cluster, by_leader};
use crate::consumer::{Isolation, fetch, next_partition};
use crate::producer::{Pace, Plan, due_after, produce_and_tell};
use crate::tally::{Progress, Tally};
use crate::wire::check_batches;
use crate::{PATIENCE, Result, join, pause, retention};
use member::Member;

const COMMIT_INTERVAL: Duration = Duration::from_secs(1);

struct Tail<'a> {
    cluster: &'a Cluster,
    topic: &'a str,
    rate: u64,
    led: BTreeMap<SocketAddr, Vec<usize>>,
    starts: Vec<i64>,
    started: OnceLock<Instant>,
    /// Set when the producer has ended.
    ends: OnceLock<Vec<i64>>,
}

/// Returns what was produced, and what all groups consumed. Each must get and commit every record.
pub(crate) fn run(
    cluster: &Cluster,
    plan: &Plan<'_>,
    groups: usize,
    retained: Option<i64>,
) -> Result<(Tally, Tally)> {
    let (Pace::Rate(rate), topic) = (plan.pace, plan.topic) else {
        return Err("tail needs `rate`".into());
    };
    let tail = &Tail {
        cluster,
        topic,
        rate,
        led: by_leader(&cluster.leaders(topic)?),
        starts: cluster.end_offsets(topic)?,
        started: OnceLock::new(),
        ends: OnceLock::new(),
    };
    let join_group = |index| {
        Member::join(
            cluster,
            &format!("{topic}-{index}"),
            topic,
            tail.starts.len(),
        )
    };
    let members = (0..groups).map(join_group).collect::<Result<Vec<_>>>()?;
    let produce = |plan: &Plan<'_>, stop: &AtomicBool| {
        let tally = produce_and_tell(cluster, plan, stop, |started| {
            tail.started.get_or_init(|| started);
        })?;
        Ok((tally, cluster.end_offsets(topic)?))
    };
    std::thread::scope(|scope| {
        let threads = members
            .into_iter()
            .map(|member| scope.spawn(|| tail.follow(member)));
        let threads = threads.collect();
        let outcome = retention::until_deleted(cluster, plan, retained, produce);
        // After a failure the ends are the starts, which ends the consumers too.
        let ends = outcome.as_ref().map_or(&tail.starts, |(_, ends)| ends);
        tail.ends.get_or_init(|| ends.clone());
        Ok((outcome?.0, Tally::from_iter(join(threads)?)))
    })
}

impl Tail<'_> {
    /// Reads as one group, with a thread per leader.
    fn follow(&self, mut member: Member<'_>) -> Result<Tally> {
        let shared: Vec<_> = self.starts.iter().copied().map(AtomicI64::new).collect();
        let positions = || Vec::from_iter(shared.iter().map(|p| p.load(Ordering::Relaxed)));
        let progress = Progress::default();
        let tallies = std::thread::scope(|scope| {
            let mut threads = Vec::new();
            for broker in self.led.keys() {
                threads.push(scope.spawn(|| self.read(*broker, &shared, &progress)));
            }
            let mut next_commit = Instant::now();
            while !threads.iter().all(ScopedJoinHandle::is_finished) {
                if Instant::now() >= next_commit {
                    next_commit += COMMIT_INTERVAL;
                    member.heartbeat()?;
                    member.commit(&positions())?;
                }
                pause(BACKOFF);
            }
            join(threads)
        })?;
        member.commit(&positions())?;
        let (committed, ends) = (member.committed(shared.len())?, self.ends.wait());
        if committed != *ends {
            return Err(format!("a group has committed {committed:?}, not {ends:?}").into());
        }
        member.leave()?;
        Ok(Tally::from_iter(tallies))
    }

    fn read(&self, broker: SocketAddr, shared: &[AtomicI64], progress: &Progress) -> Result<Tally> {
        let mut connection = self.cluster.connector.open(broker)?;
        let starts = self.led[&broker].iter().map(|p| (*p, self.starts[*p]));
        let mut positions = BTreeMap::from_iter(starts);
        let (topic, mut tally, mut last_arrival) = (self.topic, Tally::default(), Instant::now());
        while !self.is_at_end(&positions) {
            let mut response = fetch(&mut connection, topic, &positions, Isolation::Uncommitted)?;
            let now = Instant::now();
            for _ in 0..response.size()? {
                let (index, batches) = next_partition(&mut response, topic)?;
                let position = positions.get_mut(&index).ok_or("an unknown partition")?;
                let next = check_batches(batches, *position)?;
                for offset in std::mem::replace(position, next)..next {
                    tally.elapsed = now - *self.started.get().ok_or("another producer writes")?;
                    let latency = tally.elapsed.checked_sub(self.due(index, offset)?);
                    tally.add_latency(latency.ok_or("a record arrived before it was due")?);
                    tally.records += 1;
                    last_arrival = now;
                }
                shared[index].store(next, Ordering::Relaxed);
            }
            if last_arrival == now {
                tally.add_answer(progress, now);
            } else if now - last_arrival > PATIENCE {
                return Err(format!("{topic} shows nothing after {positions:?}").into());
            }
        }
        Ok(tally)
    }

    fn is_at_end(&self, positions: &BTreeMap<usize, i64>) -> bool {
        let ends = self.ends.get();
        ends.is_some_and(|ends| positions.iter().all(|(p, offset)| *offset >= ends[*p]))
    }

    fn due(&self, partition: usize, offset: i64) -> Result<Duration> {
        let round = usize::try_from(offset - self.starts[partition])?;
        due_after((round * self.starts.len() + partition) as u64, self.rate)
    }
}

/// Measures offset commits alone.
pub(crate) fn commit(cluster: &Cluster, topic: &str, time: Duration) -> Result<Tally> {
    const PAUSE: Duration = Duration::from_millis(5);
    let mut member = Member::join(cluster, topic, topic, 1)?;
    let (started, mut tally) = (Instant::now(), Tally::default());
    while started.elapsed() < time {
        let sent = Instant::now();
        member.commit(&[tally.records.cast_signed()])?;
        tally.add_latency(sent.elapsed());
        (tally.records, tally.elapsed) = (tally.records + 1, started.elapsed());
        pause(PAUSE);
    }
    member.leave().map(|()| tally)
}
