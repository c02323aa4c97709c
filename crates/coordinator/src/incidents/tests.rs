//! An incident log on a disk in memory.

mod saving;
mod subscribing;

use rivven_core_types::test_util::{ManualClock, MemVfs};
use rivven_core_types::{PartitionId, TopicId};
use rivven_raft_store::InlineExecutor;

use super::*;

const DIR: &str = "/data";

fn disk() -> MemVfs {
    let vfs = MemVfs::new();
    vfs.create_dir_all(Path::new(DIR)).unwrap();
    vfs.sync_dir(Path::new("/")).unwrap();
    vfs
}

async fn open_at(vfs: &MemVfs, clock: Arc<ManualClock>) -> IncidentLog {
    let (vfs, io) = (Arc::new(vfs.clone()), Arc::new(InlineExecutor));
    let opened = IncidentLog::open(vfs, clock, io, Path::new(DIR));
    opened.await.unwrap()
}

async fn open(vfs: &MemVfs) -> IncidentLog {
    open_at(vfs, Arc::default()).await
}

const fn partition(index: u32) -> PartitionId {
    PartitionId::new(TopicId::from_bytes([1; 16]), index)
}

const fn repaired(index: u32) -> Incident {
    Incident::CorruptionRepaired {
        partition: partition(index),
    }
}

const fn rolled_back() -> Incident {
    Incident::LogsRolledBack {
        partition: partition(0),
        logs: 2,
    }
}
