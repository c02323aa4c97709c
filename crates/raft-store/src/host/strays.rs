//! Finds the replicas that a forced directory does not know.

use rivven_core_types::RaftGroupId;

use super::directory::{self, Directory, Entry, Event};
use super::{GroupHost, status, steps};
use crate::error::RaftStoreError;
use crate::runtime::RaftInstant;

impl<S> GroupHost<S> {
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
            && let Some(host) = status::unrecorded(group, &entry, &survey)
        {
            let host = host.clone();
            match self
                .core
                .propose(entry.command(group, Event::Found(host.clone())), until)
                .await
            {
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
