//! The ledger and its schedule, against a model that knows the true time.

use std::collections::BTreeMap;

use super::*;
use crate::ledger::{Extent, Ledger};
use crate::schedule::{BackupSchedule, Stopwatch};

const PERIOD: u64 = 3_600;
const KEEP: u32 = 3;
const DAY_MS: i64 = 86_400_000;

fn stored(ledger: &Ledger) -> Ledger {
    Ledger::decode(&ledger.encode().unwrap()).unwrap()
}

/// Plays 40 periods in steps of a minute. Returns when each backup was taken, and when it was pruned.
fn play(seed: u64, step_percent: u64, restart_percent: u64) -> BTreeMap<u64, (u64, Option<u64>)> {
    let mut rng = Rng::new(seed);
    let mut ledger = Ledger::default();
    let mut stopwatch = Stopwatch::default();
    let mut error = 0;
    let mut backups = BTreeMap::new();
    for now in (0..40 * PERIOD).step_by(60) {
        if rng.below(100) < step_percent {
            error = DAY_MS * (rng.below(200).cast_signed() - 100);
        }
        if rng.below(100) < restart_percent {
            stopwatch = Stopwatch::default();
        }
        let wall = UnixMillis(1_000 * DAY_MS + error + (now * 1_000).cast_signed());
        let time = stopwatch.read(&ledger, second(now), wall);
        let before = ledger.clone();
        if now == 0 {
            ledger.set_schedule(Some(BackupSchedule::new(3_600, KEEP)), time);
        }
        if let Some(attempt) = ledger.begin_backup(time, true) {
            ledger.complete_backup(attempt.id).unwrap();
            backups.insert(attempt.id, (now, None));
            let kept = backups
                .iter()
                .filter(|(_, (_, pruned))| Option::is_none(pruned));
            ledger.prune_by_schedule(&Vec::from_iter(kept.map(|(id, _)| *id)));
        }
        if ledger != before || ledger.needs_time(time) {
            ledger.note_time(time);
            ledger = stored(&ledger);
            stopwatch.read(&ledger, second(now), wall);
        }
        for (id, (_, pruned)) in &mut backups {
            if !ledger.keeps(*id) {
                pruned.get_or_insert(now);
            }
        }
    }
    backups
}

#[test]
fn a_right_clock_gives_one_backup_in_each_period_and_keeps_the_newest() {
    let backups = play(0, 0, 0);
    let expected = (0..40).map(|n| (n * PERIOD, (n < 37).then_some((n + 3) * PERIOD)));
    assert_eq!(
        Vec::from_iter(backups.into_values()),
        Vec::from_iter(expected)
    );
}

#[test]
fn no_step_of_a_clock_shortens_the_history_or_stops_the_schedule() {
    for seed in 0..60 {
        let backups = play(
            seed,
            [0, 1, 20][usize::try_from(seed % 3).unwrap()],
            [0, 2][usize::from(seed % 2 == 1)],
        );
        let mut last = 0;
        for (taken, pruned) in backups.values() {
            assert!(
                taken - last <= PERIOD * 3 / 2,
                "seed {seed}: {last} and {taken}"
            );
            last = *taken;
            match pruned {
                // An uncounted backup goes with the counted one before it.
                Some(at) => assert!(
                    at - taken >= (u64::from(KEEP) - 1) * PERIOD - PERIOD / 10,
                    "seed {seed}"
                ),
                None => assert!(*taken > 30 * PERIOD, "seed {seed}: {taken} is never pruned"),
            }
        }
    }
}

#[test]
fn a_ledger_of_version_1_with_an_id_from_the_future_keeps_its_period() {
    // It is marked, and has a schedule of 60 s and 2 backups. Its newest one has the id 2^35.
    let id = [0x80, 0x80, 0x80, 0x80, 0x80, 1];
    let bytes = [
        &[1, 1, 0, 0, 1, 60, 2, 0, 0, 0][..],
        &id,
        &[1],
        &id,
        &[0; 5],
    ]
    .concat();
    let mut ledger = Ledger::decode(&bytes).unwrap();
    assert_eq!(ledger.encode_first_version().unwrap(), bytes);
    assert_eq!(ledger.newest(), Some(1 << 35));
    ledger.note_time(time(100));
    assert!(!ledger.is_backup_due(time(159), true));
    assert_eq!(
        ledger.begin_backup(time(160), true).unwrap().id,
        (1 << 35) + 1
    );
}

/// Coordinators come and go at random, and the old ones go on calling.
#[test]
fn every_request_ends_with_a_later_cut_or_says_that_it_has_not() {
    for seed in 0..300 {
        let mut rng = Rng::new(seed);
        let mut ledger = Ledger::default();
        // The time of each attempt's cut, of each draft's, and of each request.
        let mut cuts = BTreeMap::new();
        let mut drafts = BTreeMap::new();
        let mut requests = Vec::new();
        for now in 1..60 {
            let any = cuts
                .keys()
                .rev()
                .nth(usize::from(rng.below(4) == 0))
                .copied()
                .unwrap_or(0);
            match rng.below(8) {
                0 => requests.push((ledger.request_backup(Extent::Incremental).unwrap(), now)),
                1 | 2 => {
                    if let Some(attempt) = ledger.begin_backup(time(now), false) {
                        let resumed = attempt.draft.filter(|_| attempt.resumes);
                        cuts.insert(attempt.id, resumed.map_or(now, |draft| drafts[&draft]));
                    }
                }
                3 | 4 => {
                    drafts.extend(cuts.get(&any).map(|cut| (now, *cut)));
                    assert_eq!(
                        ledger.note_draft(any, now).is_ok(),
                        ledger.running() == Some(any)
                    );
                }
                5 => drop(ledger.complete_backup(any)),
                6 => ledger.fail_backup(any, "no"),
                _ => drop(ledger.cancel_backup(time(now))),
            }
            ledger = stored(&ledger);
            requests.retain(|(after, asked_at)| {
                if let Some(id) = ledger.newest().filter(|id| id > after) {
                    assert!(cuts[&id] > *asked_at && ledger.keeps(id), "seed {seed}");
                    return false;
                }
                ledger.failed_backup() <= Some(*after)
            });
            assert!(
                requests.is_empty() || ledger.is_backup_pending(),
                "seed {seed}"
            );
        }
    }
}

#[test]
fn a_backup_resumes_with_its_cut_and_one_that_nothing_can_take_ends() {
    let mut ledger = Ledger::default();
    ledger.request_backup(Extent::Full).unwrap();
    let first = ledger.begin_backup(time(1), false).unwrap();
    ledger.note_draft(first.id, 7).unwrap();
    let second = ledger.begin_backup(time(2), false).unwrap();
    assert_eq!((second.draft, second.resumes), (Some(7), true));
    assert!(ledger.complete_backup(first.id).is_err() && !ledger.keeps(first.id));
    ledger.abandon_backups("no bucket");
    assert_eq!(
        (ledger.running(), ledger.failure()),
        (None, Some("no bucket"))
    );
    ledger.give_up(time(3));
    assert_eq!((ledger.failure(), ledger.added.draft), (None, None));
}
