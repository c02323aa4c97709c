//! Links, which copy topics from another cluster with every offset unchanged. [`rivven_mirror_links`] runs them
//! on a node.

mod host;

use std::sync::Arc;

use rivven_core_types::{BoxFuture, Reply, RpcError, RpcRequest};
pub use rivven_mirror_links::{
    CutStatus, Inventory, LinkPlan, LinkProblem, LinkSettings, LinkSource, LinkState, LinkStatus,
    MirrorError, MirroredTopic, OpenSource, Origin, PlannedTopic, SourceLocation, Verification,
    acl_rule, parse_cut, quota_rule,
};

use self::host::{Request, links};
use crate::jobs::Job;
use crate::node::ClusterCoordinator;
use crate::node::jobs::Runner;

type Result<T> = std::result::Result<T, MirrorError>;

/// The links of a cluster. Any node takes any call.
///
/// Each call has a deadline of its own, and may be cancelled. A change whose call has failed or was
/// cancelled may still take effect, and it is safe to repeat.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Mirroring<'a>(&'a ClusterCoordinator);

impl<'a> Mirroring<'a> {
    /// The links of the cluster of `node`.
    pub const fn of(node: &'a ClusterCoordinator) -> Self {
        Self(node)
    }

    /// Lets this node run links until it stops. Call it once on every node, right after its start.
    pub fn start(self, open: Arc<OpenSource>) {
        if links(self.0).set_sources(open) {
            let runner = Runner::data(self.0);
            let copying = Job::new("the copying of mirror topics");
            runner.start(copying, |node| links(&node).run_copies());
            let cutting_over = Job::new("the cut-over of mirror topics");
            runner.start(cutting_over, |node| links(&node).run_cut_overs());
            let syncing = Job::new("the sync of mirror links").during(self.0.groups().terms());
            runner.start(syncing, |node| links(&node).run_syncs());
        }
    }

    /// Checks a new link from every node, and says what it would copy. It changes nothing.
    pub fn plan(self, name: &str, settings: LinkSettings) -> BoxFuture<'a, Result<LinkPlan>> {
        Box::pin(links(self.0).add(name.to_owned(), settings, true))
    }

    /// Like [`Self::plan`], and creates the link unless the plan has obstacles.
    pub fn add(self, name: &str, settings: LinkSettings) -> BoxFuture<'a, Result<LinkPlan>> {
        Box::pin(links(self.0).add(name.to_owned(), settings, false))
    }

    /// The state of all links without their topics, as of about a second ago.
    pub fn links(self) -> BoxFuture<'a, Result<Vec<LinkStatus>>> {
        Box::pin(links(self.0).list())
    }

    /// The state of one link with its topics. The lags are current.
    pub fn status(self, name: &str) -> BoxFuture<'a, Result<LinkStatus>> {
        Box::pin(links(self.0).status(name.to_owned()))
    }

    /// A link's settings, or `None` if no link has this name.
    pub fn settings(self, name: &'a str) -> BoxFuture<'a, Result<Option<LinkSettings>>> {
        Box::pin(links(self.0).settings(name))
    }

    /// Replaces a link's settings. A mirror topic that is no longer selected stays as it is.
    pub fn change(self, name: &'a str, settings: LinkSettings) -> BoxFuture<'a, Result<()>> {
        Box::pin(links(self.0).change(name, settings))
    }

    /// Pauses a link, or resumes it. A paused link sends nothing to its source.
    pub fn pause(self, name: &'a str, is_paused: bool) -> BoxFuture<'a, Result<()>> {
        Box::pin(links(self.0).pause(name, is_paused))
    }

    /// Removes a link. One that has mirror topics is removed only together with them.
    pub fn remove(self, name: &'a str, deletes_topics: bool) -> BoxFuture<'a, Result<()>> {
        Box::pin(links(self.0).remove(name, deletes_topics))
    }

    /// Makes a link's topics writable, if it is certain that they have all records and offsets.
    /// Otherwise returns the reasons against that.
    pub fn promote(self, name: &str) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(links(self.0).promote(name.to_owned(), None))
    }

    /// Like [`Self::promote`], for the topics that match these patterns. The link goes on with the others.
    pub fn promote_topics(
        self,
        name: &str,
        patterns: Vec<String>,
    ) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(links(self.0).promote(name.to_owned(), Some(patterns)))
    }

    /// Calls off the promotion of the topics that match these patterns, and says what that sets aside. They
    /// become read-only, and the link copies only what they lack. A dry run changes nothing.
    ///
    /// `groups` has the patterns of the groups that get the source's offsets again. Without it, the call fails if any
    /// group has run here on the link's topics.
    pub fn reopen(
        self,
        name: &str,
        topics: Vec<String>,
        groups: Option<Vec<String>>,
        is_dry_run: bool,
    ) -> BoxFuture<'a, Result<LinkPlan>> {
        Box::pin(links(self.0).reopen(name.to_owned(), topics, groups, is_dry_run))
    }

    /// Like [`Self::fail_over`], but first goes back to the link's [cut](LinkStatus::cut), at which each
    /// transaction is whole. The later records are set aside.
    pub fn fail_over_at_cut(self, name: &str) -> BoxFuture<'a, Result<()>> {
        Box::pin(links(self.0).fail_over_at_cut(name.to_owned()))
    }

    /// Takes a cut of this cluster for a link of another one, as text for [`parse_cut`]. It has only the topics
    /// and groups that are visible. Returns `None` below metadata level 15.
    pub async fn offer_cut(
        self,
        sees_topic: impl Fn(&str) -> bool,
        sees_group: impl Fn(&str) -> bool,
    ) -> Result<Option<String>> {
        links(self.0).offer_cut(sees_topic, sees_group).await
    }

    /// Makes a link's topics writable without asking the source. What was not copied is lost.
    pub fn fail_over(self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(links(self.0).fail_over(name))
    }

    /// Lets a diverged or stale partition follow its source again, and sets aside the records that this
    /// removes. Returns its new end, or `None` if it had not stopped.
    pub fn resync(
        self,
        name: &str,
        topic: &str,
        partition: u32,
    ) -> BoxFuture<'a, Result<Option<i64>>> {
        Box::pin(links(self.0).resync(name.to_owned(), topic.to_owned(), partition))
    }

    /// Compares the records on both sides for a few seconds. Repeat the call with the same `run` until
    /// all partitions are done. Another number starts anew.
    pub fn verify(self, name: &'a str, run: u64) -> BoxFuture<'a, Result<Verification>> {
        Box::pin(links(self.0).verify(name, run))
    }
}

/// Handles `MIRROR`.
pub(crate) fn handle(
    node: ClusterCoordinator,
    request: &RpcRequest,
) -> std::result::Result<Reply, RpcError> {
    crate::errands::handle::<Request>(node, request)
}
