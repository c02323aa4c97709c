//! The conformance test against broken logs.

use super::*;

#[test]
fn the_conformance_test_names_the_rule_that_a_log_breaks() {
    for (flaw, rule) in [
        (Flaw::None, None),
        (Flaw::DropsEpochs, Some("read-after-append")),
        (Flaw::SkipsContainingBatch, Some("read-from-offset")),
        (Flaw::IgnoresMaxBytes, Some("read-size")),
        (Flaw::NeverSyncs, Some("sync-is-durable")),
        (Flaw::TruncatesTooLittle, Some("truncate")),
        (Flaw::TruncatesInMemory, Some("truncate-is-durable")),
        (Flaw::StartsAtZero, Some("start-anywhere")),
        (Flaw::StateInMemory, Some("state-is-durable")),
        (Flaw::DiscardsTooMuch, Some("discard")),
        (Flaw::IgnoresTopics, Some("partitions-are-separate")),
        (Flaw::ListsNothing, Some("list")),
        (Flaw::RemoveKeepsState, Some("remove")),
    ] {
        let store = TestStore(Arc::default(), flaw);
        let result =
            conformance::check_with_power_loss(|| Ok(store.clone()), || store.lose_power());
        assert_eq!(result.err().map(|broken| broken.rule), rule, "{flaw:?}");
    }
}
