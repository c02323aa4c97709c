//! Adds and removes hosts, which are the members of the directory.

use rivven_core_types::{NodeName, RaftGroupId};

use super::directory::{Command, Directory};
use super::{GroupHost, RETRY_PAUSE, status};
use crate::cluster::bootstrap;
use crate::config::InitialMember;
use crate::error::RaftStoreError;
use crate::runtime::{RaftInstant, sleep};

/// A further host only learns the directory once it has so many voters.
const VOTERS: usize = 5;

impl<S> GroupHost<S> {
    /// The names of all hosts, as far as this one knows them.
    pub fn hosts(&self) -> Vec<NodeName> {
        Vec::from_iter(self.core.hosts())
    }

    /// Adds a running host, given as `"name=host:port"`. It also takes back one that has lost its data directory, whose
    /// replicas are then copied again. For a host that is in order, it changes nothing.
    ///
    /// # Errors
    /// As [`RaftClient::add_member`](crate::RaftClient::add_member). Repeat a call that has failed or was cancelled.
    pub async fn add_host(&self, host: &str) -> Result<(), RaftStoreError> {
        let until = RaftInstant::after(self.deadline);
        let raft = || self.core.raft.with_deadline(until.left());
        let InitialMember { name, address } = host.parse()?;
        let was_removed = self
            .core
            .read(until.left(), |it| it.removed.contains(&name))
            .await?;
        let mut member = raft()
            .handle
            .membership()?
            .members()
            .find(|it| it.name == name && it.address == address)
            .cloned();
        if let Some(known) = member.as_ref().filter(|it| it.name != *self.core.name()) {
            let report = bootstrap::probe(&self.core.raft, &name).await;
            let report = report.map_err(|error| {
                RaftStoreError::Unavailable(format!("{name} does not respond: {error}"))
            })?;
            if report.raft_id != known.raft_id {
                raft().remove_member(name.as_str()).await?;
                self.core.read(until.left(), |_| ()).await?;
                member = None;
            }
        }
        let voters = raft().handle.status().voters;
        let is_voter = voters.iter().any(|voter| voter.name == name);
        let should_vote = is_voter || voters.len() < VOTERS;
        if should_vote && (member.is_none() || !is_voter) {
            raft().add_member(host).await?;
        } else if member.is_none() {
            raft().add_learner(host).await?;
        }
        if was_removed {
            self.core
                .propose(
                    Command::SetRemoved {
                        host: name.clone(),
                        is_removed: false,
                    },
                    until,
                )
                .await?;
        }
        self.core.read(until.left(), |_| ()).await?;
        self.await_orders(&name, until).await
    }

    /// Waits until a host follows the directory.
    async fn await_orders(
        &self,
        host: &NodeName,
        until: RaftInstant,
    ) -> Result<(), RaftStoreError> {
        let id = RaftGroupId::METADATA;
        loop {
            let survey = self.core.survey([host.clone()].into(), Some(id)).await;
            let problem = match survey.get(host) {
                Some(Err(error)) => Some(format!("{host} does not respond: {error}")),
                _ => status::problem_of(host, id, &survey),
            };
            match problem {
                None => return Ok(()),
                Some(problem) if until.left().is_zero() => {
                    return Err(RaftStoreError::Timeout(problem));
                }
                Some(_) => sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// A group of which a responding host has a replica that could go on taking commands after the host's removal.
    async fn still_served_by(&self, host: &NodeName, directory: &Directory) -> Option<RaftGroupId> {
        let mut survey = self.core.survey([host.clone()].into(), None).await;
        survey
            .remove(host)?
            .ok()?
            .into_iter()
            .find_map(|(id, report)| {
                if self.core.era() > 0 && (report.is_unlabelled() || report.is_stray(id, directory))
                {
                    return Some(id);
                }
                let is_fenced = directory.holds(id, report.served_as()?, host)
                    && !directory.unfenced(id).contains(host);
                (!is_fenced).then_some(id)
            })
    }

    /// Removes a host whose groups have moved away, or one that is lost. Nothing waits for its replicas from then on.
    /// **Make sure that a lost host has stopped, and never starts again with its old data directory.** One that is only
    /// cut off may go on taking commands, which a `restore` or `recover` loses.
    ///
    /// # Errors
    /// As [`RaftClient::remove_member`](crate::RaftClient::remove_member). [`RaftStoreError::MembershipRefused`] also
    /// for this host, and for one that runs and has groups. Repeat a call that has failed or was cancelled.
    pub async fn remove_host(&self, name: &str) -> Result<(), RaftStoreError> {
        let until = RaftInstant::after(self.deadline);
        let raft = || self.core.raft.with_deadline(until.left());
        let refuse = |reason| Err(RaftStoreError::MembershipRefused(reason));
        let host = NodeName::new(name)?;
        if host == *self.core.name() {
            return refuse(format!("call `remove_host` for {host} on another host"));
        }
        let directory = self.core.read(until.left(), Directory::clone).await?;
        let needed = directory.user_of(&host);
        if let Some(group) = needed
            && bootstrap::probe(&self.core.raft, &host).await.is_ok()
        {
            return refuse(format!(
                "{host} runs, and has group {group}; move its groups first"
            ));
        }
        if let Some(group) = self.still_served_by(&host, &directory).await {
            return refuse(format!(
                "{host} runs, and its replica of group {group} may take commands: {}",
                self.explain(group).await
            ));
        }
        if needed.is_none() && self.core.member(&host).is_ok() {
            // No move may choose it after the check above.
            self.core
                .propose(Command::Retire(host.clone()), until)
                .await?;
        }
        let is_holder = directory.groups.values().any(|it| {
            it.current
                .iter()
                .chain(&it.retired)
                .any(|it| it.holders.contains(&host))
        });
        match raft().remove_member(name).await {
            // An earlier call may have come this far, and a forced recovery removes all other members.
            Err(RaftStoreError::UnknownMember(_))
                if is_holder || self.core.era() > 0 || directory.removed.contains(&host) => {}
            removed => removed?,
        }
        self.core
            .propose(
                Command::SetRemoved {
                    host,
                    is_removed: true,
                },
                until,
            )
            .await?;
        for learner in raft().handle.status().learners {
            // Catch up with the last change.
            self.core.read(until.left(), |_| ()).await?;
            let status = raft().handle.status();
            let runs = learner.name == *self.core.name()
                || bootstrap::probe(&self.core.raft, &learner.name)
                    .await
                    .is_ok();
            if status.voters.len() < VOTERS && status.learners.contains(&learner) && runs {
                raft()
                    .add_member(&format!("{}={}", learner.name, learner.address))
                    .await?;
            }
        }
        self.core.read(until.left(), |_| ()).await
    }
}
