//! The leader's reads for a follower that has records on their way to it.

use rivven_core_types::{MonoTime, Offset, ReplicaLog};

use super::partition::{PartitionReplica, Role};
use super::types::{ClusterView, Output, ReplicaFetch, ReplicaFetched};
use crate::error::ReplicationError;

/// A fetch whose records begin after those that are in transit.
pub(crate) struct FetchAhead<'a> {
    pub(crate) fetch: &'a ReplicaFetch,
    /// The follower's tombstone horizon.
    pub(crate) horizon: Offset,
    /// The end of the records in transit.
    pub(crate) sent_end: Offset,
}

impl PartitionReplica {
    /// Like [`PartitionReplica::replica_fetch`]. Only the position that the follower has reported counts as its progress.
    pub(crate) fn serve_ahead(
        &mut self,
        now: MonoTime,
        ahead: &FetchAhead<'_>,
        view: &ClusterView,
        log: &dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> Result<ReplicaFetched, ReplicationError> {
        let fetch = ahead.fetch;
        let leader = self.check_leader(Some(fetch.position.leader_epoch))?;
        let before = leader.remotes.get(fetch.broker).copied();
        let report = ReplicaFetch {
            max_bytes: 0,
            ..*fetch
        };
        let mut fetched = self.serve_follower(now, (&report, ahead.horizon), view, log, out)?;
        let ReplicaFetched::Data { bytes, .. } = &mut fetched else {
            return Ok(fetched);
        };
        if let Role::Leader(leader) = &mut self.role
            && let Some(remote) = leader.remotes.get_mut(fetch.broker)
            && let Some(before) = before
        {
            remote.keep_fetch_in_transit(&before, ahead.sent_end, self.state.durability);
        }
        if fetch.max_bytes > 0 {
            // The logs match at the reported position. A leader does not truncate within its epoch, so they also match
            // after the records that it has sent since.
            let read = log.read(ahead.sent_end, log.log_end(), fetch.max_bytes);
            *bytes = read.map_err(|error| self.on_log_error(&error, out))?.bytes;
        }
        Ok(fetched)
    }
}
