//! Links, which copy topics from another cluster with every offset unchanged. The rules are those of
//! [`rivven_mirror`]. This module is its sink, and runs it.
//!
//! The leader of each partition copies its records. The group coordinator syncs topics, offsets and
//! ACLs, because only it can commit offsets. All that must survive a restart is in the metadata.

mod copying;
mod following_up;
mod messages;
mod peers;
mod planning;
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

use self::messages::{CoordinatorRequest, Request};
use self::peers::ask_coordinator;
pub use self::settings::{LinkSettings, SourceLocation};
use self::shared::{Result, Shared, act, named};
pub use self::sink::rules::{acl_rule, quota_rule};
pub use self::source::{Inventory, LinkSource, OpenSource, Origin};
pub use self::status::{
    LinkPlan, LinkProblem, LinkState, LinkStatus, MirroredTopic, PlannedTopic, Verification,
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
        ask_coordinator(self.0, CoordinatorRequest::Links)
    }

    /// The state of one link with its topics. The lags are current.
    pub fn status(self, name: &str) -> BoxFuture<'a, Result<LinkStatus>> {
        ask_coordinator(self.0, |to| CoordinatorRequest::Status(name.to_owned(), to))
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
        self.act(name, LinkAction::Pause(is_paused))
    }

    /// Removes a link. One that has mirror topics is removed only together with them.
    pub fn remove(self, name: &'a str, deletes_topics: bool) -> BoxFuture<'a, Result<()>> {
        self.act(name, LinkAction::Remove { deletes_topics })
    }

    /// Makes a link's topics writable, if it is certain that they have all records and offsets.
    /// Otherwise returns the reasons against that.
    pub fn promote(self, name: &str) -> BoxFuture<'a, Result<Vec<String>>> {
        ask_coordinator(self.0, |to| {
            CoordinatorRequest::Promote(name.to_owned(), to)
        })
    }

    /// Makes a link's topics writable without asking the source. What was not copied is lost.
    pub fn fail_over(self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move { sink::promote(self.0, named(self.0, name).await?.id, true).await })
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
                    response(to, running::promote(node, &name).await)
                }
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
