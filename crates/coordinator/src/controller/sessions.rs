//! The controller's table of broker sessions: which brokers are alive, and which must be fenced.
//!
//! The table does no I/O. A session depends on heartbeats, which carry the broker's node epoch and
//! disk health. SWIM only shortens the timeout. The table is not replicated: a new controller gives
//! every broker a full session timeout, unless SWIM considers the broker dead.

use std::collections::BTreeMap;
use std::time::Duration;

use rivven_core_types::{BrokerId, FencedState, LogIndex, MonoTime, NodeEpoch, NodeName};
use rivven_metadata::{BrokerRecord, ClusterState, Command};

use crate::config::SessionConfig;
use crate::messages::{HeartbeatReply, HeartbeatRequest};

/// Number of heartbeats that a broker must miss before it is fenced because SWIM considers it dead.
const MISSED_BEFORE_SWIM_COUNTS: u32 = 2;

#[derive(Debug, Clone)]
struct Contact {
    node_epoch: NodeEpoch,
    at: MonoTime,
    disk_healthy: bool,
    wants_shutdown: bool,
    /// While the broker is fenced: the index of the metadata that it must apply before it is unfenced.
    catch_up_to: Option<LogIndex>,
    caught_up: bool,
}

/// The sessions of all brokers with this controller.
#[derive(Debug)]
pub(crate) struct Sessions {
    config: SessionConfig,
    leading_since: MonoTime,
    contacts: BTreeMap<BrokerId, Contact>,
}

impl Sessions {
    /// The table of a newly elected controller.
    pub(crate) const fn new(config: SessionConfig, now: MonoTime) -> Self {
        Self {
            config,
            leading_since: now,
            contacts: BTreeMap::new(),
        }
    }

    /// Records a heartbeat from the node named `sender`.
    pub(crate) fn heartbeat(
        &mut self,
        now: MonoTime,
        sender: &NodeName,
        request: &HeartbeatRequest,
        state: &ClusterState,
    ) -> HeartbeatReply {
        let current = state
            .broker(request.broker)
            .filter(|b| b.info.name == *sender && b.node_epoch == request.node_epoch);
        let Some(record) = current else {
            return HeartbeatReply::StaleEpoch;
        };
        let catch_up_to = self.catch_up_to(now, record, state);
        let contact = Contact {
            node_epoch: request.node_epoch,
            at: now,
            disk_healthy: request.disk_healthy,
            wants_shutdown: request.wants_shutdown,
            catch_up_to,
            caught_up: catch_up_to.is_some_and(|index| request.applied >= index),
        };
        self.contacts.insert(request.broker, contact);
        let may_stop = record.state != FencedState::Active
            && !state
                .partitions_of(request.broker)
                .any(|partition| partition.leader == Some(request.broker));
        HeartbeatReply::Alive {
            fenced: matches!(record.state, FencedState::Fenced | FencedState::Removed),
            may_stop,
        }
    }

    /// A fenced broker must apply the entry that has registered or fenced it, or it would lead on old
    /// metadata. The index at its first heartbeat covers that entry. It stays fixed, so that a slow
    /// broker can reach it.
    fn catch_up_to(
        &self,
        now: MonoTime,
        record: &BrokerRecord,
        state: &ClusterState,
    ) -> Option<LogIndex> {
        if record.state != FencedState::Fenced {
            return None;
        }
        let shortest_timeout = self.config.heartbeat_interval * MISSED_BEFORE_SWIM_COUNTS;
        let is_same_fencing = |last: &&Contact| {
            // A broker that had caught up may have been unfenced, and fenced again for its silence.
            let may_be_fenced_again = last.caught_up && now.since(last.at) > shortest_timeout;
            last.node_epoch == record.node_epoch && !may_be_fenced_again
        };
        let last = self.contacts.get(&record.id).filter(is_same_fencing);
        let fixed = last.and_then(|last| last.catch_up_to);
        Some(fixed.unwrap_or_else(|| state.applied()))
    }

    /// The commands that fence, unfence or start shutting down brokers and are due now. `dead`
    /// returns whether SWIM considers a node dead.
    pub(crate) fn due(
        &self,
        now: MonoTime,
        state: &ClusterState,
        dead: &dyn Fn(&NodeName) -> bool,
    ) -> Vec<Command> {
        state
            .brokers()
            .filter_map(|record| self.due_for(now, record, dead))
            .collect()
    }

    fn due_for(
        &self,
        now: MonoTime,
        record: &BrokerRecord,
        dead: &dyn Fn(&NodeName) -> bool,
    ) -> Option<Command> {
        let (broker, node_epoch) = (record.id, record.node_epoch);
        let contact = self
            .contacts
            .get(&broker)
            .filter(|contact| contact.node_epoch == node_epoch);
        let silent = now.since(contact.map_or(self.leading_since, |contact| contact.at));
        let timeout = if dead(&record.info.name) {
            match contact {
                Some(_) => self.config.heartbeat_interval * MISSED_BEFORE_SWIM_COUNTS,
                None => Duration::ZERO,
            }
        } else {
            self.config.timeout
        };
        let lost = silent > timeout || contact.is_some_and(|contact| !contact.disk_healthy);
        match record.state {
            FencedState::Active | FencedState::ShuttingDown if lost => {
                Some(Command::FenceBroker { broker, node_epoch })
            }
            FencedState::Active if contact.is_some_and(|contact| contact.wants_shutdown) => {
                Some(Command::BeginControlledShutdown { broker, node_epoch })
            }
            FencedState::Fenced
                if !lost
                    && !record.leaving
                    && contact.is_some_and(|c| c.caught_up && !c.wants_shutdown) =>
            {
                Some(Command::UnfenceBroker { broker, node_epoch })
            }
            FencedState::Active
            | FencedState::ShuttingDown
            | FencedState::Fenced
            | FencedState::Removed => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::builds::Builds;

    const CONFIG: SessionConfig = SessionConfig {
        timeout: Duration::from_secs(3),
        heartbeat_interval: Duration::from_millis(250),
    };

    fn at(millis: u64) -> MonoTime {
        MonoTime::from_origin(Duration::from_millis(millis))
    }

    /// A cluster of one broker, registered at index 2, and what it has applied since.
    struct World(Builds);

    impl World {
        fn new() -> Self {
            let mut world = Self(Builds::new());
            world.register();
            world
        }

        fn apply(&mut self, command: &Command) {
            self.0.apply(command);
        }

        fn register(&mut self) {
            self.0.register(1, 1, 1);
        }

        fn state(&self) -> &ClusterState {
            self.0.state()
        }

        fn heartbeat(&self) -> HeartbeatRequest {
            let broker = self.state().brokers().next().unwrap();
            HeartbeatRequest {
                broker: broker.id,
                node_epoch: broker.node_epoch,
                applied: self.state().applied(),
                disk_healthy: true,
                wants_shutdown: false,
            }
        }

        fn due(&self, sessions: &Sessions, now: u64, dead: bool) -> Vec<Command> {
            sessions.due(at(now), self.state(), &|_| dead)
        }

        /// A cluster whose broker is active, and its session, with the last heartbeat at time 0.
        fn active() -> (Self, Sessions) {
            let mut world = Self::new();
            let mut sessions = Sessions::new(CONFIG, at(0));
            sessions.heartbeat(at(0), &name(), &world.heartbeat(), world.state());
            for command in world.due(&sessions, 0, false) {
                world.apply(&command);
            }
            assert!(world.state().brokers().all(BrokerRecord::is_active));
            (world, sessions)
        }
    }

    fn name() -> NodeName {
        NodeName::new("node-1").unwrap()
    }

    #[test]
    fn a_broker_is_unfenced_only_once_it_has_applied_its_own_registration() {
        let world = World::new();
        let mut sessions = Sessions::new(CONFIG, at(0));
        assert!(
            world.due(&sessions, 0, false).is_empty(),
            "no heartbeat yet"
        );
        let behind = HeartbeatRequest {
            applied: LogIndex::new(1),
            ..world.heartbeat()
        };
        sessions.heartbeat(at(0), &name(), &behind, world.state());
        assert!(
            world.due(&sessions, 0, false).is_empty(),
            "it would lead on old metadata"
        );
        sessions.heartbeat(at(0), &name(), &world.heartbeat(), world.state());
        assert!(matches!(
            world.due(&sessions, 0, false)[..],
            [Command::UnfenceBroker { .. }]
        ));
    }

    #[test]
    fn a_fenced_broker_is_unfenced_only_once_it_has_applied_its_fencing() {
        // It is fenced right after it was unfenced, without a heartbeat in between.
        let (mut world, mut sessions) = World::active();
        let before = world.heartbeat();
        let fence = world.due(&sessions, 3_001, false).remove(0);
        world.apply(&fence);
        let after = world.heartbeat();
        sessions.heartbeat(at(4_000), &name(), &before, world.state());
        assert_eq!(world.due(&sessions, 4_000, false), []);

        // Later entries do not move the goal, however far apart its heartbeats are.
        world.0.register(2, 1, 1);
        sessions.heartbeat(at(5_000), &name(), &after, world.state());
        let due = world.due(&sessions, 5_000, false);
        assert!(matches!(due[..], [Command::UnfenceBroker { .. }]));
    }

    #[test]
    fn a_heartbeat_from_before_the_fencing_does_not_unfence() {
        let (mut world, mut sessions) = World::active();
        let fence = world.due(&sessions, 3_001, false).remove(0);
        sessions.heartbeat(at(3_002), &name(), &world.heartbeat(), world.state());
        world.apply(&fence);
        assert_eq!(world.due(&sessions, 3_003, false), []);
    }

    #[test]
    fn silence_fences_after_the_time_out_and_swim_shortens_it() {
        let (world, sessions) = World::active();
        assert!(world.due(&sessions, 2_999, false).is_empty());
        assert!(matches!(
            world.due(&sessions, 3_001, false)[..],
            [Command::FenceBroker { .. }]
        ));
        assert!(
            world.due(&sessions, 499, true).is_empty(),
            "its last heartbeat is recent"
        );
        assert!(matches!(
            world.due(&sessions, 501, true)[..],
            [Command::FenceBroker { .. }]
        ));
    }

    #[test]
    fn a_new_controller_grants_a_whole_time_out_but_not_to_the_dead() {
        let (world, _) = World::active();
        let sessions = Sessions::new(CONFIG, at(10_000));
        assert!(world.due(&sessions, 12_999, false).is_empty());
        assert_eq!(world.due(&sessions, 13_001, false).len(), 1);
        assert_eq!(world.due(&sessions, 10_001, true).len(), 1);
    }

    #[test]
    fn a_heartbeat_with_an_old_node_epoch_or_from_another_node_is_ignored() {
        let (mut world, mut sessions) = World::active();
        let old = world.heartbeat();
        world.register();
        let reply = sessions.heartbeat(at(100), &name(), &old, world.state());
        assert_eq!(reply, HeartbeatReply::StaleEpoch);
        assert!(
            world.due(&sessions, 100, false).is_empty(),
            "the new node epoch has sent no heartbeat"
        );
        let other = NodeName::new("node-2").unwrap();
        let reply = sessions.heartbeat(at(100), &other, &world.heartbeat(), world.state());
        assert_eq!(reply, HeartbeatReply::StaleEpoch);
    }

    #[test]
    fn a_broken_disk_fences_at_once_and_until_it_works_again() {
        let (mut world, mut sessions) = World::active();
        let sick = HeartbeatRequest {
            disk_healthy: false,
            ..world.heartbeat()
        };
        sessions.heartbeat(at(100), &name(), &sick, world.state());
        let due = world.due(&sessions, 100, false);
        assert!(matches!(due[..], [Command::FenceBroker { .. }]));
        world.apply(&due[0]);
        sessions.heartbeat(at(200), &name(), &sick, world.state());
        assert!(
            world.due(&sessions, 200, false).is_empty(),
            "still sick: stays fenced"
        );
        sessions.heartbeat(at(300), &name(), &world.heartbeat(), world.state());
        assert!(matches!(
            world.due(&sessions, 300, false)[..],
            [Command::UnfenceBroker { .. }]
        ));
    }

    #[test]
    fn a_broker_in_controlled_shutdown_may_stop_and_stays_fenced() {
        let (mut world, mut sessions) = World::active();
        let leaving = HeartbeatRequest {
            wants_shutdown: true,
            ..world.heartbeat()
        };
        let reply = sessions.heartbeat(at(100), &name(), &leaving, world.state());
        assert_eq!(
            reply,
            HeartbeatReply::Alive {
                fenced: false,
                may_stop: false
            }
        );
        let due = world.due(&sessions, 100, false);
        assert!(matches!(due[..], [Command::BeginControlledShutdown { .. }]));
        world.apply(&due[0]);
        let reply = sessions.heartbeat(at(200), &name(), &leaving, world.state());
        assert!(matches!(
            reply,
            HeartbeatReply::Alive { may_stop: true, .. }
        ));
        assert!(world.due(&sessions, 200, false).is_empty());
    }
}
