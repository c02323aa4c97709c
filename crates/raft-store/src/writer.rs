//! The one writer of a store: takes the whole queue, makes it durable at once, and only then answers.
//! One queue for votes and entries keeps their order, which Raft's safety needs.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use openraft::async_runtime::Instant as _;
use openraft::storage::IOFlushed;
use rivven_core_types::{RaftGroupId, planted};
use tokio::sync::{mpsc, oneshot};

use crate::db::{Change, SharedDb};
use crate::disk_log::DiskLog;
use crate::error::RaftStoreError;
use crate::log_store::{Memory, lock};
use crate::observe;
use crate::runtime::{RaftInstant, sync_delay, timeout};
use crate::types::{LogIdRecord, TypeConfig};
use crate::worker::{Worker, close_and_drain};

/// Most operations that are made durable at once.
const MAX_BATCH_OPS: usize = 4096;

/// Without anything to write for so long, the writer moves what the journal holds into the database.
const IDLE: Duration = Duration::from_millis(100);

/// How far the saved committed index may lag behind. It is a hint: a node that starts learns the rest
/// from its leader, and saving it is not free.
const COMMITTED_LAG: u64 = 256;

/// Whom to tell when an operation is durable, or has failed.
pub(crate) enum Done {
    Nothing,
    Flushed(IOFlushed<TypeConfig>),
    Reply(oneshot::Sender<io::Result<()>>),
}

/// An operation in the writer's queue.
pub(crate) enum Op {
    /// `None` is a barrier.
    Write {
        change: Option<Change>,
        /// How much was committed when this was queued, if that is news: entries that were queued before.
        committed: Option<LogIdRecord>,
        done: Done,
        generation: u64,
    },
    Close {
        committed: Option<LogIdRecord>,
        done: oneshot::Sender<()>,
    },
}

/// End and generation of entries.
type Appended = Option<(u64, u64)>;

/// A half of the journal on its way into the database.
struct Settling {
    outcome: oneshot::Receiver<Result<(), RaftStoreError>>,
    /// The newest entries in it.
    appended: Appended,
}

pub(crate) struct Writer {
    disk: DiskLog,
    /// Writes to the database, on a thread of its own.
    settler: Worker<SharedDb>,
    settling: Option<Settling>,
    memory: Arc<Mutex<Memory>>,
    group: RaftGroupId,
    /// End of the log as of the operations seen so far.
    log_end: u64,
    /// The newest entries that are in the journal alone.
    appended: Appended,
    /// A committed index that waits for a batch to ride on.
    committed: Option<LogIdRecord>,
    /// The committed index that is saved.
    saved: Option<u64>,
    failed: Option<String>,
}

impl Done {
    fn tell(self, result: Result<(), &str>) {
        let result = result.map_err(|reason| io::Error::other(reason.to_owned()));
        match self {
            Self::Nothing => {}
            Self::Flushed(callback) => callback.io_completed(result),
            // The asker may have gone; that concerns nobody else.
            Self::Reply(tx) => drop(tx.send(result)),
        }
    }
}

impl Writer {
    pub(crate) fn new(
        disk: DiskLog,
        settler: Worker<SharedDb>,
        memory: Arc<Mutex<Memory>>,
        group: RaftGroupId,
    ) -> Self {
        let log_end = lock(&memory).tail.last().map_or(0, |id| id.index + 1);
        Self {
            disk,
            settler,
            settling: None,
            memory,
            group,
            log_end,
            appended: None,
            committed: None,
            saved: None,
            failed: None,
        }
    }

    /// The loop. Ends when it is told to, or when nobody can tell it anything any more.
    pub(crate) async fn run(mut self, mut queue: mpsc::Receiver<Op>) {
        let mut batch = Vec::new();
        while self.receive(&mut queue, &mut batch).await > 0 {
            let (taken, count) = (RaftInstant::now(), batch.len() as u64);
            sync_delay().await;
            let closed = self.step(std::mem::take(&mut batch)).await;
            lock(&self.memory).answered(count, taken);
            if let Some(closed) = closed {
                self.settler.close().await;
                drop(self);
                close_and_drain(queue).await;
                closed.send(()).unwrap_or_default();
                return;
            }
        }
    }

    /// Waits for operations; 0 when nobody can send any more.
    async fn receive(&mut self, queue: &mut mpsc::Receiver<Op>, batch: &mut Vec<Op>) -> usize {
        while self.failed.is_none() && !(self.disk.is_fresh() && self.settling.is_none()) {
            let more = timeout(IDLE, queue.recv_many(batch, MAX_BATCH_OPS));
            if let Ok(count) = more.await {
                return count;
            }
            let turned = self.turn().await;
            self.note(turned);
        }
        queue.recv_many(batch, MAX_BATCH_OPS).await
    }

    /// Makes a batch durable and then fires its callbacks. Blocks on the disk. Returns whom to tell
    /// when the store has been closed, if the batch asked for that.
    async fn step(&mut self, batch: Vec<Op>) -> Option<oneshot::Sender<()>> {
        let mut changes = Vec::new();
        let mut appended = None;
        let mut waiting = Vec::new();
        let mut closing = None;
        for op in batch {
            match op {
                Op::Close { committed, done } => {
                    self.learn(committed);
                    closing = Some(done);
                }
                Op::Write {
                    change,
                    committed,
                    done,
                    generation,
                } => {
                    self.learn(committed);
                    waiting.push(done);
                    if let Some(end) = self.sort_in(change, &mut changes) {
                        appended = Some((end, generation));
                    }
                }
            }
        }
        if planted("raft-store.committed-beyond-the-log") {
            let early = self.committed.take().map(Change::Committed);
            self.write(early.into_iter().collect(), None).await;
        }
        changes.extend(self.committed_to_save(closing.is_some(), !changes.is_empty()));
        self.write(changes, appended).await;
        // The newest first: openraft keeps the greatest flushed position alone, and each one before it
        // would wake it once more. Two wake-ups within a microsecond cost it a timer of a millisecond.
        for done in waiting.into_iter().rev() {
            done.tell(self.failed.as_deref().map_or(Ok(()), Err));
        }
        if closing.is_some() && self.failed.is_none() {
            let settled = self.settle().await;
            self.note(settled);
        }
        closing
    }

    /// A committed index beyond the durable log would keep the node from starting.
    fn learn(&mut self, committed: Option<LogIdRecord>) {
        let is_here = |id: &LogIdRecord| id.index < self.log_end;
        self.committed = committed.filter(is_here).or(self.committed);
    }

    /// The committed index, when it is time to save it.
    fn committed_to_save(&mut self, is_closing: bool, has_company: bool) -> Option<Change> {
        let due = |id: &mut LogIdRecord| {
            let lags = self
                .saved
                .is_none_or(|saved| id.index >= saved + COMMITTED_LAG);
            is_closing || has_company && lags
        };
        let id = self.committed.take_if(due)?;
        self.saved = Some(id.index);
        Some(Change::Committed(id))
    }

    /// Puts a change in its place; returns the end of the log if it was an append.
    fn sort_in(&mut self, change: Option<Change>, changes: &mut Vec<Change>) -> Option<u64> {
        let mut appended = None;
        match &change {
            Some(Change::Append(entries)) => {
                self.log_end = entries.last().map_or(self.log_end, |e| e.id.index + 1);
                appended = Some(self.log_end);
            }
            Some(Change::TruncateAfter(last)) => {
                self.log_end = self.log_end.min(last.map_or(0, |index| index + 1));
            }
            Some(Change::Purge(upto)) => self.log_end = self.log_end.max(upto.index + 1),
            Some(Change::Vote(_) | Change::Snapshot { .. } | Change::Committed(_)) | None => {}
        }
        changes.extend(change);
        appended
    }

    /// Makes changes durable, unless the store has failed. `appended` are the newest entries among them.
    async fn write(&mut self, changes: Vec<Change>, appended: Appended) {
        if changes.is_empty() || self.failed.is_some() {
            return;
        }
        let started = Instant::now();
        let written = self.try_write(changes, appended).await;
        observe::fsync(self.group, started.elapsed());
        self.note(written);
    }

    async fn try_write(
        &mut self,
        changes: Vec<Change>,
        appended: Appended,
    ) -> Result<(), RaftStoreError> {
        let mut left = self.disk.write(changes)?;
        if let Some(changes) = left.take() {
            self.turn().await?;
            left = self.disk.write(changes)?;
        }
        self.appended = appended.or(self.appended);
        let Some(changes) = left else {
            return Ok(());
        };
        // Longer than half a journal.
        self.turn().await?;
        self.begin_to_settle(changes).await?;
        self.settled().await
    }

    /// Goes on in the other half of the journal, and has what this one holds moved into the database
    /// meanwhile. Waits until the other one is free.
    async fn turn(&mut self) -> Result<(), RaftStoreError> {
        self.settled().await?;
        if self.disk.is_fresh() {
            return Ok(());
        }
        let changes = self.disk.turn();
        self.begin_to_settle(changes).await
    }

    /// Has changes put into the database, which gets or has everything before them.
    async fn begin_to_settle(&mut self, changes: Vec<Change>) -> Result<(), RaftStoreError> {
        let upto = self.disk.last_frame();
        let commit = move |db: &SharedDb| db.commit(&changes, upto);
        let outcome = self.settler.start(commit).await;
        self.settling = Some(Settling {
            outcome: outcome.map_err(|_| self.panicked())?,
            appended: self.appended.take(),
        });
        Ok(())
    }

    /// redb panics on some kinds of corruption.
    fn panicked(&self) -> RaftStoreError {
        let reason = "it panicked while it was written";
        RaftStoreError::corrupt(self.disk.db().path(), "database", reason)
    }

    /// Waits until nothing is on its way into the database.
    async fn settled(&mut self) -> Result<(), RaftStoreError> {
        let Some(settling) = self.settling.take() else {
            return Ok(());
        };
        let outcome = settling.outcome.await;
        outcome.map_err(|_| self.panicked())??;
        if let Some((end, generation)) = settling.appended {
            lock(&self.memory).tail.settled(end, generation);
        }
        Ok(())
    }

    /// Moves everything into the database.
    async fn settle(&mut self) -> Result<(), RaftStoreError> {
        self.turn().await?;
        self.settled().await
    }

    /// Gives the store up if its disk has failed.
    fn note(&mut self, outcome: Result<(), RaftStoreError>) {
        if let Err(error) = outcome {
            let failure = error.to_string();
            tracing::error!(group = self.group.get(), %failure, "the Raft log cannot be written");
            lock(&self.memory).failed = Some(failure.clone());
            self.failed = Some(failure);
        }
    }
}
