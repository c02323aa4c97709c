//! Disk faults during a fixed sequence of store operations: a power loss at every write and sync, a
//! full disk at every step, and flipped bits.

use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::Arc;

use futures_util::{FutureExt, stream};
use openraft::EntryPayload;
use openraft::storage::{
    RaftLogReader, RaftLogStorage, RaftLogStorageExt, RaftSnapshotBuilder, RaftStateMachine,
};
use rivven_core_types::test_util::hunt::assert_found;
use rivven_core_types::test_util::{DiskFault, MemVfs};
use rivven_core_types::{CommittedEntry, LogIndex, Rng, StateMachine, Term, Vfs};

use super::store::{context, open};
use crate::consensus::instance::{Context, Store};
use crate::storage::snapshot::{SnapshotFile, SnapshotHeader};
use crate::types::{Command, Entry, LogId, SnapshotMeta, Vote};
use crate::{KvCommand, KvStateMachine, RaftStoreError};

/// One operation on a store. It must be atomic on disk.
#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    Vote(u64),
    /// The term, the first index and the end index.
    Append(u64, u64, u64),
    /// The term and index of the last entry that stays.
    Truncate(u64, u64),
    Purge(u64, u64),
    /// Applies the log up to this index and builds a snapshot.
    Snapshot(u64),
    Install(u64, u64),
}

/// Every kind of step, in orders that Raft can produce.
pub(super) const SCRIPT: [Step; 43] = [
    Step::Vote(1),
    Step::Append(1, 0, 20),
    Step::Append(1, 20, 21),
    Step::Append(1, 21, 40),
    Step::Truncate(1, 29),
    Step::Vote(2),
    Step::Append(2, 30, 50),
    Step::Snapshot(29),
    Step::Purge(1, 19),
    Step::Append(2, 50, 80),
    Step::Truncate(2, 70),
    Step::Append(2, 71, 90),
    Step::Snapshot(60),
    Step::Purge(2, 49),
    Step::Vote(3),
    Step::Install(3, 200),
    Step::Purge(3, 200),
    Step::Append(3, 201, 230),
    Step::Truncate(3, 210),
    Step::Vote(4),
    Step::Append(4, 211, 240),
    Step::Snapshot(230),
    Step::Purge(4, 225),
    Step::Append(4, 240, 260),
    Step::Vote(5),
    Step::Append(5, 260, 265),
    Step::Append(5, 265, 300),
    Step::Truncate(5, 280),
    Step::Append(5, 281, 310),
    Step::Snapshot(290),
    Step::Purge(5, 285),
    Step::Vote(6),
    Step::Install(6, 500),
    Step::Purge(6, 500),
    Step::Append(6, 501, 505),
    Step::Append(6, 505, 510),
    Step::Append(6, 510, 530),
    Step::Truncate(6, 520),
    Step::Vote(7),
    Step::Append(7, 521, 560),
    Step::Snapshot(550),
    Step::Purge(7, 545),
    Step::Append(7, 560, 600),
];

/// The journal sizes tested: none, so that each step goes directly to the database; less than some
/// steps need; and the whole journal.
const JOURNALS: [usize; 3] = [0, 4 * 1024, 1 << 20];

/// The contents of a store.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Contents {
    vote: Option<Vote>,
    purged: Option<LogId>,
    entries: Vec<Entry>,
    snapshot: Option<LogId>,
    hash: u64,
}

fn id(term: u64, index: u64) -> LogId {
    LogId::new_term_index(term, index)
}

fn entry(term: u64, index: u64) -> Entry {
    let value = vec![u8::try_from(term).unwrap(); 100];
    let command = KvCommand::put(index.to_le_bytes().to_vec(), value);
    Entry {
        log_id: id(term, index),
        payload: EntryPayload::Normal(Command(command.encode().unwrap())),
    }
}

pub(super) async fn read_contents(store: &Store) -> Contents {
    let mut log = store.log.clone();
    let snapshot = store.machine.clone().get_current_snapshot().await.unwrap();
    Contents {
        vote: log.read_vote().await.unwrap(),
        purged: log.get_log_state().await.unwrap().last_purged_log_id,
        entries: log.try_get_log_entries(..).await.unwrap(),
        snapshot: snapshot.and_then(|s| s.meta.last_log_id),
        hash: store.machine.hash().1,
    }
}

async fn snapshot(store: &Store, upto: u64) -> std::io::Result<()> {
    let mut machine = store.machine.clone();
    let applied = machine.applied_state().await?.0;
    let from = applied.map_or(0, |id| id.index + 1);
    let entries = store.log.clone().try_get_log_entries(from..=upto).await?;
    let entries = stream::iter(entries.into_iter().map(|entry| Ok((entry, None))));
    machine.apply(entries).await?;
    let mut builder = machine.get_snapshot_builder().await;
    let covered = builder.build_snapshot().await?.meta.last_log_id;
    // If a new snapshot cannot be written, the builder returns the previous one.
    let is_new = covered.is_some_and(|id| id.index == upto);
    is_new
        .then_some(())
        .ok_or_else(|| std::io::ErrorKind::Other.into())
}

/// Installs a snapshot as the receiver does, from a durable file with a temporary name.
pub(super) async fn install(store: &Store, last: LogId) -> std::io::Result<()> {
    let (meta, file) = receive(store, last)?;
    store.machine.clone().install_snapshot(&meta, file).await
}

fn receive(store: &Store, last: LogId) -> std::io::Result<(SnapshotMeta, SnapshotFile)> {
    let mut kv = KvStateMachine::new();
    let command = KvCommand::put("installed", "yes").encode().unwrap();
    let (index, term) = (LogIndex::new(last.index), Term::new(last.leader_id.term));
    let committed = CommittedEntry {
        index,
        term,
        command,
    };
    kv.apply(&[committed]).unwrap();
    let meta = SnapshotMeta {
        last_log_id: Some(last),
        ..SnapshotMeta::default()
    };
    let header = SnapshotHeader {
        group: 0,
        cluster: None,
        last: Some(last.into()),
        membership: (&meta.last_membership).into(),
    };
    let written = store.machine.dir().write(&header, &*kv.freeze());
    Ok((meta, written.map_err(RaftStoreError::into_io)?))
}

/// Takes one step and waits until it is durable.
pub(super) async fn run_step(store: &Store, step: Step) -> std::io::Result<()> {
    let mut log = store.log.clone();
    match step {
        Step::Vote(term) => log.save_vote(&Vote::new(term, 1)).await,
        Step::Append(term, from, to) => {
            let entries = (from..to).map(|index| entry(term, index));
            // The other members may commit entries that are not yet durable on this disk.
            let mut commits = store.log.clone();
            let committed = async {
                commits.save_committed(Some(id(term, from))).await?;
                commits.barrier().await
            };
            let (appended, saved) = futures_util::join!(log.blocking_append(entries), committed);
            appended?;
            saved
        }
        Step::Truncate(term, last) => {
            log.truncate_after(Some(id(term, last))).await?;
            log.barrier().await
        }
        Step::Purge(term, upto) => {
            log.purge(id(term, upto)).await?;
            log.barrier().await
        }
        Step::Snapshot(upto) => snapshot(store, upto).await,
        Step::Install(term, last) => install(store, id(term, last)).await,
    }
}

/// For each number of steps, the contents after those steps and a clean shutdown.
pub(super) async fn expected() -> Vec<Contents> {
    let mut vfs = MemVfs::new();
    let mut seen = Vec::new();
    for step in [None].into_iter().chain(SCRIPT.map(Some)) {
        let store = open(&vfs).await.unwrap();
        if let Some(step) = step {
            // A snapshot step applies again what was applied before the restart.
            run_step(&store, step).await.unwrap();
        }
        store.close().await;
        vfs = vfs.restart_process();
        let store = open(&vfs).await.unwrap();
        seen.push(read_contents(&store).await);
        store.close().await;
        vfs = vfs.restart_process();
    }
    seen
}

pub(super) fn with_journal(
    vfs: &MemVfs,
    journal_bytes: usize,
) -> Result<Arc<Context>, RaftStoreError> {
    let mut context = context(vfs)?;
    let limits = &mut Arc::get_mut(&mut context).unwrap().options.limits;
    limits.journal_bytes = journal_bytes;
    Ok(context)
}

/// Runs the steps until one fails, and returns how many were acknowledged.
pub(super) async fn run_script(vfs: &MemVfs, journal_bytes: usize) -> usize {
    let Ok(context) = with_journal(vfs, journal_bytes) else {
        return 0;
    };
    let Ok(store) = context.open().await else {
        return 0;
    };
    for (done, step) in SCRIPT.into_iter().enumerate() {
        if run_step(&store, step).await.is_err() {
            return done;
        }
    }
    SCRIPT.len()
}

pub(super) fn check(expected: &[Contents], done: usize, found: &Contents, at: &str) {
    let may_be = expected.iter().skip(done).take(2);
    assert!(
        may_be.into_iter().any(|seen| seen == found),
        "{at}: {done} steps were acknowledged; found vote {:?}, purged {:?}, {} entries up to {:?}, \
         snapshot {:?}",
        found.vote,
        found.purged,
        found.entries.len(),
        found.entries.last().map(|e| e.log_id),
        found.snapshot
    );
}

/// The number of random outcomes tried per power loss. Unsynced writes may survive, vanish or be
/// torn.
const DRAWS: u64 = 3;

/// Runs the steps with a power loss at the write or sync that `number` selects, and checks the
/// store. Returns `false` if the steps finish before that point.
async fn lose_power(expected: &[Contents], journal_bytes: usize, number: u64) -> bool {
    let (points, draw) = (number / DRAWS, number % DRAWS);
    let vfs = MemVfs::new();
    vfs.blow_after(points);
    let done = run_script(&vfs, journal_bytes).await;
    let is_blown = vfs.is_blown();
    let vfs = vfs.lose_power(&mut Rng::new(number));
    let at = format!(
        "{journal_bytes} bytes of journal, power lost after {points} writes and syncs, draw {draw}"
    );
    let again = with_journal(&vfs, journal_bytes).unwrap_or_else(|e| panic!("{at}: {e}"));
    let store = again.open().await.unwrap_or_else(|e| panic!("{at}: {e}"));
    check(expected, done, &read_contents(&store).await, &at);
    // openraft must also start on this store.
    let started = again.run(store, true).await;
    let instance = started.unwrap_or_else(|e| panic!("{at}: {e}"));
    instance.close().await;
    is_blown
}

#[tokio::test(start_paused = true)]
async fn a_power_loss_at_any_write_or_sync_loses_nothing_acknowledged_and_leaves_no_step_half_done()
{
    let expected = expected().await;
    for (journal_bytes, least) in JOURNALS.into_iter().zip([500, 200, 100]) {
        let mut losses = 0;
        while lose_power(&expected, journal_bytes, losses).await {
            losses += 1;
        }
        let points = losses / DRAWS;
        assert!(
            points >= least,
            "{journal_bytes} bytes: only {points} points"
        );
    }
}

#[test]
#[ignore = "runs in cargo xtask soak planted"]
fn the_same_losses_of_power_find_every_planted_bug() {
    const FINDS: [&str; 4] = [
        "raft-store.answers-before-the-sync",
        "raft-store.committed-beyond-the-log",
        "raft-store.truncation-not-stored",
        "raft-store.vote-not-stored",
    ];
    let runtime = || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_time().start_paused(true).build().unwrap()
    };
    let expected = runtime().block_on(expected());
    for journal_bytes in JOURNALS {
        assert_found(&FINDS, 0..500 * DRAWS, |number| {
            runtime().block_on(lose_power(&expected, journal_bytes, number))
        });
    }
}

#[tokio::test(start_paused = true)]
async fn writes_wait_for_disk_space_and_go_on() {
    use std::time::Duration;
    let expected = expected().await;
    for (files, journal_bytes) in ["redb", "journal"]
        .into_iter()
        .flat_map(|f| JOURNALS.map(|bytes| (f, bytes)))
    {
        let vfs = MemVfs::new();
        let context = with_journal(&vfs, journal_bytes).unwrap();
        let store = context.open().await.unwrap();
        let mut waits = 0;
        for (number, step) in SCRIPT.into_iter().enumerate() {
            vfs.inject(files, DiskFault::Full);
            let mut running = std::pin::pin!(run_step(&store, step));
            if let Ok(done) = tokio::time::timeout(Duration::from_secs(2), &mut running).await {
                done.unwrap();
                // Only a change that is too large for the journal gets by without it.
                assert!(
                    files == "redb" || journal_bytes == 0 || !matches!(step, Step::Vote(_)),
                    "{step:?}"
                );
                // sleep-ok: the idle writer starts a commit, on the paused clock.
                tokio::time::sleep(Duration::from_secs(1)).await;
            } else {
                waits += 1;
                vfs.heal();
                running.await.unwrap();
            }
            if number % 6 != 0 {
                continue;
            }
            let crashed = vfs.copy().lose_power(&mut Rng::new(waits));
            crashed.heal();
            let copy = open(&crashed).await.unwrap();
            check(&expected, number + 1, &read_contents(&copy).await, files);
            copy.close().await;
        }
        assert_eq!(store.log.failure(), None);

        vfs.heal();
        store.close().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_is_installed_once_there_are_descriptors_again() {
    let vfs = MemVfs::new();
    let store = open(&vfs).await.unwrap();
    let (meta, file) = receive(&store, id(3, 200)).unwrap();
    vfs.limit_descriptors(Some(0));
    let mut machine = store.machine.clone();
    let mut installing = std::pin::pin!(machine.install_snapshot(&meta, file));
    let waited = tokio::time::timeout(std::time::Duration::from_secs(100), &mut installing);
    assert!(waited.await.is_err());
    vfs.limit_descriptors(None);
    installing.await.unwrap();
    assert_eq!(store.machine.hash().0.map(|index| index.get()), Some(200));
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_at_any_step_costs_that_step_alone() {
    let expected = expected().await;
    let steps = (0..SCRIPT.len()).flat_map(|full| JOURNALS.map(|bytes| (full, bytes)));
    for (full, journal_bytes) in steps {
        let vfs = MemVfs::new();
        let context = with_journal(&vfs, journal_bytes).unwrap();
        let store = context.open().await.unwrap();
        let mut done = 0;
        for (number, step) in SCRIPT.into_iter().enumerate() {
            if number == full {
                vfs.inject("", DiskFault::Full);
            }
            // A write waits for space until the store is being closed.
            store.log.begin_closing();
            if run_step(&store, step).await.is_err() {
                break;
            }
            done += 1;
        }
        assert_eq!(done, full, "a full disk goes unnoticed");
        let refused = run_step(&store, Step::Vote(9)).await;
        assert!(refused.is_err(), "a store that failed is used again");
        vfs.heal();
        drop(store);
        let store = open(&vfs.restart_process()).await.unwrap();
        let at = format!("disk full at step {full}");
        check(&expected, done, &read_contents(&store).await, &at);
        store.close().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_flipped_bit_is_detected_or_harmless_and_never_a_panic() {
    const FLIPS: u64 = 300;
    let expected = expected().await;
    let vfs = MemVfs::new();
    let store = open(&vfs).await.unwrap();
    for step in SCRIPT {
        run_step(&store, step).await.unwrap();
    }
    store.close().await;
    let mut vfs = vfs.restart_process();
    let files = [
        "/data/raft/log.redb",
        "/data/raft/snapshots/0-7-550.snap",
        "/data/raft/snapshots/0-6-500.snap",
        "/data/raft/log.journal",
    ]
    .map(Path::new);
    let whole = files.map(|path| vfs.read_file(path, 10 << 20).unwrap());
    // A corrupt snapshot is replaced by the previous one and the log after it.
    let installed = expected.iter().find(|s| s.snapshot == Some(id(6, 500)));
    let term = |index| if index <= 520 { 6 } else { 7 };
    let before = Contents {
        purged: Some(id(6, 500)),
        entries: (501..600).map(|index| entry(term(index), index)).collect(),
        snapshot: Some(id(6, 500)),
        hash: installed.unwrap().hash,
        ..expected.last().unwrap().clone()
    };
    let mut noticed = [0; 2];
    for flip in 0..FLIPS {
        let which = usize::try_from(flip % 2).unwrap();
        let path = files[which];
        let length = u64::try_from(whole[which].len()).unwrap();
        let mut rng = Rng::new(flip);
        let (byte, bit) = (rng.below(length), u8::try_from(rng.below(8)).unwrap());
        vfs.flip_bit(path, usize::try_from(byte).unwrap(), bit)
            .unwrap();
        let opened = AssertUnwindSafe(open(&vfs)).catch_unwind().await;
        let at = format!("bit {bit} of byte {byte} of {}", path.display());
        match opened.unwrap_or_else(|_| panic!("{at}: a panic")) {
            Ok(store) => {
                let found = read_contents(&store).await;
                if which == 1 && found == before {
                    noticed[which] += 1;
                } else {
                    check(&expected, SCRIPT.len(), &found, &at);
                }
                store.close().await;
            }
            Err(error) => {
                assert!(error.to_string().contains("/data/raft/"), "{at}: {error}");
                noticed[which] += 1;
            }
        }
        vfs = vfs.restart_process();
        for (path, bytes) in files.into_iter().zip(&whole) {
            vfs.write_file_atomically(path, bytes).unwrap();
        }
    }
    assert_eq!(noticed[1], FLIPS / 2, "every byte of a snapshot counts");
    assert!(noticed[0] > 0);
}

/// After a kill, the newest votes and entries are only in the journal.
#[tokio::test(start_paused = true)]
async fn a_flipped_bit_in_the_journal_is_detected_and_never_loses_a_vote() {
    const FLIPS: u64 = 300;
    let expected = expected().await;
    let vfs = MemVfs::new();
    let store = with_journal(&vfs, 1 << 20).unwrap().open().await.unwrap();
    for step in SCRIPT {
        run_step(&store, step).await.unwrap();
    }
    let vfs = vfs.restart_process();
    drop(store);
    let path = Path::new("/data/raft/log.journal");
    let journal = vfs.read_file(path, 1 << 20).unwrap();
    let used = journal.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    for flip in 0..FLIPS {
        let mut rng = Rng::new(flip);
        let byte = usize::try_from(rng.below(used as u64)).unwrap();
        let bit = u8::try_from(rng.below(8)).unwrap();
        vfs.flip_bit(path, byte, bit).unwrap();
        let refused = open(&vfs).await.err();
        let is_named = |error: &RaftStoreError| matches!(error, RaftStoreError::Corrupt { path: at, .. } if at == path);
        assert!(
            refused.as_ref().is_some_and(is_named),
            "bit {bit} of byte {byte} of {used}: {refused:?}"
        );
        vfs.flip_bit(path, byte, bit).unwrap();
    }
    let store = open(&vfs).await.unwrap();
    check(
        &expected,
        SCRIPT.len(),
        &read_contents(&store).await,
        "nothing flipped",
    );
    store.close().await;
}

/// A snapshot is built in a task of its own, so the leader may send a newer one meanwhile.
#[tokio::test(start_paused = true)]
async fn a_snapshot_that_a_received_one_has_overtaken_replaces_nothing() {
    let vfs = MemVfs::new();
    let store = open(&vfs).await.unwrap();
    for step in [Step::Append(1, 1, 100), Step::Snapshot(50)] {
        run_step(&store, step).await.unwrap();
    }
    let mut slow = store.machine.clone().get_snapshot_builder().await;
    for step in [Step::Install(6, 500), Step::Purge(6, 500)] {
        run_step(&store, step).await.unwrap();
    }
    slow.build_snapshot().await.unwrap();
    let held = read_contents(&store).await;
    assert_eq!(held.snapshot, Some(id(6, 500)));
    store.close().await;
    let vfs = vfs.restart_process();
    let files = vfs.read_dir("/data/raft/snapshots".as_ref()).unwrap();
    assert_eq!(files.len(), 1, "{files:?}");
    let store = open(&vfs).await.unwrap();
    assert_eq!(read_contents(&store).await, held);
    store.close().await;
}

#[tokio::test(start_paused = true)]
async fn replication_does_not_skip_purged_entries() {
    let store = open(&MemVfs::new()).await.unwrap();
    for step in [
        Step::Append(1, 1, 100),
        Step::Snapshot(50),
        Step::Purge(1, 40),
    ] {
        run_step(&store, step).await.unwrap();
    }
    for (start, count) in [(40, 0), (41, 4)] {
        let entries = store.log.clone().limited_get_log_entries(start, 45).await;
        assert_eq!(entries.unwrap().len(), count);
    }
    store.close().await;
}
