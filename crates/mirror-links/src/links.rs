//! The jobs of a node, and the calls of an operator.

use std::sync::Arc;

use rivven_core_types::{BoxFuture, Bytes, RpcError};
use rivven_metadata::LinkAction;
use rivven_mirror::MirrorError;

use crate::host::{Host, Node};
use crate::messages::{CoordinatorRequest, Gives, Message, Reopening};
use crate::peers::ask_coordinator;
use crate::settings::LinkSettings;
use crate::shared::{self, Result, Shared, act, named};
use crate::source::OpenSource;
use crate::status::{LinkPlan, LinkStatus, Verification};
use crate::{adoption, copying, cuts, following_up, planning, running, serving, sink, verifying};

/// The links of a cluster, as one node reaches them. `Mirroring` in `rivven-coordinator` describes each call in full.
#[non_exhaustive]
pub struct Links(Node);

impl std::fmt::Debug for Links {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Links")
    }
}

/// What a node runs.
impl Links {
    /// The links of the cluster of `host`.
    pub fn new(host: impl Host) -> Self {
        Self(Arc::new(host))
    }

    /// Says how the node reaches sources. Returns `false`, and changes nothing, if it already knew.
    pub fn set_sources(&self, open: Arc<OpenSource>) -> bool {
        Shared::of(&self.0).open.set(open).is_ok()
    }

    /// The job that copies records into the partitions that this node leads.
    pub fn run_copies(self) -> BoxFuture<'static, ()> {
        Box::pin(copying::run(self.0))
    }

    /// The job that truncates those partitions, and reports their cut-over offsets.
    pub fn run_cut_overs(self) -> BoxFuture<'static, ()> {
        Box::pin(following_up::run(self.0))
    }

    /// The job that syncs topics, offsets and rules. Run it for each term as the group coordinator.
    pub fn run_syncs(self) -> BoxFuture<'static, ()> {
        Box::pin(running::run(self.0))
    }

    /// Responds to a request of [`Host::send`].
    pub fn serve(self, body: Bytes) -> BoxFuture<'static, std::result::Result<Bytes, RpcError>> {
        Box::pin(async move { serving::serve(&self.0, &body).await })
    }
}

/// What an operator asks for. Any node takes any call.
impl Links {
    /// Checks a new link from every node, and creates it unless the plan has obstacles.
    pub async fn add(
        self,
        name: String,
        settings: LinkSettings,
        is_dry_run: bool,
    ) -> Result<LinkPlan> {
        let request = |to| CoordinatorRequest::Add {
            name,
            settings,
            is_dry_run,
            to,
        };
        ask_coordinator(&self.0, request).await
    }

    /// The state of all links without their topics.
    pub async fn list(self) -> Result<Vec<LinkStatus>> {
        if self.0.cluster_state().mirrors().links().next().is_none() {
            return Ok(Vec::new());
        }
        let mut links: Vec<LinkStatus> =
            ask_coordinator(&self.0, CoordinatorRequest::Links).await?;
        for link in &mut links {
            link.cut = cuts::status(&self.0, &link.name);
        }
        Ok(links)
    }

    /// The state of one link with its topics.
    pub async fn status(self, name: String) -> Result<LinkStatus> {
        let mut link = ask_coordinator(&self.0, |to| CoordinatorRequest::Status(name, to)).await?;
        link.cut = cuts::status_with_records(&self.0, &link.name).await;
        Ok(link)
    }

    /// A link's settings, or `None` if no link has this name.
    pub async fn settings(self, name: &str) -> Result<Option<LinkSettings>> {
        let link = shared::find(&self.0, name).await?;
        link.as_ref().map(LinkSettings::of).transpose()
    }

    /// Replaces a link's settings.
    pub async fn change(self, name: &str, settings: LinkSettings) -> Result<()> {
        let link = named(&self.0, name).await?;
        planning::check_change(&self.0, &link, &settings).await?;
        act(&self.0, link.id, LinkAction::Configure(settings.encode()?)).await
    }

    /// Pauses a link, or resumes it.
    pub async fn pause(self, name: &str, is_paused: bool) -> Result<()> {
        let link = named(&self.0, name).await?;
        if link.promoted_at.is_some() {
            return Err(MirrorError::new(format!(
                "the link has been promoted; to call that off, run `rivven-node mirror reopen {name}`"
            )));
        }
        act(&self.0, link.id, LinkAction::Pause(is_paused)).await
    }

    /// Removes a link.
    pub async fn remove(self, name: &str, deletes_topics: bool) -> Result<()> {
        if deletes_topics {
            adoption::check_set_aside(&self.0, name).await?;
        }
        let link = named(&self.0, name).await?;
        act(&self.0, link.id, LinkAction::Remove { deletes_topics }).await
    }

    /// Makes all of a link's topics writable, or those that match `patterns`. Returns the reasons against that.
    pub async fn promote(self, name: String, patterns: Option<Vec<String>>) -> Result<Vec<String>> {
        match patterns {
            None => ask_coordinator(&self.0, |to| CoordinatorRequest::Promote(name, to)).await,
            Some(patterns) => {
                let request = |to| CoordinatorRequest::PromoteTopics(name, patterns, to);
                self.ask_upgraded(request).await
            }
        }
    }

    /// Calls off the promotion of the topics that match these patterns.
    pub async fn reopen(
        self,
        name: String,
        topics: Vec<String>,
        groups: Option<Vec<String>>,
        is_dry_run: bool,
    ) -> Result<LinkPlan> {
        let request = |to| CoordinatorRequest::Reopen {
            name,
            what: Reopening { topics, groups },
            is_dry_run,
            to,
        };
        self.ask_upgraded(request).await
    }

    /// Makes a link's topics writable without asking the source.
    pub async fn fail_over(self, name: &str) -> Result<()> {
        sink::fail_over(&self.0, &named(&self.0, name).await?).await
    }

    /// Like [`Self::fail_over`], but first goes back to the link's cut.
    pub async fn fail_over_at_cut(self, name: String) -> Result<()> {
        let request = |to| CoordinatorRequest::FailOverAtCut(name, to);
        self.ask_upgraded(request).await
    }

    /// Takes a cut of this cluster for a link of another one. Returns `None` below metadata level 15.
    pub async fn offer_cut(
        self,
        sees_topic: impl Fn(&str) -> bool,
        sees_group: impl Fn(&str) -> bool,
    ) -> Result<Option<String>> {
        if !shared::is_upgraded(&self.0.cluster_state()) {
            return Ok(None);
        }
        let mut cut = ask_coordinator(&self.0, CoordinatorRequest::Cut).await?;
        shared::catch_up(&self.0).await?;
        cut.hide(&self.0.cluster_state(), &sees_topic, &sees_group);
        cut.to_text().map(Some)
    }

    /// Lets a diverged or stale partition follow its source again.
    pub async fn resync(self, name: String, topic: String, partition: u32) -> Result<Option<i64>> {
        let request = |to| CoordinatorRequest::Resync {
            name,
            topic,
            partition,
            to,
        };
        ask_coordinator(&self.0, request).await
    }

    /// Compares the records on both sides for a few seconds.
    pub async fn verify(self, name: &str, run: u64) -> Result<Verification> {
        verifying::advance(&self.0, &named(&self.0, name).await?, run).await
    }

    /// Sends a request that an older coordinator would not understand.
    async fn ask_upgraded<T: Message>(
        self,
        request: impl FnOnce(Gives<T>) -> CoordinatorRequest,
    ) -> Result<T> {
        shared::catch_up(&self.0).await?;
        if !shared::is_upgraded(&self.0.cluster_state()) {
            return Err(MirrorError::new(
                "this needs metadata level 15; upgrade all nodes first",
            ));
        }
        ask_coordinator(&self.0, request).await
    }
}
