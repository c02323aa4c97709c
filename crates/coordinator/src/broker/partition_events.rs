//! Logs and counts ISR changes, truncations, and partitions and replicas that go offline.
//!
//! An ISR change is reported by the broker that leads the partition after the change. A truncation
//! or an offline replica is reported by the broker that holds the replica. A partition without a
//! leader is reported by every broker, since all its replicas may be down. The events of local
//! replicas that may have cost records also become incidents.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{
    BrokerId, Clock, FencedState, MonoTime, PartitionId, PartitionState, RecoveryState,
};
use rivven_isr::{ReplicaEvent, ReplicationManager};
use rivven_metadata::ClusterState;

use crate::incidents::{Incident, IncidentLog};
use crate::raft::state_watch::StateWatch;

/// Of each kind of event, at most this many lines are logged per [`WINDOW`].
const LINES_PER_WINDOW: u64 = 20;
const WINDOW: Duration = Duration::from_secs(10);
/// Number of partitions compared before yielding to other tasks, such as the heartbeat.
const PARTITIONS_PER_YIELD: usize = 512;

/// Why a replica left the ISR.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reason {
    /// The leader removed the replica: it lagged for longer than `replica_lag_max_time`, or its
    /// disk is full.
    Lagging,
    Fenced,
    Shutdown,
    /// The replica's broker registered again, after a restart or to report lost records.
    Registered,
    Removed,
    Reassigned,
    UncleanElection,
}

impl Reason {
    const ALL: [Self; 7] = [
        Self::Lagging,
        Self::Fenced,
        Self::Shutdown,
        Self::Registered,
        Self::Removed,
        Self::Reassigned,
        Self::UncleanElection,
    ];

    const fn as_str(self) -> &'static str {
        match self {
            Self::Lagging => "lagging",
            Self::Fenced => "broker_fenced",
            Self::Shutdown => "broker_shutdown",
            Self::Registered => "broker_reregistered",
            Self::Removed => "broker_removed",
            Self::Reassigned => "reassigned",
            Self::UncleanElection => "unclean_election",
        }
    }

    /// Infers why `broker` left the ISR by comparing the metadata before and after, because the
    /// metadata does not record the reason.
    fn of(broker: BrokerId, new: &PartitionState, [before, after]: [&ClusterState; 2]) -> Self {
        let Some(record) = after
            .broker(broker)
            .filter(|b| b.state != FencedState::Removed)
        else {
            return Self::Removed;
        };
        let old = before.broker(broker);
        if !new.is_replica(broker) {
            Self::Reassigned
        } else if old.is_some_and(|old| old.node_epoch != record.node_epoch) {
            Self::Registered
        } else if record.leaving {
            Self::Shutdown
        } else if !record.is_active() {
            Self::Fenced
        } else if new.recovery == RecoveryState::Recovering {
            Self::UncleanElection
        } else {
            Self::Lagging
        }
    }
}

/// A change of one partition in the metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    Left(BrokerId, Reason),
    Joined(BrokerId),
    /// The partition has lost this leader and has no other.
    Offline(BrokerId, Reason),
    Online(BrokerId),
}

/// The changes of a partition that broker `me` reports.
fn changes(me: BrokerId, id: &PartitionId, states: [&ClusterState; 2]) -> Vec<Change> {
    let [Some(old), Some(new)] = states.map(|state| state.partition(id)) else {
        return Vec::new();
    };
    let mut changes = Vec::new();
    match (old.leader, new.leader) {
        (Some(lost), None) => changes.push(Change::Offline(lost, Reason::of(lost, new, states))),
        (None, Some(leader)) => changes.push(Change::Online(leader)),
        (Some(_), Some(_)) | (None, None) => {}
    }
    if new.leader == Some(me) {
        let left = old.isr.iter().filter(|broker| !new.isr.contains(broker));
        changes.extend(left.map(|broker| Change::Left(*broker, Reason::of(*broker, new, states))));
        let joined = new.isr.iter().filter(|broker| !old.isr.contains(broker));
        changes.extend(joined.copied().map(Change::Joined));
    }
    changes
}

/// Rate-limits the log lines of one kind of event.
#[derive(Debug)]
struct Limiter {
    kind: &'static str,
    window_end: MonoTime,
    events: u64,
}

impl Limiter {
    fn new(kind: &'static str) -> Self {
        Self {
            kind,
            window_end: MonoTime::default(),
            events: 0,
        }
    }

    /// Counts an event. Returns whether it should be logged.
    fn admit(&mut self, now: MonoTime) -> bool {
        self.end_window(now);
        if self.events == 0 {
            self.window_end = now + WINDOW;
        }
        self.events += 1;
        self.events <= LINES_PER_WINDOW
    }

    /// Ends the rate-limit window if its time is up. Logs and returns how many lines were
    /// suppressed in it.
    fn end_window(&mut self, now: MonoTime) -> u64 {
        if now < self.window_end {
            return 0;
        }
        let suppressed = std::mem::take(&mut self.events).saturating_sub(LINES_PER_WINDOW);
        if suppressed > 0 {
            tracing::warn!(kind = self.kind, suppressed, window = ?WINDOW, "log lines were suppressed");
        }
        suppressed
    }
}

/// Displays a partition's topic by name, or by id once the topic is deleted.
pub(crate) struct Topic<'a>(pub(crate) &'a ClusterState, pub(crate) &'a PartitionId);

impl fmt::Display for Topic<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.topic_by_id(&self.1.topic) {
            Some(topic) => topic.name.fmt(f),
            None => self.1.topic.fmt(f),
        }
    }
}

/// Logs events. Each kind has its own rate limit, so that a flood of one kind does not hide
/// another.
#[derive(Debug)]
struct EventLog {
    shrinks: Limiter,
    expands: Limiter,
    offline: Limiter,
    online: Limiter,
    truncations: Limiter,
    committed_truncations: Limiter,
    offline_replicas: Limiter,
}

impl EventLog {
    fn new() -> Self {
        for reason in Reason::ALL {
            crate::metrics::ISR_SHRINKS
                .with([reason.as_str()])
                .increment(0);
            crate::metrics::PARTITIONS_GONE_OFFLINE
                .with([reason.as_str()])
                .increment(0);
        }
        crate::metrics::ISR_EXPANDS.get().increment(0);
        Self {
            shrinks: Limiter::new("ISR shrink"),
            expands: Limiter::new("ISR expansion"),
            offline: Limiter::new("partition offline"),
            online: Limiter::new("partition online"),
            truncations: Limiter::new("truncation"),
            committed_truncations: Limiter::new("truncation of committed records"),
            offline_replicas: Limiter::new("replica offline"),
        }
    }

    fn end_windows(&mut self, now: MonoTime) {
        for limiter in [
            &mut self.shrinks,
            &mut self.expands,
            &mut self.offline,
            &mut self.online,
            &mut self.truncations,
            &mut self.committed_truncations,
            &mut self.offline_replicas,
        ] {
            limiter.end_window(now);
        }
    }

    fn change(&mut self, now: MonoTime, state: &ClusterState, id: &PartitionId, change: Change) {
        let (topic, partition) = (Topic(state, id), id.index.get());
        let name = |broker| state.broker(broker).map(|b| b.info.name.as_str());
        let isr = || {
            let members = state.partition(id).into_iter().flat_map(|p| &p.isr);
            let names: Vec<_> = members.filter_map(|broker| name(*broker)).collect();
            names.join(",")
        };
        match change {
            Change::Left(broker, reason) => {
                let reason = reason.as_str();
                crate::metrics::ISR_SHRINKS.with([reason]).increment(1);
                if self.shrinks.admit(now) {
                    tracing::warn!(%topic, partition, node = name(broker), reason, isr = isr(), "a replica left the ISR");
                }
            }
            Change::Joined(broker) => {
                crate::metrics::ISR_EXPANDS.get().increment(1);
                if self.expands.admit(now) {
                    tracing::info!(%topic, partition, node = name(broker), isr = isr(), "a replica caught up and joined the ISR");
                }
            }
            Change::Offline(leader, reason) => {
                let reason = reason.as_str();
                crate::metrics::PARTITIONS_GONE_OFFLINE
                    .with([reason])
                    .increment(1);
                if self.offline.admit(now) {
                    tracing::error!(%topic, partition, last_leader = name(leader), reason, "a partition is offline: no replica can be elected");
                }
            }
            Change::Online(leader) => {
                if self.online.admit(now) {
                    tracing::info!(%topic, partition, leader = name(leader), "a partition has a leader again");
                }
            }
        }
    }

    /// Logs and counts the partitions in `unclean`, whose logs were truncated or could not be
    /// opened during log recovery at startup.
    fn recovered(&mut self, now: MonoTime, state: &ClusterState, unclean: &[PartitionId]) {
        let reason = "recovery";
        rivven_isr::TRUNCATIONS_METRIC
            .with([reason])
            .increment(unclean.len() as u64);
        for id in unclean.iter().filter(|_| self.truncations.admit(now)) {
            let (topic, partition) = (Topic(state, id), id.index.get());
            tracing::warn!(%topic, partition, reason, "a replica may have lost records before this start");
        }
    }

    /// Logs an event of a local replica. The replication manager has already counted it.
    fn replica_event(&mut self, now: MonoTime, state: &ClusterState, event: &ReplicaEvent) {
        match event {
            ReplicaEvent::Truncated {
                partition: id,
                reason,
                old_end,
                new_end,
                committed_records,
                is_kept,
                ..
            } => {
                let (topic, partition, reason) =
                    (Topic(state, id), id.index.get(), reason.as_str());
                let (old_end, new_end) = (old_end.get(), new_end.get());
                if *committed_records == 0 {
                    if self.truncations.admit(now) {
                        tracing::warn!(%topic, partition, reason, old_end, new_end, is_kept, "a replica truncated its log");
                    }
                } else if self.committed_truncations.admit(now) {
                    tracing::error!(
                        %topic, partition, reason, old_end, new_end, committed_records, is_kept,
                        "a replica truncated committed records that its leader lacks, after an unclean election or because a mirror went back; a copy that is kept is in logs/truncated"
                    );
                }
            }
            ReplicaEvent::Offline {
                partition: id,
                is_corrupt,
                error,
                ..
            } if self.offline_replicas.admit(now) => {
                let (topic, partition) = (Topic(state, id), id.index.get());
                let reason = if *is_corrupt { "corrupt" } else { "io_error" };
                tracing::error!(%topic, partition, reason, error, "a replica is offline");
            }
            _ => {}
        }
    }
}

/// The incident that an event of a local replica is, if any.
fn incident_of(event: &ReplicaEvent) -> Option<Incident> {
    match *event {
        ReplicaEvent::Truncated {
            partition,
            new_end,
            committed_records,
            is_kept,
            ..
        } if committed_records > 0 => Some(Incident::RecordsTruncated {
            partition,
            first_offset: new_end,
            committed_records,
            is_kept,
        }),
        ReplicaEvent::OrphanAborted {
            partition,
            producer,
            first_offset,
            ..
        } => Some(Incident::OrphanAborted {
            partition,
            producer,
            first_offset,
        }),
        ReplicaEvent::CorruptionRepaired { partition, .. } => {
            Some(Incident::CorruptionRepaired { partition })
        }
        _ => None,
    }
}

/// Logs and counts the events that broker `me` reports. Never returns. Metadata changes that are
/// applied together are reported by their net effect.
pub(crate) async fn run(
    me: BrokerId,
    state: &StateWatch,
    replication: &ReplicationManager,
    clock: &dyn Clock,
    incidents: &IncidentLog,
    unclean: &[PartitionId],
    poll_interval: Duration,
) {
    let mut log = EventLog::new();
    let mut states = state.subscribe();
    let mut before = Arc::clone(&states.borrow_and_update());
    log.recovered(clock.now(), &before, unclean);
    loop {
        // The channel stays open while `state` is borrowed.
        let _changed_or_due = tokio::time::timeout(poll_interval, states.changed()).await;
        let after = Arc::clone(&states.borrow_and_update());
        let now = clock.now();
        if !Arc::ptr_eq(&before, &after) {
            for (index, id) in after.changed_since(&before).iter().enumerate() {
                for change in changes(me, id, [&before, &after]) {
                    log.change(now, &after, id, change);
                }
                if (index + 1).is_multiple_of(PARTITIONS_PER_YIELD) {
                    tokio::task::yield_now().await;
                }
            }
        }
        let local = replication.take_events();
        for event in &local.events {
            log.replica_event(now, &after, event);
            if let Some(incident) = incident_of(event) {
                incidents.raise(incident);
            }
        }
        if local.dropped > 0 {
            tracing::warn!(
                kind = "replica event",
                suppressed = local.dropped,
                "log lines were suppressed"
            );
        }
        log.end_windows(now);
        before = after;
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::{AlterPartitionProposal, IsrMember, TopicId};
    use rivven_metadata::Command;

    use super::*;
    use crate::tests::builds::{Builds, creation, registration};

    const ID: PartitionId = PartitionId::new(TopicId::from_bytes([7; 16]), 0);

    /// Three active brokers and a partition that the first one leads.
    fn cluster() -> (Builds, Vec<IsrMember>) {
        let mut builds = Builds::new();
        (1..=3).for_each(|n| builds.register(n, 1, 1));
        let member = |b: &rivven_metadata::BrokerRecord| IsrMember {
            broker: b.id,
            node_epoch: b.node_epoch,
        };
        let members: Vec<_> = builds.state().brokers().map(member).collect();
        for IsrMember { broker, node_epoch } in members.clone() {
            builds.apply(&Command::UnfenceBroker { broker, node_epoch });
        }
        let replicas = vec![members.iter().map(|m| m.broker).collect()];
        builds.apply(&creation("orders", ID.topic, replicas, 1));
        (builds, members)
    }

    fn alter(builds: &Builds, isr: &[IsrMember]) -> Command {
        let record = builds.state().partition(&ID).unwrap();
        Command::AlterPartitions {
            broker: isr[0].broker,
            node_epoch: isr[0].node_epoch,
            proposals: vec![AlterPartitionProposal {
                partition: ID,
                leader_epoch: record.leader_epoch,
                partition_epoch: record.partition_epoch,
                new_isr: isr.to_vec(),
                recovery: RecoveryState::Recovered,
            }],
        }
    }

    /// What each of the three brokers reports.
    fn reported(builds: &mut Builds, command: &Command) -> Vec<Vec<Change>> {
        let before = builds.state().clone();
        builds.apply(command);
        let states = [&before, builds.state()];
        before
            .brokers()
            .map(|me| changes(me.id, &ID, states))
            .collect()
    }

    #[test]
    fn the_leader_reports_isr_changes_and_every_broker_an_offline_partition() {
        let (mut builds, members) = cluster();
        let [a, b, c] = [0, 1, 2].map(|n| members[n].broker);
        let fence = |n: usize| Command::FenceBroker {
            broker: members[n].broker,
            node_epoch: members[n].node_epoch,
        };
        let shrink = alter(&builds, &members[..2]);
        let lagging = vec![Change::Left(c, Reason::Lagging)];
        assert_eq!(reported(&mut builds, &shrink), [lagging, vec![], vec![]]);
        let expand = alter(&builds, &members);
        let joined = vec![Change::Joined(c)];
        assert_eq!(reported(&mut builds, &expand), [joined, vec![], vec![]]);
        let fenced = vec![Change::Left(a, Reason::Fenced)];
        assert_eq!(reported(&mut builds, &fence(0)), [vec![], fenced, vec![]]);
        let restart = registration(3, 1, 1).into_command();
        let registered = vec![Change::Left(c, Reason::Registered)];
        assert_eq!(
            reported(&mut builds, &restart),
            [vec![], registered, vec![]]
        );
        let offline = [Change::Offline(b, Reason::Fenced)];
        assert_eq!(reported(&mut builds, &fence(1)), [offline; 3]);
        assert_eq!(Topic(builds.state(), &ID).to_string(), "orders");
    }

    #[test]
    fn lines_beyond_the_limit_are_suppressed_and_their_number_is_reported_once() {
        let (mut limiter, start) = (Limiter::new("test"), MonoTime::default() + WINDOW);
        assert_eq!((0..50).filter(|_| limiter.admit(start)).count(), 20);
        assert_eq!(limiter.end_window(start + WINDOW / 2), 0);
        assert_eq!(limiter.end_window(start + WINDOW), 30);
        assert_eq!(limiter.end_window(start + WINDOW), 0);
        assert!(limiter.admit(start + WINDOW));
    }
}
