//! Full load with constant snapshots, the conditions under which openraft's core panics (its issue
//! 2116). No acknowledged write may be lost, and the group must stay available when cores die.
//!
//! Each key has one writer, and each write returns the previous value. So the next write to a key
//! verifies the last acknowledged one, and a final read verifies the newest.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rivven_core_types::test_util::{Figure, Target as Goal};
use rivven_core_types::{NodeName, PeerRpc, RpcKind};
use rivven_harness::{Failure, wait};
use rivven_raft_store::{KvCommand, KvResult};
use rivven_transport::Transport;

use crate::Options;
use crate::cluster::{Cluster, request};
use crate::node::{PANIC, READ, SWAP};

const CLIENTS: u32 = 256;
/// Keys per client, for a few megabytes of state in total.
const KEYS: u32 = 64;
const VALUE_BYTES: usize = 248;
const DEADLINE: Duration = Duration::from_secs(10);
/// Deadline of a final read.
const LIMIT: Duration = Duration::from_secs(60);
/// Pause between two attempts while there is no leader.
const RETRY: Duration = Duration::from_millis(5);
/// Maximum time without any acknowledgement, in milliseconds.
const LONGEST_PAUSE: f64 = 1_000.0;

/// The time of the last acknowledgement, and the longest gap between two.
struct AckGaps {
    started: Instant,
    last_micros: AtomicU64,
    longest_micros: AtomicU64,
}

impl AckGaps {
    fn record_ack(&self) {
        let now = u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX);
        let last = self.last_micros.fetch_max(now, Ordering::Relaxed);
        let pause = now.saturating_sub(last);
        self.longest_micros.fetch_max(pause, Ordering::Relaxed);
    }
}

/// The values that one key may hold.
#[derive(Default)]
struct Key {
    acknowledged: u64,
    /// Writes whose outcome is unknown. They may still take effect.
    unknown: Vec<u64>,
}

impl Key {
    fn check(&self, at: &[u8], found: Option<&Bytes>) -> Result<(), Failure> {
        let number = found.and_then(|value| value.first_chunk::<8>());
        let number = number.map_or(0, |bytes| u64::from_le_bytes(*bytes));
        if number == self.acknowledged || self.unknown.contains(&number) {
            return Ok(());
        }
        let known = self.acknowledged;
        let text =
            format!("key {at:?} holds write {number}, though write {known} was acknowledged");
        Err(Failure::new(text))
    }
}

/// One writer and its keys.
struct Client {
    number: u32,
    transport: Transport,
    nodes: Vec<NodeName>,
    at: usize,
    keys: Vec<Key>,
}

impl Client {
    fn key(&self, index: usize) -> Bytes {
        let index = u32::try_from(index).unwrap_or(u32::MAX);
        let bytes = [self.number.to_le_bytes(), index.to_le_bytes()];
        Bytes::copy_from_slice(bytes.as_flattened())
    }

    /// Calls the node that responded last, or the next one if it refuses.
    async fn ask(&mut self, kind: RpcKind, body: Bytes) -> Result<Bytes, Failure> {
        let node = self.nodes.get(self.at % self.nodes.len().max(1));
        let node = node.ok_or_else(|| Failure::new("no nodes"))?;
        let answer = self.transport.call(node, request(kind, body, DEADLINE));
        match answer.await {
            Ok(answer) => Ok(answer.body),
            Err(error) => {
                self.at += 1;
                wait::pause(RETRY).await;
                Err(Failure::new(error.to_string()))
            }
        }
    }

    /// Writes until the time is over; returns how many writes were acknowledged.
    async fn run(&mut self, until: Instant, gaps: &AckGaps) -> Result<u64, Failure> {
        let (mut write, mut acknowledged) = (0, 0);
        while Instant::now() < until {
            write += 1;
            let index = usize::try_from(write % u64::from(KEYS)).unwrap_or(0);
            let key = self.key(index);
            let mut value = vec![b'v'; VALUE_BYTES];
            for (place, byte) in value.iter_mut().zip(write.to_le_bytes()) {
                *place = byte;
            }
            let command = KvCommand::put(key.clone(), value).encode();
            let command = command.map_err(|e| Failure::new(e.to_string()))?;
            let answer = self.ask(SWAP, command).await;
            let Some(held) = self.keys.get_mut(index) else {
                return Err(Failure::new("no such key"));
            };
            let Ok(answer) = answer else {
                held.unknown.push(write);
                continue;
            };
            gaps.record_ack();
            acknowledged += 1;
            let before = KvResult::decode(&answer).map_err(|e| Failure::new(e.to_string()))?;
            let KvResult::Value(before) = before else {
                return Err(Failure::new(format!("{before:?}")));
            };
            held.check(&key, before.as_ref())?;
            held.acknowledged = write;
        }
        // A pause that lasts until the end counts too.
        gaps.record_ack();
        Ok(acknowledged)
    }

    /// Reads every key once more.
    async fn check(&mut self) -> Result<(), Failure> {
        for index in 0..self.keys.len() {
            let key = self.key(index);
            let limit = Instant::now() + LIMIT;
            let value = loop {
                match self.ask(READ, key.clone()).await {
                    Ok(value) => break value,
                    Err(error) if Instant::now() > limit => return Err(error),
                    Err(_) => {}
                }
            };
            if let Some(held) = self.keys.get(index) {
                held.check(&key, Some(&value))?;
            }
        }
        Ok(())
    }
}

pub(crate) async fn soak(options: &Options) -> Result<(), Failure> {
    eprintln!(
        "{CLIENTS} clients for {:?}, snapshots all the time",
        options.seconds
    );
    let cluster = Cluster::start(3, "snapshots").await?;
    let leader = cluster.leader().await?;
    let gaps = Arc::new(AckGaps {
        started: Instant::now(),
        last_micros: AtomicU64::new(0),
        longest_micros: AtomicU64::new(0),
    });
    let until = gaps.started + options.seconds;
    let mut clients = tokio::task::JoinSet::new();
    for number in 0..CLIENTS {
        let mut client = Client {
            number,
            transport: cluster.transport.clone(),
            nodes: cluster.nodes.iter().map(|node| node.name.clone()).collect(),
            at: leader,
            keys: (0..KEYS).map(|_| Key::default()).collect(),
        };
        let gaps = Arc::clone(&gaps);
        clients.spawn(async move {
            let acknowledged = client.run(until, &gaps).await?;
            client.check().await?;
            Ok::<_, Failure>(acknowledged)
        });
    }
    for _ in 0..options.panics {
        wait::pause(options.seconds / (options.panics + 2)).await;
        let leader = cluster.leader().await?;
        cluster.call(leader, PANIC, Bytes::new(), DEADLINE).await?;
    }
    let mut acknowledged = 0;
    while let Some(ended) = clients.join_next().await {
        acknowledged += ended.map_err(|e| Failure::new(e.to_string()))??;
    }
    let (mut restarts, mut snapshots) = (0, 0);
    for node in cluster.running() {
        let status = cluster.status(node).await?;
        restarts += status.restarts;
        snapshots += status.snapshots;
    }
    report(options, &gaps, [acknowledged, snapshots, restarts])
}

fn report(options: &Options, gaps: &AckGaps, counts: [u64; 3]) -> Result<(), Failure> {
    let float = |n: u64| f64::from(u32::try_from(n).unwrap_or(u32::MAX));
    let [acknowledged, snapshots, restarts] = counts.map(float);
    let pause = float(gaps.longest_micros.load(Ordering::Relaxed)) / 1000.0;
    let rate = acknowledged / options.seconds.as_secs_f64().max(1e-9);
    for (metric, value, unit, target) in [
        ("acknowledged writes, all found", rate, "1/s", None),
        (
            "longest time without one",
            pause,
            "ms",
            Some(Goal::AtMost(LONGEST_PAUSE)),
        ),
        ("snapshots", snapshots, "", None),
        ("cores that died", restarts, "", None),
    ] {
        let case = "256 clients and snapshots all the time";
        Figure::new(case, metric, value, unit, target).print();
    }
    if pause > LONGEST_PAUSE {
        return Err(Failure::new(format!(
            "nothing was acknowledged for {pause} ms"
        )));
    }
    if restarts < f64::from(options.panics) {
        return Err(Failure::new(
            "fewer cores have died than were made to panic",
        ));
    }
    if snapshots == 0.0 {
        return Err(Failure::new("there was no snapshot"));
    }
    Ok(())
}
