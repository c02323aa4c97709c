//! Hosts of many groups: their write rate beside dragonboat's, their syncs and their memory.

mod counting_vfs;
pub(crate) mod host;
mod hosts;

use rivven_core_types::test_util::{Figure, Target, median};
use rivven_harness::Failure;

use self::hosts::{Hosts, System};
use crate::Options;

const SMALL_VALUE: u32 = 16;
/// The distinct keys of all groups together, in a load of small values.
const KEYS: u32 = 10_000;

/// What the case `shards` runs.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Selection {
    /// The parts of shards
    #[arg(long, value_delimiter = ',', default_value = "rate,syncs,memory")]
    #[arg(value_parser = ["rate", "syncs", "memory"])]
    parts: Vec<String>,
    /// Where our hosts keep their states, in the parts rate and syncs
    #[arg(long, value_delimiter = ',', default_value = "memory,disk")]
    #[arg(value_parser = ["memory", "disk"])]
    states: Vec<String>,
    /// The numbers of groups in the part rate
    #[arg(long, value_delimiter = ',', default_value = "1,32,256")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..1024))]
    shards: Vec<u32>,
    /// The numbers of writers in the part rate
    #[arg(long, value_delimiter = ',', default_value = "32,1024")]
    writers: Vec<u32>,
    /// Each figure of the parts rate and syncs is the median of this many runs
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    turns: u32,
}

pub(crate) async fn shards(options: &Options) -> Result<(), Failure> {
    for part in &options.shards.parts {
        match part.as_str() {
            "rate" => rate(options).await?,
            "syncs" => syncs(&options.shards).await?,
            _ => memory().await?,
        }
    }
    Ok(())
}

async fn rate(options: &Options) -> Result<(), Failure> {
    let selection = &options.shards;
    let peer = options.compare.then(System::dragonboat).transpose()?;
    let ours = selection.states.iter().cloned().map(System::Ours);
    let systems = Vec::from_iter(peer.into_iter().chain(ours));
    for &groups in &selection.shards {
        let mut rates = vec![vec![Vec::new(); systems.len()]; selection.writers.len()];
        for _ in 0..selection.turns {
            for (at, system) in systems.iter().enumerate() {
                let mut hosts = Hosts::start(system, &["a", "b", "c"], groups).await?;
                for (&writers, rates) in selection.writers.iter().zip(&mut rates) {
                    // The first load warms up.
                    hosts
                        .write_for(options.seconds / 3, writers, KEYS / groups, SMALL_VALUE)
                        .await?;
                    rates[at].push(
                        hosts
                            .write_for(options.seconds, writers, KEYS / groups, SMALL_VALUE)
                            .await?,
                    );
                }
            }
        }
        for (writers, rates) in selection.writers.iter().zip(&mut rates) {
            let mut rates = rates.iter_mut().filter_map(|turns| median(turns));
            let baseline = options.compare.then(|| rates.next()).flatten();
            for (state, rate) in selection.states.iter().zip(rates) {
                let case = format!("{groups} groups ({state}) on three hosts, {writers} writers");
                // dragonboat's state is in memory.
                let target = baseline
                    .filter(|_| state == "memory")
                    .map(|peer| Target::AtLeast(1.5 * peer));
                Figure {
                    baseline,
                    ..Figure::new(&case, "durable writes", rate, "1/s", target)
                }
                .print();
            }
        }
    }
    Ok(())
}

/// The syncs and the rate of 960 writes by 32 writers on one host.
async fn burst(state: &str, groups: u32, turns: u32) -> Result<[f64; 2], Failure> {
    let mut hosts = Hosts::start(&System::Ours(state.to_owned()), &["a"], groups).await?;
    let mut syncs = Vec::new();
    let mut rates = Vec::new();
    for _ in 0..=turns {
        let before = hosts.first().number("syncs")?;
        rates.push(hosts.first().number(&format!("fill 32 30 {SMALL_VALUE}"))?);
        syncs.push(hosts.first().number("syncs")? - before);
    }
    // The first turn warms up.
    Ok([syncs, rates].map(|mut turns| median(&mut turns[1..]).unwrap_or_default()))
}

/// The baselines are those of one group.
async fn syncs(selection: &Selection) -> Result<(), Failure> {
    for state in &selection.states {
        let [syncs_of_one, rate_of_one] = burst(state, 1, selection.turns).await?;
        let [syncs, rate] = burst(state, 32, selection.turns).await?;
        let case = format!("960 writes over 32 groups ({state}) on one host");
        for (metric, value, unit, target, of_one) in [
            (
                "syncs",
                syncs,
                "",
                Target::AtMost(2.0 * syncs_of_one),
                syncs_of_one,
            ),
            (
                "durable writes",
                rate,
                "1/s",
                Target::AtLeast(0.7 * rate_of_one),
                rate_of_one,
            ),
        ] {
            Figure {
                baseline: Some(of_one),
                ..Figure::new(&case, metric, value, unit, Some(target))
            }
            .print();
        }
    }
    Ok(())
}

async fn memory() -> Result<(), Failure> {
    let case = "256 busy groups with 2 GB on one host";
    let mut hosts = Hosts::start(&System::Ours("disk".to_owned()), &["a"], 256).await?;
    let host = hosts.first();
    let rate = host.number("fill 256 489 16000")?;
    let stored = host.number("bytes")?;
    let peak = host.status("VmHWM:")? * 1024.0 / 1e6;
    Figure::new(
        case,
        "stored",
        stored / 1e9,
        "GB",
        Some(Target::AtLeast(2.0)),
    )
    .print();
    Figure::new(case, "writes of 16 kB", rate, "1/s", None).print();
    Figure::new(case, "peak memory", peak, "MB", Some(Target::AtMost(300.0))).print();
    Ok(())
}
