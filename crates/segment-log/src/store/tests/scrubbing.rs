//! Scrubbing across restarts.

use rivven_core_types::{LogStore, PartitionId};

use crate::tests::*;

/// Starts the store, gives its logs `steps` turns of one batch in order, and stops it. Returns the
/// index of each scrubbed log, with the offset that it has reached.
fn run(vfs: &MemVfs, ids: [PartitionId; 3], steps: usize) -> Vec<(usize, i64)> {
    let store = store(vfs);
    let mut logs = ids.map(|id| store.open(id).unwrap().log);
    let step = |index: usize| {
        let ticket = logs[index].begin_scrub(1)?;
        let outcome = (ticket.job)();
        let next = outcome.as_ref().unwrap().next;
        logs[index]
            .finish_scrub(ticket.generation, outcome)
            .unwrap();
        Some((index, next.get()))
    };
    let scrubbed = (0..3).cycle().filter_map(step).take(steps).collect();
    store.mark_stopped().unwrap();
    scrubbed
}

#[test]
fn scrubbing_resumes_with_the_next_log_and_where_that_has_stopped() {
    let (vfs, ids) = (
        MemVfs::new(),
        [0, 1, 2].map(|index| PartitionId::new(partition().topic, index)),
    );
    let logs = store(&vfs);
    for id in ids {
        let mut log = logs.open_log(id).unwrap().0;
        for _ in 0..3 {
            log.append(None, b"v").unwrap();
        }
        log.flush().unwrap();
    }
    drop(logs);
    assert_eq!(run(&vfs, ids, 2), [(0, 1), (1, 1)]);
    assert_eq!(run(&vfs, ids, 2), [(2, 1), (0, 2)]);
    assert_eq!(run(&vfs, ids, 3), [(1, 2), (2, 2), (0, 3)]);
    assert_eq!(run(&vfs, ids, 3), [(1, 3), (2, 3), (0, 1)]);
}
