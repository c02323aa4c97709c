//! Announces this node's generation (a counter on disk that reveals an older copy of the data
//! directory) to the voters, and handles their announcements. A node found to run on an older copy
//! is *stale*. It stays in *quarantine*, where it does not campaign and its vote is restricted,
//! until it has caught up. The survivors of a lost quorum go through the same quarantine, which
//! elects the most up-to-date log among them.

mod empty_log;
mod histories;
mod responding;
mod restored;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use rivven_core_types::{
    Address, Gather as _, Incarnation, NodeName, RaftNodeId, RpcError, SharedIoExecutor,
};

use super::gate::{Access, SharedGate};
use super::messages::{Announcement, GENERATION, Generation, Report};
use super::quarantine::{Quarantines, Roles};
use super::record::{Condition, RecordFile};
use crate::context::NodeContext;
use crate::environment::blocking;
use crate::environment::network::ClusterNetwork;
use crate::error::CoordinatorError;
use crate::formation::bootstrapper::Bootstrapper;
use crate::raft::registry::RaftGroups;
use crate::raft::state_watch::StateWatch;
use crate::recovery::quorum_record::RecoveryFile;
use crate::recovery::restore::{Mark, Restore};
use crate::sync::lock;

/// How often a node advances and announces its generation.
const INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two attempts to reach a voter after a start, and between two polls of the
/// peers by a node in quarantine.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const CALL_DEADLINE: Duration = Duration::from_secs(1);
/// How long a peer's earlier process gets to respond when a new one appears at another address.
const ORIGINAL_DEADLINE: Duration = Duration::from_millis(500);
/// The number of polls of the peers between two log lines of a node in quarantine.
const REPORT_ROUNDS: u32 = 50;
/// A node that finds its data directory to be an older copy adds this to its generation. The result
/// exceeds any generation that a peer which is currently down can have stored for this node.
const SKIPPED_GENERATIONS: u64 = 1 << 32;
/// If there are fewer other voters than this, learners also store this node's generation.
const MIN_WITNESSES: usize = 2;

struct Progress {
    announced: Generation,
    /// A peer that has seen a later generation of this data directory, and that generation.
    contradiction: Option<(NodeName, Generation)>,
    /// A peer whose history is not that of this node's backup.
    other_history: Option<NodeName>,
    /// Whether a restored node has dropped the peers' generations that its backup had.
    has_dropped_generations: bool,
    /// Whether every voter has responded or failed to respond at least once.
    has_asked_all: bool,
    /// Whether the broker has decided which replicas to register as having lost records.
    is_registering: bool,
    /// Whether `GENERATIONS` says that a marked data directory is stale.
    has_saved_staleness: bool,
    /// The peers to which the last announcement failed, with the error.
    unresponsive: BTreeMap<NodeName, String>,
    /// The other voters according to a peer. They count while this node's Raft logs name none.
    reported_voters: BTreeSet<NodeName>,
}

/// This node's side of the exchange of generations, the on-disk counters that reveal an older copy
/// of a data directory.
pub(crate) struct Generations {
    name: NodeName,
    address: Address,
    incarnation: Incarnation,
    file: Arc<RecordFile>,
    recovery: Arc<RecoveryFile>,
    restore: Restore,
    gate: SharedGate,
    progress: Mutex<Progress>,
    rafts: RaftGroups,
    /// A leader counts as confirmed if a quorum has acknowledged it within this time.
    lease: Duration,
    call_deadline: Duration,
    original_deadline: Duration,
    state: StateWatch,
    network: Arc<dyn ClusterNetwork>,
    io: SharedIoExecutor,
}

impl Generations {
    /// Creates the exchange, and lets Raft messages pass to and from all peers but the voters,
    /// which must first compare generations. If the node starts in quarantine, none pass. The Raft
    /// nodes must have started.
    pub(crate) fn new(
        context: &NodeContext,
        file: RecordFile,
        recovery: Arc<RecoveryFile>,
        mark: Option<Mark>,
        gate: SharedGate,
    ) -> Self {
        if mark.as_ref().is_some_and(Mark::is_waiting) {
            file.set_stale();
        }
        let NodeContext { config, ports, .. } = context;
        let at_start = file.record().generation;
        let progress = Progress {
            announced: Generation {
                process: ports.entropy.next_u64(),
                at_start,
                current: at_start,
            },
            contradiction: None,
            other_history: None,
            has_dropped_generations: false,
            has_asked_all: false,
            is_registering: false,
            has_saved_staleness: false,
            unresponsive: BTreeMap::new(),
            reported_voters: BTreeSet::new(),
        };
        let this = Self {
            name: config.node.name.clone(),
            address: config.node.cluster_addr.clone(),
            incarnation: context.own.incarnation,
            file: Arc::new(file),
            restore: Restore::new(context, mark, Arc::clone(&recovery)),
            recovery,
            gate,
            progress: Mutex::new(progress),
            rafts: context.rafts.clone(),
            lease: Duration::from_millis(config.raft.election_timeout_max_ms),
            call_deadline: config.raft.deadline(CALL_DEADLINE),
            original_deadline: config.raft.deadline(ORIGINAL_DEADLINE),
            state: context.state.clone(),
            network: Arc::clone(&context.network.rpc),
            io: Arc::clone(&ports.io),
        };
        this.guard_left_groups();
        let (voters, is_quarantined) = (this.other_voters(), this.is_quarantined());
        let mut gate = this.gate.lock();
        gate.unchecked = voters;
        if !is_quarantined {
            gate.set_all(&Access::Open);
        }
        drop(gate);
        this
    }

    pub(crate) const fn gate(&self) -> &SharedGate {
        &self.gate
    }

    pub(crate) const fn recovery(&self) -> &Arc<RecoveryFile> {
        &self.recovery
    }

    pub(crate) const fn restore(&self) -> &Restore {
        &self.restore
    }

    fn is_quarantined(&self) -> bool {
        self.file.is_stale() || self.restore.is_unsettled() || self.recovery.awaits_survivors()
    }

    /// Whether this node's logs may lack committed records because it was restored.
    pub(crate) fn was_restored(&self) -> bool {
        self.file.record().condition != Condition::Current
    }

    /// Describes why this node may not vote or lead yet, if its data directory is the cause.
    pub(crate) fn quarantine_reason(&self) -> Option<String> {
        let reason = if self.restore.is_unsettled() {
            return Some(self.restore.describe_wait());
        } else if self.recovery.awaits_survivors() {
            "it waits for all other survivors of the lost quorum"
        } else if self.file.is_stale() || lock(&self.progress).contradiction.is_some() {
            "its data directory is an older copy, and it must catch up from the other voters"
        } else {
            return None;
        };
        Some(reason.to_owned())
    }

    /// Describes the voters that did not respond when this node last announced its generation.
    pub(crate) fn unresponsive_peers(&self) -> Vec<String> {
        let (voters, progress) = (self.other_voters(), lock(&self.progress));
        let describe = |peer: &NodeName| {
            let error = progress.unresponsive.get(peer)?;
            Some(format!("{peer} does not respond: {error}"))
        };
        voters.iter().filter_map(describe).collect()
    }

    fn other_voters(&self) -> BTreeSet<NodeName> {
        let mut voters = self.rafts.other_voters(&self.name);
        if voters.is_empty() && !self.rafts.metadata().is_initialized() {
            voters.clone_from(&lock(&self.progress).reported_voters);
        }
        voters
    }

    /// The peers that store this node's generation.
    fn witnesses(&self) -> BTreeSet<NodeName> {
        let mut witnesses = self.other_voters();
        if witnesses.len() >= MIN_WITNESSES {
            return witnesses;
        }
        for learner in self.rafts.metadata().status().learners {
            if witnesses.len() < MIN_WITNESSES && learner.name != self.name {
                witnesses.insert(learner.name);
            }
        }
        witnesses
    }

    async fn save(&self) -> Result<u64, CoordinatorError> {
        let file = Arc::clone(&self.file);
        let saved = blocking::run(&self.io, "rivven-identity", move || file.save()).await?;
        saved.map_err(CoordinatorError::DataDir)
    }

    /// Saves a change of the condition, without which the node cannot go on.
    async fn save_condition(&self) -> Result<(), CoordinatorError> {
        let file = Arc::clone(&self.file);
        let save = move || file.save().map(drop).map_err(CoordinatorError::DataDir);
        blocking::outlast_shortage(&self.io, "rivven-identity", save).await
    }

    /// Makes the next generation durable, together with the known generations of the peers.
    async fn advance(&self) {
        {
            let mut record = self.file.record();
            record.generation = record.generation.saturating_add(1);
        }
        match self.save().await {
            Ok(saved) => {
                let announced = &mut lock(&self.progress).announced;
                announced.current = announced.current.max(saved);
            }
            // The previous generation stays in force. A failed disk is reported by the Raft and log
            // stores, not here.
            Err(error) => tracing::debug!(%error, "cannot advance the generation"),
        }
    }

    async fn announce(&self, peer: &NodeName, sent: &Announcement) -> Result<Report, RpcError> {
        let call = GENERATION.call(&*self.network, peer, sent, self.call_deadline);
        let report = call
            .await
            .inspect_err(|error| self.gate.note_failure(peer, error))?;
        self.compare_histories(peer, report.incarnation, report.history.as_ref())?;
        let mut record = self.file.record();
        record.observe(peer, report.incarnation, report.generation);
        Ok(report)
    }

    /// Compares generations with a peer. Lets Raft messages to and from it pass, unless it has seen
    /// a newer copy of this node's data directory.
    async fn compare_with(&self, peer: &NodeName) -> Option<Report> {
        let generation = lock(&self.progress).announced;
        let sent = Announcement {
            generation,
            address: self.address.clone(),
            is_stale: self.is_quarantined(),
            asks_to_advance: false,
            history: Some(self.history()),
        };
        let report = match self.announce(peer, &sent).await {
            Ok(report) => report,
            // The peer runs an earlier release, which stores no generations.
            Err(RpcError::UnknownKind { .. }) => {
                self.gate.lock().unchecked.remove(peer);
                return None;
            }
            Err(error) => {
                let error = error.to_string();
                lock(&self.progress)
                    .unresponsive
                    .insert(peer.clone(), error);
                return None;
            }
        };
        let mut progress = lock(&self.progress);
        progress.unresponsive.remove(peer);
        let own = progress.announced;
        if let Some(seen) = report.seen.filter(|seen| own.is_older_copy_than(*seen)) {
            self.gate.lock().set_all(&Access::Closed);
            progress
                .contradiction
                .get_or_insert_with(|| (peer.clone(), seen));
        } else if generation.has_advanced() {
            self.gate.lock().unchecked.remove(peer);
        }
        Some(report)
    }

    /// Compares generations with all `peers` at once. Returns the reports of those that respond.
    async fn compare_with_all(&self, peers: &BTreeSet<NodeName>) -> BTreeMap<NodeName, Report> {
        let compare = async |peer: NodeName| Some((peer.clone(), self.compare_with(&peer).await?));
        let reports = join_all(peers.iter().cloned().map(compare)).await;
        reports.into_iter().flatten().gather()
    }

    /// Compares generations with every voter as soon as it can be reached.
    pub(crate) async fn check_voters(&self) {
        let is_unchecked = |voter: &NodeName| self.gate.lock().unchecked.contains(voter);
        let check = async |voter: NodeName| {
            while is_unchecked(&voter) && self.other_voters().contains(&voter) {
                // A process first advances its generation only once a peer has responded. Otherwise
                // an isolated copy of the data directory could overtake the original by restarting.
                if self.compare_with(&voter).await.is_some() && self.needs_first_advance() {
                    self.advance().await;
                    self.compare_with(&voter).await;
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            self.gate.lock().unchecked.remove(&voter);
        };
        let voters = self.gate.lock().unchecked.clone();
        join_all(voters.into_iter().map(check)).await;
    }

    fn needs_first_advance(&self) -> bool {
        let progress = lock(&self.progress);
        progress.contradiction.is_none() && !progress.announced.has_advanced()
    }

    /// Announces and advances this node's generation, and takes the node through any quarantine.
    /// Runs until the node must stop, and returns the reason.
    pub(crate) async fn run(&self, bootstrapper: &Bootstrapper) -> CoordinatorError {
        let mut quarantines = Quarantines::default();
        // The leaders and voters that the peers have named.
        let mut named = BTreeSet::new();
        let mut round = 0u32;
        loop {
            let survivors = self.other_survivors();
            let peers = &(&self.witnesses() | &named) | &(&self.restore.peers() | &survivors);
            let reports = self.compare_with_all(&peers).await;
            if reports.len() < peers.len() {
                self.learn_voters_again(bootstrapper.members_found()).await;
                if self.is_quarantined() {
                    let responding = reports.keys().collect();
                    self.restore.locate_silent(responding, round).await;
                }
            }
            let forked = self.fork_with_survivors(&survivors, &reports).await;
            let other_history = lock(&self.progress).other_history.clone();
            if let Some(peer) = other_history {
                let name = self.name.clone();
                return CoordinatorError::OtherHistory { name, peer };
            }
            let excluded_by = self.gate.lock().excluded_by.clone();
            if let Some(by) = excluded_by {
                let name = self.name.clone();
                return CoordinatorError::Excluded { name, by };
            }
            lock(&self.progress).has_asked_all = true;
            let contradiction = lock(&self.progress).contradiction.clone();
            if let Some((witness, seen)) = contradiction {
                if let Some(by) = self.find_original((&witness, seen), &reports).await {
                    let name = self.name.clone();
                    return CoordinatorError::Cloned { name, by };
                }
                if let Err(error) = self.become_stale(witness, seen).await {
                    return error;
                }
            } else if let Err(error) = forked {
                // Without the fork, nobody could recognize the backups that this recovery abandons.
                tracing::warn!(%error, "the recovery cannot go on");
                tokio::time::sleep(INTERVAL).await;
            } else if self.restore.is_unsettled() {
                quarantines = Quarantines::default();
                named = self.learn_leaders(&reports);
                round = round.wrapping_add(1);
                self.settle_restore(bootstrapper, &reports, round).await;
                tokio::time::sleep(RETRY_INTERVAL).await;
            } else if self.gate.lock().is_open() {
                named.clear();
                // A peer has the copied forks too, and the next round tries again.
                if let Err(error) = self.save_forks().await {
                    tracing::debug!(%error, "cannot store the forks");
                }
                self.restore.end_catch_up().await;
                self.restore.rejoin_groups().await;
                self.restore.release_elections().await;
                self.guard_left_groups();
                // Advance only while a peer responds. Otherwise an isolated copy of the data
                // directory could overtake the original.
                if !reports.is_empty() {
                    self.tidy_record();
                    self.advance().await;
                }
                self.end_restore().await;
                tokio::time::sleep(INTERVAL).await;
            } else {
                self.restore.release_elections().await;
                self.guard_left_groups();
                let (unaware, reports): (BTreeMap<_, _>, _) = (reports.into_iter())
                    .partition(|(peer, report)| self.disagrees_on_recovery(peer, report));
                self.restore.offer_plan(unaware.keys()).await;
                let roles = Roles {
                    own: &self.name,
                    voters: &self.other_voters(),
                    survivors: self.recovery.awaits_survivors().then_some(&survivors),
                    is_catching_up: self.restore.is_catching_up(),
                };
                let needed = quarantines.steer(&roles, &self.rafts, &self.gate, &reports);
                named = &self.learn_leaders(&reports) | &needed.voters;
                self.restore.note_catch_up(needed.awaited, needed.left);
                round = round.wrapping_add(1);
                if round.is_multiple_of(REPORT_ROUNDS) {
                    let silent = peers.iter().filter(|peer| !reports.contains_key(*peer));
                    let silent: Vec<&str> = silent.map(NodeName::as_str).collect();
                    if self.recovery.awaits_survivors() {
                        tracing::warn!(
                            ?silent,
                            "waiting for the other survivors; each must run, after recover-quorum with the same --survivors"
                        );
                    } else {
                        tracing::warn!(?silent, "the restored node waits for the other voters");
                    }
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Whether a recovery from a lost quorum has excluded the peer, or the peer was not part of the
    /// same recovery as this node. Its Raft logs are then not comparable with this node's.
    fn disagrees_on_recovery(&self, peer: &NodeName, report: &Report) -> bool {
        let id = RaftNodeId::derive(peer, &report.incarnation);
        self.recovery.awaits_survivors()
            && (self.recovery.is_lost(id)
                || self.recovery.is_survivor(id)
                    && report.cohort.as_ref() != Some(&self.recovery.cohort()))
    }

    /// Distinguishes a clone, whose original still runs, from a restored backup. Returns a peer
    /// that sees another process advance this node's generation, or `None` for a backup. A missing
    /// response proves nothing, so this waits until a peer has responded twice.
    async fn find_original(
        &self,
        (witness, seen): (&NodeName, Generation),
        reports: &BTreeMap<NodeName, Report>,
    ) -> Option<NodeName> {
        let own = lock(&self.progress).announced.process;
        let of_original = |report: &Report| {
            let seen = report.seen.filter(|seen| seen.process != own);
            seen.map(|seen| seen.current)
        };
        let earlier = reports.iter();
        let mut earlier: BTreeMap<_, _> = earlier
            .map(|(peer, r)| (peer.clone(), of_original(r)))
            .gather();
        earlier.entry(witness.clone()).or_insert(Some(seen.current));
        let mut peers = self.witnesses();
        peers.insert(witness.clone());
        loop {
            // Another process on a copy of this data directory announces a new generation within
            // this time.
            tokio::time::sleep(INTERVAL + self.call_deadline * 3 / 2).await;
            let mut is_decided = false;
            for (peer, report) in self.compare_with_all(&peers).await {
                let latest = of_original(&report);
                match earlier.insert(peer.clone(), latest) {
                    Some(before) if latest > before => return Some(peer),
                    Some(_) => is_decided = true,
                    None => {}
                }
            }
            if is_decided {
                return None;
            }
        }
    }

    /// Durably records that this node's data directory is an older copy. Fails if the broker has
    /// already started to register.
    async fn become_stale(&self, by: NodeName, seen: Generation) -> Result<(), CoordinatorError> {
        let name = self.name.clone();
        let skipped = {
            let mut record = self.file.record();
            let last = record.generation.max(seen.current);
            record.generation = last.saturating_add(SKIPPED_GENERATIONS);
            record.condition = Condition::Stale;
            record.generation
        };
        // A peer's report of a later generation has already closed the gate, so registration cannot
        // start after this check.
        if lock(&self.progress).is_registering {
            self.save().await?;
            return Err(CoordinatorError::StaleDataDir { name, by });
        }
        self.save_condition().await?;
        let mut progress = lock(&self.progress);
        // Do not warn after a marked restore, which the operator already knows about.
        if !self.restore.is_restored() {
            tracing::warn!(
                witness = %by, found = progress.announced.at_start, expected = seen.current,
                "the data directory is an older copy; this node neither votes nor leads until it has caught up"
            );
        }
        crate::metrics::CLUSTER_STALE_DATA_DIR.get().increment(1);
        (progress.announced.at_start, progress.announced.current) = (skipped - 1, skipped);
        progress.contradiction = None;
        Ok(())
    }

    /// Adds the Raft leaders that peers have reported to the transport's address book, and returns
    /// their names.
    fn learn_leaders(&self, reports: &BTreeMap<NodeName, Report>) -> BTreeSet<NodeName> {
        let groups = reports.values().flat_map(|report| &report.groups);
        let leaders = groups.filter_map(|group| group.leader.clone());
        let leaders: BTreeMap<_, _> = leaders.filter(|(name, _)| *name != self.name).gather();
        for (name, address) in &leaders {
            if !reports.contains_key(name) {
                self.network.add_peer(name.clone(), address.clone());
            }
        }
        leaders.into_keys().gather()
    }

    /// Drops the generations of former members.
    fn tidy_record(&self) {
        let status = self.rafts.metadata().status();
        let members = status.voters.iter().chain(&status.learners);
        let mut record = self.file.record();
        record
            .peers
            .retain(|name, _| members.clone().any(|m| m.name == *name));
    }

    /// Waits until every voter has been asked to compare generations and any quarantine is over.
    /// Unlike [`Self::wait_until_checked`] it needs no quorum.
    pub(crate) async fn wait_until_uncontradicted(&self) {
        while !(lock(&self.progress).has_asked_all && self.gate.lock().is_open()) {
            tokio::time::sleep(RETRY_INTERVAL / 2).await;
        }
    }

    /// Waits until every voter has been asked to compare generations, any quarantine is over, and
    /// the metadata is current. Returns true if the data directory is an older copy. All its
    /// replicas must then be registered as having lost records.
    pub(crate) async fn wait_until_checked(&self) -> bool {
        loop {
            // Raft messages reach a voter only after it has compared generations, so a successful
            // read barrier proves that the leader has done so.
            if self
                .rafts
                .metadata()
                .read_barrier(self.call_deadline)
                .await
                .is_ok()
            {
                let mut progress = lock(&self.progress);
                if progress.has_asked_all && self.gate.lock().is_open() {
                    progress.is_registering = true;
                    break;
                }
            }
            tokio::time::sleep(RETRY_INTERVAL / 2).await;
        }
        self.file.is_stale()
    }

    /// Exchanges final generations before a controlled shutdown. Each side can then detect every
    /// earlier copy of the other's data directory.
    pub(crate) async fn exchange_at_shutdown(&self) {
        let witnesses = self.witnesses();
        if witnesses.is_empty() || !lock(&self.progress).announced.has_advanced() {
            return;
        }
        let exchange = async {
            self.advance().await;
            let sent = self.request_to_advance();
            join_all(witnesses.iter().map(|peer| self.announce(peer, &sent))).await;
            self.advance().await;
        };
        if tokio::time::timeout(self.call_deadline * 2, exchange)
            .await
            .is_err()
        {
            tracing::debug!("stopping without a last exchange of generations");
        }
    }

    fn request_to_advance(&self) -> Announcement {
        let generation = lock(&self.progress).announced;
        Announcement {
            generation,
            address: self.address.clone(),
            is_stale: false,
            asks_to_advance: true,
            history: Some(self.history()),
        }
    }
}
