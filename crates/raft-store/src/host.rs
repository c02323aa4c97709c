//! [`GroupHost`]: runs many Raft groups on one node, and moves them between such nodes.
//!
//! Group 0 replicates the [`directory`] to all hosts. A call only changes that. Each host has one task for each
//! [`replica`], which makes it match, with the ordinary formation and membership changes of a group. So a change
//! survives the cancellation of its call and the restart of any host. [`steps`] and [`changes`] have the decisions.

mod changes;
mod core;
mod directory;
mod hosts;
mod peers;
mod recovery;
mod replica;
mod running;
pub(crate) mod status;
mod steps;
mod strays;

use std::collections::BTreeSet;
use std::fmt::{self, Display};
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{Incarnation, NodeName, RaftGroupId, wire};

use self::core::Core;
use self::directory::{Command, Directory, Entry, Event, Hosts, Stage};
use self::status::GroupStatus;
use crate::cluster::client::RaftClient;
use crate::config::MAX_INITIAL_MEMBERS;
use crate::error::RaftStoreError;
use crate::node::Task;
use crate::node::remote_client::RemoteClient;
use crate::runtime::{RaftInstant, sleep, timeout_at};

const DEFAULT_DEADLINE: Duration = Duration::from_secs(60);
/// The pause before another search for a leader.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// One of several nodes that together run many Raft groups with the state `S`. Any host takes any call.
///
/// Start it with [`start_host`](crate::RaftNodeBuilder::start_host) or
/// [`start_host_on_disk`](crate::RaftNodeBuilder::start_host_on_disk). It opens its groups again after a restart, and
/// replaces a damaged replica with a new one. It is cheap to clone, and dropping the last clone stops the host.
///
/// A change that ends with [`RaftStoreError::Timeout`], or whose call is cancelled, may go on. Changes need a majority
/// of the directory's voters, and fail with [`RaftStoreError::Unavailable`] without one. Commands and reads do not.
#[non_exhaustive]
pub struct GroupHost<S> {
    core: Arc<Core>,
    clients: RemoteClient<S>,
    task: Arc<tokio::sync::Mutex<Option<Task>>>,
    deadline: Duration,
}

impl<S> Clone for GroupHost<S> {
    fn clone(&self) -> Self {
        self.with_deadline(self.deadline)
    }
}

impl<S> fmt::Debug for GroupHost<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("GroupHost").field(self.core.name()).finish()
    }
}

impl<S> GroupHost<S> {
    /// Returns a handle whose calls have this deadline instead of 60 s. Its clients keep their own.
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        Self {
            core: Arc::clone(&self.core),
            clients: self.clients.clone(),
            task: Arc::clone(&self.task),
            deadline,
        }
    }

    /// A client of a group, wherever that runs. It is cheap enough to call for each request.
    pub fn client(&self, group: RaftGroupId) -> RemoteClient<S> {
        self.clients.group(group)
    }

    /// This host's member of the directory, for `ready`, its status and its endpoint.
    pub fn directory(&self) -> &RaftClient {
        &self.core.raft
    }

    /// Whether this host believes that it leads the directory. Let that one run your balancer.
    pub fn is_leader(&self) -> bool {
        self.core.raft.handle.is_leader()
    }

    /// Creates a group with one voter on each of `hosts`, and waits until it takes commands. All of them must run for
    /// that. The call can be repeated with the same hosts.
    ///
    /// # Errors
    /// [`RaftStoreError::GroupExists`]. [`RaftStoreError::Config`] for the id 0, an unknown host, or more than 7.
    pub async fn create(
        &self,
        group: RaftGroupId,
        hosts: &[impl Display],
    ) -> Result<(), RaftStoreError> {
        let until = RaftInstant::after(self.deadline);
        let mut found = self.entry(group, until).await?;
        let hosts = self.parse(hosts)?;
        if found.is_none() {
            if !self.strays(group, until).await?.is_empty() {
                return Err(RaftStoreError::GroupExists(group));
            }
            let new = Some(self.new_entry(Stage::Forming, hosts.clone()));
            let proposed = self
                .core
                .propose(
                    Command::Replace {
                        group,
                        old: None,
                        new,
                        strays: Vec::new(),
                    },
                    until,
                )
                .await;
            // Another host may have made the same call.
            if let Err(refusal @ RaftStoreError::MembershipRefused(_)) = proposed {
                found = Some(self.entry(group, until).await?.ok_or(refusal)?);
            } else {
                proposed?;
            }
        }
        if found.is_some_and(|entry| entry.hosts != hosts) {
            return Err(RaftStoreError::GroupExists(group));
        }
        self.wait(group, until, |it| {
            it.entry(group).map(|entry| entry.stage == Stage::Serving)
        })
        .await?;
        self.await_voters(group, &Hosts::new(), until).await
    }

    /// Moves a group to `hosts` while it takes commands, and waits until they are its voters. Their number may differ
    /// from that of the old ones. Each old replica is deleted once all new ones vote.
    ///
    /// A single replica cannot be repaired, also of damage that is not noticed yet. Back a group up before it shrinks to one.
    ///
    /// # Errors
    /// As [`Self::start_move`]. [`RaftStoreError::MembershipRefused`] if another call replaces the move.
    pub async fn move_to(
        &self,
        group: RaftGroupId,
        hosts: &[impl Display],
    ) -> Result<(), RaftStoreError> {
        let until = RaftInstant::after(self.deadline);
        self.start_move(group, hosts).await?;
        let hosts = self.parse(hosts)?;
        self.wait(group, until, |it| {
            it.entry(group)
                .filter(|entry| entry.hosts == hosts)
                .map(|entry| entry.is_settled)
        })
        .await?;
        self.await_voters(group, &hosts, until).await
    }

    /// Like [`Self::move_to`], without waiting. It replaces a running move, so the old hosts cancel one.
    ///
    /// # Errors
    /// [`RaftStoreError::UnknownGroup`]. [`RaftStoreError::Config`] for an unknown host, or more than 7.
    pub async fn start_move(
        &self,
        group: RaftGroupId,
        hosts: &[impl Display],
    ) -> Result<(), RaftStoreError> {
        let until = RaftInstant::after(self.deadline);
        let entry = self
            .entry(group, until)
            .await?
            .ok_or(RaftStoreError::UnknownGroup(group))?;
        self.core
            .propose(entry.command(group, Event::Move(self.parse(hosts)?)), until)
            .await
    }

    /// Deletes a group with all its data, if it exists, and waits until it can take no command. Each host frees its
    /// files on its own, also if it is down now.
    ///
    /// # Errors
    /// [`RaftStoreError::Timeout`] names the hosts that it waits for.
    pub async fn delete(&self, group: RaftGroupId) -> Result<(), RaftStoreError> {
        let until = RaftInstant::after(self.deadline);
        let old = self.entry(group, until).await?.map(|it| it.generation);
        let strays = self.strays(group, until).await?;
        self.core
            .propose(
                Command::Replace {
                    group,
                    old,
                    new: None,
                    strays,
                },
                until,
            )
            .await?;
        self.wait(group, until, |it| Some(it.unfenced(group).is_empty()))
            .await
    }

    /// All groups, in the order of their ids. It asks each host, and waits up to 3 s for a silent one.
    ///
    /// # Errors
    /// [`RaftStoreError::Unavailable`] if the directory has no quorum.
    pub async fn groups(&self) -> Result<Vec<GroupStatus>, RaftStoreError> {
        let directory = self.core.read(self.deadline, Directory::clone).await?;
        let survey = self.core.survey(self.core.hosts(), None).await;
        let mut ids =
            BTreeSet::from_iter(directory.groups.keys().filter(|id| {
                directory.entry(**id).is_some() || !directory.unfenced(**id).is_empty()
            }));
        let troubled = survey
            .values()
            .flatten()
            .flatten()
            .filter(|(id, it)| it.problem.is_some() && **id != RaftGroupId::METADATA);
        for (id, report) in troubled {
            if report.is_stray(*id, &directory)
                || report.is_unlabelled()
                || !directory.groups.contains_key(id)
            {
                ids.insert(id);
            }
        }
        let describe = |id: &RaftGroupId| {
            let mut group = status::merge(*id, directory.entry(*id), &survey);
            let unfenced = directory.unfenced(*id);
            if !unfenced.is_empty() {
                group.problems.insert(0, steps::unfenced(&unfenced));
            }
            group
        };
        Ok(ids.into_iter().map(describe).collect())
    }

    /// Stops all groups of this host. When it returns, the files and the port are free. A cancelled call can be
    /// repeated.
    pub async fn shutdown(&self) {
        let mut task = self.task.lock().await;
        if let Some(task) = &mut *task {
            task.stop("the host of Raft groups").await;
        }
        *task = None;
    }

    async fn entry(
        &self,
        group: RaftGroupId,
        until: RaftInstant,
    ) -> Result<Option<Entry>, RaftStoreError> {
        if group == RaftGroupId::METADATA {
            return Err(RaftStoreError::Config {
                field: "group",
                reason: "0 is the directory; the ids of groups begin at 1".to_owned(),
            });
        }
        self.core
            .read(until.left(), |it| it.entry(group).cloned())
            .await
    }

    /// Whether a leader takes commands, and the replicas on `hosts` vote. A host that has
    /// lost its disk is still a voter by name.
    async fn has_voters(&self, group: RaftGroupId, hosts: &Hosts) -> bool {
        let Some(leadership) = self.core.find_leader(group, None).await else {
            return false;
        };
        let survey = self.core.survey(hosts.clone(), Some(group)).await;
        let voters = status::merge(group, None, &survey).voters;
        survey.iter().all(|(host, reports)| {
            let Ok(reports) = reports else {
                return voters.contains(host);
            };
            let raft_id = reports.get(&group).and_then(|it| it.raft_id);
            voters.contains(host) && raft_id.as_ref() == leadership.members.get(host)
        })
    }

    async fn await_voters(
        &self,
        group: RaftGroupId,
        hosts: &Hosts,
        until: RaftInstant,
    ) -> Result<(), RaftStoreError> {
        while !self.has_voters(group, hosts).await {
            if until.left().is_zero() {
                return Err(RaftStoreError::Timeout(format!(
                    "group {group}: {}",
                    self.explain(group).await
                )));
            }
            sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }

    fn new_entry(&self, stage: Stage, hosts: Hosts) -> Entry {
        let random = Incarnation::random(&*self.core.context().options.entropy);
        Entry::new(wire::hash(0, &random), stage, hosts)
    }

    fn parse(&self, names: &[impl Display]) -> Result<Hosts, RaftStoreError> {
        let mut hosts = Hosts::new();
        for name in names {
            hosts.insert(self.core.member(&NodeName::new(name.to_string())?)?.name);
        }
        if hosts.len() != names.len() || !(1..=MAX_INITIAL_MEMBERS).contains(&hosts.len()) {
            return Err(RaftStoreError::Config {
                field: "hosts",
                reason: format!("a group needs 1 to {MAX_INITIAL_MEMBERS} different hosts"),
            });
        }
        Ok(hosts)
    }

    /// Waits for a change that the directory has taken. `is_done` gives `None` if another one has replaced it.
    async fn wait(
        &self,
        group: RaftGroupId,
        until: RaftInstant,
        is_done: impl Fn(&Directory) -> Option<bool>,
    ) -> Result<(), RaftStoreError> {
        let core = &self.core;
        let ended = async {
            let version = core.read(until.left(), |it| it.version).await?;
            let has_ended = |it: &Directory| {
                Some(is_done(it)).filter(|state| it.version >= version && *state != Some(false))
            };
            core.directory.watch().wait_for(has_ended).await
        };
        let problems = match timeout_at(until, ended).await {
            Ok(Ok(Some(_))) => return Ok(()),
            Ok(Ok(None)) => {
                return Err(RaftStoreError::MembershipRefused(format!(
                    "another call has changed group {group} meanwhile"
                )));
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => self.explain(group).await,
        };
        Err(RaftStoreError::Timeout(format!(
            "group {group}: {problems}"
        )))
    }

    async fn explain(&self, group: RaftGroupId) -> String {
        let view = self.core.view.borrow().clone().unwrap_or_default();
        let unfenced = view.unfenced(group);
        let survey = self.core.survey(self.core.hosts(), Some(group)).await;
        if !unfenced.is_empty() {
            let mut problems = vec![steps::unfenced(&unfenced)];
            for id in [RaftGroupId::METADATA, group] {
                problems.extend(
                    unfenced
                        .iter()
                        .filter_map(|host| status::problem_of(host, id, &survey)),
                );
            }
            return problems.join("; ");
        }
        status::merge(group, view.entry(group), &survey)
            .problems
            .join("; ")
    }
}
