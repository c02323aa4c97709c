//! An fsync fails, the process restarts, and later the power fails. As on Linux, the data of the
//! failed fsync is still readable from the page cache, but no later fsync writes it.

use std::path::Path;

use openraft::EntryPayload;
use openraft::storage::RaftLogStorageExt as _;
use rivven_core_types::test_util::{DiskFault, MemVfs};
use rivven_core_types::{Rng, Vfs as _};

use super::crash::{
    Contents, SCRIPT, check, expected, read_contents, run_script, run_step, with_journal,
};
use super::store::open;
use crate::consensus::instance::Store;
use crate::types::{Command, Entry, LogId};

/// Less than some steps need, so that both the journal and the database are synced.
const JOURNAL_BYTES: usize = 4 * 1024;

/// These first steps of [`SCRIPT`] include every kind.
const STEPS: usize = 17;

/// Ends the process, and marks all unsynced pages clean.
fn restart_after_failed_sync(vfs: &MemVfs) -> MemVfs {
    let vfs = vfs.restart_process();
    vfs.inject("", DiskFault::FailSync);
    vfs.write_back(Path::new("/"));
    vfs.heal();
    vfs
}

async fn start(vfs: &MemVfs, at: &str) -> Store {
    let context = with_journal(vfs, JOURNAL_BYTES).unwrap_or_else(|e| panic!("{at}: {e}"));
    context.open().await.unwrap_or_else(|e| panic!("{at}: {e}"))
}

/// Checks that what a restart found survives a power loss. A node acts on it: it repeats its vote
/// and acknowledges its entries.
async fn assert_durable(vfs: &MemVfs, seen: &Contents, at: &str) {
    let store = start(&vfs.copy().lose_power(&mut Rng::new(1)), at).await;
    assert!(read_contents(&store).await == *seen, "{at}: not durable");
    store.close().await;
}

#[tokio::test(start_paused = true)]
async fn what_a_restart_finds_after_any_failed_sync_is_durable_and_so_is_the_next_step() {
    let expected = expected().await;
    for syncs in 0.. {
        let vfs = MemVfs::new();
        vfs.blow_after_syncs(syncs);
        let done = run_script(&vfs, JOURNAL_BYTES).await;
        if done >= STEPS {
            assert!(syncs >= 40, "only {syncs} syncs");
            return;
        }
        let mut vfs = restart_after_failed_sync(&vfs);
        let at = format!("sync {syncs} failed");
        if syncs % 2 == 1 {
            // The disk fails once more, while the store recovers.
            vfs.blow_after_syncs(syncs / 2 % 12);
            if let Ok(context) = with_journal(&vfs, JOURNAL_BYTES) {
                drop(context.open().await);
            }
            vfs = restart_after_failed_sync(&vfs);
        }
        let store = start(&vfs, &at).await;
        let found = read_contents(&store).await;
        check(&expected, done, &found, &at);
        assert_durable(&vfs, &found, &at).await;
        let done = done + usize::from(found != expected[done]);
        run_step(&store, SCRIPT[done]).await.unwrap();
        assert_durable(&vfs, &expected[done + 1], &at).await;
        store.close().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_sync_while_the_database_grows_closes_or_reopens_leaves_it_readable() {
    let append = async |store: &Store, bytes: usize| {
        let last = store.log.last_log_id();
        let entry = Entry {
            log_id: LogId::new_term_index(1, last.map_or(0, |last| last.index + 1)),
            payload: EntryPayload::Normal(Command(vec![7; bytes].into())),
        };
        store.log.clone().blocking_append([entry]).await
    };
    for syncs in 0.. {
        let vfs = MemVfs::new();
        let store = open(&vfs).await.unwrap();
        vfs.blow_after_syncs(syncs);
        let appended = append(&store, 1_100_000).await;
        store.close().await;
        drop((store, open(&vfs).await));
        if !vfs.is_blown() {
            assert!(syncs >= 5, "only {syncs} syncs");
            return;
        }
        let (vfs, at) = (
            restart_after_failed_sync(&vfs),
            format!("sync {syncs} failed"),
        );
        let store = start(&vfs, &at).await;
        assert!(appended.is_err() || store.log.last_log_id().is_some());
        append(&store, 10_000).await.unwrap();
        assert_durable(&vfs, &read_contents(&store).await, &at).await;
        store.close().await;
    }
}
