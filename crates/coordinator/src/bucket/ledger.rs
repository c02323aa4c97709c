//! The cluster's notes on its bucket, which the metadata stores as one value.

use std::collections::BTreeSet;

use rivven_core_types::{BoxFuture, ClusterId, UnixMillis, limits, wire};
use rivven_metadata::{BucketCommand, ClusterState, Command, MetadataLevel};
use serde::{Deserialize, Serialize};

use super::shared::{Attached, DEADLINE, RETRY_PAUSE, Result, failed};
use super::{BackupSchedule, RestoreOptions};
use crate::ClusterCoordinator;

const VERSION: u8 = 1;
/// The number of discarded backups that are remembered. A manifest may arrive after its attempt was given up.
pub(super) const MAX_DISCARDED: usize = 1024;
/// How often a change is tried while others come first.
const ATTEMPTS: usize = 4;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ledger {
    /// Whether the cluster has created its marker.
    pub(super) is_marked: bool,
    /// The cluster's latest tokens, oldest first, and how often it had been recovered when it drew them.
    pub(super) tokens: Vec<u64>,
    pub(super) recoveries: u64,
    /// With the time at which it was set.
    pub(super) schedule: Option<(BackupSchedule, UnixMillis)>,
    /// The backup that an operator waits for, and the one with the id `last_attempt` while that runs.
    pub(super) requested: Option<Extent>,
    pub(super) running: Option<Extent>,
    /// An id is the time at which an attempt began, in Unix milliseconds, and above all earlier ones.
    pub(super) last_attempt: u64,
    pub(super) newest: Option<u64>,
    pub(super) failure: Option<(u64, String)>,
    pub(super) discarded: Vec<u64>,
    pub(super) restore: Option<Restore>,
    pub(super) cancelled_restore: Option<u64>,
    /// The clusters in whose folders this one may have a loan.
    pub(super) lenders: BTreeSet<ClusterId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Extent {
    Incremental,
    Full,
}

/// A restore that has yet to store all but the records. Its partitions stay closed meanwhile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Restore {
    pub(super) id: u64,
    pub(super) cluster: ClusterId,
    pub(super) backup: u64,
    pub(super) options: RestoreOptions,
}

impl Ledger {
    pub(super) fn of(state: &ClusterState) -> Result<Self> {
        let bytes = state.bucket().ledger().ok_or_else(|| {
            failed("the cluster is starting, or a node runs a version without buckets")
        })?;
        Ok(wire::decode(VERSION, bytes, limits::MAX_COMMAND_BYTES)?)
    }

    fn replacing(&self, state: &ClusterState) -> Result<BucketCommand> {
        let ledger = wire::encode(VERSION, self, limits::MAX_COMMAND_BYTES)?;
        Ok(BucketCommand::Save {
            as_of: state.applied(),
            ledger,
            holds_logs: self.running.is_some(),
        })
    }

    pub(super) fn discard(&mut self, backup: u64) {
        self.newest.take_if(|newest| *newest == backup);
        self.discarded.retain(|known| *known != backup);
        self.discarded.push(backup);
        self.discarded
            .drain(..self.discarded.len().saturating_sub(MAX_DISCARDED));
    }
}

/// Returns once the cluster has a ledger.
pub(super) async fn create(node: ClusterCoordinator) {
    let mut states = node.watch_cluster_state();
    loop {
        let state = std::sync::Arc::clone(&states.borrow_and_update());
        if state.bucket().ledger().is_some() {
            return;
        }
        if state.level() >= MetadataLevel::THIRTEENTH
            && let Ok(command) = Ledger::default().replacing(&state)
        {
            drop(
                node.proposer()
                    .commit(&Command::Bucket(command), DEADLINE)
                    .await,
            );
        }
        drop(tokio::time::timeout(RETRY_PAUSE, states.changed()).await);
    }
}

/// Changes the ledger, and returns it. If a response is lost, `change` meets its own result.
pub(super) fn update<'a>(
    bucket: Attached<'a>,
    change: &'a (dyn Fn(&mut Ledger) -> Result<()> + Sync),
) -> BoxFuture<'a, Result<Ledger>> {
    Box::pin(async move {
        let mut attempts = 1..ATTEMPTS;
        loop {
            let state = bucket.current().await?;
            let mut ledger = Ledger::of(&state)?;
            change(&mut ledger)?;
            if ledger == Ledger::of(&state)? {
                return Ok(ledger);
            }
            let saved = bucket.commit(ledger.replacing(&state)?).await;
            if saved.is_ok() || attempts.next().is_none() {
                return saved.map(|()| ledger);
            }
        }
    })
}
