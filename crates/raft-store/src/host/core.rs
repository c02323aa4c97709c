//! What a host's handle and its tasks share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rivven_core_types::{BoxFuture, Endpoint, NodeName, ProposeError, RaftGroupId};

use super::directory::{Command, Directory, Hosts, Refusal};
use super::status::Report;
use crate::cluster::client::{RaftClient, reason_of};
use crate::config::InitialMember;
use crate::consensus::instance::Context;
use crate::error::RaftStoreError;
use crate::node::RaftNode;
use crate::node::builder::RaftNodeBuilder;
use crate::node::typed::TypedClient;
use crate::runtime::worker::Worker;
use crate::runtime::{RaftInstant, WatchSender};
use crate::storage::engine::Source;

/// Gives a builder the application's state, and starts it.
pub(super) type Starter = Box<
    dyn Fn(RaftNodeBuilder) -> BoxFuture<'static, Result<RaftNode, RaftStoreError>> + Send + Sync,
>;

/// A local replica, as its task has last published it.
#[derive(Clone)]
pub(super) struct Local {
    pub(super) report: Report,
    pub(super) client: Option<RaftClient>,
}

pub(super) struct Core {
    /// The member of group 0.
    pub(super) raft: RaftClient,
    pub(super) directory: TypedClient<Directory>,
    /// The directory, once this process has caught up with it. It never goes back.
    pub(super) view: WatchSender<Option<Arc<Directory>>>,
    pub(super) replicas: Mutex<BTreeMap<RaftGroupId, Local>>,
    /// The groups whose unfinished replicas an operator has chosen.
    pub(super) revivals: Mutex<BTreeSet<RaftGroupId>>,
    pub(super) start: Starter,
    /// Reads the backups of a state in memory.
    pub(super) in_memory: Option<Source>,
    /// Reaches this host too.
    pub(super) rpc: Arc<dyn Endpoint>,
    pub(super) files: Worker<()>,
    /// A backup may be large, or on a slow disk, and must not hold up the replicas.
    pub(super) backups: Worker<()>,
}

fn unavailable(error: ProposeError) -> RaftStoreError {
    RaftStoreError::Unavailable(format!("the directory: {}", reason_of(error)))
}

impl Core {
    pub(super) const fn name(&self) -> &NodeName {
        &self.raft.name
    }

    pub(super) fn context(&self) -> &Context {
        self.raft.handle.context()
    }

    /// How often the directory has been forced, and may have lost entries.
    pub(super) fn era(&self) -> u64 {
        crate::offline::times_forced(self.raft.handle.term())
    }

    /// The members of the directory.
    pub(super) fn members(&self) -> impl Iterator<Item = InitialMember> + use<> {
        let status = self.raft.handle.status();
        status
            .voters
            .into_iter()
            .chain(status.learners)
            .map(|it| InitialMember {
                name: it.name,
                address: it.address,
            })
    }

    pub(super) fn hosts(&self) -> Hosts {
        self.members().map(|it| it.name).collect()
    }

    pub(super) fn member(&self, host: &NodeName) -> Result<InitialMember, RaftStoreError> {
        let unknown = || RaftStoreError::Config {
            field: "hosts",
            reason: format!("{host} is no host; call `add_host` first"),
        };
        self.members()
            .find(|it| it.name == *host)
            .ok_or_else(unknown)
    }

    /// Reads the directory linearizably.
    pub(super) async fn read<T>(
        &self,
        deadline: Duration,
        query: impl FnOnce(&Directory) -> T,
    ) -> Result<T, RaftStoreError> {
        Box::pin(self.directory.with_deadline(deadline).read(query))
            .await
            .map_err(unavailable)
    }

    /// Repeats the command while its outcome is unknown.
    pub(super) async fn propose(
        &self,
        command: Command,
        until: RaftInstant,
    ) -> Result<(), RaftStoreError> {
        let mut is_in_doubt = false;
        let refusal = loop {
            let directory = self
                .directory
                .with_deadline(until.left().min(self.raft.deadline));
            match Box::pin(directory.propose(command.clone())).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(Refusal::Outdated)) => {
                    break "another call has changed the group meanwhile".to_owned();
                }
                Ok(Err(Refusal::Removed(host))) => break format!("{host} was removed"),
                Ok(Err(Refusal::Full(host))) => break format!("{host} can hold no further group"),
                Err(ProposeError::Unknown { .. }) if !until.left().is_zero() => is_in_doubt = true,
                Err(error) if is_in_doubt || matches!(error, ProposeError::Unknown { .. }) => {
                    return Err(RaftStoreError::Timeout(format!("the directory: {error}")));
                }
                Err(error) => return Err(unavailable(error)),
            }
        };
        Err(RaftStoreError::MembershipRefused(refusal))
    }

    /// Runs a blocking job.
    pub(super) async fn on_files<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Context) -> Result<T, RaftStoreError> + Send + 'static,
    ) -> Result<T, RaftStoreError> {
        self.on(&self.files, job).await
    }

    pub(super) async fn on<T: Send + 'static>(
        &self,
        worker: &Worker<()>,
        job: impl FnOnce(&Context) -> Result<T, RaftStoreError> + Send + 'static,
    ) -> Result<T, RaftStoreError> {
        let handle = self.raft.handle.clone();
        let done = worker.run(move |()| job(handle.context())).await;
        done.map_err(|error| RaftStoreError::Unavailable(error.to_string()))?
    }
}
