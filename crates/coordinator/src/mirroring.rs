//! Links, which copy topics from another cluster with every offset unchanged. The rules are those of
//! [`rivven_mirror`]. This module is its sink, and runs it.
//!
//! The leader of each partition copies its records. The group coordinator syncs topics, offsets and
//! ACLs, because only it can commit offsets. All that must survive a restart is in the metadata.

mod adoption;
mod copying;
mod cuts;
mod following_up;
mod messages;
mod moves;
mod peers;
mod planning;
mod reopening;
mod rewinding;
mod running;
mod settings;
mod shared;
mod sink;
mod source;
mod status;
mod summary;
mod tasks;
mod verifying;
mod wording;

use std::sync::Arc;

use rivven_core_types::{BoxFuture, Reply, RpcError, RpcRequest};
use rivven_metadata::LinkAction;
pub use rivven_mirror::MirrorError;

pub use self::cuts::parse_cut;
use self::messages::{CoordinatorRequest, Request};
pub(crate) use self::moves::Moves;
use self::peers::ask_coordinator;
pub use self::settings::{LinkSettings, SourceLocation};
use self::shared::{Result, Shared, act, named};
pub use self::sink::rules::{acl_rule, quota_rule};
pub use self::source::{Inventory, LinkSource, OpenSource, Origin};
pub use self::status::{
    CutStatus, LinkPlan, LinkProblem, LinkState, LinkStatus, MirroredTopic, PlannedTopic,
    Verification,
};
use crate::jobs::Job;
use crate::node::ClusterCoordinator;
use crate::node::jobs::Runner;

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
        if Shared::of(self.0).open.set(open).is_ok() {
            let runner = Runner::data(self.0);
            runner.start(Job::new("the copying of mirror topics"), copying::run);
            runner.start(Job::new("the cut-over of mirror topics"), following_up::run);
            let syncing = Job::new("the sync of mirror links").during(self.0.groups().terms());
            runner.start(syncing, running::run);
        }
    }

    /// Checks a new link from every node, and says what it would copy. It changes nothing.
    pub fn plan(self, name: &str, settings: LinkSettings) -> BoxFuture<'a, Result<LinkPlan>> {
        ask_coordinator(self.0, |to| CoordinatorRequest::Add {
            name: name.to_owned(),
            settings,
            is_dry_run: true,
            to,
        })
    }

    /// Like [`Self::plan`], and creates the link unless the plan has obstacles.
    pub fn add(self, name: &str, settings: LinkSettings) -> BoxFuture<'a, Result<LinkPlan>> {
        ask_coordinator(self.0, |to| CoordinatorRequest::Add {
            name: name.to_owned(),
            settings,
            is_dry_run: false,
            to,
        })
    }

    /// The state of all links without their topics, as of about a second ago.
    pub fn links(self) -> BoxFuture<'a, Result<Vec<LinkStatus>>> {
        if self.0.cluster_state().mirrors().links().next().is_none() {
            return Box::pin(async { Ok(Vec::new()) });
        }
        Box::pin(async move {
            let mut links: Vec<LinkStatus> =
                ask_coordinator(self.0, CoordinatorRequest::Links).await?;
            for link in &mut links {
                link.cut = cuts::status(self.0, &link.name);
            }
            Ok(links)
        })
    }

    /// The state of one link with its topics. The lags are current.
    pub fn status(self, name: &str) -> BoxFuture<'a, Result<LinkStatus>> {
        let asked = ask_coordinator(self.0, |to| CoordinatorRequest::Status(name.to_owned(), to));
        Box::pin(async move {
            let mut link = asked.await?;
            link.cut = cuts::status_with_records(self.0, &link.name).await;
            Ok(link)
        })
    }

    /// A link's settings, or `None` if no link has this name.
    pub fn settings(self, name: &'a str) -> BoxFuture<'a, Result<Option<LinkSettings>>> {
        Box::pin(async move {
            let link = shared::find(self.0, name).await?;
            link.as_ref().map(LinkSettings::of).transpose()
        })
    }

    /// Replaces a link's settings. A mirror topic that is no longer selected stays as it is.
    pub fn change(self, name: &'a str, settings: LinkSettings) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let link = named(self.0, name).await?;
            planning::check_change(self.0, &link, &settings).await?;
            act(self.0, link.id, LinkAction::Configure(settings.encode()?)).await
        })
    }

    /// Pauses a link, or resumes it. A paused link sends nothing to its source.
    pub fn pause(self, name: &'a str, is_paused: bool) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let link = named(self.0, name).await?;
            if link.promoted_at.is_some() {
                return Err(MirrorError::new(format!(
                    "the link has been promoted; to call that off, run `rivven-node mirror reopen {name}`"
                )));
            }
            act(self.0, link.id, LinkAction::Pause(is_paused)).await
        })
    }

    /// Removes a link. One that has mirror topics is removed only together with them.
    pub fn remove(self, name: &'a str, deletes_topics: bool) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if deletes_topics {
                adoption::check_set_aside(self.0, name).await?;
            }
            self.act(name, LinkAction::Remove { deletes_topics }).await
        })
    }

    /// Makes a link's topics writable, if it is certain that they have all records and offsets.
    /// Otherwise returns the reasons against that.
    pub fn promote(self, name: &str) -> BoxFuture<'a, Result<Vec<String>>> {
        ask_coordinator(self.0, |to| {
            CoordinatorRequest::Promote(name.to_owned(), to)
        })
    }

    /// Like [`Self::promote`], for the topics that match these patterns. The link goes on with the others.
    pub fn promote_topics(
        self,
        name: &str,
        patterns: Vec<String>,
    ) -> BoxFuture<'a, Result<Vec<String>>> {
        self.ask_upgraded(|to| CoordinatorRequest::PromoteTopics(name.to_owned(), patterns, to))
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
        self.ask_upgraded(|to| CoordinatorRequest::Reopen {
            name: name.to_owned(),
            what: messages::Reopening { topics, groups },
            is_dry_run,
            to,
        })
    }

    /// Like [`Self::fail_over`], but first goes back to the link's [cut](LinkStatus::cut), at which each
    /// transaction is whole. The later records are set aside.
    pub fn fail_over_at_cut(self, name: &str) -> BoxFuture<'a, Result<()>> {
        self.ask_upgraded(|to| CoordinatorRequest::FailOverAtCut(name.to_owned(), to))
    }

    /// Takes a cut of this cluster for a link of another one, as text for [`parse_cut`]. It has only the topics
    /// and groups that are visible. Returns `None` below metadata level 15.
    pub async fn offer_cut(
        self,
        sees_topic: impl Fn(&str) -> bool,
        sees_group: impl Fn(&str) -> bool,
    ) -> Result<Option<String>> {
        if !shared::is_upgraded(&self.0.cluster_state()) {
            return Ok(None);
        }
        let mut cut = ask_coordinator(self.0, CoordinatorRequest::Cut).await?;
        shared::catch_up(self.0).await?;
        cut.hide(&self.0.cluster_state(), &sees_topic, &sees_group);
        cut.to_text().map(Some)
    }

    /// Makes a link's topics writable without asking the source. What was not copied is lost.
    pub fn fail_over(self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { sink::fail_over(self.0, &named(self.0, name).await?).await })
    }

    /// Lets a diverged or stale partition follow its source again, and sets aside the records that this
    /// removes. Returns its new end, or `None` if it had not stopped.
    pub fn resync(
        self,
        name: &str,
        topic: &str,
        partition: u32,
    ) -> BoxFuture<'a, Result<Option<i64>>> {
        ask_coordinator(self.0, |to| CoordinatorRequest::Resync {
            name: name.to_owned(),
            topic: topic.to_owned(),
            partition,
            to,
        })
    }

    /// Compares the records on both sides for a few seconds. Repeat the call with the same `run` until
    /// all partitions are done. Another number starts anew.
    pub fn verify(self, name: &'a str, run: u64) -> BoxFuture<'a, Result<Verification>> {
        Box::pin(async move { verifying::advance(self.0, &named(self.0, name).await?, run).await })
    }

    /// Sends a request that an older coordinator would not understand.
    fn ask_upgraded<T: crate::errands::Message + 'a>(
        self,
        request: impl FnOnce(messages::Gives<T>) -> CoordinatorRequest,
    ) -> BoxFuture<'a, Result<T>> {
        let asked = ask_coordinator(self.0, request);
        Box::pin(async move {
            shared::catch_up(self.0).await?;
            if !shared::is_upgraded(&self.0.cluster_state()) {
                return Err(MirrorError::new(
                    "this needs metadata level 15; upgrade all nodes first",
                ));
            }
            asked.await
        })
    }

    fn act(self, name: &'a str, action: LinkAction) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { act(self.0, named(self.0, name).await?.id, action).await })
    }
}

/// Handles `MIRROR`.
pub(crate) fn handle(
    node: ClusterCoordinator,
    request: &RpcRequest,
) -> std::result::Result<Reply, RpcError> {
    crate::errands::handle::<Request>(node, request)
}

fn serve(node: ClusterCoordinator, request: Request) -> messages::Serving {
    use messages::response;
    Box::pin(async move {
        let node = &node;
        match request {
            Request::Probe(settings, to) => response(to, planning::probe(node, &settings).await),
            Request::Logs(ids, to) => response(to, Ok(sink::logs::of_leader(node, ids).await)),
            Request::Progress(link, to) => response(to, Ok(summary::of_leader(node, link))),
            Request::Verify((link, run), to) => {
                response(to, verifying::of_leader(node, link, run).await)
            }
            Request::Ends(ids, to) => response(to, Ok(cuts::ends_of_leader(node, ids).await)),
            Request::Coordinator(_) if !node.groups().is_coordinator() => {
                Err(RpcError::Refused("not the group coordinator".to_owned()))
            }
            Request::Coordinator(request) => match request {
                CoordinatorRequest::Add {
                    name,
                    settings,
                    is_dry_run,
                    to,
                } => response(to, planning::add(node, name, &settings, is_dry_run).await),
                CoordinatorRequest::Links(to) => response(to, summary::all(node)),
                CoordinatorRequest::Status(name, to) => {
                    response(to, summary::current(node, &name).await)
                }
                CoordinatorRequest::Promote(name, to) => {
                    response(to, running::promote(node, &name, None).await)
                }
                CoordinatorRequest::PromoteTopics(name, patterns, to) => {
                    response(to, running::promote(node, &name, Some(&patterns)).await)
                }
                CoordinatorRequest::FailOverAtCut(name, to) => {
                    response(to, running::fail_over_at_cut(node, &name).await)
                }
                CoordinatorRequest::Reopen {
                    name,
                    what,
                    is_dry_run,
                    to,
                } => response(to, reopening::reopen(node, &name, what, is_dry_run).await),
                CoordinatorRequest::Cut(to) => response(to, cuts::take(node).await),
                CoordinatorRequest::Resync {
                    name,
                    topic,
                    partition,
                    to,
                } => response(to, running::resync(node, &name, &topic, partition).await),
            },
        }
    })
}
