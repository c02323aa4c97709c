//! Runs the example `raft_member` as three processes: they form a group, replicate, fail over and restart.

use std::path::Path;
use std::process::Command as Process;
use std::time::Duration;

use super::running::{Running, free_addresses};
use crate::Failure;

pub(super) const EXAMPLE: &str = "raft_member";

const NAMES: [&str; 3] = ["a", "b", "c"];
const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn check(program: &Path, folder: &Path) -> Result<(), Failure> {
    let [a, b, c] = free_addresses()?;
    let list = format!("a={a},b={b},c={c}");
    let start = |name: &'static str| {
        let mut command = Process::new(program);
        let process = Running::start(command.current_dir(folder).args([name, name, &list]))?;
        process.next_line(TIMEOUT)?;
        Ok::<_, Failure>((name, process))
    };
    let mut members = NAMES
        .map(start)
        .into_iter()
        .collect::<Result<Vec<_>, _>>()?;
    for (name, member) in &mut members {
        expect(member, "ready 50", "ok")?;
        expect(member, &format!("put {name} written-on-{name}"), "ok")?;
    }

    let status = ask(&mut members[0].1, "status")?;
    let leads = |name: &&str| status.contains(&format!(" leader={name} "));
    let leader = NAMES.into_iter().find(leads);
    let leader = leader.ok_or_else(|| Failure::new(format!("no leader: {status}")))?;
    members.retain(|(name, _)| *name != leader);
    // A read waits for the new leader. A write at this moment could have an unknown outcome.
    expect(&mut members[0].1, "get a", "value written-on-a")?;
    expect(&mut members[0].1, "put later after-failover", "ok")?;
    println!("  killed the leader {leader}; the others accept writes");

    members.clear();
    let mut members = NAMES
        .map(start)
        .into_iter()
        .collect::<Result<Vec<_>, _>>()?;
    for (_, member) in &mut members {
        expect(member, "ready 50", "ok")?;
        expect(member, "get later", "value after-failover")?;
        for key in NAMES {
            expect(
                member,
                &format!("get {key}"),
                &format!("value written-on-{key}"),
            )?;
        }
    }
    println!("  killed and restarted all; every member reads every write");
    Ok(())
}

fn ask(member: &mut Running, command: &str) -> Result<String, Failure> {
    member.send(command)?;
    let reply = member.next_line(TIMEOUT)?;
    reply.ok_or_else(|| Failure::new(format!("a member ended during {command:?}")))
}

fn expect(member: &mut Running, command: &str, expected: &str) -> Result<(), Failure> {
    match ask(member, command)? {
        reply if reply == expected => Ok(()),
        reply => Err(Failure::new(format!(
            "{command:?} got {reply:?}, not {expected:?}"
        ))),
    }
}
