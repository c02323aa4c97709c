//! Reads as a member of a consumer group.
//!
//! An offset is committed only after the sink has flushed the records below it. A failure can
//! therefore repeat records, and cannot skip one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use kafka_protocol::ResponseError;
use rivven_core_types::Gather as _;

use super::member::{Beat, Member, is_stale};
use super::{Consumer, Cursor, Key, Sink};
use crate::error::{ClientError, Result, is_retriable};
use crate::position::Position;
use crate::route::pause;

/// How often the offsets are committed while records arrive.
const COMMIT_INTERVAL: Duration = Duration::from_secs(1);

impl Consumer {
    /// Like [`Self::run`], but reads the partitions that `group` assigns, from its committed offsets.
    /// The positions of [`Self::assign`] give the stops, and the starts where the group has no offset.
    /// It commits and leaves the group before it returns.
    pub fn run_in_group(&mut self, group: &str, sink: &mut dyn Sink) -> Result<()> {
        let brokers = self.routes.iter().flat_map(|route| route.brokers.values());
        self.client.add_bootstrap(brokers);
        let planned = std::mem::take(&mut self.cursors).into_iter();
        let mut reader = Reader {
            planned: planned.map(|(key, cursor)| (key, cursor.at)).gather(),
            consumer: self,
            member: Member::new(group),
            assignment: None,
            committed: BTreeMap::new(),
            lost: BTreeMap::new(),
            next_heartbeat: Instant::now(),
            next_commit: Instant::now(),
        };
        let outcome = reader.run(sink);
        if outcome.is_err() {
            // The first failure is the one to report.
            drop(reader.commit());
        }
        reader.member.leave(reader.consumer);
        outcome
    }

    /// Whether `group` has an offset in one of the assigned partitions.
    pub fn has_offsets_in(&mut self, group: &str) -> Result<bool> {
        let keys: Vec<Key> = self.cursors.keys().copied().collect();
        Ok(!Member::new(group).committed(self, &keys, false)?.is_empty())
    }
}

struct Reader<'a> {
    /// The consumer. Its cursors are the partitions that the member holds.
    consumer: &'a mut Consumer,
    member: Member<'a>,
    planned: BTreeMap<Key, Position>,
    /// An assignment that the cursors do not match yet.
    assignment: Option<BTreeSet<Key>>,
    /// The group's offsets, as this member has last fetched or committed them.
    committed: BTreeMap<Key, i64>,
    /// The uncommitted offsets of the partitions that the member held when it was fenced.
    lost: BTreeMap<Key, i64>,
    next_heartbeat: Instant,
    next_commit: Instant,
}

impl Reader<'_> {
    fn run(&mut self, sink: &mut dyn Sink) -> Result<()> {
        let mut failing_since = None;
        loop {
            let is_finished = match self.coordinate(sink) {
                Ok(is_finished) => is_finished,
                Err(error) if is_transient(&error) => {
                    let since = *failing_since.get_or_insert_with(Instant::now);
                    if since.elapsed() >= self.consumer.timeout {
                        return Err(self.gave_up(&error));
                    }
                    self.next_heartbeat = Instant::now();
                    pause();
                    continue;
                }
                Err(error) => return Err(error),
            };
            failing_since = None;
            if is_finished {
                return Ok(());
            }
            if self.consumer.is_at_stop() {
                sink.idle();
                pause();
            }
            self.consumer.poll(sink)?;
        }
    }

    fn gave_up(&self, error: &ClientError) -> ClientError {
        let timeout = humantime::format_duration(self.consumer.timeout);
        let effect = match self.uncommitted().is_empty() && self.lost.is_empty() {
            true => "",
            false => ". The group will read the last records again",
        };
        ClientError::Failed(format!("gave up after {timeout}: {error}{effect}"))
    }

    /// Sends the heartbeat and the commit that are due. Returns whether all is read and committed.
    fn coordinate(&mut self, sink: &dyn Sink) -> Result<bool> {
        if Instant::now() >= self.next_heartbeat {
            self.heartbeat()?;
        }
        self.reconcile(sink)?;
        let has_stops = self.planned.values().all(|at| at.stop < i64::MAX);
        let is_at_stop = (has_stops || self.consumer.is_time_over()) && self.consumer.is_at_stop();
        if !sink.is_done() && !is_at_stop {
            if Instant::now() >= self.next_commit {
                self.commit()?;
            }
            return Ok(false);
        }
        self.commit()?;
        let holds_all = (self.planned.keys()).all(|key| self.consumer.cursors.contains_key(key));
        let needs_no_more = holds_all || sink.is_done() && self.lost.is_empty();
        if !needs_no_more && !self.member.is_settled(self.consumer)? {
            let group = self.member.group;
            return Err(ClientError::Refused {
                what: format!("another member of group {group} does not give up its partitions"),
                code: ResponseError::RebalanceInProgress.code(),
            });
        }
        for key in std::mem::take(&mut self.lost).into_keys() {
            let name = self.consumer.name(key);
            sink.note(&format!(
                "Another member reads the last records of {name} again."
            ));
        }
        Ok(true)
    }

    fn heartbeat(&mut self) -> Result<()> {
        match self.member.heartbeat(self.consumer)? {
            Beat::Alive {
                interval,
                assignment,
            } => {
                self.next_heartbeat = Instant::now() + interval;
                self.assignment = assignment.or_else(|| self.assignment.take());
            }
            Beat::Fenced => {
                let uncommitted = self.uncommitted();
                self.lost.extend(uncommitted);
                self.consumer.cursors.clear();
                self.assignment = None;
            }
        }
        Ok(())
    }

    /// Gives up and takes partitions until the cursors match the assignment. It can be repeated after
    /// a failure.
    fn reconcile(&mut self, sink: &dyn Sink) -> Result<()> {
        let Some(assignment) = self.assignment.clone() else {
            return Ok(());
        };
        if !self.consumer.cursors.keys().eq(&assignment) {
            self.commit()?;
            let cursors = &mut self.consumer.cursors;
            cursors.retain(|key, _| assignment.contains(key));
            let added = assignment.iter().filter(|key| !cursors.contains_key(key));
            let added: Vec<Key> = added.copied().collect();
            self.take(&added, sink)?;
            // The heartbeat tells the coordinator what the member holds now.
            (self.next_heartbeat, self.next_commit) = (Instant::now(), Instant::now());
        }
        self.assignment = None;
        Ok(())
    }

    fn take(&mut self, keys: &[Key], sink: &dyn Sink) -> Result<()> {
        if keys.is_empty() {
            return Ok(());
        }
        if keys.iter().any(|key| !self.planned.contains_key(key)) {
            self.consumer.refresh()?;
        }
        let must_be_stable = self.consumer.reads_committed();
        let offsets = self.member.committed(self.consumer, keys, must_be_stable)?;
        let has_stops = self.planned.values().all(|at| at.stop < i64::MAX);
        let of_added = Position::new(0, if has_stops { 0 } else { i64::MAX });
        for key in keys {
            let mut at = self.planned.get(key).copied().unwrap_or(of_added);
            let offset = offsets.get(key).copied();
            let known = match offset {
                Some(offset) => self.committed.insert(*key, offset),
                None => self.committed.remove(key),
            };
            // A slow sink gets the member fenced. Unless another member has committed since, the
            // member continues at its own position. It would otherwise read the same records
            // forever.
            let own = self.lost.remove(key).filter(|_| known == offset);
            at.next = own.or(offset).unwrap_or(at.next);
            self.consumer.cursors.insert(*key, Cursor::new(at));
        }
        self.consumer.move_into_log(keys, sink).map(drop)
    }

    fn uncommitted(&self) -> Vec<(Key, i64)> {
        let cursors = self.consumer.cursors.iter();
        let offsets = cursors.map(|(key, cursor)| (*key, cursor.flushed));
        offsets
            .filter(|(key, offset)| self.committed.get(key) != Some(offset))
            .collect()
    }

    fn commit(&mut self) -> Result<()> {
        let offsets = self.uncommitted();
        if !offsets.is_empty() {
            self.member.commit(self.consumer, &offsets)?;
            self.committed.extend(offsets);
            self.next_commit = Instant::now() + COMMIT_INTERVAL;
        }
        Ok(())
    }
}

fn is_transient(error: &ClientError) -> bool {
    let rebalancing = ResponseError::RebalanceInProgress.code();
    match error {
        ClientError::Unreachable { .. } => true,
        ClientError::Refused { code, .. } => {
            is_retriable(*code) || *code == rebalancing || is_stale(error)
        }
        _ => false,
    }
}
