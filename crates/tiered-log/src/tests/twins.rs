//! An original and its copy share a folder of tokens.

use std::collections::BTreeSet;
use std::time::Duration;

use super::*;
use crate::ledger::Ledger;
use crate::ownership::{Ownership, name};

struct Copy {
    ledger: Ledger,
    ownership: Ownership,
}

impl Copy {
    fn new(ledger: Ledger, is_founder: bool) -> Self {
        let ownership = Ownership::new(Duration::from_secs(5), is_founder);
        Self { ledger, ownership }
    }

    fn look(&mut self, folder: &mut BTreeSet<String>, rng: &mut Rng, now: u64) {
        let found = Vec::from_iter(folder.iter().cloned());
        if self.ownership.renews(&found, &self.ledger, 0, second(now)) {
            for old in &self.ledger.tokens {
                folder.remove(&name(*old));
            }
            let token = rng.next_u64();
            self.ledger.add_token(token, 0);
            folder.insert(name(token));
        }
        self.ownership
            .looked(&found, &self.ledger, second(now), second(now));
    }
}

#[test]
fn a_copy_of_a_running_cluster_never_deletes_however_young_its_snapshot_is() {
    for seed in 0..200 {
        let mut rng = Rng::new(seed);
        let mut folder = BTreeSet::new();
        let mut original = Copy::new(Ledger::default(), true);
        let snapshot_at = 1 + rng.below(1_000);
        let starts_at = snapshot_at + rng.below(100);
        let mut copy = Copy::new(Ledger::default(), false);
        for now in 0..2_000 {
            // The original may look as rarely as release 0.1.7 does.
            if now % (30 + seed % 2 * 35) == 0 {
                original.look(&mut folder, &mut rng, now);
                assert_eq!(
                    original.ownership.may_delete(),
                    now <= starts_at,
                    "seed {seed}"
                );
            }
            if now == snapshot_at || rng.below(300) == 0 {
                let ledger = if now == snapshot_at {
                    &original.ledger
                } else {
                    &copy.ledger
                };
                copy = Copy::new(ledger.clone(), false);
            }
            if now >= starts_at && (now - starts_at).is_multiple_of(30) {
                copy.look(&mut folder, &mut rng, now);
                assert!(!copy.ownership.may_delete(), "seed {seed} at {now}");
            }
        }
    }
}

#[test]
fn a_restarted_cluster_deletes_once_it_has_waited_with_a_working_bucket() {
    let mut rng = Rng::new(1);
    let mut folder = BTreeSet::new();
    let mut first = Copy::new(Ledger::default(), true);
    first.look(&mut folder, &mut rng, 0);
    let mut next = Copy::new(first.ledger, false);
    for (now, may_delete) in [
        (10, false),
        (130, false),
        (160, false),
        (280, false),
        (310, true),
    ] {
        next.look(&mut folder, &mut rng, now);
        assert_eq!(next.ownership.may_delete(), may_delete, "{now}");
        if now == 130 {
            next.ownership.failed();
        }
    }
    assert_eq!(folder.len(), 1);
}
