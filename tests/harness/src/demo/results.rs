//! Prints the results.

use super::console::{Console, thousands};
use super::outcome::{Outcome, Summary};
use crate::check::Verdict;

/// One line for each of several runs.
pub(super) fn print_summary(console: &Console, summary: &Summary) {
    console
        .line("\n run  verdict   records    lost  twice  disorder  election  failover  records/s");
    for (run, number) in summary.runs.iter().zip(1..) {
        console.line(&format!(
            "{number:4}  {:7} {:>9} {:>7} {:>6} {:>9} {:6} ms {:6} ms  {:>9}",
            if run.is_ok() { "ok" } else { "FAILED" },
            thousands(run.acked),
            verdict_count(run, |verdict| verdict.lost),
            verdict_count(run, |verdict| verdict.duplicates),
            verdict_count(run, |verdict| verdict.order_violations),
            run.election_ms,
            run.failover_ms_max,
            thousands(run.records_per_s),
        ));
    }
    let passed = summary.runs.iter().filter(|run| run.is_ok()).count();
    console.line(&format!("{passed} of {} runs passed", summary.runs.len()));
}

fn verdict_count(run: &Outcome, count: impl Fn(&Verdict) -> usize) -> String {
    run.verdict
        .as_ref()
        .map_or_else(|| "?".to_owned(), |verdict| count(verdict).to_string())
}

/// Prints the result of one run.
pub(super) fn print_verdict(console: &Console, outcome: &Outcome) {
    let mark = |is_ok: bool| if is_ok { "ok  " } else { "BAD " };
    let acked = format!(
        "{} of {} records acknowledged",
        thousands(outcome.acked),
        thousands(outcome.records)
    );
    console.line(&format!(
        "\n  {} {acked}",
        mark(outcome.acked == outcome.records)
    ));
    if let Some(verdict) = &outcome.verdict {
        let complete = verdict.lost == 0 && verdict.duplicates == 0;
        let (lost, twice) = (verdict.lost, verdict.duplicates);
        console.line(&format!(
            "  {} read back: {lost} lost, {twice} twice",
            mark(complete)
        ));
        let violations = verdict.order_violations;
        console.line(&format!(
            "  {} order per key: {violations} violations",
            mark(violations == 0)
        ));
    } else {
        console.line("  BAD  nothing was read back");
    }
    let identical = outcome.replicas_identical;
    let text = if identical {
        "equal byte by byte"
    } else {
        "not shown to be equal"
    };
    console.line(&format!(
        "  {} logs of the three nodes, up to the high watermark: {text}",
        mark(identical)
    ));
    console.line(&format!(
        "       a new controller {} ms after the kill, longest failover {} ms, {} records per second",
        outcome.election_ms,
        outcome.failover_ms_max,
        thousands(outcome.records_per_s)
    ));
    console.line(if outcome.is_ok() {
        "\nNot a record was lost."
    } else {
        "\nThe demo FAILED."
    });
}
