//! Finds the replicas that a forced directory does not know.

use rivven_core_types::{NodeName, RaftGroupId};

use super::directory::{self, Directory, Entry, Event, Generation};
use super::{GroupHost, RETRY_PAUSE, status, steps};
use crate::error::RaftStoreError;
use crate::runtime::{RaftInstant, guard, sleep};

impl<S> GroupHost<S> {
    /// Starts this host's replica of `stray`, if that has never learnt that it takes commands.
    pub(super) async fn revive(&self, group: RaftGroupId, stray: &Entry, until: RaftInstant) {
        let label = guard(&self.core.replicas)
            .get(&group)
            .and_then(|it| it.report.label);
        if label.is_some_and(|it| it.generation == stray.generation && !it.is_serving) {
            guard(&self.core.revivals).insert(group);
            while self.core.client(group, None).is_none() && !until.left().is_zero() {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Lets a generation take commands, if the directory was forced while it formed. A member has its whole first state.
    pub(super) async fn declare_complete(
        &self,
        group: RaftGroupId,
        generation: Generation,
        until: RaftInstant,
    ) -> Result<(), RaftStoreError> {
        let entry = self
            .entry(group, until)
            .await?
            .filter(|it| it.generation == generation)
            .ok_or(RaftStoreError::UnknownGroup(group))?;
        self.core
            .propose(
                entry.command(group, Event::Found(self.core.name().clone())),
                until,
            )
            .await?;
        while self.core.client(group, None).is_none() {
            if until.left().is_zero() {
                return Err(RaftStoreError::Timeout(format!(
                    "group {group} takes no commands yet; see `groups()`"
                )));
            }
            sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }

    /// Refuses a backup from `leader` while another generation may be later. The restore would delete that one.
    pub(super) async fn check_latest(
        &self,
        group: RaftGroupId,
        leader: &NodeName,
    ) -> Result<(), RaftStoreError> {
        let view = self.core.view.borrow().clone();
        let Some(view) = view.filter(|_| self.core.era() > 0) else {
            return Ok(());
        };
        let survey = self.core.survey(self.core.hosts(), Some(group)).await;
        let report = |host| survey.get(host)?.as_ref().ok()?.get(&group);
        let led = report(leader).and_then(status::Report::generation);
        let differs = |it: &status::Report| it.is_stray(group, &view) && it.generation() != led;
        let others = directory::list(
            survey
                .keys()
                .filter(|host| report(host).is_some_and(differs)),
        );
        if others.is_empty() {
            return Ok(());
        }
        Err(RaftStoreError::Unavailable(format!(
            "the replicas of group {group} on {others} have other data than its leader {leader}, perhaps later; \
             remove those that you do not need with `offline::delete`"
        )))
    }

    /// The unknown generations of a group. Afterwards, the directory names all holders of the current one.
    pub(super) async fn strays(
        &self,
        group: RaftGroupId,
        until: RaftInstant,
    ) -> Result<Vec<Entry>, RaftStoreError> {
        // A generation may begin or end during the survey, so a stray is one that the directory knows at neither time.
        let before = self.core.read(until.left(), Directory::clone).await?;
        let mut survey = self.core.survey(self.core.hosts(), Some(group)).await;
        let silent = directory::list(
            survey
                .iter()
                .filter(|(_, reports)| reports.is_err())
                .map(|(host, _)| host),
        );
        if self.core.era() > 0 && !silent.is_empty() {
            return Err(RaftStoreError::Unavailable(format!(
                "the directory was forced, so it may not know a group {group} on {silent}; start these hosts, or call \
                 `remove_host` if they are lost"
            )));
        }
        for (host, reports) in &survey {
            let report = reports.as_ref().ok().and_then(|it| it.get(&group));
            if self.core.era() > 0 && report.is_some_and(status::Report::is_unlabelled) {
                return Err(RaftStoreError::Unavailable(format!(
                    "{host}: {}",
                    steps::unlabelled(group)
                )));
            }
        }
        // Their hosts report them too, but perhaps only after the caller has acted.
        while self.core.era() > 0
            && let Some(entry) = self.entry(group, until).await?
            && let Some((host, event)) = status::unrecorded(group, &entry, &survey)
        {
            let host = host.clone();
            match self.core.propose(entry.command(group, event), until).await {
                Err(RaftStoreError::MembershipRefused(_)) => continue,
                recorded => recorded?,
            }
            survey.remove(&host);
        }
        let mut strays = self
            .core
            .read(until.left(), |after| status::strays(group, after, &survey))
            .await?;
        strays.retain(|it| !before.knows(group, it.generation));
        Ok(strays)
    }
}
