//! The example `disk_store` with 2 GB: its memory, its restarts, and a member that joins.

use std::time::Instant;

use rivven_core_types::test_util::{Figure, Target};
use rivven_harness::{Failure, free_address};

use crate::member::Member;

/// Of 16,000 bytes each.
const VALUES: u32 = 125_000;
/// The values of one write while the member joins.
const STEP: u32 = 4;

fn print(metric: &str, value: f64, unit: &str, most: Option<f64>) {
    let (case, target, baseline) = ("2 GB on disk", most.map(Target::AtMost), None);
    Figure {
        case,
        metric,
        value,
        unit,
        target,
        baseline,
    }
    .print();
}

fn peak_memory(what: &str, member: &Member) -> Result<(), Failure> {
    let megabytes = member.status("VmHWM:")? * 1024.0 / 1e6;
    print(
        &format!("peak memory of {what}"),
        megabytes,
        "MB",
        Some(200.0),
    );
    Ok(())
}

fn check_scan(member: &mut Member, values: u32) -> Result<(), Failure> {
    let (found, expected) = (
        member.ask("scan")?,
        format!("{values} {}", u64::from(values) * 16_000),
    );
    match found == expected {
        true => Ok(()),
        false => Err(Failure::new(format!(
            "a scan finds {found}, not {expected}"
        ))),
    }
}

pub(crate) fn large_state() -> Result<(), Failure> {
    let dir = tempfile::Builder::new().prefix("bench-raft-").tempdir()?;
    let first = format!("a={},b={}", free_address()?, free_address()?);
    let start = |name, members: &str| Member::start("--disk", name, dir.path(), members);
    let (mut a, mut b) = (start("a", &first)?, start("b", &first)?);
    let began = Instant::now();
    a.ask(&format!("fill 0 {VALUES}"))?;
    print(
        "time to fill two members",
        began.elapsed().as_secs_f64(),
        "s",
        None,
    );
    check_scan(&mut b, VALUES)?;
    peak_memory("a member that was filled", &b)?;

    for (how, is_clean) in [("kill -9", false), ("shutdown", true)] {
        if is_clean {
            b.stop()?;
        }
        drop(b);
        let began = Instant::now();
        b = start("b", &first)?;
        b.ask("get key")?;
        print(
            &format!("restart after {how}"),
            began.elapsed().as_secs_f64(),
            "s",
            None,
        );
        print(
            &format!("commands applied again after {how}"),
            b.number("applied")?,
            "commands",
            None,
        );
    }

    let joiner = format!("c={}", free_address()?);
    let mut c = start("c", &format!("{first},{joiner}"))?;
    let (began, mut values, mut longest) = (Instant::now(), VALUES, 0.0_f64);
    std::thread::scope(|scope| {
        let add = scope.spawn(|| a.ask(&format!("add {joiner}")));
        while !add.is_finished() {
            let sent = Instant::now();
            b.ask(&format!("fill {values} {STEP}"))?;
            (values, longest) = (values + STEP, longest.max(sent.elapsed().as_secs_f64()));
        }
        add.join()
            .map_err(|_| Failure::new("the join has panicked"))?
    })?;
    let seconds = began.elapsed().as_secs_f64();
    print(
        "time for a new member to become a voter",
        seconds,
        "s",
        None,
    );
    print(
        "writes meanwhile",
        f64::from(values - VALUES) / seconds,
        "1/s",
        None,
    );
    print("longest write meanwhile", longest, "s", None);
    check_scan(&mut c, values)?;
    for (what, member) in [
        ("the first member", &a),
        ("the restarted member", &b),
        ("the new member", &c),
    ] {
        peak_memory(what, member)?;
    }
    Ok(())
}
