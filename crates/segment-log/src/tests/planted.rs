//! The randomized power-loss tests find each planted bug.

use rivven_core_types::test_util::hunt::assert_found;

use super::power_loss::run;

#[test]
#[ignore = "runs in cargo xtask soak planted"]
fn the_same_losses_of_power_find_every_planted_bug() {
    const FINDS: [&str; 4] = [
        "segment-log.flush-does-not-sync",
        "segment-log.flush-outlives-a-cut",
        "segment-log.knows-replaced-records",
        "segment-log.torn-batch-is-served",
    ];
    assert_found(&FINDS, 0..2_000, run);
}

#[test]
#[ignore = "runs in cargo xtask soak planted"]
fn losses_of_power_find_what_is_wrong_with_the_journal() {
    const FINDS: [&str; 2] = [
        "segment-log.journal-does-not-sync",
        "segment-log.journal-outlives-a-cut",
    ];
    assert_found(&FINDS, 0..1_500, super::journal::run);
}

#[test]
#[ignore = "runs in cargo xtask soak planted"]
fn crashes_during_cleanings_find_what_is_planted_in_the_swap() {
    const FINDS: [&str; 2] = [
        "segment-log.journal-outlives-a-cleaning",
        "segment-log.swap-is-not-completed",
    ];
    assert_found(&FINDS, 0..40, super::compaction::run);
}
