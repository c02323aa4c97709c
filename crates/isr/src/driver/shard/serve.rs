//! A shard's handling of consumer requests, follower fetches and fetch responses.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use rivven_core_types::{
    BrokerId, EpochEnd, LeaderEpoch, MonoTime, NodeEpoch, Offset, PartitionId, TimestampedOffset,
};
use tokio::sync::Notify;

use super::Shard;
use crate::core::{
    DeleteIn, FetchPosition, FetchReply, OffsetSpec, ReadIn, ReplicaFetch, ReplicaFetched,
};
use crate::driver::api::{Fetched, FetchedPartition, Produced};
use crate::driver::command::{
    ConsumerFetch, Positions, ReplicaRead, ReplicaResponse, Responder, Wanted, earlier,
};
use crate::driver::fetch::protocol::FetchEntry;
use crate::driver::fetch::session::{self, notify};
use crate::error::ReplicationError;

impl Shard {
    pub(super) fn consumer_fetch(&mut self, fetch: ConsumerFetch) {
        let Some(fetch) = self.unless_cold(fetch) else {
            return;
        };
        let mut responses = Vec::with_capacity(fetch.partitions.len());
        let mut left = fetch.max_bytes;
        let contact = self.contact();
        for (index, wanted) in fetch.partitions {
            let read = ReadIn {
                offset: wanted.offset,
                epoch: wanted.current_leader_epoch,
                max_bytes: wanted.max_bytes.min(left),
                rack_brokers: &fetch.rack_brokers,
                contact,
            };
            let read = self.drive(wanted.partition, |core, log, view, _now, out| {
                core.consumer_read(&read, view, log, out)
            });
            let result = read.and_then(|read| read).map(|read| Fetched {
                high_watermark: read.high_watermark,
                log_start: read.log_start,
                preferred_read_replica: read.preferred_read_replica,
                bytes: read.bytes,
                has_more: read.has_more,
            });
            if let Ok(fetched) = &result {
                left = left.saturating_sub(fetched.bytes.len());
                if !fetch.rack_brokers.is_empty() {
                    self.note_follower_read(wanted.partition, fetched);
                }
            }
            let max_waiting = self.parts.config.max_waiting_fetches;
            if self.partitions.contains_key(&wanted.partition) {
                let waiters = self.consumers.entry(wanted.partition).or_default();
                park(waiters, &fetch.wake, max_waiting);
            }
            let partition = wanted.partition;
            responses.push((index, FetchedPartition { partition, result }));
        }
        let _gone = fetch.reply.send(responses);
    }

    /// Counts the bytes that a follower serves. When a consumer is redirected to a follower, that
    /// follower gets high-watermark changes at once from then on, because the consumer waits for
    /// them.
    fn note_follower_read(&mut self, partition: PartitionId, fetched: &Fetched) {
        let now = self.now();
        let Some(entry) = self.partitions.get_mut(&partition) else {
            return;
        };
        if let Some(broker) = fetched.preferred_read_replica {
            self.readers.send_to(partition, broker, now);
            notify(&mut entry.watchers, |session| {
                if session.broker == broker {
                    session.push(partition);
                }
            });
        } else if entry.core.follows().is_some() && !fetched.bytes.is_empty() {
            let bytes = u64::try_from(fetched.bytes.len()).unwrap_or(u64::MAX);
            metrics::counter!("rivven_isr_follower_read_bytes_total").increment(bytes);
        }
    }

    pub(super) fn list_offset(
        &mut self,
        partition: PartitionId,
        spec: OffsetSpec,
        epoch: Option<LeaderEpoch>,
        reply: Responder<Option<TimestampedOffset>>,
    ) {
        let contact = self.contact();
        let found = self.drive(partition, |core, log, _view, _now, out| {
            core.list_offset(spec, epoch, contact, log, out)
        });
        let _gone = reply.send(found.and_then(|found| found));
    }

    pub(super) fn epoch_end(
        &mut self,
        partition: PartitionId,
        asked: LeaderEpoch,
        epoch: Option<LeaderEpoch>,
        reply: Responder<Option<EpochEnd>>,
    ) {
        let found = self.drive(partition, |core, log, _view, _now, _out| {
            core.epoch_end(asked, epoch, log)
        });
        let _gone = reply.send(found.and_then(|found| found));
    }

    pub(super) fn delete_records(
        &mut self,
        partition: PartitionId,
        before: Option<Offset>,
        deadline: MonoTime,
        reply: Responder<Produced>,
    ) {
        let id = self.next_ack;
        self.next_ack += 1;
        let _previous = self.acks.insert(id, reply);
        let done = self.drive(partition, |core, log, _view, now, out| {
            let input = DeleteIn {
                id,
                before,
                deadline,
            };
            core.delete_records(now, input, log, out);
        });
        if let Err(error) = done
            && let Some(reply) = self.acks.remove(&id)
        {
            let _gone = reply.send(Err(error));
        }
    }

    pub(super) fn replica_read(&mut self, read: ReplicaRead) {
        let mut responses = Vec::with_capacity(read.entries.len());
        let mut left = read.max_bytes;
        let now = self.now();
        let is_paused = read.session.as_ref().is_some_and(|s| s.is_paused());
        for reported in read.entries {
            let entry = reported.entry;
            let mut fetch = ReplicaFetch {
                broker: read.broker,
                node_epoch: read.node_epoch,
                session_epoch: reported.session_epoch,
                position: entry.position,
                max_bytes: read.partition_max_bytes.min(left),
            };
            let throttled =
                fetch.max_bytes > 0 && self.is_throttled(entry.partition, read.broker, now);
            let throttle = &self.parts.throttles.leader;
            if throttled {
                fetch.max_bytes = fetch.max_bytes.min(throttle.available(now));
            }
            let offset = entry.position.fetch_offset;
            let kept = self.tails.read(entry.partition, offset, fetch.max_bytes);
            let is_cold = fetch.max_bytes > 0
                && kept.is_empty()
                && read.session.as_ref().is_some_and(|session| {
                    self.is_cold_for(session, entry.partition, offset, fetch.max_bytes)
                });
            if is_cold || !kept.is_empty() {
                // Read no records from the log, but still record the follower's progress.
                fetch.max_bytes = 0;
            }
            let response = self.answer_replica(entry, &fetch, kept);
            let mut more = false;
            let mut reached = entry.high_watermark;
            if let Ok(ReplicaFetched::Data { high_watermark, .. }) = &response.result {
                let bytes = response.record_bytes();
                reached = entry.position.fetch_offset.min(*high_watermark);
                left = left.saturating_sub(bytes);
                more = bytes == 0 && !is_cold;
                if throttled {
                    self.parts.throttles.leader.spend(now, bytes);
                }
            }
            if let Some(session) = &read.session
                && let Some(partition) = self.partitions.get_mut(&entry.partition)
            {
                session::watch(&mut partition.watchers, session);
                if reached > entry.high_watermark
                    && self.readers.are_at(entry.partition, read.broker, now)
                {
                    session.include_next(entry.partition);
                }
                if more && entry.position.fetch_offset < partition.log.log_end() {
                    if throttled {
                        if self.put_off.push(entry.partition, session) {
                            self.parts.throttles.leader.count_wait();
                        }
                    } else {
                        // The response is full, so the records go into the next one.
                        session.queue_remainder(entry.partition);
                    }
                }
            }
            if is_paused && response.result.is_ok() {
                let _gone = self.drive(entry.partition, |core, log, view, now, out| {
                    core.follower_is_paused(now, read.broker, view, log, out);
                });
            }
            self.release(entry.partition, read.broker, now);
            responses.push(response);
        }
        let _gone = read.reply.send(responses);
    }

    /// Passes a fetch to the core. If the logs match and the core reads nothing, the response
    /// carries the cached records in `kept`.
    fn answer_replica(
        &mut self,
        entry: FetchEntry,
        fetch: &ReplicaFetch,
        kept: Vec<Bytes>,
    ) -> ReplicaResponse {
        let result = self.drive(entry.partition, |core, log, view, now, out| {
            core.replica_fetch(now, fetch, view, log, out)
        });
        let mut result = result.flatten();
        let records = match &mut result {
            Ok(ReplicaFetched::Data { bytes, .. }) if bytes.is_empty() => kept,
            Ok(ReplicaFetched::Data { bytes, .. }) => vec![std::mem::take(bytes)],
            Ok(ReplicaFetched::Diverging { .. }) | Err(_) => Vec::new(),
        };
        ReplicaResponse {
            entry,
            result,
            records,
        }
    }

    pub(super) fn local_fetch(
        &mut self,
        partition: PartitionId,
        broker: BrokerId,
        offset: Offset,
        reply: Responder<Fetched>,
    ) {
        let max_bytes = self.parts.config.fetch_partition_max_bytes;
        let entry = self.partitions.get_mut(&partition);
        let is_standalone_replica = entry.is_some_and(|entry| {
            let core = &mut entry.core;
            core.add_standalone_replica(broker)
                || core.standalone && core.record().is_replica(broker)
        });
        if is_standalone_replica {
            // An in-process follower never registers, so its node epoch is constant.
            let node_epochs = &mut Arc::make_mut(&mut self.view).node_epochs;
            node_epochs.entry(broker).or_insert(NodeEpoch::new(0));
        }
        let response = self.drive(partition, |core, log, view, now, out| {
            // The caller guarantees that the replica's log matches, so use the leader's own epochs.
            let position = FetchPosition {
                fetch_offset: offset,
                durable_end: offset,
                ..core.fetch_position(log)
            };
            let node_epoch = core.node_epoch_of(broker, view)?;
            let fetch = ReplicaFetch {
                broker,
                node_epoch,
                session_epoch: core.next_session_epoch(broker),
                position,
                max_bytes,
            };
            match core.replica_fetch(now, &fetch, view, log, out)? {
                ReplicaFetched::Data {
                    high_watermark,
                    log_start,
                    bytes,
                } => Ok(Fetched {
                    high_watermark,
                    log_start,
                    preferred_read_replica: None,
                    bytes,
                    has_more: false,
                }),
                ReplicaFetched::Diverging { .. } => Err(ReplicationError::OffsetOutOfRange {
                    requested: offset,
                    log_start: log.log_start(),
                    log_end: log.log_end(),
                }),
            }
        });
        let now = self.now();
        self.release(partition, broker, now);
        let _gone = reply.send(response.and_then(|response| response));
    }

    /// The fetch positions of the replicas that follow `leader`, except those in backoff.
    pub(super) fn positions(
        &mut self,
        leader: BrokerId,
        wanted: &Wanted,
        limit: usize,
    ) -> Positions {
        let now = self.now();
        let mut positions = Positions::default();
        let mut moved = self.moved.remove(&leader).unwrap_or_default();
        match wanted {
            Wanted::All => {
                let followers = self.partitions.iter_mut();
                for (partition, entry) in
                    followers.filter(|(_, e)| e.core.follows() == Some(leader))
                {
                    entry.session_told = None;
                    moved.for_session.insert(partition, ());
                }
            }
            Wanted::Session(again) => {
                for partition in again {
                    // If the partition has a new leader, keep the position that was sent to that
                    // leader.
                    let entry = self.partitions.get_mut(partition);
                    if let Some(entry) = entry.filter(|e| e.core.follows() == Some(leader)) {
                        entry.session_told = None;
                        moved.for_session.insert(*partition, ());
                    }
                }
            }
            Wanted::Changed => {}
        }
        let report = matches!(wanted, Wanted::Changed);
        let throttle = &self.parts.throttles.follower;
        // A progress report requests no records, so it is never throttled.
        let throttled_until = if report {
            None
        } else {
            throttle.not_before(now)
        };
        let later = if report {
            &mut moved.for_report
        } else {
            if throttled_until.is_none() {
                for partition in std::mem::take(&mut moved.held) {
                    moved.for_session.insert(partition, ());
                }
            }
            &mut moved.for_session
        };
        for partition in std::mem::take(later).keys() {
            let Some(entry) = self.partitions.get_mut(&partition) else {
                continue;
            };
            if entry.core.follows() != Some(leader) {
                continue;
            }
            if throttled_until.is_some() && entry.core.catches_up(&*entry.log) {
                if moved.held.insert(partition) {
                    throttle.count_wait();
                }
                continue;
            }
            if !report {
                let _was = moved.held.remove(&partition);
            }
            if let Some(at) = entry.core.fetch_not_before(now) {
                positions.retry_at = earlier(positions.retry_at, Some(at));
                later.insert(partition, ());
                continue;
            }
            let position = entry.core.fetch_position(&*entry.log);
            let told = if report {
                entry.told
            } else {
                entry.session_told
            };
            if told == Some(position) {
                continue;
            }
            if positions.entries.len() >= limit {
                positions.has_more = true;
                later.insert(partition, ());
                continue;
            }
            entry.told = Some(position);
            if !report {
                entry.session_told = Some(position);
            }
            positions.entries.push(FetchEntry {
                partition,
                position,
                high_watermark: entry.core.high_watermark(),
            });
        }
        positions.throttled_until = throttled_until.filter(|_| !moved.held.is_empty());
        let _none = self.moved.insert(leader, moved);
        positions
    }

    /// Handles `leader`'s responses to this node's fetch.
    pub(super) fn fetched(
        &mut self,
        leader: BrokerId,
        replies: Vec<(PartitionId, Option<FetchPosition>, FetchReply)>,
    ) {
        for (partition, asked, response) in replies {
            let is_session = asked.is_none();
            let told = self
                .partitions
                .get_mut(&partition)
                // A response without a position is matched to the position sent to the current
                // leader. A late response from a deposed leader must not be matched to it
                // (KIP-320).
                .filter(|entry| entry.core.follows() == Some(leader))
                .and_then(|entry| match asked {
                    Some(asked) => Some(asked),
                    // After any response, the leader waits for the follower to send this partition
                    // again.
                    None => entry.session_told.take(),
                });
            // Ignore the response if the partition was removed or follows another leader.
            let Some(asked) = told else {
                continue;
            };
            self.count_fetched(partition, &response);
            let may_ask = is_session && is_without_records(&response);
            let before = self.before_truncation(partition, &response);
            let _unknown = self.drive(partition, |core, log, _view, now, out| {
                core.fetched(now, &asked, response, log, out);
            });
            if let Some(before) = before {
                self.report_truncation(partition, &before);
            }
            if may_ask {
                self.report_if_held(leader, partition);
            }
        }
    }
}

/// Whether a response has no records, so that it may only be a request for the follower's position.
fn is_without_records(response: &FetchReply) -> bool {
    matches!(response, FetchReply::Fetched(ReplicaFetched::Data { bytes, .. }) if bytes.is_empty())
}

/// Registers a long poll. Beyond the limit the poll is not woken, and responds when its wait
/// expires.
fn park(waiters: &mut Vec<Weak<Notify>>, wake: &Arc<Notify>, max: usize) {
    if waiters.len() >= max {
        waiters.retain(|w| w.strong_count() > 0);
    }
    let this = Arc::downgrade(wake);
    if waiters.len() < max && !waiters.iter().any(|w| w.ptr_eq(&this)) {
        waiters.push(this);
    }
}
