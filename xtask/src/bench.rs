//! `cargo xtask bench`: runs optimised benchmarks, each with its baseline in the same run.
//!
//! A benchmark prints one JSON object per figure on standard output, and its progress on standard
//! error. This command collects the figures into one report.

mod kafka;

use std::path::PathBuf;
use std::process::Command as Process;

use serde_json::{Map, Value};

use crate::args::Args;
use crate::build::bench_program;
use crate::process::{plain_cargo, run as run_process, run_lines};
use crate::report::{Case, Report};
use crate::workspace::{Workspace, root};
use crate::{Command, Failure};

pub(crate) const COMMAND: Command = Command {
    name: "bench",
    about: "runs optimised benchmarks, each figure with its target and baseline",
    help: "Usage: cargo xtask bench [NAME | -p CRATE] [--compare] [--json] [arguments of the bench]\n\n\
        Without a name it lists what there is. -p runs the benchmarks of one crate and builds only\n\
        that crate and its dependencies. --compare also runs the peers that are installed.\n\
        A figure that misses its target makes the exit code 1. Figures of a busy machine are noisy:\n\
        compare ratios within one run, and medians of several.\n\
        Benches are built with the profile profiling; RIVVEN_NODE names another node binary.\n\n\
        The bench kafka needs a JDK 25, Maven 3.10, OpenSSL 3 and Python 3.15, and takes these options:\n  \
        --loads A,B       headline (small, java, bulk, tls, links, links-1, consume, steady, tail,\n                    \
        paced, hot-paced), catch-up, first, spread, hot-batched, hot, idle, failover,\n                    \
        transactions (default all). links and links-1 need root. One load of\n                    \
        transactions is txn-PRODUCERSxPARTITIONS, with 1, 16 or 256 and 1 or 16\n  \
        --transaction-version N  The protocol of those loads, 1 or 2 (default 2)\n  \
        --systems A,B     kafka, kafka-fsync, replicated, fsync (default all)\n  \
        --drivers A,B     native, tools (default both). Only Kafka and the tools need Java\n  \
        --turns N         Turns of each system (default 3)\n  \
        --transaction-turns N  The same for transactions (default 3)\n  \
        --seconds S       Length of each headline load with the native client (default 30)\n  \
        --short-seconds S  Length of each other load (default 2)\n  \
        --warm-seconds S  Bound of Kafka's warm-up (default 900)\n  \
        --dir DIR         For data, logs and results.json (default target/bench-kafka)\n  \
        --publish         Runs nothing, and writes DIR's results into docs/internals/benchmarks/kafka.md\n\n\
        The bench security needs Python 3.15. It takes --turns (3), --seconds (2) and --dir, and:\n  \
        --loads A,B       bulk, small, half-open, scram, plain (default all)\n  \
        --connections N   Connections of each flood (default 5000)\n\
        \nThe bench scale needs Python 3.15; docs/internals/scalability.md describes it.\n\
        The bench queues needs what kafka needs. It takes --systems, --turns (2), --seconds (5), --warm-up (120) and --dir.\n\
        The bench healing needs what kafka needs, and a C compiler. It takes --parts (moves, slow-disk),\n\
        --systems (rivven, kafka-fsync, kafka), --seconds (20), --throttle (10MiB) and --dir.\n\
        The bench bucket needs SeaweedFS and curl. It takes --mib (1024), --seconds (12) and --delay-ms (30).\n\
        The bench mirror needs what kafka needs. It takes --parts (backlog, lag, promote), --records (3000000),\n\
        --turns (3), --seconds (30) and --dir.\n\
        The bench install takes --only build|speed, --turns (6), --seconds (2) and --dir. It also compares\n\
        with the node of `cargo xtask dist`, or with RIVVEN_NODE.\n\
        The bench pgo takes --turns (3), --seconds (5) and --dir. RIVVEN_BASELINE names the other node.\n\
        For all of these, KAFKA_LOAD names another binary of the native client.",
    passes_on: false,
    run,
};

/// One bench.
struct Bench {
    name: &'static str,
    about: &'static str,
    /// The crate that it measures.
    subject: &'static str,
    target: Target,
    peer: Peer,
}

/// The other system that `--compare` runs under the same load.
enum Peer {
    None,
    /// Its client is compiled in by this feature.
    Feature(&'static str),
    /// A program in a workspace of its own, and the variable that tells the bench its path.
    Program(PeerProgram),
}

struct PeerProgram {
    manifest: &'static str,
    program: &'static str,
    variable: &'static str,
}

/// Where a bench lives in `tests/bench`.
enum Target {
    /// The target of its own name.
    Own,
    /// The command of its name in the target `cluster`.
    Cluster,
    /// A Python module that drives the Kafka port with the native client.
    Module(&'static str),
}

/// Every bench, in the order of the crates' layers.
const BENCHES: [Bench; 19] = [
    Bench {
        name: "placement",
        about: "placements and plans, against a hash ring and plain rendezvous hashing",
        subject: "rivven-placement",
        target: Target::Own,
        peer: Peer::None,
    },
    Bench {
        name: "metadata",
        about: "snapshot and apply of 300,000 partitions, their memory, and the authorizer",
        subject: "rivven-metadata",
        target: Target::Own,
        peer: Peer::None,
    },
    Bench {
        name: "transport",
        about: "calls and bulk between two processes over TCP, a shared secret, TLS and QUIC",
        subject: "rivven-transport",
        target: Target::Own,
        peer: Peer::Program(PeerProgram {
            manifest: "tests/bench/tonic/Cargo.toml",
            program: "rivven-tonic-peer",
            variable: "RIVVEN_TONIC_PEER",
        }),
    },
    Bench {
        name: "swim",
        about: "detection, false deaths, load and recovery in a simulated network, and real sockets",
        subject: "rivven-swim",
        target: Target::Own,
        peer: Peer::None,
    },
    Bench {
        name: "groups",
        about: "assignors, and the group coordinator under many groups and in a large one",
        subject: "rivven-consumer-groups",
        target: Target::Own,
        peer: Peer::None,
    },
    Bench {
        name: "compaction",
        about: "log compaction on one core against a plain copy, and the memory of 10 million keys",
        subject: "rivven-segment-log",
        target: Target::Own,
        peer: Peer::None,
    },
    Bench {
        name: "replication",
        about: "acks=all appends on three replicas in one process, against a single replica",
        subject: "rivven-isr",
        target: Target::Own,
        peer: Peer::None,
    },
    Bench {
        name: "commits",
        about: "durable offset commits through the Kafka port of three processes; a part of groups",
        subject: "rivven-node",
        target: Target::Cluster,
        peer: Peer::None,
    },
    Bench {
        name: "isr",
        about: "produce through the Kafka port with three replicas, and the failover gap",
        subject: "rivven-node",
        target: Target::Cluster,
        peer: Peer::None,
    },
    Bench {
        name: "raft",
        about: "durable proposals, linearizable reads, failover, restart, catch-up of real processes",
        subject: "rivven-raft-store",
        target: Target::Own,
        peer: Peer::Feature("compare"),
    },
    Bench {
        name: "kafka",
        about: "three nodes against three of Apache Kafka, with Kafka's tools and a native client",
        subject: "rivven-bench",
        target: Target::Module("kafka_bench"),
        peer: Peer::None,
    },
    Bench {
        name: "security",
        about: "produce with TLS, SCRAM and ACLs against plaintext, and latency in floods of logins",
        subject: "rivven-bench",
        target: Target::Module("kafka_bench.security"),
        peer: Peer::None,
    },
    Bench {
        name: "queues",
        about: "share groups with 1, 16 and 200 members beside Kafka, and what they cost commits and transactions",
        subject: "rivven-bench",
        target: Target::Module("kafka_bench.queues"),
        peer: Peer::None,
    },
    Bench {
        name: "scale",
        about: "a hundred node processes: forming, idle cost, many partitions, and the loss of a rack",
        subject: "rivven-bench",
        target: Target::Module("scale_bench"),
        peer: Peer::None,
    },
    Bench {
        name: "healing",
        about: "real nodes under a load lose one, gain one, and have a slow disk, the last beside Kafka",
        subject: "rivven-bench",
        target: Target::Module("healing_bench"),
        peer: Peer::None,
    },
    Bench {
        name: "mirror",
        about: "a link from Kafka beside MirrorMaker 2: throughput, memory, lag, and the time of a promotion",
        subject: "rivven-bench",
        target: Target::Module("mirror_bench"),
        peer: Peer::None,
    },
    Bench {
        name: "bucket",
        about: "tiering, backups and a restore on SeaweedFS, with 30 ms added to each request",
        subject: "rivven-bench",
        target: Target::Module("bucket_bench"),
        peer: Peer::None,
    },
    Bench {
        name: "pgo",
        about: "the CPU time per record of the node of dist, with and without a profile",
        subject: "rivven-bench",
        target: Target::Module(kafka::PGO),
        peer: Peer::None,
    },
    Bench {
        name: "install",
        about: "the time of cargo install against the last release, and the speed of the installed node",
        subject: "rivven-bench",
        target: Target::Module(kafka::INSTALL),
        peer: Peer::None,
    },
];

/// Pairs of a benchmark and another one that runs after it, as a part of it.
const PARTS: [(&str, &str); 1] = [("groups", "commits")];

fn run(args: &Args) -> Result<Report, Failure> {
    let (crates, others) = args.split_packages()?;
    if !crates.is_empty() {
        return run_for_crates(&crates, &others.rest);
    }
    let Some((name, rest)) = args.rest.split_first() else {
        for bench in &BENCHES {
            println!("{:<12} {:<23} {}", bench.name, bench.subject, bench.about);
        }
        return Ok(Report::new("bench"));
    };
    let Some(bench) = BENCHES.iter().find(|bench| bench.name == name) else {
        let names: Vec<_> = BENCHES.iter().map(|bench| bench.name).collect();
        let known = names.join(", ");
        return Err(Failure::new(format!(
            "there is no bench {name:?}; there are: {known}"
        )));
    };
    if let (Target::Module(module), false) = (&bench.target, kafka::measures(rest)) {
        let ok = run_process(&mut kafka::command(module, rest)?)?;
        return Ok(Report::single("publish", ok));
    }
    let mut report = Report::new(bench.name);
    measure(bench, rest, &mut report)?;
    let parts = PARTS.iter().filter(|(whole, _)| *whole == bench.name);
    for (_, part) in parts {
        if let Some(part) = BENCHES.iter().find(|bench| bench.name == *part) {
            let rest: Vec<String> = match part.peer {
                Peer::None => rest
                    .iter()
                    .filter(|word| *word != "--compare")
                    .cloned()
                    .collect(),
                Peer::Feature(_) | Peer::Program(_) => rest.to_vec(),
            };
            measure(part, &rest, &mut report)?;
        }
    }
    Ok(report)
}

fn run_for_crates(crates: &[String], rest: &[String]) -> Result<Report, Failure> {
    let workspace = Workspace::load()?;
    let mut report = Report::new("bench");
    for name in crates {
        let name = workspace.resolve(name)?;
        let mut benches = BENCHES.iter().filter(|b| b.subject == name).peekable();
        if benches.peek().is_none() {
            let hint = "`cargo xtask bench` lists those that exist";
            return Err(Failure::new(format!("{name} has no benchmark; {hint}")));
        }
        for bench in benches {
            measure(bench, rest, &mut report)?;
        }
    }
    Ok(report)
}

/// The command that runs one bench.
fn command(bench: &Bench, rest: &[String]) -> Result<Process, Failure> {
    let (target, subcommand) = match bench.target {
        Target::Own => (bench.name, None),
        Target::Cluster => ("cluster", Some(bench.name)),
        Target::Module(module) => return kafka::command(module, rest),
    };
    let compares = rest.iter().any(|argument| argument == "--compare");
    let feature = match bench.peer {
        Peer::Feature(feature) if compares => Some(feature),
        _ => None,
    };
    let mut command = Process::new(bench_program(target, feature)?);
    command.current_dir(root()?).args(subcommand).args(rest);
    if let (Peer::Program(peer), true) = (&bench.peer, compares) {
        command.env(peer.variable, build(peer)?);
    }
    Ok(command)
}

/// Runs one bench and adds its figures to the report.
fn measure(bench: &Bench, rest: &[String], report: &mut Report) -> Result<(), Failure> {
    let mut command = command(bench, rest)?;
    let before = report.cases.len();
    let mut odd = Vec::new();
    let ok = run_lines(&mut command, |line| match figure(line) {
        Some(case) => report.cases.push(case),
        None if line.is_empty() => (),
        None => odd.push(line.to_owned()),
    })?;
    if let Some(line) = odd.first() {
        return Err(Failure::new(format!("not a figure: {line:?}")));
    }
    if report.cases.len() == before {
        return Err(Failure::new("the bench printed no figure"));
    }
    if !ok {
        report.check("the bench ran to its end", false);
    }
    Ok(())
}

/// Builds a program to compare with, and returns its path.
fn build(peer: &PeerProgram) -> Result<PathBuf, Failure> {
    let root = root()?;
    let target = root.join("target/peers");
    let mut command = plain_cargo(&root);
    command.args(["build", "--quiet", "--release", "--locked"]);
    command.args(["--manifest-path", peer.manifest]);
    command.arg("--target-dir").arg(&target);
    if !run_process(&mut command)? {
        return Err(Failure::new(format!("{} does not build", peer.manifest)));
    }
    Ok(target.join("release").join(peer.program))
}

/// A line of a bench as a figure, or `None` if it is not one.
fn figure(line: &str) -> Option<Case> {
    let mut members: Map<String, Value> = serde_json::from_str(line).ok()?;
    let mut text = |key| Some(members.remove(key)?.as_str()?.to_owned());
    let (name, metric, unit) = (text("case")?, text("metric")?, text("unit")?);
    let value = members.remove("value").filter(Value::is_number)?;
    let mut case = Case::new(name, metric, value, unit);
    case.ok = serde_json::from_value(members.remove("ok").unwrap_or_default()).ok()?;
    case.more = members;
    Some(case)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_figure_keeps_its_target_and_baseline() {
        let line = r#"{"case":"echo x32","metric":"rate","value":1.5e3,"unit":"req/s","target":1000,"ratio":0.5,"ok":true}"#;
        let mut report = Report::new("transport");
        report.cases.push(figure(line).unwrap());
        let json = serde_json::from_str::<Value>(&report.to_json()).unwrap();
        let result = &json["results"][0];
        assert_eq!(result["target"], 1000);
        assert_eq!(result["value"], 1.5e3);
        assert_eq!(result["ok"], true);
        assert!(figure("warming up").is_none());
        assert!(figure(r#"{"case":"x","metric":"m","value":"fast","unit":"u"}"#).is_none());
    }
}
