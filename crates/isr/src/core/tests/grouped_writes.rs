//! Writes that arrive together.

use rivven_core_types::{Durability, RecordBatch, Rng};

use super::support::*;
use crate::core::types::{Acks, Output};
use crate::error::ReplicationError;

/// Batches of a few producers, with retries and sequence gaps, and batches without a producer.
fn any_write(rng: &mut Rng, next: &mut [i32; 3]) -> (RecordBatch, Acks) {
    let acks = [Acks::None, Acks::Leader, Acks::All][usize::try_from(rng.below(3)).unwrap()];
    let producer = usize::try_from(rng.below(4)).unwrap();
    let Some(sequence) = next.get_mut(producer) else {
        return (plain(&rng.below(100).to_string()), acks);
    };
    let first = match rng.below(8) {
        0 => (*sequence - 1).max(0),
        1 => *sequence + 1,
        _ => *sequence,
    };
    *sequence += i32::from(first == *sequence);
    (idempotent(i64::try_from(producer).unwrap(), first), acks)
}

#[test]
fn writes_that_come_together_are_taken_as_if_each_had_come_alone() {
    for seed in 0..200 {
        let mut rng = Rng::new(seed);
        let durability = [Durability::Fsync, Durability::Replicated][usize::from(seed % 2 == 0)];
        let [mut together, mut follower, _c] = trio(durability, 1);
        let [mut alone, mut other, _c] = trio(durability, 1);
        let mut next = [0; 3];
        for _ in 0..6 {
            let count = rng.below(12);
            let writes: Vec<_> = (0..count).map(|_| any_write(&mut rng, &mut next)).collect();
            together.produce_together(&writes);
            for write in &writes {
                alone.produce_together(std::slice::from_ref(write));
            }
            assert_eq!(together.acks(), alone.acks(), "seed {seed}");
            for (leader, follower) in [(&mut together, &mut follower), (&mut alone, &mut other)] {
                leader.flush();
                sync(leader, follower);
                sync(leader, follower);
            }
        }
        assert_eq!(together.acks(), alone.acks(), "seed {seed}");
        assert_eq!(together.log.contents(), alone.log.contents());
        assert_eq!(together.high_watermark(), alone.high_watermark());
    }
}

#[test]
fn writes_that_come_together_cause_one_append_and_one_notification() {
    let [mut a, _b, _c] = trio(Durability::Replicated, 0);
    a.out.clear();
    let writes = ["x", "y", "z"].map(|text| (plain(text), Acks::All));
    a.produce_together(&writes);
    let told = a.out.iter().filter(|o| matches!(o, Output::Appended));
    assert_eq!((told.count(), a.end()), (1, at(3)));
}

#[test]
fn each_of_several_writes_gets_the_log_failure() {
    let [mut a, _b, _c] = trio(Durability::Fsync, 0);
    a.log.poison("the disk is gone");
    let writes = [(plain("x"), Acks::Leader), (idempotent(1, 0), Acks::All)];
    a.produce_together(&writes);
    let acks = a.acks();
    let failed = acks
        .values()
        .filter(|result| matches!(result, Err(ReplicationError::LogUnavailable { .. })));
    assert_eq!((failed.count(), acks.len()), (2, 2));
}
