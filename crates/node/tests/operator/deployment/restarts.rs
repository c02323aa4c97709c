//! Rolling updates and evictions under an acks=all load, driven by Kubernetes' own controllers.

use std::io::Write as _;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::container::{TICK, eventually};
use super::control_plane::http;
use super::release::{Release, is_terminating};
use super::spawn;

const PODS: [&str; 3] = ["rivven-0", "rivven-1", "rivven-2"];
/// With these, a restarted node serves for several seconds before it has caught up with the load.
const SLOW_CATCH_UP: &str = "restarts.minReadySeconds=0 \
    config.replication.leader_throttled_bytes_per_second=49152 \
    config.replication.fetch_partition_max_bytes=4096";
const START_DELAY: Duration = Duration::from_secs(4);
const RECORD_BYTES: usize = 1_000;
const RECORDS_PER_SECOND: u128 = 40;
const WATCH_INTERVAL: Duration = Duration::from_millis(40);

/// A producer, and a watch on the metadata of every node.
struct Load {
    is_over: Arc<AtomicBool>,
    /// How often a node has reported a partition below its min ISR.
    dips: Arc<AtomicUsize>,
    /// Returns the number of records, which were all acknowledged.
    producer: Option<JoinHandle<u128>>,
}

impl Load {
    fn start(release: &Release) -> Self {
        release.exec("topic create orders --partitions 1 --set min.insync.replicas=2");
        release.host().state().start_delay = START_DELAY;
        let (is_over, dips) = (Arc::<AtomicBool>::default(), Arc::<AtomicUsize>::default());
        let (host, over, seen) = (release.host().clone(), is_over.clone(), dips.clone());
        std::thread::spawn(move || {
            while !over.load(Ordering::Relaxed) {
                let ports = host.admin_ports().into_iter();
                for (_, body) in ports.flat_map(|port| http(port, "GET", "/status", "")) {
                    let status: Value = serde_json::from_str(&body).unwrap_or_default();
                    let count = status["under_min_isr_partitions"].as_u64();
                    seen.fetch_add(usize::from(count > Some(0)), Ordering::Relaxed);
                }
                std::thread::park_timeout(WATCH_INTERVAL);
            }
        });
        let all = PODS.map(|pod| format!("{pod}.rivven-nodes.shop.svc.cluster.local:9092"));
        let line = format!(
            "topic produce orders --timeout 8m --bootstrap {}",
            all.join(",")
        );
        let mut command = release.host().exec("rivven-0", &line);
        let mut process = spawn(
            command.stdin(Stdio::piped()),
            &release.host().log_file("load"),
        );
        let over = is_over.clone();
        let producer = Some(std::thread::spawn(move || {
            let (mut input, started, mut sent) =
                (process.0.stdin.take().unwrap(), Instant::now(), 0);
            while !over.load(Ordering::Relaxed) {
                while sent < started.elapsed().as_millis() * RECORDS_PER_SECOND / 1_000 {
                    input
                        .write_all(format!("{sent:0RECORD_BYTES$}\n").as_bytes())
                        .unwrap();
                    sent += 1;
                }
                std::thread::park_timeout(TICK);
            }
            drop(input);
            assert!(process.0.wait().unwrap().success());
            sent
        }));
        Self {
            is_over,
            dips,
            producer,
        }
    }

    fn dips(&self) -> usize {
        self.dips.load(Ordering::Relaxed)
    }

    /// Checks that the topic has every record once, in order.
    fn finish(mut self, release: &Release) {
        self.is_over.store(true, Ordering::Relaxed);
        let sent = self.producer.take().unwrap().join().unwrap();
        let records = release.exec("topic consume orders --until-end");
        assert!(
            sent > 0
                && records
                    .lines()
                    .map(|line| line.parse::<u128>().unwrap())
                    .eq(0..sent)
        );
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

/// Evicts each pod at the first moment at which the disruption budget allows it.
fn drain_hosts(release: &Release, pods: &[&str]) {
    for pod in pods {
        eventually("the eviction", || release.evict(pod));
    }
    release.await_rollout(3);
}

#[test]
#[ignore = "runs in cargo xtask soak end-to-end"]
fn rolling_updates_and_evictions_keep_the_min_isr() {
    let Some(release) = Release::prepare() else {
        return;
    };
    release.upgrade(SLOW_CATCH_UP);
    release.await_rollout(3);
    let load = Load::start(&release);

    // The StatefulSet controller ignores the budget, and deletes the last pod although the first is down.
    release.host().state().down = Some("rivven-0".to_owned());
    release.await_endpoints("rivven", &PODS[1..]);
    let refusal = release.evict("rivven-1").unwrap_err();
    assert!(refusal.contains("disruption budget"), "{refusal}");
    release.upgrade("podAnnotations.round=one");
    release.await_log("rivven-2", "orders-0 would keep 1 of 2 in-sync replicas");
    assert!(is_terminating(&release.pod("rivven-2").unwrap()));
    assert_eq!(release.endpoints("rivven"), ["rivven-1"]);
    release.host().state().down = None;
    release.await_rollout(3);
    assert_eq!(load.dips(), 0, "in the rolling update");

    drain_hosts(&release, &PODS);
    assert_eq!(load.dips(), 0, "in the drains");

    // An eviction and a rolling update can hit two pods at the same moment.
    std::thread::scope(|scope| {
        for pod in &PODS[1..] {
            let (api, path) = (release.api(), format!("/api/v1/namespaces/shop/pods/{pod}"));
            scope.spawn(move || api.send("DELETE", &path, &Value::Null).unwrap());
        }
    });
    release.await_rollout(3);
    assert_eq!(load.dips(), 0, "after two deletions at once");
    load.finish(&release);
}

/// No node waits for its turn here, so that only the readiness protects the partition.
#[test]
#[ignore = "runs in cargo xtask soak end-to-end"]
fn the_plain_readiness_lets_a_partition_fall_below_its_min_isr() {
    let Some(release) = Release::prepare() else {
        return;
    };
    // A follower that returns within the lag time is throttled only if the leader has changed meanwhile.
    let lag = format!(
        "config.replication.replica_lag_max_time_secs={}",
        START_DELAY.as_secs()
    );
    release.upgrade(&format!("{SLOW_CATCH_UP} {lag} restarts.maxWaitSeconds=0"));
    release.await_rollout(3);
    let load = Load::start(&release);
    drain_hosts(&release, &PODS[..2]);
    assert_eq!(load.dips(), 0, "with in_sync=true");

    release.upgrade("restarts.readyWhenInSync=false");
    release.await_rollout(3);
    assert!(load.dips() > 0, "the load is too light to show anything");
    load.finish(&release);
}
