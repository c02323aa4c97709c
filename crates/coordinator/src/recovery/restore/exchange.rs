//! A node's part in a restore: it exchanges standings with the other members, and carries out the
//! decision.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use rivven_core_types::{
    Address, Entropy, Gather as _, Lane, NodeName, PeerIdentity, Reply, RpcError, RpcKind,
    RpcRequest, SharedIoExecutor, Vfs, limits,
};
use rivven_raft_store::Member;
use rivven_raft_store::offline::times_forced;
use tokio::time::Instant;

use super::decision::{Decision, Node, Plan, Responses, Standing, decide};
use super::mark::{LeftGroups, Mark};
use crate::config::ClusterMember;
use crate::context::NodeContext;
use crate::environment::blocking;
use crate::environment::network::ClusterNetwork;
use crate::error::CoordinatorError;
use crate::formation::bootstrapper::Seeds;
use crate::peers::{Codec, Method};
use crate::raft::registry::RaftGroups;
use crate::raft::state_watch::StateWatch;
use crate::recovery::forks::Survivor;
use crate::recovery::quorum_record::{Cohort, RecoveryFile};
use crate::sync::lock;

const STANDING: Codec<Standing> = Codec::body::<{ limits::MAX_CONTROL_FRAME_BYTES }>();
const RESTORE: Method<Standing, Standing> =
    Method::new(RpcKind::RESTORE, STANDING, STANDING).on(Lane::Control);
const CALL_DEADLINE: Duration = Duration::from_secs(1);
/// The number of polls of the peers between two questions for addresses.
const LOCATE_ROUNDS: u32 = 5;
/// How long a node listens for members that its backup lacks. A running member announces its
/// generation every second, but may first wait out the transport's backoff.
const LISTENING_TIME: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Progress {
    mark: Option<Mark>,
    /// A plan that another node has sent, and that is not durable here yet.
    offered: Option<Plan>,
    /// The members that other nodes know. This node's own log may be too old to have them.
    heard_of: BTreeSet<NodeName>,
    /// The members for which this node waits.
    silent: Vec<NodeName>,
    /// The addresses that peers have announced themselves. Those in the Raft log may be older.
    announced: BTreeMap<NodeName, Address>,
    /// The members among the seeds, according to the last probe.
    running_seeds: BTreeSet<NodeName>,
    /// The seeds that did not respond to that probe, and that the metadata does not know.
    silent_seeds: Vec<Address>,
    has_probed_seeds: bool,
    /// Whether the node has decided to catch up, and has not done so yet. The stored mark still
    /// waits meanwhile, so the node decides again after a restart.
    is_catching_up: bool,
}

/// This node's side of a restore.
pub(crate) struct Restore {
    own: Node,
    progress: Mutex<Progress>,
    recovery: Arc<RecoveryFile>,
    rafts: RaftGroups,
    state: StateWatch,
    network: Arc<dyn ClusterNetwork>,
    call_deadline: Duration,
    listens_until: Instant,
    entropy: Arc<dyn Entropy>,
    vfs: Arc<dyn Vfs>,
    io: SharedIoExecutor,
    data_dir: PathBuf,
}

impl Restore {
    pub(crate) fn new(
        context: &NodeContext,
        mark: Option<Mark>,
        recovery: Arc<RecoveryFile>,
    ) -> Self {
        Self {
            own: Node {
                raft_id: context.own.raft_id,
                name: context.own.name.clone(),
                address: context.own.address.clone(),
            },
            progress: Mutex::new(Progress {
                mark,
                ..Progress::default()
            }),
            recovery,
            rafts: context.rafts.clone(),
            state: context.state.clone(),
            network: Arc::clone(&context.network.rpc),
            call_deadline: context.config.raft.deadline(CALL_DEADLINE),
            listens_until: Instant::now() + context.config.raft.deadline(LISTENING_TIME),
            entropy: Arc::clone(&context.ports.entropy),
            vfs: Arc::clone(&context.ports.vfs),
            io: Arc::clone(&context.ports.io),
            data_dir: context.config.data_dir.clone(),
        }
    }

    fn mark(&self) -> Option<Mark> {
        lock(&self.progress).mark.clone()
    }

    fn has_mark_that(&self, holds: impl FnOnce(&Mark) -> bool) -> bool {
        lock(&self.progress).mark.as_ref().is_some_and(holds)
    }

    /// Whether this node's data directory is marked as restored.
    pub(crate) fn is_restored(&self) -> bool {
        self.has_mark_that(|mark| mark.is_restored)
    }

    /// Whether this node has yet to learn which others were restored.
    pub(crate) fn is_waiting(&self) -> bool {
        self.has_mark_that(Mark::is_waiting)
    }

    /// Whether the nodes have planned the current recovery themselves. None of them then runs an
    /// earlier release.
    pub(crate) fn has_plan(&self) -> bool {
        self.has_mark_that(|mark| mark.plan.is_some())
    }

    /// The survivors in the plan, if there is one.
    pub(crate) fn survivors(&self) -> Vec<Member> {
        let plan = self.mark().and_then(|mark| mark.plan);
        plan.iter()
            .flat_map(|plan| &plan.survivors)
            .map(Member::from)
            .collect()
    }

    /// The plan that this node has accepted and not carried out yet.
    fn due_plan(&self) -> Option<Plan> {
        let progress = lock(&self.progress);
        let stored = progress.mark.as_ref().and_then(|mark| mark.plan.as_ref());
        let plan = progress.offered.as_ref().or(stored)?;
        plan.is_due(&self.recovery).then(|| plan.clone())
    }

    /// Whether the node must stay out of Raft, and call [`Self::step`].
    pub(crate) fn is_unsettled(&self) -> bool {
        self.is_waiting() || self.due_plan().is_some()
    }

    pub(crate) fn is_catching_up(&self) -> bool {
        lock(&self.progress).is_catching_up
    }

    pub(crate) fn note_seeds(&self, seeds: Seeds) {
        let state = self.state.current();
        let mut names = self.mark().unwrap_or_default().missing;
        let mut addresses = BTreeSet::new();
        for broker in state.brokers() {
            names.insert(broker.info.name.clone());
            addresses.insert(broker.info.cluster_addr.clone());
        }
        // Without a leader, the node may not have applied their registrations yet.
        let status = self.rafts.metadata().status();
        for member in status.voters.into_iter().chain(status.learners) {
            names.insert(member.name);
            addresses.insert(member.address);
        }
        // The metadata or the operator tells whether such a node is still needed.
        let is_known = |seed: &ClusterMember| match &seed.name {
            Some(name) => names.contains(name),
            None => addresses.contains(&seed.address),
        };
        let silent = seeds.silent.into_iter().filter(|seed| !is_known(seed));
        {
            let mut progress = lock(&self.progress);
            progress.silent_seeds = silent.map(|seed| seed.address).collect();
            progress.running_seeds = seeds.members.iter().map(|m| m.name.clone()).gather();
            progress.has_probed_seeds = true;
        }
        for member in seeds.members {
            self.note_address(&member.name, member.address);
        }
    }

    fn waits_for_seeds(&self) -> bool {
        let is_waiting = self.is_waiting();
        let progress = lock(&self.progress);
        is_waiting && !(progress.has_probed_seeds && progress.silent_seeds.is_empty())
    }

    /// The seeds without which this node cannot decide.
    pub(crate) fn awaited_seeds(&self) -> Vec<Address> {
        lock(&self.progress).silent_seeds.clone()
    }

    /// Records the voters without which this node cannot catch up, and the groups that it has left.
    pub(crate) fn note_catch_up(&self, awaited: BTreeSet<NodeName>, left: LeftGroups) {
        let mut progress = lock(&self.progress);
        if progress.is_catching_up {
            progress.silent = awaited.into_iter().collect();
            if let Some(mark) = &mut progress.mark {
                mark.left_groups.extend(left);
            }
        }
    }

    pub(crate) fn left_groups(&self) -> LeftGroups {
        self.mark().unwrap_or_default().left_groups
    }

    /// The members without which this node cannot decide or catch up.
    pub(crate) fn awaited(&self) -> Vec<NodeName> {
        lock(&self.progress).silent.clone()
    }

    /// Says for whom an unsettled node waits.
    pub(crate) fn describe_wait(&self) -> String {
        let progress = lock(&self.progress);
        let names: Vec<&str> = progress.silent.iter().map(NodeName::as_str).collect();
        let seeds = Vec::from_iter(progress.silent_seeds.iter().map(Address::to_string));
        match names.join(",") {
            _ if !seeds.is_empty() => format!(
                "it was restored from a backup, and waits for its seeds {}. \
                 Start them, or remove those that no longer exist from its configuration",
                seeds.join(",")
            ),
            names if names.is_empty() => "it takes part in a restore from backups".to_owned(),
            names => format!(
                "it was restored from a backup, and waits for {names}. Start those that are down, and \
                 read the logs of the others. For those without a backup, stop this node and run \
                 `rivven-node backup proceed --without NODE`"
            ),
        }
    }

    /// The nodes that a restored node asks until it has caught up.
    pub(crate) fn peers(&self) -> BTreeSet<NodeName> {
        if !self.is_waiting() && !self.is_catching_up() {
            return BTreeSet::new();
        }
        let status = self.rafts.metadata().status();
        let members = status.voters.into_iter().chain(status.learners);
        let mut peers = lock(&self.progress).heard_of.clone();
        peers.extend(members.map(|member| member.name));
        peers.extend(lock(&self.progress).announced.keys().cloned());
        peers.remove(&self.own.name);
        peers
    }

    fn standing(&self, is_older_copy: bool) -> Standing {
        // Read the terms before the mark, because a plan is stored in the mark before it raises the
        // terms.
        let terms = self.rafts.iter().map(|raft| times_forced(raft.term()));
        let recoveries = terms.fold(self.recovery.cohort().times_forced, u64::max);
        let (metadata, mark) = (self.rafts.metadata(), self.mark().unwrap_or_default());
        let status = metadata.status();
        let announced = lock(&self.progress).announced.clone();
        let state = self.state.current();
        let current = |member: Member| {
            let mut node = Node::from(member);
            let record = state.broker_by_raft_id(node.raft_id);
            let registered = record.map(|record| &record.info.cluster_addr);
            if let Some(address) = announced.get(&node.name).or(registered) {
                node.address = address.clone();
            }
            node
        };
        Standing {
            node: self.own.clone(),
            is_older_copy,
            last_log: metadata.last_log_id(),
            voters: status.voters.into_iter().map(current).collect(),
            learners: status.learners.into_iter().map(current).collect(),
            recoveries,
            missing: mark.missing,
            plan: mark.plan,
        }
    }

    /// Lets a waiting node reach the sender of `standing`, and the members that it knows.
    fn learn_from(&self, standing: &Standing) {
        if !self.is_waiting() {
            return;
        }
        let known = self.peers();
        let is_new = |node: &&Node| !known.contains(&node.name) && node.name != self.own.name;
        for node in standing.members().filter(is_new).chain([&standing.node]) {
            self.network
                .add_peer(node.name.clone(), node.address.clone());
            lock(&self.progress).heard_of.insert(node.name.clone());
        }
    }

    /// Lets this node reach a peer, and tell others where it is.
    pub(crate) fn note_address(&self, peer: &NodeName, address: Address) {
        lock(&self.progress)
            .announced
            .insert(peer.clone(), address.clone());
        self.network.add_peer(peer.clone(), address);
    }

    /// Asks the peers that have made contact for the other voters of the metadata group, and lets this node reach
    /// those. Returns `None` if no peer knows them.
    pub(crate) async fn ask_for_voters(&self) -> Option<BTreeSet<NodeName>> {
        let announced = lock(&self.progress).announced.clone();
        for peer in announced.keys() {
            let theirs = match self.ask(peer, &self.standing(true)).await {
                Ok(theirs) if !theirs.voters.is_empty() => theirs,
                // An earlier release cannot say, so it stands in for the voters.
                Err(RpcError::UnknownKind { .. }) => return Some(BTreeSet::from([peer.clone()])),
                Ok(_) | Err(_) => continue,
            };
            self.learn_from(&theirs);
            let mut voters = theirs.voters;
            voters.retain(|voter| voter.name != self.own.name);
            for voter in &voters {
                let address = announced.get(&voter.name).unwrap_or(&voter.address);
                self.network.add_peer(voter.name.clone(), address.clone());
            }
            return Some(voters.into_iter().map(|voter| voter.name).gather());
        }
        None
    }

    /// Asks one of the `responding` peers where the other members are. A recovery needs each pair of nodes to meet, and
    /// two that have both moved and are no seeds have no other way. The peers take turns, because some know only old addresses.
    pub(crate) async fn locate_silent(&self, responding: Vec<&NodeName>, round: u32) {
        if responding.is_empty() || !round.is_multiple_of(LOCATE_ROUNDS) {
            return;
        }
        let asked = responding[(round / LOCATE_ROUNDS) as usize % responding.len()];
        let Ok(theirs) = self.ask(asked, &self.standing(true)).await else {
            return;
        };
        for node in theirs.members() {
            if node.name != self.own.name && !responding.contains(&&node.name) {
                self.network
                    .add_peer(node.name.clone(), node.address.clone());
            }
        }
    }

    /// Handles `RESTORE`.
    pub(crate) fn handle(
        &self,
        peer: &PeerIdentity,
        request: &RpcRequest,
        is_older_copy: bool,
    ) -> Result<Reply, RpcError> {
        let theirs = RESTORE.read(request)?;
        let own = self.standing(is_older_copy);
        if theirs.node.name != peer.name {
            let text = format!(
                "{} has sent the standing of {}",
                peer.name, theirs.node.name
            );
            return Err(RpcError::Refused(text));
        }
        self.learn_from(&theirs);
        // The others may have different seeds. Without this standing, they cannot plan a recovery.
        if self.waits_for_seeds() {
            let text = "the restored node waits for its seeds";
            return Err(RpcError::Refused(text.to_owned()));
        }
        // Accept the plan only if this node is not waiting. A waiting node derives the plan
        // itself, after it has compared generations.
        if let Some(plan) = theirs.plan.filter(|plan| own.is_due_for(plan))
            && !self.is_unsettled()
        {
            lock(&self.progress).offered = Some(plan);
        }
        Ok(RESTORE.reply(&own))
    }

    async fn ask(&self, peer: &NodeName, own: &Standing) -> Result<Standing, RpcError> {
        RESTORE
            .call(&*self.network, peer, own, self.call_deadline)
            .await
    }

    /// Sends this node's plan, if it has one, to the survivors among `peers`. Those that were not
    /// restored learn of it in no other way.
    pub(crate) async fn offer_plan(&self, peers: impl Iterator<Item = &NodeName>) {
        if self.has_plan() {
            let own = self.standing(true);
            join_all(peers.map(|peer| self.ask(peer, &own))).await;
        }
    }

    /// Takes an unsettled node one step further. `compared` are the peers that have just compared
    /// generations with it, and `has_leader` says whether one of them leads with a quorum. `callers`
    /// have sent Raft messages.
    pub(crate) async fn step(
        &self,
        compared: &BTreeSet<NodeName>,
        callers: &BTreeSet<NodeName>,
        has_leader: bool,
    ) -> Result<(), CoordinatorError> {
        let decision = match self.due_plan() {
            Some(plan) => Decision::Recover(plan),
            None => self.poll(compared, callers, has_leader).await,
        };
        let mut mark = self.mark().unwrap_or_default();
        mark.is_waiting = false;
        match decision {
            Decision::Wait(silent) => lock(&self.progress).silent = silent,
            Decision::CatchUp => {
                let mut progress = lock(&self.progress);
                progress.mark = Some(mark);
                progress.silent.clear();
                progress.silent_seeds.clear();
                progress.is_catching_up = true;
                tracing::info!(
                    "this node was restored from a backup, and catches up from the others"
                );
            }
            Decision::Recover(plan) => {
                mark.plan = Some(plan.clone());
                mark.left_groups.clear();
                self.save(Some(mark)).await?;
                self.carry_out(plan).await?;
            }
        }
        Ok(())
    }

    /// Stores the decision to catch up. Call it when the node has caught up in every Raft group.
    pub(crate) async fn end_catch_up(&self) {
        if self.is_catching_up() {
            self.try_save(self.mark()).await;
        }
    }

    /// Forgets the groups that this node has joined again.
    pub(crate) async fn rejoin_groups(&self) {
        let Some(mut mark) = self.mark() else {
            return;
        };
        let before = mark.left_groups.len();
        let logs = self.rafts.log_ends();
        let own_end = |index: usize| logs.get(index).copied().flatten();
        mark.left_groups
            .retain(|index, end| own_end(*index) < Some(*end));
        if mark.left_groups.len() < before {
            self.try_save(Some(mark)).await;
        }
    }

    /// Lets a node that has decided campaign again, except in the groups that it has left.
    pub(crate) async fn release_elections(&self) {
        let left_groups = self.left_groups();
        for (index, raft) in self.rafts.iter().enumerate() {
            // Where an outdated log names no other voter, the node would elect itself without a message.
            let is_alone = || {
                raft.status()
                    .voters
                    .iter()
                    .all(|it| it.name == self.own.name)
            };
            let holds = left_groups.contains_key(&index) || self.is_catching_up() && is_alone();
            if !holds && let Err(error) = raft.allow_elections().await {
                tracing::debug!(%error, "cannot allow elections");
            }
        }
    }

    async fn poll(
        &self,
        compared: &BTreeSet<NodeName>,
        callers: &BTreeSet<NodeName>,
        has_leader: bool,
    ) -> Decision {
        let own = self.standing(true);
        let answers = join_all(compared.iter().map(|peer| self.ask(peer, &own))).await;
        let mut responses = Responses {
            has_leader,
            ..Responses::default()
        };
        for (peer, answer) in compared.iter().cloned().zip(answers) {
            match answer {
                Ok(standing) => {
                    self.learn_from(&standing);
                    responses.standings.insert(peer, standing);
                }
                Err(RpcError::UnknownKind { .. }) => drop(responses.earlier_releases.insert(peer)),
                Err(error) => tracing::debug!(%peer, %error, "no standing"),
            }
        }
        {
            let progress = lock(&self.progress);
            responses.running = &(compared | callers) | &progress.running_seeds;
            responses.has_silent_seed = !progress.silent_seeds.is_empty();
        }
        responses.is_listening = Instant::now() < self.listens_until;
        decide(&own, &responses)
    }

    /// Does on the running node what `cluster recover-quorum` does on a stopped one. It can be repeated.
    async fn carry_out(&self, plan: Plan) -> Result<(), CoordinatorError> {
        let survivors: Vec<Member> = plan.survivors.iter().map(Member::from).collect();
        for other in survivors.iter().filter(|s| s.name != self.own.name) {
            self.network
                .add_peer(other.name.clone(), other.address.clone());
        }
        if survivors.len() == 1 {
            self.fork_alone().await?;
        }
        for raft in self.rafts.iter() {
            // Fail if the Raft core is not running, because the log would then seem empty.
            raft.membership()?;
            // Another survivor replicates a group whose log is empty here.
            match raft.last_log_id() {
                Some(_) => raft.force_voters(&survivors).await?,
                None => raft.allow_elections().await?,
            }
        }
        let names: Vec<&str> = survivors.iter().map(|s| s.name.as_str()).collect();
        tracing::info!(nodes = ?names, missing = plan.lost.len(), "restoring the cluster from the newest data of these nodes");
        let cohort = Cohort {
            times_forced: plan.number,
            survivors: survivors.iter().map(|s| s.raft_id).gather(),
        };
        // The operator has given up the missing nodes, and the records that only they had.
        let accept_loss = self.is_restored() && !plan.lost.is_empty();
        let recovery = Arc::clone(&self.recovery);
        let begin = move || recovery.begin(cohort, plan.lost, accept_loss);
        blocking::run(&self.io, "rivven-identity", begin).await?
    }

    /// Stores the fork of the only survivor. Several make theirs when they meet, but one alone elects
    /// itself as soon as its voters are replaced.
    async fn fork_alone(&self) -> Result<(), CoordinatorError> {
        // The log of a Raft core that does not run would seem empty.
        for raft in self.rafts.iter() {
            raft.membership()?;
        }
        let own = Survivor {
            process: self.entropy.next_u64(),
            ends: self.rafts.log_ends(),
        };
        self.recovery.forks().add_unforced(&[own]);
        let recovery = Arc::clone(&self.recovery);
        let save = move || recovery.forks().save();
        blocking::run(&self.io, "rivven-identity", save).await?
    }

    /// Removes the mark, or all of it that is no longer needed. Call it when this node's partitions
    /// have leaders again.
    pub(crate) async fn finish(&self) {
        let mark = self.mark();
        let left_groups = self.left_groups();
        let rest = (!left_groups.is_empty()).then(|| Mark {
            left_groups,
            ..Mark::default()
        });
        let is_done = !self.is_unsettled() && !self.is_catching_up() && !self.recovery.is_pending();
        if is_done && mark != rest {
            self.try_save(rest).await;
        }
    }

    /// For a change that the next round repeats if it has failed.
    async fn try_save(&self, mark: Option<Mark>) {
        if let Err(error) = self.save(mark).await {
            tracing::warn!(%error, "cannot update the mark of a restore");
        }
    }

    async fn save(&self, mark: Option<Mark>) -> Result<(), CoordinatorError> {
        let (vfs, dir, stored) = (Arc::clone(&self.vfs), self.data_dir.clone(), mark.clone());
        let save = move || write(&*vfs, &dir, stored.as_ref());
        blocking::run(&self.io, "rivven-identity", save).await??;
        let mut progress = lock(&self.progress);
        let plan = mark.as_ref().and_then(|mark| mark.plan.as_ref());
        progress.offered.take_if(|offered| Some(&*offered) == plan);
        (progress.mark, progress.silent) = (mark, Vec::new());
        progress.silent_seeds.clear();
        progress.is_catching_up = false;
        Ok(())
    }
}

fn write(vfs: &dyn Vfs, data_dir: &Path, mark: Option<&Mark>) -> Result<(), CoordinatorError> {
    mark.map_or_else(
        || Mark::remove(vfs, data_dir),
        |mark| mark.store(vfs, data_dir),
    )
}
