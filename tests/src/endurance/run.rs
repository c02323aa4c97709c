//! One run: plays rounds until the time is up, takes a sample after each, and reports.

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use super::LIMIT;
use super::options::EnduranceOptions;
use super::rounds::{NODES, Rounds, WITNESS};
use super::strays::Strays;
use super::usage::{self, Sample};
use crate::demo::Console;
use crate::process::{ClusterOptions, ProcessCluster, python_with_librdkafka};
use crate::{Failure, wait};

/// Slow heartbeats keep the load light, and long timeouts allow for a busy machine.
const CONFIG: &str =
    "  swim: { ping_interval_ms: 500, ping_timeout_ms: 250, suspicion_multiplier: 4 }
  raft:
    heartbeat_interval_ms: 400
    election_timeout_min_ms: 1500
    election_timeout_max_ms: 3000
  session: { heartbeat_interval_ms: 1000 }
  replication: { fetch_interval_ms: 250 }
";
/// The shortest time from one round to the next.
const ROUND: Duration = Duration::from_secs(30);
/// The shortest pause between a round and its sample, in which closed connections and files go.
const SETTLE: Duration = Duration::from_secs(3);
/// A run of this length goes on until the growth rule has its samples, also if rounds are slow.
const MIN_JUDGED_TIME: Duration = Duration::from_secs(15 * 60);

struct Run {
    console: Console,
    started: Instant,
    samples: Vec<Sample>,
    strays: Strays,
    /// A leak does not end the run, so that one run finds several.
    violations: Vec<String>,
}

/// Returns false if a check failed, and an error only if the run could not start.
pub async fn run_endurance(options: EnduranceOptions) -> Result<bool, Failure> {
    let missing = || Failure::new("set RIVVEN_PYTHON to a Python that has confluent-kafka");
    let python = python_with_librdkafka().await.ok_or_else(missing)?;
    let drawn = || RandomState::new().hash_one("endurance") >> 32;
    let seed = options.seed.unwrap_or_else(drawn);
    let cluster = ClusterOptions {
        nodes: NODES,
        extra: CONFIG.to_owned(),
        detached: true,
        ..ClusterOptions::default()
    };
    let mut cluster = ProcessCluster::start(cluster, LIMIT).await?;
    let mut run = Run {
        console: Console::new(),
        started: Instant::now(),
        samples: Vec::new(),
        strays: Strays::default(),
        violations: Vec::new(),
    };
    let (minutes, dir) = (options.time().as_secs() / 60, cluster.dir().display());
    let title = format!("seed {seed}; {minutes} minutes; the nodes are in {dir}");
    run.console.line(&title);
    let outcome = match Rounds::start(&mut cluster, python, seed).await {
        Ok(rounds) => run.proceed(rounds, options.time()).await,
        Err(failure) => Err(failure),
    };
    let failures = [outcome.err(), cluster.check_no_panic().err()];
    let failures = failures.iter().flatten().map(ToString::to_string);
    run.violations.extend(failures);
    let growing = usage::report(&run.samples, &run.console);
    run.violations.extend(growing);
    if run.violations.is_empty() {
        run.console.line("endurance: passed");
        return Ok(true);
    }
    for violation in &run.violations {
        run.console.line(&format!("VIOLATION {violation}"));
    }
    let files = cluster.keep();
    std::fs::write(
        files.join("violations.txt"),
        run.violations.join("\n") + "\n",
    )?;
    let kept = format!("logs and data of all nodes: {}", files.display());
    run.console.line(&format!("endurance: FAILED; {kept}"));
    Ok(false)
}

impl Run {
    async fn proceed(&mut self, mut rounds: Rounds<'_>, time: Duration) -> Result<(), Failure> {
        let witness = rounds.cluster.node(WITNESS).pid();
        let witness = witness.ok_or_else(|| Failure::new("the first node does not run"))?;
        let mut round = 0;
        let needs_trend = time >= MIN_JUDGED_TIME;
        while self.started.elapsed() < time || (needs_trend && !usage::has_trend(&self.samples)) {
            round += 1;
            let began = Instant::now();
            let during = |failure: Failure| failure.during(&format!("round {round}"));
            // A client's violation or a node's exit explains a round that is stuck.
            let played = rounds.play(round).await;
            let played = rounds.check().and(played).map_err(during)?;
            wait::pause(SETTLE.max(ROUND.saturating_sub(began.elapsed()))).await;
            rounds.check().map_err(during)?;
            rounds.cluster.check_no_panic().map_err(during)?;
            let is_still = super::balancer::check_is_still(rounds.cluster.nodes());
            is_still.await.map_err(during)?;
            let sample = Sample::take(self.started.elapsed(), rounds.cluster.nodes(), witness)?;
            let (records, usage) = (rounds.verified(), sample.describe());
            let progress = format!("round {round}: {played}; {records} records; {usage}");
            self.console.event(&progress);
            self.samples.push(sample);
            self.look_for_strays(&rounds).await?;
        }
        while self.strays.is_waiting() {
            wait::pause(SETTLE).await;
            self.look_for_strays(&rounds).await?;
        }
        let records = rounds.verified();
        let removed = rounds.finish().await?;
        self.console.event(&format!(
            "{round} rounds; {records} records verified, {removed} removed by retention and compaction"
        ));
        Ok(())
    }

    async fn look_for_strays(&mut self, rounds: &Rounds<'_>) -> Result<(), Failure> {
        let strays = rounds.strays().await?;
        for log in self.strays.observe(self.started.elapsed(), strays) {
            let text = format!("the metadata has no such replica: {}", log.display());
            self.console.event(&format!("VIOLATION {text}"));
            self.violations.push(text);
        }
        Ok(())
    }
}
