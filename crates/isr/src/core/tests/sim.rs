//! A seeded simulation of three replicas and a model controller. The network delays, drops,
//! duplicates and reorders messages; some copies arrive after node epochs, leaders and ISRs have
//! changed. Crashes lose unflushed records.
//!
//! After every step:
//! - bytes that were ever below a high watermark never change, and every member of the controller's
//!   ISR and ELR that has not lost its disk has them;
//! - an acknowledged acks=all write is among those bytes;
//! - every replica's own high watermark covers only those bytes;
//! - the end that the current leader shows to consumers never decreases;
//! - a leader's high watermark never decreases within its epoch, nor passes the start of a later
//!   epoch;
//! - a fetch of another epoch is refused, and neither it nor its response changes anything;
//! - every replica acts on a partition state that the controller has committed, including the ISR;
//! - no log starts beyond the offset up to which an operator has requested deletion.
//!
//! At the end the faults stop. All replicas must converge to the same bytes, with a full ISR and no
//! idempotent write in the log twice.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rivven_core_types::{
    AlterPartitionProposal, BrokerId, Durability, LeaderEpoch, NodeEpoch, Offset, PartitionEpoch,
    PartitionState, ReplicaLog, Rng, split_batches,
};

use super::controller::Controller;
use super::support::*;
use crate::core::isr::AlterResult;
use crate::core::{Acks, Output, ReplicaFetch, ReplicaFetched, ReplicaRole};
use crate::error::ReplicationError;
use crate::mem_log::MemLog;

mod checks;

/// With [`STEPS`], this gives more than 10^6 steps. `RIVVEN_ISR_SEEDS` overrides it.
pub(super) const SEEDS: u64 = 350;
const STEPS: usize = 3000;
const NODES: usize = 3;
const MAX_MESSAGES: usize = 20;
/// Copies of messages that the network delivers much later.
const MAX_ECHOES: usize = 40;

#[derive(Clone)]
enum Message {
    Fetch(usize, ReplicaFetch),
    Fetched(
        usize,
        ReplicaFetch,
        Result<ReplicaFetched, ReplicationError>,
    ),
    Alter(usize, NodeEpoch, AlterPartitionProposal),
    Altered(usize, AlterPartitionProposal, AlterResult),
}

enum Slot {
    Up(Box<Node>),
    Down(MemLog),
}

pub(super) struct Sim {
    rng: Rng,
    seed: u64,
    durability: Durability,
    /// Whether brokers often lose their sessions and regain them.
    restless: bool,
    nodes: Vec<Slot>,
    messages: Vec<Message>,
    echoes: Vec<Message>,
    controller: Controller,
    /// Brokers that lost records in a crash and have not registered that yet.
    lost_records: BTreeSet<BrokerId>,
    /// Every byte that was ever below a high watermark.
    committed: Vec<u8>,
    /// The position of each record in those bytes, and the end of the last one.
    positions: Vec<usize>,
    committed_end: Offset,
    /// The greatest requested log start.
    deleted: Offset,
    /// The client's last acknowledged record. If it were deleted, a restarted replica would forget
    /// the client.
    last_acked: Offset,
    shown_end: Offset,
    /// The idempotent client: its next sequence, and the write that it waits for.
    sequence: i32,
    waiting: Option<(usize, u64)>,
    /// The epoch of the client's last response. It never writes to the leader of an older epoch
    /// (KIP-320).
    known_epoch: LeaderEpoch,
    acked: u64,
    /// Every partition state that the controller has published.
    records: BTreeMap<PartitionEpoch, PartitionState>,
    /// The start offset and the high watermark of each epoch that had a leader.
    reigns: BTreeMap<LeaderEpoch, (Offset, Offset)>,
}

fn id(index: usize) -> BrokerId {
    broker(i32::try_from(index).unwrap() + 1)
}

fn index(id: BrokerId) -> usize {
    usize::try_from(id.get() - 1).unwrap()
}

/// Half of the runs have a short lag time, so that the ISR changes often.
fn patient(seed: u64, mut node: Node) -> Box<Node> {
    if seed % 4 >= 2 {
        node.settings().lag_max_time = Duration::from_millis(500);
    }
    Box::new(node)
}

impl Sim {
    fn new(seed: u64) -> Self {
        let durability = if seed.is_multiple_of(2) {
            Durability::Fsync
        } else {
            Durability::Replicated
        };
        let mut sim = Self {
            rng: Rng::new(seed),
            seed,
            durability,
            restless: seed / 4 % 2 == 1,
            nodes: (1..=3)
                .map(|i| Slot::Up(patient(seed, Node::new(i))))
                .collect(),
            messages: Vec::new(),
            echoes: Vec::new(),
            controller: Controller::new(record(durability), view()),
            lost_records: BTreeSet::new(),
            committed: Vec::new(),
            positions: vec![0],
            committed_end: Offset::ZERO,
            deleted: Offset::ZERO,
            last_acked: Offset::ZERO,
            shown_end: Offset::ZERO,
            sequence: 0,
            waiting: None,
            known_epoch: LeaderEpoch::new(0),
            acked: 0,
            records: BTreeMap::new(),
            reigns: BTreeMap::new(),
        };
        for i in 0..NODES {
            sim.metadata(i);
        }
        sim
    }

    fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.rng.below(bound as u64)).unwrap()
    }

    fn node(&mut self, i: usize) -> Option<&mut Node> {
        match &mut self.nodes[i] {
            Slot::Up(node) => Some(node),
            Slot::Down(_) => None,
        }
    }

    fn step(&mut self) {
        let i = self.below(NODES);
        match self.below(100) {
            0 if self.restless => self.lose_session(i),
            1 | 2 if self.restless => self.regain_session(i),
            3..=5 if self.seed.is_multiple_of(3) => self.delete(i),
            _ => self.usual(i),
        }
        for i in 0..NODES {
            self.collect(i);
        }
        self.check();
    }

    fn usual(&mut self, i: usize) {
        match self.below(1000) {
            0..=419 => self.deliver(),
            420..=449 => self.echo(),
            450..=649 => self.send_fetch(i),
            650..=819 => {
                if let Some(node) = self.node(i) {
                    node.flush();
                }
            }
            820..=889 => self.produce(i),
            890..=949 => self.metadata(i),
            950..=969 => self.pass_time(),
            970..=974 => self.crash(i),
            975..=979 => self.fence_crashed(),
            980..=991 => self.restart(i),
            992 => self.lose_session(i),
            993..=994 => self.regain_session(i),
            _ => self.move_leader(),
        }
    }

    fn deliver(&mut self) {
        if self.messages.is_empty() {
            return;
        }
        let at = self.below(self.messages.len());
        match self.below(20) {
            0 => {
                let message = self.messages.swap_remove(at);
                self.lose(message);
            }
            1 => {
                let copy = self.messages[at].clone();
                self.handle(copy);
            }
            _ => {
                let message = self.messages.swap_remove(at);
                self.handle(message);
            }
        }
    }

    /// A copy from long ago arrives.
    fn echo(&mut self) {
        if !self.echoes.is_empty() {
            let at = self.below(self.echoes.len());
            let message = self.echoes.swap_remove(at);
            self.handle(message);
        }
    }

    fn post(&mut self, message: Message) {
        if self.below(8) == 0 {
            if self.echoes.len() >= MAX_ECHOES {
                let gone = self.below(MAX_ECHOES);
                self.echoes.swap_remove(gone);
            }
            self.echoes.push(message.clone());
        }
        if self.messages.len() >= MAX_MESSAGES {
            let lost = self.below(self.messages.len());
            let lost = self.messages.swap_remove(lost);
            self.lose(lost);
        }
        self.messages.push(message);
    }

    /// A lost proposal or a lost response ends as a timeout at the sender.
    fn lose(&mut self, message: Message) {
        let (Message::Alter(from, _, proposal) | Message::Altered(from, proposal, _)) = message
        else {
            return;
        };
        if let Some(n) = self.node(from) {
            n.core
                .alter_answered(n.now, &proposal, None, &n.view, &mut n.log, &mut n.out);
        }
    }

    fn handle(&mut self, message: Message) {
        match message {
            Message::Fetch(to, fetch) => {
                if let Some(node) = self.node(to) {
                    let before = node.core.status(&node.log);
                    let response = node.serve(&fetch);
                    if fetch.position.leader_epoch != before.leader_epoch {
                        assert!(response.is_err(), "{fetch:?} is served");
                        assert_eq!(node.core.status(&node.log), before);
                    }
                    self.post(Message::Fetched(index(fetch.broker), fetch, response));
                }
            }
            Message::Fetched(to, fetch, response) => {
                if let Some(node) = self.node(to)
                    && node.view.node_epochs[&fetch.broker] == fetch.node_epoch
                {
                    let before = node.core.status(&node.log);
                    node.take(&fetch, response);
                    if fetch.position.leader_epoch != before.leader_epoch {
                        assert_eq!(node.core.status(&node.log), before);
                    }
                }
            }
            Message::Alter(from, epoch, proposal) => {
                let result = self.controller.alter(id(from), epoch, &proposal);
                self.note_record();
                self.post(Message::Altered(from, proposal, result));
            }
            Message::Altered(to, proposal, result) => {
                if let Some(n) = self.node(to) {
                    let response = Some(result);
                    n.core.alter_answered(
                        n.now, &proposal, response, &n.view, &mut n.log, &mut n.out,
                    );
                }
            }
        }
    }

    fn send_fetch(&mut self, i: usize) {
        if let Some(node) = self.node(i)
            && let Some(leader) = node.core.follows()
            && node.core.fetch_not_before(node.now).is_none()
        {
            let fetch = node.fetch();
            self.post(Message::Fetch(index(leader), fetch));
        }
    }

    fn produce(&mut self, i: usize) {
        let sequence = self.sequence;
        let choice = self.below(4);
        let label = format!("{}-{}", self.committed_end, self.rng.next_u64());
        let (waiting, known_epoch) = (self.waiting.is_some(), self.known_epoch);
        let Some(node) = self.node(i) else { return };
        if node.core.status(&node.log).role != ReplicaRole::Leader {
            return;
        }
        match choice {
            0 => {
                let _id = node.produce(&plain(&label), Acks::Leader);
            }
            1 => {
                let _id = node.produce(&plain(&label), Acks::All);
            }
            _ if !waiting && node.core.state.leader_epoch >= known_epoch => {
                let ack = node.produce(&idempotent(7, sequence), Acks::All);
                self.waiting = Some((i, ack));
            }
            _ => {}
        }
    }

    fn delete(&mut self, i: usize) {
        let before = self.last_acked;
        self.deleted = self.deleted.max(before);
        if let Some(node) = self.node(i) {
            let _id = node.delete(Some(before));
        }
    }

    fn note_record(&mut self) {
        let record = &self.controller.record;
        let known = self.records.entry(record.partition_epoch);
        assert_eq!(known.or_insert_with(|| record.clone()), record);
    }

    fn metadata(&mut self, i: usize) {
        self.note_record();
        let (record, view) = (self.controller.record.clone(), self.controller.view.clone());
        if let Some(node) = self.node(i) {
            node.view = view;
            node.apply(&record);
        }
    }

    fn pass_time(&mut self) {
        let by = Duration::from_millis(self.rng.below(3000));
        for i in 0..NODES {
            if let Some(node) = self.node(i) {
                node.advance(by);
            }
        }
    }

    fn down(&self, i: usize) -> bool {
        matches!(self.nodes[i], Slot::Down(_))
    }

    fn crash(&mut self, i: usize) {
        if self.down(i) {
            return;
        }
        if self.durability == Durability::Replicated {
            // The page cache tolerates min_isr - 1 losses at a time, and no more (KIP-966).
            let holders = self
                .controller
                .record
                .isr
                .iter()
                .chain(&self.controller.record.elr);
            let tolerated = self.controller.record.effective_min_isr() - 1;
            if self.lost_records.len() >= tolerated || holders.filter(|b| **b != id(i)).count() == 0
            {
                return;
            }
            self.lost_records.insert(id(i));
        }
        let Slot::Up(node) = &self.nodes[i] else {
            return;
        };
        let log = node.log.clone();
        let (durable, end) = (log.durable_end(), log.log_end());
        let kept = self.rng.below(end.since(durable) + 1);
        log.crash(durable.checked_add(kept).unwrap());
        self.nodes[i] = Slot::Down(log);
        if self.waiting.is_some_and(|(node, _)| node == i) {
            self.waiting = None;
        }
    }

    /// The controller loses the session of a running broker.
    fn lose_session(&mut self, i: usize) {
        let others = self
            .controller
            .view
            .ineligible
            .iter()
            .filter(|b| **b != id(i));
        if !self.down(i) && others.count() == 0 {
            self.controller.fence(id(i));
        }
    }

    fn regain_session(&mut self, i: usize) {
        if !self.down(i) {
            self.controller.unfence(id(i));
        }
    }

    fn fence_crashed(&mut self) {
        for i in 0..NODES {
            if self.down(i) && !self.controller.is_fenced(id(i)) {
                self.controller.fence(id(i));
            }
        }
    }

    fn move_leader(&mut self) {
        let candidates = self.controller.record.isr.clone();
        if self.controller.record.leader.is_none() {
            return;
        }
        let chosen = self.below(candidates.len().max(1));
        if let Some(to) = candidates.get(chosen) {
            self.controller.move_leader(*to);
        }
    }

    fn restart(&mut self, i: usize) {
        let Slot::Down(log) = &self.nodes[i] else {
            return;
        };
        let node = Node::over(i32::try_from(i).unwrap() + 1, log.clone());
        self.nodes[i] = Slot::Up(patient(self.seed, node));
        let has_lost_records = self.lost_records.remove(&id(i));
        self.controller.register(id(i), has_lost_records);
        self.metadata(i);
    }

    /// Sends a node's messages, and records its acknowledgements.
    fn collect(&mut self, i: usize) {
        let Some(node) = self.node(i) else { return };
        let epoch = node.view.node_epochs[&id(i)];
        for output in std::mem::take(&mut node.out) {
            match output {
                Output::Alter(proposal) => self.post(Message::Alter(i, epoch, proposal)),
                Output::Ack { id: ack, result } => self.answered(i, ack, &result.map(|a| a.base)),
                _ => {}
            }
        }
    }

    fn answered(&mut self, i: usize, ack: u64, result: &Result<Offset, ReplicationError>) {
        if self.waiting != Some((i, ack)) {
            return;
        }
        self.waiting = None;
        if let Some(node) = self.node(i) {
            self.known_epoch = node.core.state.leader_epoch;
        }
        self.advance_committed();
        match result {
            Ok(base) => {
                assert!(
                    *base < self.committed_end,
                    "seed {}: acknowledged above",
                    self.seed
                );
                self.last_acked = *base;
                self.sequence += 1;
                self.acked += 1;
            }
            Err(ReplicationError::OutOfOrderSequence { .. }) => {
                panic!(
                    "seed {}: an acknowledged write was forgotten: {result:?}",
                    self.seed
                )
            }
            Err(_) => {}
        }
    }

    /// No more faults: everything is delivered in order until nothing changes.
    fn heal(&mut self) {
        self.echoes.clear();
        for message in std::mem::take(&mut self.messages) {
            self.lose(message);
        }
        for i in 0..NODES {
            self.restart(i);
            self.regain_session(i);
        }
        for round in 0..400 {
            for i in 0..NODES {
                self.metadata(i);
                self.send_fetch(i);
                if let Some(node) = self.node(i) {
                    node.flush();
                    node.advance(Duration::from_millis(200));
                }
                self.collect(i);
                while !self.messages.is_empty() {
                    let message = self.messages.remove(0);
                    self.handle(message);
                    (0..NODES).for_each(|i| self.collect(i));
                }
                self.check();
            }
            if round > 20 && self.healed() {
                return;
            }
        }
        panic!(
            "seed {}: not healed: {:?}\n{:?}",
            self.seed,
            self.controller.record,
            self.summary()
        );
    }

    fn healed(&self) -> bool {
        self.controller.record.isr.len() == NODES
            && self
                .summary()
                .iter()
                .all(|(_, end, high)| *high == *end && *high == self.committed_end)
    }

    fn summary(&self) -> Vec<(ReplicaRole, Offset, Offset)> {
        let up = self.nodes.iter().filter_map(|slot| match slot {
            Slot::Up(node) => Some(node),
            Slot::Down(_) => None,
        });
        up.map(|n| (n.core.status(&n.log).role, n.end(), n.high_watermark()))
            .collect()
    }
}

/// One run: faults, then healing.
pub(super) fn run(seed: u64) -> Sim {
    let mut sim = Sim::new(seed);
    for _ in 0..STEPS {
        sim.step();
    }
    sim.heal();
    sim.check_no_duplicates();
    sim
}

#[test]
fn no_committed_record_is_lost_or_changed_under_any_faults() {
    let asked = std::env::var("RIVVEN_ISR_SEEDS").ok();
    let seeds = asked.map_or(SEEDS, |seeds| seeds.parse().unwrap());
    let (mut acked, mut elections, mut trimmed) = (0, 0, 0);
    for seed in 0..seeds {
        let mut sim = run(seed);
        trimmed += u64::from(sim.node(0).unwrap().log.log_start() > Offset::ZERO);
        acked += sim.acked;
        elections += sim.controller.elections;
    }
    println!("{acked} idempotent writes acknowledged, {elections} elections");
    // A simulation in which nothing happens proves nothing.
    assert!(acked > seeds * 2, "only {acked} writes were acknowledged");
    assert!(trimmed > seeds / 10, "only {trimmed} logs were trimmed");
    assert!(elections > seeds * 3, "only {elections} elections");
}
