//! Consumer reads, from the leader or from an in-sync follower in the consumer's rack (KIP-392).

use rivven_core_types::transaction::IsolationLevel;
use rivven_core_types::{BatchHeader, BrokerId, ReplicaLog, aborted_transactions};

use super::compaction::{lacks_record, read_records};
use super::partition::{PartitionReplica, Role};
use super::read::{FetchPartition, ReadOptions, ReadResult};
use super::types::{ClusterView, Output};
use crate::error::ReplicationError;

impl PartitionReplica {
    /// Reads committed records for a consumer. `contact` is whether this broker's session with the
    /// controller is valid.
    ///
    /// A new leader's high watermark may be behind the old leader's, and a follower's may be behind
    /// the leader's. A read that reaches such a high watermark fails with
    /// [`ReplicationError::OffsetNotAvailable`], so that no consumer sees the high watermark move
    /// back (KIP-207). The same holds for the last stable offset of a new leader.
    pub fn read_batches(
        &mut self,
        read: &FetchPartition,
        options: &ReadOptions,
        contact: bool,
        view: &ClusterView,
        log: &dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> Result<ReadResult, ReplicationError> {
        self.check_restored()?;
        // A follower's high watermark falls to that of a new leader. Reads must not end there: it
        // can lie inside a transaction that has ended, and that this replica no longer tracks.
        let high_watermark = self.high_watermark.max(self.committed.min(log.log_end()));
        let limit = high_watermark;
        let end_known = if self.follows().is_some() && self.is_asked_as_follower(read, options) {
            self.check_read_replica(read, contact, view, log)?;
            read.offset <= limit
        } else {
            let leader = self.check_leader(read.current_leader_epoch)?;
            if read.offset > log.log_end() && !contact {
                // The consumer may have read further from a newer leader. An out-of-range error
                // would make it reset its position.
                return Err(ReplicationError::ControllerContactLost);
            }
            if read.offset > log.log_end() && self.may_be_rolled_back(leader) {
                return Err(ReplicationError::OffsetNotAvailable);
            }
            if read.offset < log.log_start() || read.offset > log.log_end() {
                return Err(ReplicationError::OffsetOutOfRange {
                    requested: read.offset,
                    log_start: log.log_start(),
                    log_end: self.high_watermark,
                });
            }
            self.high_watermark >= leader.epoch_start
        };
        let mut response = ReadResult::new(log.log_start(), high_watermark);
        response.last_stable_offset = self.stable_below(high_watermark, log);
        let is_isolated = options.isolation != IsolationLevel::ReadUncommitted;
        let limit = if is_isolated {
            response.last_stable_offset
        } else {
            limit
        };
        if read.offset >= limit && !end_known {
            return Err(ReplicationError::OffsetNotAvailable);
        }
        response.preferred_read_replica = self.preferred_read_replica(read, options, contact, view);
        response.has_more = response.preferred_read_replica.is_none() && read.offset < limit;
        if response.has_more && read.max_bytes > 0 {
            let reader = log.region_reader().filter(|_| options.takes_regions);
            response.region = reader.and_then(|r| r.region(read.offset, limit, read.max_bytes));
            let (next, needs_aborted) = if let Some(region) = &response.region {
                (region.next, is_isolated && region.has_transactional)
            } else {
                let slice = read_records(log, read.offset, limit, read.max_bytes)
                    .map_err(|error| self.on_log_error(&error, out))?;
                // Compaction has removed the records here in favour of later ones, which lie above
                // this replica's lagging high watermark.
                if !end_known && lacks_record(&slice.bytes, read.offset) {
                    return Err(ReplicationError::OffsetNotAvailable);
                }
                response.bytes = slice.bytes;
                (
                    slice.next,
                    is_isolated && has_transactional(&response.bytes),
                )
            };
            if needs_aborted {
                response.aborted_transactions = aborted_transactions(log, read.offset, next)
                    .map_err(|error| self.on_log_error(&error, out))?;
            }
            // After a salvage, a limit from before it can lie inside a gap. That batch cannot be
            // read until the limit moves, so the consumer must wait.
            response.has_more = response.record_bytes() > 0 && next < limit;
        }
        Ok(response)
    }

    /// A consumer in another rack counts too, if its epoch can show that it knows the leader. When a leader
    /// change crosses a redirect, librdkafka can stay with the former leader, and ignores its refusals.
    fn is_asked_as_follower(&self, read: &FetchPartition, options: &ReadOptions) -> bool {
        let may_be_stranded =
            !options.rack_brokers.is_empty() && read.current_leader_epoch.is_some();
        may_be_stranded || options.rack_brokers.contains(&self.me)
    }

    /// Checks that this follower may serve the read, and otherwise sends the consumer back to the
    /// leader. An offset outside this log may be inside the leader's, and an out-of-range error
    /// would make the consumer reset its position.
    fn check_read_replica(
        &self,
        read: &FetchPartition,
        contact: bool,
        view: &ClusterView,
        log: &dyn ReplicaLog,
    ) -> Result<(), ReplicationError> {
        self.check_epoch(read.current_leader_epoch)?;
        let in_sync = self.state.isr.contains(&self.me) && !view.ineligible.contains(&self.me);
        let holds = log.log_start() <= read.offset && read.offset <= log.log_end();
        if contact && in_sync && holds {
            Ok(())
        } else {
            Err(self.not_leader())
        }
    }

    /// Picks an in-sync follower in the consumer's rack, if the leader is in another rack. Every
    /// ISR member has all committed records, so the choice only spreads load: it rotates by
    /// partition.
    fn preferred_read_replica(
        &self,
        read: &FetchPartition,
        options: &ReadOptions,
        contact: bool,
        view: &ClusterView,
    ) -> Option<BrokerId> {
        let Role::Leader(leader) = &self.role else {
            return None;
        };
        // A client that sends no leader epoch keeps using a follower for five minutes, even if that
        // follower rejects it.
        let comes_back = read.current_leader_epoch.is_some();
        let is_near = options.rack_brokers.contains(&self.me);
        if !self.settings.follower_reads || !contact || !comes_back || is_near {
            return None;
        }
        let serves = |broker: &BrokerId| {
            let remote = leader.remotes.get(*broker);
            options.rack_brokers.contains(broker)
                && remote.and_then(|r| r.progress).is_some_and(|p| {
                    view.is_eligible(*broker, p.node_epoch)
                        && p.log_start <= read.offset
                        && read.offset <= p.log_end
                })
        };
        let isr = self.state.isr.iter().copied();
        let candidates: Vec<BrokerId> = isr.filter(serves).collect();
        let topic = self.state.id.topic.as_bytes().iter().copied();
        let turn = topic.map(u32::from).sum::<u32>();
        let turn = turn.wrapping_add(self.state.id.index.get());
        let turn = usize::try_from(turn).unwrap_or(0);
        let at = turn.checked_rem(candidates.len())?;
        candidates.get(at).copied()
    }
}

/// Whether one of the batches holds records of a transaction.
fn has_transactional(mut bytes: &[u8]) -> bool {
    while let Ok(header) = BatchHeader::parse(bytes) {
        if header.is_transactional() && !header.is_control() {
            return true;
        }
        bytes = bytes.get(header.total_bytes..).unwrap_or_default();
    }
    false
}
