//! Runs the example `sharded_store`, which never ends, as three hosts until they have created its shards.
//! `cargo xtask soak shards` tests it with clients and faults.

use std::path::Path;
use std::process::Command as Process;
use std::time::{Duration, Instant};

use super::running::{Running, free_addresses};
use crate::Failure;

pub(super) const EXAMPLE: &str = "sharded_store";

/// What the leading host prints once all shards are healthy.
const HEALTHY: &str = "16 shards, problems: []";
const SECRET: &str = "the secret of three example hosts";
const TIMEOUT: Duration = Duration::from_secs(120);
/// How long one host is read before the next.
const TURN: Duration = Duration::from_millis(200);

pub(super) fn check(program: &Path, folder: &Path) -> Result<(), Failure> {
    let [a, b, c] = free_addresses()?;
    let founders = format!("a={a},b={b},c={c}");
    let mut hosts = Vec::new();
    for (name, address) in [("a", &a), ("b", &b), ("c", &c)] {
        let mut command = Process::new(program);
        command.current_dir(folder).env("STORE_SECRET", SECRET);
        command.args([name, address, name, &founders]);
        hosts.push(Running::start(&mut command)?);
    }

    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        for host in &hosts {
            // Only the leader prints, so the others time out.
            let Ok(line) = host.next_line(TURN) else {
                continue;
            };
            let line = line.ok_or_else(|| Failure::new("a host has ended"))?;
            println!("  {line}");
            if line == HEALTHY {
                return Ok(());
            }
        }
    }
    Err(Failure::new(format!("no host has printed {HEALTHY:?}")))
}
