//! Runs several parts at the same time within one budget. Each part is a process with a log file.

use std::path::{Path, PathBuf};
use std::process::Command as Process;
use std::thread;
use std::time::{Duration, Instant};

use super::parts::{Lane, Part};
use super::{Options, STANDARD_MINUTES};
use crate::background::Background;
use crate::report::Report;
use crate::summary::Summary;
use crate::{Failure, files};

/// A lane plans to end this long before the budget does, because its last step may overrun.
const MARGIN_MINUTES: u64 = 3;
const LINES_OF_A_FAILED_LOG: usize = 40;

pub(super) struct Run {
    /// The program that runs one part.
    pub(super) xtask: PathBuf,
    pub(super) logs: PathBuf,
    pub(super) options: Options,
    pub(super) deadline: Option<Instant>,
}

type Outcome = (&'static str, Duration, Result<Report, Failure>);

impl Run {
    pub(super) fn all(&self, parts: &[&'static Part]) -> Result<Report, Failure> {
        files::recreate(&self.logs)?;
        println!("soak: the logs are in {}", self.logs.display());
        let mut lanes = lanes(parts);
        for lane in lanes.iter_mut().filter(|l| l[0].lane == Lane::Packaging) {
            *lane = self.options.rotated(lane.iter().copied());
        }
        let outcomes: Result<Vec<Vec<Outcome>>, _> = thread::scope(|scope| {
            let mut running = Vec::new();
            for lane in &lanes {
                running.push(scope.spawn(|| self.lane(lane)));
            }
            running.into_iter().map(|lane| lane.join()).collect()
        });
        let outcomes = outcomes.map_err(|_| Failure::new("a lane has panicked"))?;
        let mut summary = Summary::default();
        for (name, took, outcome) in outcomes.into_iter().flatten() {
            summary.add(name, took, outcome);
        }
        Ok(summary.finish("soak"))
    }

    fn lane(&self, parts: &[&'static Part]) -> Vec<Outcome> {
        let mut outcomes = Vec::new();
        for (at, part) in parts.iter().enumerate() {
            let started = Instant::now();
            let left = self.deadline.map(|end| end.duration_since(started));
            let limit = self.options.minutes.zip(left);
            let limit = limit.map(|(total, left)| share(&parts[at..], total, left.as_secs() / 60));
            let outcome = self.part(part, limit);
            outcomes.push((part.name, started.elapsed(), outcome));
        }
        outcomes
    }

    fn part(&self, part: &Part, minutes: Option<u64>) -> Result<Report, Failure> {
        if self.deadline.is_some_and(|end| end <= Instant::now()) {
            return cut_off(part, "began");
        }
        let mut command = Process::new(&self.xtask);
        let seed = self.options.seed.to_string();
        command.args(["soak", part.name, "--json", "--seed", &seed]);
        command.args(minutes.map(|minutes| format!("--minutes={minutes}")));
        let log = self.logs.join(format!("{}.log", part.name));
        println!("soak: {} starts", part.name);
        let job = Background::start(&command, part.lane.niceness(), log.clone())?;
        let has_passed = job.wait_until(self.deadline)?;
        let text = String::from_utf8_lossy(&files::read_bytes(&log)?).into_owned();
        let report = judge(part, has_passed, &text);
        match &report {
            Ok(report) if report.cases.is_empty() => println!("soak: {} is cut off", part.name),
            Ok(report) if report.is_ok() => println!("soak: {} passed", part.name),
            _ => show_end(&log, &text),
        }
        report
    }
}

/// The parts of each lane, in order. Each part that fills the time gets a lane of its own.
fn lanes(parts: &[&'static Part]) -> Vec<Vec<&'static Part>> {
    let mut lanes: Vec<Vec<&Part>> = Vec::new();
    for part in parts {
        let is_shared = |lane: &&mut Vec<&Part>| lane[0].lane == part.lane;
        match lanes.iter_mut().find(is_shared) {
            Some(lane) if part.lane != Lane::Seeds => lane.push(part),
            _ => lanes.push(vec![part]),
        }
    }
    lanes
}

/// The time limit of the first of `parts`, which have `left` minutes together. A lane that is late
/// shortens all its remaining parts alike. One that is early leaves the CPU to the seeds.
fn share(parts: &[&Part], total: u64, left: u64) -> u64 {
    if parts[0].lane == Lane::Seeds {
        return total;
    }
    let planned = parts[0].minutes * total / STANDARD_MINUTES;
    let of_all: u64 = parts.iter().map(|part| part.minutes).sum();
    let possible = parts[0].minutes * left.saturating_sub(MARGIN_MINUTES) / of_all;
    planned.min(possible).max(1)
}

/// The result of a part for which the budget ended before it `began` or `did`.
fn cut_off(part: &Part, verb: &str) -> Result<Report, Failure> {
    if part.lane != Lane::Packaging {
        return Err(Failure::new(format!(
            "the budget ended before this part {verb}"
        )));
    }
    let mut report = Report::new("soak");
    (report.skipped).push(format!("no time; run cargo xtask soak {}", part.name));
    Ok(report)
}

/// The report of a part. `has_passed` is `None` if the end of the budget has stopped it.
fn judge(part: &Part, has_passed: Option<bool>, log: &str) -> Result<Report, Failure> {
    let fills_time = part.lane == Lane::Seeds;
    let mut report = match has_passed {
        Some(ok) => Report::single(part.name, ok),
        None if fills_time => Report::single(part.name, !log.contains("VIOLATION")),
        None => return cut_off(part, "did"),
    };
    let json = |line: &str| serde_json::from_str::<serde_json::Value>(line).ok();
    let mut seeds = 0;
    for line in log.lines().filter_map(json) {
        seeds += line["seeds"].as_u64().unwrap_or(0);
        let results = line["results"].as_array().into_iter().flatten();
        let skipped = results.filter(|case| case["metric"] == "skipped");
        let skipped = skipped.filter_map(|case| case["case"].as_str());
        report.skipped.extend(skipped.map(str::to_owned));
    }
    if fills_time {
        println!("soak: {} has run {seeds} seeds", part.name);
        if seeds == 0 && report.is_ok() {
            return Err(Failure::new("the budget left no time for a block of seeds"));
        }
    }
    Ok(report)
}

fn show_end(log: &Path, text: &str) {
    let lines: Vec<&str> = text.lines().collect();
    let end = lines[lines.len().saturating_sub(LINES_OF_A_FAILED_LOG)..].join("\n");
    println!("soak: FAILED; the end of {}:\n{end}", log.display());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::soak::part;
    use crate::soak::parts::PARTS;

    fn parts(names: &str) -> Vec<&'static Part> {
        names.split(' ').map(|name| part(name).unwrap()).collect()
    }

    #[test]
    fn the_plan_of_each_lane_fits_into_the_budget() {
        for lane in lanes(&PARTS.iter().collect::<Vec<_>>()) {
            let planned: u64 = lane.iter().map(|part| part.minutes).sum();
            assert!(planned + MARGIN_MINUTES <= STANDARD_MINUTES, "{planned}");
        }
    }

    #[test]
    fn a_late_lane_shortens_its_parts_and_an_early_one_leaves_the_rest_to_the_seeds() {
        let lane = parts("properties properties");
        let planned = lane[0].minutes;
        assert_eq!(share(&lane, 90, 90), planned);
        assert_eq!(share(&lane, 180, 180), 2 * planned);
        assert_eq!(share(&lane, 90, 8 + MARGIN_MINUTES), 4);
        assert_eq!(share(&lane, 90, 0), 1);
        assert_eq!(share(&parts("endurance"), 90, 80), 45);
        assert_eq!(share(&parts("seeds"), 90, 80), 90);
    }

    #[test]
    fn only_seeds_and_packaging_may_be_stopped_by_the_end_of_the_budget() {
        let folder = std::env::temp_dir().join(format!("xtask-lanes-{}", std::process::id()));
        let xtask = folder.join("xtask");
        let script = r#"#!/bin/sh
            case $2 in
            seeds) echo '{"seeds":10}' ;;
            restores) echo '{"seeds":10}'; echo 'seed 7: VIOLATION of "x"' ;;
            advisories) echo '{"results":[{"case":"yanked","metric":"skipped"}]}'; exit 0 ;;
            chaos) exit 1 ;;
            esac
            exec tail -f /dev/null"#;
        files::write_script(&xtask, script).unwrap();
        let run = Run {
            xtask,
            logs: folder.join("logs"),
            options: Options {
                minutes: Some(1),
                seed: 0,
            },
            deadline: Some(Instant::now() + Duration::from_secs(10)),
        };
        let names = "seeds restores boundaries advisories semver features chaos";
        let report = run.all(&parts(names)).unwrap();
        let passed = report.cases.iter().filter(|case| case.ok == Some(true));
        let passed: Vec<&str> = passed.map(|case| case.case.as_str()).collect();
        assert_eq!(passed, ["seeds", "advisories"]);
        assert_eq!(report.cases.len(), 6);
        assert_eq!(
            report.skipped,
            ["yanked", "no time; run cargo xtask soak semver"]
        );
        std::fs::remove_dir_all(folder).unwrap();
    }
}
