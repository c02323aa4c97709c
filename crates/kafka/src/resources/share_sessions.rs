//! The share sessions of a server (KIP-932): one for each member, with its epoch and its partitions.
//! A session ends with the connection that has opened it, and its records are then released.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, OnceLock};

use kafka_protocol::ResponseError as Kafka;
use rivven_coordinator::share_groups::ShareSession;
use rivven_core_types::{TopicId, Unpoisoned};

/// The epochs that open and close a session.
pub(crate) const OPEN: i32 = 0;
pub(crate) const CLOSE: i32 = -1;

/// The memory of all sessions, and the estimates of one without its ids and of a partition in it.
const MAX_BYTES: usize = 64 << 20;
const SESSION_BYTES: usize = 2_048;
const PARTITION_BYTES: usize = 256;

type Partition = (TopicId, i32);
/// A group id and a member id.
type Key = (String, String);

#[derive(Debug)]
struct Entry {
    session: Arc<ShareSession>,
    connection: u64,
    next_epoch: i32,
    partitions: BTreeSet<Partition>,
}

fn size((group, member): &Key, partitions: usize) -> usize {
    SESSION_BYTES + 2 * group.len() + member.len() + PARTITION_BYTES * partitions
}

#[derive(Debug, Default)]
struct Table {
    entries: BTreeMap<Key, Entry>,
    bytes: usize,
    connections: u64,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct ShareSessions(Arc<Mutex<Table>>);

impl ShareSessions {
    pub(crate) fn of_new_connection(&self) -> OwnSessions {
        OwnSessions {
            all: self.clone(),
            connection: OnceLock::new(),
        }
    }
}

/// One connection's access to the sessions. Dropping it closes those that it has opened.
#[derive(Debug)]
pub(crate) struct OwnSessions {
    all: ShareSessions,
    connection: OnceLock<u64>,
}

impl OwnSessions {
    /// Takes in a request, and returns the session with its partitions. After [`CLOSE`] the caller
    /// must close it. As in Kafka, a member that opens its session again keeps its records.
    pub(crate) fn advance(
        &self,
        key: Key,
        epoch: i32,
        (added, forgotten): (&[Partition], &[Partition]),
        open: impl FnOnce() -> ShareSession,
    ) -> Result<(Arc<ShareSession>, Vec<Partition>), Kafka> {
        let table = &mut *self.all.0.lock().unpoisoned();
        match table.entries.get(&key) {
            _ if epoch == OPEN => {}
            None => return Err(Kafka::ShareSessionNotFound),
            Some(entry) if epoch == CLOSE || epoch == entry.next_epoch => {}
            Some(_) => return Err(Kafka::InvalidShareSessionEpoch),
        }
        let old = table.entries.remove(&key);
        table.bytes -= old
            .as_ref()
            .map_or(0, |old| size(&key, old.partitions.len()));
        let mut entry = match old {
            Some(entry) if epoch == CLOSE => return Ok((entry.session, Vec::new())),
            Some(entry) if epoch != OPEN => entry,
            old => Entry {
                session: old.map_or_else(|| Arc::new(open()), |old| old.session),
                connection: *self.connection.get_or_init(|| {
                    table.connections += 1;
                    table.connections
                }),
                next_epoch: OPEN,
                partitions: BTreeSet::new(),
            },
        };
        entry.next_epoch = epoch.checked_add(1).unwrap_or(1);
        entry.partitions.extend(added);
        for partition in forgotten {
            entry.partitions.remove(partition);
        }
        let bytes = table.bytes + size(&key, entry.partitions.len());
        table.bytes = (bytes <= MAX_BYTES)
            .then_some(bytes)
            .ok_or(Kafka::ShareSessionLimitReached)?;
        let result = (
            Arc::clone(&entry.session),
            entry.partitions.iter().copied().collect(),
        );
        table.entries.insert(key, entry);
        Ok(result)
    }
}

impl Drop for OwnSessions {
    fn drop(&mut self) {
        let Some(own) = self.connection.get() else {
            return;
        };
        let Table { entries, bytes, .. } = &mut *self.all.0.lock().unpoisoned();
        entries.retain(|key, entry| {
            if entry.connection == *own {
                entry.session.close();
                *bytes -= size(key, entry.partitions.len());
            }
            entry.connection != *own
        });
    }
}
