//! Starts a host, and runs one task for each of its groups.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rivven_core_types::{Address, PeerIdentity, RaftGroupId};
use tokio::sync::oneshot;

use super::core::{Core, Local, Starter};
use super::directory::Directory;
use super::replica::Replica;
use super::status::Report;
use super::steps::{Health, Orders};
use super::{DEFAULT_DEADLINE, GroupHost};
use crate::cluster::loopback::Loopback;
use crate::cluster::remote::Connection;
use crate::cluster::router::Router;
use crate::config::InitialMember;
use crate::error::RaftStoreError;
use crate::node::builder::RaftNodeBuilder;
use crate::node::disk::DiskState;
use crate::node::remote_client::{OnDisk, RemoteClient};
use crate::node::typed::ReplicatedState;
use crate::node::{RaftNode, Task};
use crate::runtime::worker::Worker;
use crate::runtime::{WatchSender, guard, sleep, spawn};
use crate::storage::engine::Source;
use crate::storage::identity::Identity;

/// The least time between two copies of the directory.
const VIEW_PAUSE: Duration = Duration::from_millis(20);
/// The empty files of which one marks the data directory of a host.
const IN_MEMORY: &str = "HOST_IN_MEMORY";
const ON_DISK: &str = "HOST_ON_DISK";

impl RaftNodeBuilder {
    /// Starts a [`GroupHost`] whose groups keep their states on disk. It does not wait for the other hosts.
    ///
    /// # Errors
    /// As [`start`](Self::start), for the directory. A group that cannot start is no error of its host.
    pub async fn start_host_on_disk<S: DiskState>(
        self,
    ) -> Result<GroupHost<OnDisk<S>>, RaftStoreError> {
        let starter: Starter = Box::new(|builder| {
            Box::pin(async { Ok(builder.start_on_disk::<S>().await?.into_raft()) })
        });
        start(self, starter, None).await
    }
}

impl<S: ReplicatedState> RaftNodeBuilder<S> {
    /// Starts a [`GroupHost`] whose groups each begin with this state. It does not wait for the other hosts.
    ///
    /// # Errors
    /// As [`start_host_on_disk`](RaftNodeBuilder::start_host_on_disk).
    pub async fn start_host(self) -> Result<GroupHost<S>, RaftStoreError> {
        let source = self.spec().source;
        let (builder, with_state) = self.split();
        let starter: Starter = Box::new(move |builder| {
            let builder = with_state(builder);
            Box::pin(async { Ok(builder.start().await?.into_raft()) })
        });
        start(builder, starter, Some(source)).await
    }
}

/// Refuses a data directory with other groups, which the host would take for damaged ones. Blocks.
fn claim(builder: &RaftNodeBuilder, mark: &str) -> Result<(), RaftStoreError> {
    let parts = &builder.parts;
    let options = parts.options.clone().unwrap_or_default();
    let refuse = |reason| {
        Err(RaftStoreError::NotStartable {
            group: options.group,
            reason,
        })
    };
    if parts.beside.is_some()
        || parts.backup.is_some()
        || parts.state.is_some()
        || options.group != RaftGroupId::METADATA
    {
        return refuse("a host takes no `beside`, `restore`, `state_machine` or group id");
    }
    if parts.config.standalone {
        return refuse("a host is not standalone: call `listen`, and list it in initial_members");
    }
    parts.config.validate()?;
    let dir = &parts.config.data_dir;
    let identity =
        Identity::load_or_create(&options.vfs, dir, &parts.config.name()?, &*options.entropy)?;
    let path = dir.join(mark);
    if options
        .vfs
        .exists(&path)
        .map_err(RaftStoreError::io("look for", &path))?
    {
        return Ok(());
    }
    if !identity.stores_created.is_empty() {
        return refuse(
            "the data directory is not that of a host with this kind of state; back its groups up, and restore them into a new host",
        );
    }
    options
        .vfs
        .write_file_atomically(&path, &[])
        .map_err(RaftStoreError::io("write", &path))
}

async fn start<S>(
    mut builder: RaftNodeBuilder,
    start: Starter,
    in_memory: Option<Source>,
) -> Result<GroupHost<S>, RaftStoreError> {
    claim(
        &builder,
        if in_memory.is_some() {
            IN_MEMORY
        } else {
            ON_DISK
        },
    )?;
    builder.parts.is_hosted = true;
    let node = Box::pin(builder.state(Directory::default()).start()).await?;
    let directory = node.client();
    let node = node.into_raft();
    let raft = node.client();
    let context = raft.handle.context();
    let identity = guard(&context.identity).clone();
    let rpc = Arc::new(Loopback {
        endpoint: raft
            .endpoint()
            .ok_or_else(|| RaftStoreError::Unavailable("it has no network".to_owned()))?,
        router: Router {
            host: Arc::clone(&raft.link.host),
            fallback: Arc::clone(&node.fallback),
        },
        identity: PeerIdentity {
            name: identity.node_name,
            incarnation: identity.incarnation,
            cluster: None,
        },
    });
    let own = InitialMember {
        name: raft.name.clone(),
        address: Address::from(rpc.endpoint.local_addr()),
    };
    let clients = RemoteClient::over(Connection::new(Arc::clone(&rpc) as _, vec![own]));
    // From its first answer on, the host must not seem to lack a replica that it has.
    let stored = identity
        .stores_created
        .iter()
        .filter(|id| **id != RaftGroupId::METADATA);
    let unread = Local {
        report: Report::new(None, Health::Stopped, None),
        client: None,
    };
    let replicas = stored.map(|id| (*id, unread.clone())).collect();
    let core = Arc::new(Core {
        raft: raft.clone(),
        directory,
        view: WatchSender::new(None),
        replicas: Mutex::new(replicas),
        revivals: Mutex::default(),
        start,
        in_memory,
        rpc,
        files: Worker::spawn(&context.options.io, "raft-files", ()),
        backups: Worker::spawn(&context.options.io, "raft-backups", ()),
    });
    raft.link
        .host
        .directory
        .get_or_init(|| Arc::downgrade(&core) as _);
    let task = Task::spawn(&context.options.runtime, |stop| {
        run(Arc::clone(&core), node, identity.stores_created, stop)
    });
    Ok(GroupHost {
        core,
        clients,
        task: Arc::new(Some(task).into()),
        deadline: DEFAULT_DEADLINE,
    })
}

/// Keeps the view of the directory current. The local state may be old after a start, so it begins with a read.
async fn follow_directory(core: &Core) {
    let mut watch = core.directory.watch();
    let mut latest = loop {
        match core.directory.read(Directory::clone).await {
            Ok(directory) => break directory,
            Err(_) => sleep(50 * VIEW_PAUSE).await,
        }
    };
    loop {
        let version = latest.version;
        core.view.send_replace(Some(Arc::new(latest)));
        latest = loop {
            sleep(VIEW_PAUSE).await;
            if let Ok(later) = watch
                .wait_for(|it| (it.version > version).then(|| it.clone()))
                .await
            {
                break later;
            }
            sleep(50 * VIEW_PAUSE).await;
        };
    }
}

async fn run(
    core: Arc<Core>,
    mut directory: RaftNode,
    mut tended: BTreeSet<RaftGroupId>,
    mut stop: oneshot::Receiver<()>,
) {
    let running = WatchSender::new(());
    let tend = |group: RaftGroupId, health| {
        let task = spawn(Replica::run(
            Arc::clone(&core),
            group,
            health,
            running.subscribe(),
        ));
        async move { task.await.map(|()| group) }
    };
    tended.remove(&RaftGroupId::METADATA);
    let mut tasks = FuturesUnordered::new();
    for group in &tended {
        tasks.push(tend(*group, Health::Stopped));
    }
    let mut views = core.view.subscribe();
    let mut following = Box::pin(follow_directory(&core));
    loop {
        tokio::select! {
            biased;
            _ = &mut stop => break,
            () = &mut following => {}
            _ = views.changed() => {}
            Some(ended) = tasks.next() => match ended {
                Ok(group) => drop(tended.remove(&group)),
                Err(error) => tracing::error!(%error, "the task of a replica has ended"),
            },
        }
        let view = views.borrow_and_update().clone().unwrap_or_default();
        for group in view.groups.keys() {
            if !tended.contains(group)
                && Orders::of(&view, *group, core.name(), core.era()).concern(core.name())
            {
                tended.insert(*group);
                tasks.push(tend(*group, Health::Absent));
            }
        }
    }
    drop(following);
    drop(running);
    tasks.count().await;
    core.files.close().await;
    core.backups.close().await;
    directory.shutdown().await;
}
