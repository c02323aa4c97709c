//! The window alone.

use rivven_core_types::Rng;

use super::*;

fn at(seconds: u64) -> MonoTime {
    MonoTime::from_origin(Duration::from_secs(seconds))
}

fn window(max_locks: u32) -> Window {
    Window::new(
        Progress::at(0),
        ShareSettings {
            max_locks,
            ..ShareSettings::default()
        },
    )
}

/// Acquires from a log that has only this batch.
fn take(
    window: &mut Window,
    holder: u64,
    batch: Range<i64>,
    mut demand: Demand,
) -> Vec<(i64, i64, i16)> {
    let from = window.next_offset().unwrap_or(0);
    show(&window.acquire(holder, from, &[LogBatch::new(batch)], &mut demand, at(0)))
}

const ALL: Demand = Demand::at_most(u32::MAX);

#[test]
fn a_lock_ends_at_its_time_unless_it_is_renewed() {
    let mut window = window(100);
    take(&mut window, 1, 0..2, ALL);
    window.acknowledge(1, &[(0..1, Renew)], at(29)).unwrap();
    assert_eq!(
        window.acknowledge(1, &[(0..2, Renew)], at(30)),
        Err(ShareError::NotAcquired(1))
    );
    assert_eq!(
        window.next_expiry(),
        Some(at(59)),
        "a refusal changes nothing"
    );
    window.settings.allows_renewal = false;
    assert_eq!(
        window.acknowledge(1, &[(0..1, Renew)], at(31)),
        Err(ShareError::RenewalDisabled)
    );
    assert_eq!(take(&mut window, 2, 0..2, ALL), [(1, 2, 2)]);
}

#[test]
fn only_the_poisonous_record_of_a_batch_is_archived() {
    for limit in 2..=10 {
        let mut window = window(2_000);
        window.settings.delivery_limit = limit;
        while window.progress().start() < 500 {
            let taken = take(&mut window, 1, 0..500, Demand::whole_batches(100));
            assert_ne!(taken, []);
            let accepted: Vec<_> = taken.iter().map(|t| (t.0..t.1, Accept)).collect();
            if accepted.iter().all(|(offsets, _)| !offsets.contains(&333)) {
                window.acknowledge(1, &accepted, at(0)).unwrap();
            }
            window.release_all(1);
        }
        let outcomes = window.take_outcomes();
        assert_eq!(
            (
                outcomes.accepted,
                outcomes.exhausted,
                outcomes.first_exhausted
            ),
            (499, 1, Some(333))
        );
    }
}

#[test]
fn one_stuck_record_fills_the_window_until_its_timeout() {
    let mut window = window(100);
    assert_eq!(take(&mut window, 1, 0..900, ALL), [(0, 100, 1)]);
    window.acknowledge(1, &[(1..100, Accept)], at(0)).unwrap();
    assert_eq!(
        (window.next_offset(), window.progress().finished()),
        (None, 99)
    );
    window.expire(at(30));
    assert_eq!(take(&mut window, 2, 0..900, ALL), [(0, 1, 2)]);
    window.acknowledge(2, &[(0..1, Accept)], at(0)).unwrap();
    assert_eq!(
        take(&mut window, 2, 0..900, Demand::whole_batches(1)),
        [(100, 900, 1)]
    );
}

#[test]
fn gaps_are_archived_as_ranges_that_take_no_room() {
    let (mut window, far) = (window(100), 1 << 40);
    take(&mut window, 1, 0..10, ALL);
    window.acknowledge(1, &[(1..10, Release)], at(0)).unwrap();
    assert_eq!(take(&mut window, 1, far..far + 5, ALL), [(far, far + 5, 1)]);
    assert_eq!(window.progress().runs.len(), 3);
    window
        .acknowledge(1, &[(0..1, Accept), (1..far + 1, Gap)], at(0))
        .unwrap();
    assert_eq!(
        (window.progress().start(), window.take_outcomes().skipped),
        (far + 1, 1 << 40)
    );
}

#[test]
fn a_log_start_inside_the_window_and_inside_a_batch_spares_held_records() {
    let mut window = window(100);
    take(&mut window, 1, 0..10, Demand::at_most(4));
    window.acknowledge(1, &[(0..2, Release)], at(0)).unwrap();
    window.delete_before(7);
    assert_eq!(take(&mut window, 2, 0..10, ALL), [(7, 10, 1)]);
    window
        .acknowledge(1, &[(2..3, Accept), (3..4, Release)], at(0))
        .unwrap();
    window.delete_before(7);
    assert_eq!(
        (window.progress().start(), window.take_outcomes().deleted),
        (7, 6)
    );
}

#[test]
fn overlapping_reversed_and_enormous_ranges_change_nothing() {
    let mut window = window(100);
    take(&mut window, 1, 0..10, ALL);
    for (start, end, code) in [
        (1, 5, 42),
        (7, 5, 42),
        (i64::MIN, 5, 42),
        (2, i64::MAX, 121),
    ] {
        let refused = window.acknowledge(1, &[(0..2, Accept), (start..end, Accept)], at(0));
        assert_eq!(
            (refused.unwrap_err().code(), window.progress().start()),
            (code, 0)
        );
    }
}

#[test]
fn ranges_behave_like_single_records() {
    let log: Vec<_> = (0..6).map(|n| LogBatch::new(n * 7..n * 7 + 7)).collect();
    let index = |offset: i64| usize::try_from(offset).unwrap();
    for seed in 0..50 {
        let (mut rng, mut window, mut finished) = (Rng::new(seed), window(20), 0);
        // The holder, the deliveries, and whether the record is finished.
        let mut model = [(None, 0, false); 42];
        for _ in 0..3_000 {
            let (holder, first) = (rng.below(2), rng.below(42).cast_signed());
            let offsets = first..42.min(first + 1 + rng.below(3).cast_signed());
            match rng.below(60) {
                0 => {
                    window = Window::new(window.progress(), window.settings);
                    model
                        .iter_mut()
                        .for_each(|r| r.1 -= i16::from(r.0.take().is_some()));
                }
                1..20 => {
                    let mut demand = Demand::at_most(5);
                    for range in window.acquire(holder, first / 2, &log, &mut demand, at(0)) {
                        for offset in range.offsets {
                            let now = (Some(holder), range.delivery_count, false);
                            assert_eq!(
                                std::mem::replace(&mut model[index(offset)], now),
                                (None, now.1 - 1, false)
                            );
                        }
                    }
                }
                roll => {
                    let kind = if roll < 30 { Accept } else { Release };
                    let records = &mut model[index(offsets.start)..index(offsets.end)];
                    let holds = records.iter().all(|r| r.0 == Some(holder));
                    assert_eq!(
                        window
                            .acknowledge(holder, &[(offsets, kind)], at(0))
                            .is_ok(),
                        holds
                    );
                    for record in records.iter_mut().filter(|_| holds) {
                        *record = (None, record.1, kind == Accept || record.1 == 5);
                    }
                }
            }
            let (progress, outcomes) = (window.progress(), window.take_outcomes());
            finished += (outcomes.accepted + outcomes.exhausted).cast_signed();
            assert_eq!(
                index(progress.start()),
                model.iter().take_while(|r| r.2).count()
            );
            assert_eq!(index(finished), model.iter().filter(|r| r.2).count());
            assert_eq!(finished, progress.start() + progress.finished());
        }
        assert!(finished > 10, "seed {seed}");
    }
}
