//! The ledger and its schedule, against a model that knows the true time.

use std::collections::BTreeMap;

use super::*;
use crate::backup::{Manifest, SavedLog, SavedTopic};
use crate::ledger::{Damage, Extent, Ledger};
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

#[test]
fn each_request_keeps_its_own_outcome_after_later_backups() {
    let mut ledger = Ledger::default();
    ledger.request_backup(Extent::Incremental).unwrap();
    let first = ledger.begin_backup(time(1), false).unwrap();
    ledger.note_draft(first.id, 7).unwrap();
    let (second, _) = back_up(&mut ledger, 2);
    assert_eq!(ledger.failed_backup(), None);
    ledger.request_backup(Extent::Incremental).unwrap();
    ledger.cancel_backup(time(3)).unwrap();
    back_up(&mut ledger, 4);
    let outcomes = [0, first.id, second].map(|after| stored(&ledger).outcome(after).ok());
    assert_eq!(outcomes, [None, Some(second), None]);

    let after = ledger.request_backup(Extent::Incremental).unwrap();
    ledger.begin_backup(time(5), false).unwrap();
    let resumed = ledger.begin_backup(time(6), false).unwrap().id;
    ledger.complete_backup(resumed).unwrap();
    back_up(&mut ledger, 7);
    assert_eq!(stored(&ledger).outcome(after), Ok(resumed));
    ledger.prune(&[resumed], 1).unwrap();
    assert!(ledger.outcome(after).is_err());
}

#[test]
fn a_ledger_of_version_3_opens() {
    let mut ledger = Ledger::default();
    let (id, _) = back_up(&mut ledger, 1);
    let bytes = rivven_core_types::wire::encode(3, &(&ledger, &ledger.added, vec![id]), 1 << 20);
    assert_eq!(Ledger::decode(&bytes.unwrap()).unwrap(), ledger);
}

/// Takes a backup at this second, and returns its id and its base.
fn back_up(ledger: &mut Ledger, now: u64) -> (u64, Option<u64>) {
    ledger.request_backup(Extent::Incremental).unwrap();
    let attempt = ledger.begin_backup(time(now), false).unwrap();
    ledger.complete_backup(attempt.id).unwrap();
    (attempt.id, attempt.base)
}

/// Damage at this offset of the only chain, which this backup needs.
fn damage(bucket: &Bucket, offset: i64, backup: Option<u64>) -> Damage {
    let mut damage = Damage::new(bucket.log.chains[0], at(offset)..at(offset + 1), "damaged");
    backup.into_iter().for_each(|id| damage.add_backup(id));
    damage
}

#[tokio::test(start_paused = true)]
async fn nothing_is_pruned_while_the_newest_backup_shares_any_known_damage() {
    let bucket = Bucket::with(0..8).await;
    let log = SavedLog {
        history: bucket.log.chains.clone(),
        ..SavedLog::default()
    };
    let mut sharing = Manifest::default();
    let topic = SavedTopic::new(PARTITION.topic, "t".parse().unwrap(), vec![log]);
    sharing.topics.push(topic);
    let mut ledger = Ledger::default();
    ledger.set_schedule(Some(BackupSchedule::new(3_600, 1)), time(0));
    let intact = back_up(&mut ledger, 1).0;
    for offset in [0, 4] {
        ledger.note_damage(damage(&bucket, offset, None), time(2));
    }
    ledger = stored(&ledger);
    let newest = back_up(&mut ledger, 3).0;
    ledger.note_shared_damage(newest, &sharing);

    for mended in ledger.damages().to_vec() {
        assert!(ledger.prune(&[intact], 1).is_err());
        ledger.prune_by_schedule(&[intact, newest]);
        assert!(ledger.keeps(intact));
        ledger.forget_damage(&mended);
    }
    ledger.prune_by_schedule(&[intact, newest]);
    assert!(!ledger.keeps(intact));
}

#[tokio::test(start_paused = true)]
async fn more_damage_than_the_ledger_holds_needs_a_new_backup_and_a_whole_check() {
    let bucket = Bucket::with(0..4).await;
    let mut ledger = Ledger::default();
    let first = back_up(&mut ledger, 1).0;
    for offset in 0..100 {
        ledger.note_damage(damage(&bucket, offset, Some(first)), time(2));
    }
    for listed in ledger.damages().to_vec() {
        ledger.forget_damage(&listed);
    }
    assert!(ledger.prune(&[], 1).is_err());
    let (second, base) = back_up(&mut ledger, 3);
    assert_eq!(base, None);
    ledger.begin_check(second);
    ledger.end_check(second, false);
    ledger.end_check(second, true);
    assert!(stored(&ledger).prune(&[first], 1).is_err());

    ledger.begin_check(second);
    ledger.end_check(second, true);
    assert!(ledger.surplus(&[first, second], 2).is_empty());
    ledger.prune(&[first], 1).unwrap();
    assert_eq!(back_up(&mut ledger, 4).1, Some(second));
}

#[test]
fn a_missing_manifest_stays_known_until_it_is_pruned_and_replaces_no_intact_backup() {
    let mut ledger = Ledger::default();
    let [oldest, missing, newest] = [1, 2, 3].map(|now| back_up(&mut ledger, now).0);
    ledger.note_damaged_manifest(missing, time(4));
    let listed = [oldest, newest];
    assert_eq!(
        stored(&ledger).with_missing(&listed),
        [oldest, missing, newest]
    );
    assert!(ledger.surplus(&listed, 2).is_empty());
    ledger.prune(&ledger.surplus(&listed, 1), 1).unwrap();
    assert_eq!(ledger.with_missing(&[newest]), [newest]);
}

#[tokio::test(start_paused = true)]
async fn no_backup_that_shares_damage_replaces_an_intact_one() {
    let bucket = Bucket::with(0..4).await;
    let mut ledger = Ledger::default();
    let ids = [1, 2, 3, 4, 5].map(|now| back_up(&mut ledger, now).0);
    for sharing in [ids[3], ids[1]] {
        ledger.note_damage(damage(&bucket, 0, Some(sharing)), time(6));
    }
    assert!(ledger.surplus(&ids, 2).is_empty());
    assert_eq!(ledger.surplus(&ids, 1), ids[..4]);
    ledger.forget_newest();
    assert!(ledger.prune(&ids[..4], 1).is_err());
}

#[tokio::test(start_paused = true)]
async fn an_old_backup_whose_damage_finds_no_room_does_not_count_and_raises_no_doubt() {
    let bucket = Bucket::with(0..4).await;
    let mut ledger = Ledger::default();
    let ids = [1, 2, 3, 4].map(|now| back_up(&mut ledger, now).0);
    for offset in 1..100 {
        ledger.note_damage(damage(&bucket, offset, Some(ids[2])), time(5));
    }
    ledger.note_damage(damage(&bucket, 0, Some(ids[1])), time(6));
    assert!(ledger.surplus(&ids, 2).is_empty());
    ledger.prune(&ledger.surplus(&ids, 1), 1).unwrap();
    assert_eq!(ids.map(|id| ledger.keeps(id)), [false, false, false, true]);
}

#[tokio::test(start_paused = true)]
async fn damage_inside_a_known_range_outlasts_that_range() {
    let bucket = Bucket::with(0..12).await;
    let mut ledger = Ledger::default();
    let id = back_up(&mut ledger, 1).0;
    let mut wide = damage(&bucket, 0, Some(id));
    wide.offsets.end = at(12);
    ledger.note_damage(wide, time(2));
    let narrow = damage(&bucket, 5, Some(id));
    assert!(!ledger.knows(&narrow));
    ledger.note_damage(narrow, time(3));
    ledger.forget_damage(&ledger.damages()[0].clone());
    assert!(ledger.prune(&[], 1).is_err());
}
