//! The moment in which the logs agree with the offsets, for a backup or a mirror.

use std::sync::Arc;

use futures_util::future::join_all;
use rivven_consumer_groups::GroupsState;
use rivven_share_groups::ShareState;
use rivven_transactions::ProducerRecord;
use tokio::sync::OwnedRwLockWriteGuard;

use super::TransactionService;
use crate::sync::lock;

/// While this lives and the node leads, the logs have the commit markers of exactly those transactions whose
/// offsets it has.
pub(crate) struct Pause {
    groups: Arc<GroupsState>,
    shares: Arc<ShareState>,
    _gate: OwnedRwLockWriteGuard<()>,
}

impl Pause {
    /// Lets the markers go on, and returns the groups as they were.
    pub(crate) fn end(self) -> (Arc<GroupsState>, Arc<ShareState>) {
        (self.groups, self.shares)
    }
}

impl TransactionService {
    /// Holds back the markers of later decisions, and completes the earlier ones. Returns `None` if that fails.
    pub(crate) async fn pause(&self) -> Option<Pause> {
        let (markers, state) = (&self.0.markers, &self.0.state);
        let _gate = Arc::clone(&markers.gate).write_owned().await;
        self.read().await.ok()?;
        let (groups, transactions, shares) = {
            let _together = lock(&state.publishing);
            (
                state.groups.current(),
                state.transactions.current(),
                state.shares.current(),
            )
        };
        let complete = |record: ProducerRecord| async move {
            for decided in record.decided {
                let missing = markers.send(decided.marker, decided.partitions().collect());
                missing.await.is_empty().then_some(())?;
            }
            Some(())
        };
        let completing = Vec::from_iter(transactions.active().cloned().map(complete));
        join_all(completing)
            .await
            .into_iter()
            .collect::<Option<()>>()?;
        Some(Pause {
            groups,
            shares,
            _gate,
        })
    }
}
