//! Consumers join, leave, crash, lag and lose responses, and coordinators fail. The invariants hold
//! after every step, and once the faults stop every member reaches its target.
//!
//! `RIVVEN_GROUPS_MODEL_STEPS` sets the number of steps (docs/internals/verification.md).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rivven_core_types::{PartitionId, Rng, TopicName};

use super::world::{Pipeline, World, commit_op, group, member, to_commit};
use crate::{
    ConsumerGroup, Epoch, GroupConfig, GroupError, GroupPhase, Heartbeat, HeartbeatAnswer,
    InstanceId, Partitions, Request, Response, Ticket,
};

const STEPS: u64 = 300_000;
const CLIENTS: u64 = 7;
const TOPICS: [&str; 3] = ["a", "b", "c"];

/// A consumer that behaves like librdkafka.
struct Client {
    id: String,
    instance: Option<&'static str>,
    topics: Vec<&'static str>,
    epoch: Epoch,
    owned: BTreeSet<PartitionId>,
    /// An assignment that the client has received but not applied yet.
    told: Option<BTreeSet<PartitionId>>,
    waits: Option<(Ticket, Epoch)>,
    /// Whether the heartbeat in flight reports the owned partitions.
    acknowledges: bool,
    full: bool,
    /// Whether the owned partitions changed since the last report.
    changed: bool,
    alive: bool,
}

impl Client {
    fn new(number: u64) -> Self {
        Self {
            id: format!("client-{number}"),
            instance: [Some("static-0"), Some("static-1")]
                .get(usize::try_from(number).unwrap())
                .copied()
                .flatten(),
            topics: vec!["a", "b"],
            epoch: Epoch::JOIN,
            owned: BTreeSet::new(),
            told: None,
            waits: None,
            acknowledges: false,
            full: true,
            changed: false,
            alive: false,
        }
    }

    fn beat(&self, epoch: Epoch) -> Heartbeat {
        let full = self.full || epoch == Epoch::JOIN;
        let topics = self.topics.iter().map(|t| TopicName::new(t).unwrap());
        Heartbeat {
            group: group("g"),
            member: member(&self.id),
            instance: self.instance.map(|i| InstanceId::new(i).unwrap()),
            epoch,
            rack: None,
            client: crate::ClientInfo::default(),
            rebalance_timeout_ms: full.then_some(5_000),
            topics: full.then(|| topics.collect()),
            pattern: full.then(String::new),
            assignor: None,
            // Like real clients, report partitions in a full heartbeat and after a change.
            owned: (full || self.changed)
                .then(|| self.owned.iter().copied().collect::<Partitions>()),
        }
    }

    fn answered(&mut self, asked: Epoch, answer: Result<HeartbeatAnswer, GroupError>) {
        self.waits = None;
        match answer {
            Ok(answer) if asked.get() >= 0 => {
                self.epoch = answer.epoch;
                self.full = false;
                if let Some(assignment) = answer.assignment {
                    let told: BTreeSet<_> = assignment.iter().copied().collect();
                    self.told = (told != self.owned).then_some(told);
                }
            }
            Ok(_) => {
                self.alive = false;
                self.owned.clear();
            }
            Err(GroupError::FencedMemberEpoch(_) | GroupError::UnknownMember) => {
                self.epoch = Epoch::JOIN;
                self.owned.clear();
                self.told = None;
                self.full = true;
            }
            Err(_) => self.full = true,
        }
    }
}

struct Model {
    world: World,
    rng: Rng,
    clients: Vec<Client>,
    way: Pipeline,
    epochs: BTreeMap<String, Epoch>,
    group_epoch: Epoch,
    committed: BTreeMap<PartitionId, i64>,
    lives: u64,
}

impl Model {
    fn new(seed: u64) -> Self {
        let world = World::new();
        for topic in TOPICS {
            world.topics.put(topic, 4);
        }
        Self {
            world,
            rng: Rng::new(seed),
            clients: (0..CLIENTS).map(Client::new).collect(),
            way: Pipeline::default(),
            epochs: BTreeMap::new(),
            group_epoch: Epoch::default(),
            committed: BTreeMap::new(),
            lives: 0,
        }
    }

    fn step(&mut self) {
        let chosen = usize::try_from(self.rng.below(CLIENTS)).unwrap();
        match self.rng.below(100) {
            0..45 => self.heartbeat(chosen),
            45..55 => self.follow(chosen),
            55..75 => self.way.carry(&mut self.world, &mut self.rng),
            75..80 => self.commit(chosen),
            80..84 => self.leave(chosen),
            84..86 => self.crash(chosen),
            86..88 => self.lose_answer(chosen),
            88..90 => self.resubscribe(chosen),
            90..91 => self.grow_topic(),
            91..93 => self.fail_over(),
            _ => {
                let ms = 1 + self.rng.below(800);
                self.world.now = self.world.now + Duration::from_millis(ms);
                self.world.step(|c, view| c.tick(view));
            }
        }
        self.deliver();
        self.check();
    }

    fn heartbeat(&mut self, chosen: usize) {
        let client = &mut self.clients[chosen];
        if client.waits.is_some() {
            return;
        }
        client.alive = true;
        if client.full
            && let Some(told) = client.told.take()
        {
            client.owned = told;
        }
        let beat = client.beat(client.epoch);
        let epoch = beat.epoch;
        self.clients[chosen].acknowledges = beat.owned.is_some();
        let ticket = self.world.ask(Request::Heartbeat(Box::new(beat)));
        self.clients[chosen].waits = Some((ticket, epoch));
        self.clients[chosen].changed = false;
    }

    fn follow(&mut self, chosen: usize) {
        let client = &mut self.clients[chosen];
        // Like librdkafka, take no partition while a report without it is in flight. The
        // coordinator may assign it to another member based on that report.
        if client.waits.is_some() && client.acknowledges {
            return;
        }
        if let Some(told) = client.told.take() {
            client.owned = told;
            client.changed = true;
        }
    }

    fn commit(&mut self, chosen: usize) {
        let client = &self.clients[chosen];
        let Some(partition) = client.owned.first().copied() else {
            return;
        };
        let offset = i64::try_from(self.rng.below(1_000)).unwrap();
        let entry = to_commit(partition, offset, 1, "");
        let op = commit_op(group("g"), Some(member(&client.id)), client.epoch, entry);
        self.way.settle(&mut self.world);
        let known = self.world.state();
        let entitled = known
            .group(&group("g"))
            .and_then(|g| g.consumer()?.member(&member(&client.id)).cloned())
            .is_some_and(|m| m.epoch == client.epoch);
        let answer = self.world.call(Request::Propose(op));
        assert_eq!(
            matches!(answer, Some(Response::Done(Ok(())))),
            entitled,
            "{answer:?}"
        );
        if entitled {
            self.committed.insert(partition, offset);
        }
    }

    fn leave(&mut self, chosen: usize) {
        let client = &mut self.clients[chosen];
        if client.waits.is_some() || client.epoch == Epoch::JOIN || !client.alive {
            return;
        }
        let away = client.instance.is_some() && self.rng.below(2) == 0;
        let epoch = if away {
            Epoch::LEAVE_STATIC
        } else {
            Epoch::LEAVE
        };
        let beat = client.beat(epoch);
        let ticket = self.world.ask(Request::Heartbeat(Box::new(beat)));
        let client = &mut self.clients[chosen];
        client.waits = Some((ticket, epoch));
        client.owned.clear();
        client.told = None;
    }

    /// The process ends; it comes back as another member.
    fn crash(&mut self, chosen: usize) {
        self.lives += 1;
        let client = &mut self.clients[chosen];
        let number = client.id.split('.').next().unwrap().to_owned();
        *client = Client {
            id: format!("{number}.{}", self.lives),
            instance: client.instance,
            topics: client.topics.clone(),
            ..Client::new(CLIENTS)
        };
    }

    fn lose_answer(&mut self, chosen: usize) {
        let client = &mut self.clients[chosen];
        if client.waits.take().is_some() {
            client.full = true;
        }
    }

    fn resubscribe(&mut self, chosen: usize) {
        let count = 1 + usize::try_from(self.rng.below(3)).unwrap();
        self.clients[chosen].topics = TOPICS[..count].to_vec();
        self.clients[chosen].full = true;
    }

    fn grow_topic(&mut self) {
        let topic = TOPICS[usize::try_from(self.rng.below(3)).unwrap()];
        let partitions = 1 + u32::try_from(self.rng.below(12)).unwrap();
        self.world.topics.put(topic, partitions);
    }

    fn fail_over(&mut self) {
        let before = self.members();
        if self.way.fail_over(&mut self.world, &mut self.rng) {
            assert_eq!(
                before,
                self.members(),
                "a change of coordinator changed members"
            );
        }
        // Clients whose request was with the old coordinator retry.
        let replies = &self.world.replies;
        for client in &mut self.clients {
            if client
                .waits
                .is_some_and(|(ticket, _)| !replies.contains_key(&ticket))
            {
                client.waits = None;
                client.full = true;
            }
        }
    }

    fn members(&self) -> Vec<(String, Epoch)> {
        let state = self.world.state();
        let consumer = state.group(&group("g")).and_then(|g| g.consumer());
        let members = consumer.into_iter().flat_map(ConsumerGroup::members);
        members.map(|m| (m.id.to_string(), m.epoch)).collect()
    }

    fn deliver(&mut self) {
        for client in &mut self.clients {
            let Some((ticket, asked)) = client.waits else {
                continue;
            };
            if let Some(Response::Heartbeat(answer)) = self.world.replies.remove(&ticket) {
                client.answered(asked, answer);
            }
        }
    }

    fn check(&mut self) {
        let state = self.world.state();
        let Some(found) = state.group(&group("g")) else {
            return;
        };
        assert!(found.epoch() >= self.group_epoch, "the group epoch fell");
        self.group_epoch = found.epoch();
        let Some(consumer) = found.consumer() else {
            return;
        };
        assert!(consumer.target_epoch() <= found.epoch());
        let mut owners: BTreeMap<PartitionId, &str> = BTreeMap::new();
        for m in consumer.members() {
            assert!(
                m.epoch <= consumer.target_epoch(),
                "beyond the target epoch"
            );
            for partition in m.assigned.iter().chain(m.revoking.iter()) {
                let other = owners.insert(*partition, m.id.as_str());
                assert_eq!(other, None, "{partition} has two owners");
                assert_eq!(consumer.owner(partition), m.slot);
            }
            if m.epoch.get() > 0 {
                let before = self.epochs.insert(m.id.to_string(), m.epoch);
                assert!(before.is_none_or(|b| b <= m.epoch), "a member epoch fell");
            }
        }
        for client in self.clients.iter().filter(|c| c.alive) {
            let Some(m) = consumer.member(&member(&client.id)) else {
                continue;
            };
            if m.epoch == client.epoch && client.waits.is_none() {
                let theirs = |p: &PartitionId| m.assigned.contains(p) || m.revoking.contains(p);
                assert!(
                    client.owned.iter().all(theirs),
                    "{} has more than it may",
                    client.id
                );
            }
        }
        for (partition, offset) in &self.committed {
            let stored = found.offset(partition).map(|o| o.offset);
            assert_eq!(stored, Some(*offset), "a committed offset changed");
        }
    }

    /// Without disturbances everybody gets its target after a few heartbeats.
    fn end(&mut self) {
        self.way.settle(&mut self.world);
        // The sessions of dead members expire. The next plan is delayed if a client flapped. Then a
        // few heartbeats move all partitions.
        let config = GroupConfig::default();
        let longest = config.consumer_session_timeout + config.max_flap_delay;
        for _ in 0..longest.as_secs() + 20 {
            self.world.pass(Duration::from_secs(1));
            for chosen in 0..self.clients.len() {
                self.follow(chosen);
                if self.clients[chosen].alive {
                    self.lose_answer(chosen);
                    self.heartbeat(chosen);
                    self.world.settle();
                    self.deliver();
                }
            }
            self.check();
        }
        let state = self.world.state();
        let Some(found) = state.group(&group("g")) else {
            return;
        };
        let Some(consumer) = found.consumer().filter(|c| c.member_count() > 0) else {
            return;
        };
        assert_eq!(found.phase(), GroupPhase::Stable, "{consumer:#?}");
        let mut assigned: Vec<PartitionId> = Vec::new();
        for m in consumer.members() {
            assert_eq!(m.assigned, m.target);
            assigned.extend(m.assigned.iter());
        }
        let wanted: BTreeSet<&str> = consumer
            .members()
            .flat_map(|m| m.topics.iter().map(TopicName::as_str))
            .collect();
        let all: usize = crate::TopicCatalog::all(&self.world.topics)
            .iter()
            .filter(|t| wanted.contains(t.name.as_str()))
            .map(|t| usize::try_from(t.partitions).unwrap())
            .sum();
        assert_eq!(assigned.len(), all, "not every partition is read");
    }
}

#[test]
fn no_disturbance_breaks_an_invariant_and_all_ends_settled() {
    let steps = std::env::var("RIVVEN_GROUPS_MODEL_STEPS").map_or(STEPS, |s| s.parse().unwrap());
    let per_run = 2_000;
    for seed in 0..steps.div_ceil(per_run) {
        let mut model = Model::new(seed);
        for _ in 0..per_run {
            model.step();
        }
        model.end();
    }
}
