//! The task that carries out a host's [`steps`] for one group.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rivven_core_types::RaftGroupId;

use super::changes::{self, Change};
use super::core::{Core, Local};
use super::directory::{Command, Entry, Event};
use super::status::{Report, followers, health_of};
use super::steps::{self, Health, Label, Orders, Origin, Step};
use crate::config::RaftNodeConfig;
use crate::consensus::instance::Context;
use crate::error::RaftStoreError;
use crate::node::RaftNode;
use crate::offline;
use crate::runtime::{RaftInstant, WatchReceiver, guard, sleep};
use crate::storage::checked_file;

/// The pause before the next look. It doubles while nothing changes.
const MIN_PAUSE: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// The pause after a failed start, which may have read all files.
const START_PAUSE: Duration = Duration::from_secs(10);
/// The least time between two replacements of a broken replica. A wrong build or a bad disk breaks each new one.
const REPLACEMENT_PAUSE: Duration = Duration::from_secs(30);
/// The most of its log that a hosted group keeps behind its snapshot. A copy of a shard is cheap.
const KEPT_ENTRIES: u64 = 10_000;
const KEPT_BYTES: u64 = 16 * 1024 * 1024;

/// Whether a step has changed anything, or why it has failed.
type Outcome = Result<bool, String>;

pub(super) struct Replica {
    core: Arc<Core>,
    group: RaftGroupId,
    /// Closes when the host stops.
    running: WatchReceiver<()>,
    orders: Option<Orders>,
    label: Option<Label>,
    node: Option<RaftNode>,
    /// The replica's state while there is no node.
    health: Health,
    /// Why that is so.
    failure: Option<String>,
    /// Why the last step has failed.
    obstacle: Option<String>,
    replaceable_at: RaftInstant,
}

fn label_path(context: &Context, group: RaftGroupId) -> PathBuf {
    context
        .config
        .data_dir
        .join("raft")
        .join(format!("hosted-{group}"))
}

fn label_files(context: &Context, group: RaftGroupId) -> [PathBuf; 2] {
    let path = label_path(context, group);
    [path.with_extension("tmp"), path]
}

impl Replica {
    /// Runs until the host stops, or has nothing more to do with the group.
    pub(super) async fn run(
        core: Arc<Core>,
        group: RaftGroupId,
        health: Health,
        running: WatchReceiver<()>,
    ) {
        // The directory replaces a label that cannot be read.
        let label = core.on_files(move |it| {
            checked_file::read(&*it.options.vfs, &label_path(it, group), ("label", ""))
        });
        let label = label.await.ok().flatten();
        let mut replica = Self {
            core,
            group,
            running,
            orders: None,
            label,
            node: None,
            health,
            failure: None,
            obstacle: (health == Health::Stopped).then(|| "its replica is opening".to_owned()),
            replaceable_at: RaftInstant::after(Duration::ZERO),
        };
        // Opening a large state takes long.
        replica.publish();
        replica.tend().await;
        replica.stop().await;
        guard(&replica.core.replicas).remove(&group);
    }

    async fn tend(&mut self) {
        let mut pause = MIN_PAUSE;
        while futures_util::FutureExt::now_or_never(self.running.changed()).is_none() {
            self.observe().await;
            let step = steps::next(
                self.group,
                self.core.name(),
                self.orders.as_ref(),
                self.label,
                self.health,
            );
            let outcome = match step {
                Step::End => return,
                Step::Rest => Ok(false),
                Step::Wait(reason) => Err(reason),
                Step::Write(label) => self.write(label).await,
                Step::Revive(label) => self.revive(label).await,
                Step::Start(origin) => self.start(origin).await,
                Step::Delete => self.delete().await,
                Step::CheckMembership => self.check_membership().await,
                Step::Report(_) if self.has_remains().await => self.delete().await,
                Step::Report(command) => self.unless_overtaken(self.report(command)).await,
                Step::Lead(entry) => self.unless_overtaken(Box::pin(self.lead(&entry))).await,
            };
            self.obstacle = outcome.clone().err();
            if outcome.is_err() && self.health == Health::Leading {
                self.adopt_label().await;
            }
            self.publish();
            if self.health == Health::Unstarted {
                pause = START_PAUSE;
            }
            if outcome == Ok(true) || self.unless_overtaken(self.wait(pause)).await == Ok(true) {
                pause = MIN_PAUSE;
            } else {
                pause = MAX_PAUSE.min(2 * pause);
            }
        }
    }

    fn current_orders(&self) -> Option<Orders> {
        let view = self.core.view.borrow();
        Some(Orders::of(
            view.as_ref()?,
            self.group,
            self.core.name(),
            self.core.era(),
        ))
    }

    async fn observe(&mut self) {
        self.orders = self.current_orders();
        if let Some(node) = &self.node {
            let status = node.handle().watch_status().borrow().clone();
            self.health = health_of(&status);
            if self.health == Health::Failed {
                self.failure = status.failure;
                self.stop().await;
            }
        }
    }

    fn publish(&self) {
        let client = self.node.as_ref().map(RaftNode::client);
        if let Some(client) = &client {
            client.link.is_withheld.store(
                self.label.is_none_or(|it| !it.is_serving),
                Ordering::Relaxed,
            );
        }
        let problem = self.failure.clone().or_else(|| self.obstacle.clone());
        let report = Report::new(self.label, self.health, problem);
        guard(&self.core.replicas).insert(self.group, Local { report, client });
    }

    /// Cancels `work` if the orders change or the host stops. That counts as a change.
    async fn unless_overtaken(&self, work: impl Future<Output = Outcome>) -> Outcome {
        let mut running = self.running.clone();
        let mut views = self.core.view.subscribe();
        let changed = async {
            while self.current_orders() == self.orders && views.changed().await.is_ok() {}
        };
        tokio::select! {
            biased;
            _ = running.changed() => Ok(true),
            () = changed => Ok(true),
            outcome = work => outcome,
        }
    }

    async fn wait(&self, pause: Duration) -> Outcome {
        let Some(node) = &self.node else {
            sleep(pause).await;
            return Ok(false);
        };
        let handle = node.handle();
        Ok(handle
            .wait_status(pause, "", |now| health_of(now) != self.health)
            .await
            .is_ok())
    }

    async fn write(&mut self, label: Label) -> Outcome {
        let group = self.group;
        let written = self.core.on_files(move |it| {
            checked_file::write(&*it.options.vfs, &label_path(it, group), &label)
        });
        written.await.map_err(|error| error.to_string())?;
        self.label = Some(label);
        Ok(true)
    }

    async fn revive(&mut self, label: Label) -> Outcome {
        if guard(&self.core.revivals).remove(&self.group) {
            return self.write(label).await;
        }
        Err("the directory does not know this replica, which may be unfinished; call `recover` here if it has the \
             latest data, or remove it with `offline::delete`".to_owned())
    }

    /// Learns from the other replicas that the group takes commands, for a leader that cannot reach the directory.
    async fn adopt_label(&mut self) {
        let entry = self.orders.as_ref().and_then(|it| it.current.as_ref());
        let Some((label, entry)) = self.label.filter(|it| !it.is_serving).zip(entry) else {
            return;
        };
        let ask = async {
            let reports = self.core.reports(self.group, entry).await;
            Ok(reports
                .values()
                .all(|it| it.served_as() != Some(label.generation)))
        };
        // A question that is overtaken gives `true` too.
        let must_wait = self.unless_overtaken(ask).await;
        if must_wait == Ok(false)
            && let Err(reason) = self
                .write(Label {
                    is_serving: true,
                    ..label
                })
                .await
        {
            self.obstacle = Some(reason);
        }
    }

    async fn start(&mut self, origin: Origin) -> Outcome {
        let is_restore = matches!(origin, Origin::Backup { .. });
        match Box::pin(self.open(origin)).await {
            Ok(node) => {
                self.node = Some(node);
                self.failure = None;
            }
            Err(error) => {
                tracing::error!(group = self.group.get(), %error, "a replica cannot start");
                // `data_dir` stands for a state file that is missing.
                let is_lost = error.is_corruption()
                    || matches!(
                        error,
                        RaftStoreError::StoreLost { .. }
                            | RaftStoreError::Config {
                                field: "data_dir",
                                ..
                            }
                    );
                self.health = if is_lost && !is_restore {
                    Health::Broken
                } else {
                    Health::Unstarted
                };
                self.failure = Some(error.to_string());
            }
        }
        Ok(self.node.is_some())
    }

    async fn open(&self, origin: Origin) -> Result<RaftNode, RaftStoreError> {
        let core = &self.core;
        let group = self.group;
        let mut backup = None;
        let initial_members = match origin {
            Origin::Join => Vec::new(),
            Origin::Form(hosts) => hosts
                .iter()
                .map(|host| core.member(host))
                .collect::<Result<_, _>>()?,
            Origin::Backup {
                path,
                fingerprint,
                min_index,
            } => {
                if core.fingerprint(group, path.as_ref()).await? != fingerprint {
                    return Err(RaftStoreError::Config {
                        field: "backup",
                        reason: format!(
                            "{path} has become another backup; put the first one back, or call `restore` again"
                        ),
                    });
                }
                // An earlier attempt may have left files. The group has taken no command yet.
                core.on_files(move |it| {
                    offline::delete(&it.options.vfs, &it.config.data_dir, group)
                })
                .await?;
                backup = Some((path.into(), min_index));
                vec![core.member(core.name())?]
            }
        };
        let mut options = core.context().options.clone();
        let limits = &mut options.limits;
        limits.logs_kept_behind_snapshot = limits.logs_kept_behind_snapshot.min(KEPT_ENTRIES);
        limits.log_bytes_kept_behind_snapshot =
            limits.log_bytes_kept_behind_snapshot.min(KEPT_BYTES);
        let config = RaftNodeConfig {
            initial_members,
            ..core.context().config.clone()
        };
        let mut builder = RaftNode::builder(config).options(options);
        builder.parts.beside = Some((core.raft.clone(), group));
        builder.parts.is_hosted = true;
        builder.parts.backup = backup;
        (core.start)(builder).await
    }

    async fn stop(&mut self) {
        if let Some(mut node) = self.node.take() {
            if self.health != Health::Failed {
                self.health = Health::Stopped;
            }
            self.publish();
            node.shutdown().await;
        }
    }

    /// Whether a crash has interrupted the creation or the deletion of a replica. Its label comes first and goes last.
    async fn has_remains(&self) -> bool {
        let group = self.group;
        let has_label = move |it: &Context| {
            Ok(label_files(it, group)
                .iter()
                .any(|path| it.options.vfs.exists(path).unwrap_or(false)))
        };
        self.health == Health::Absent && matches!(self.core.on_files(has_label).await, Ok(true))
    }

    async fn delete(&mut self) -> Outcome {
        self.stop().await;
        let group = self.group;
        let deleted = self.core.on_files(move |it| {
            offline::delete(&it.options.vfs, &it.config.data_dir, group)?;
            let vfs = &*it.options.vfs;
            for path in label_files(it, group) {
                checked_file::remove(vfs, &path)?;
            }
            let dir = it.config.data_dir.join("raft");
            vfs.sync_dir(&dir)
                .map_err(RaftStoreError::io("sync the directory", &dir))
        });
        deleted.await.map_err(|error| error.to_string())?;
        tracing::info!(group = group.get(), "deleted a replica");
        self.label = None;
        self.health = Health::Absent;
        self.failure = None;
        Ok(true)
    }

    async fn is_removed(&self) -> bool {
        let entry = self.orders.as_ref().and_then(|it| it.current.as_ref());
        let mut leadership = None;
        let ask = async {
            leadership = self.core.find_leader(self.group, entry).await;
            Ok(false)
        };
        drop(self.unless_overtaken(ask).await);
        leadership.is_some_and(|it| !it.members.contains_key(self.core.name()))
    }

    async fn name_donors(&self) {
        if self.health == Health::Rebuilding
            && let Some(node) = &self.node
            && let Some(Orders {
                current: Some(entry),
                ..
            }) = &self.orders
        {
            let reports = self
                .core
                .reports(self.group, entry)
                .await
                .into_iter()
                .filter(|(_, it)| it.last_log.is_some());
            node.handle().set_donors(
                reports
                    .filter_map(|(host, it)| Some((host, it.raft_id?)))
                    .collect(),
            );
        }
    }

    async fn check_membership(&mut self) -> Outcome {
        self.name_donors().await;
        let is_broken = self.health.needs_replacing();
        if is_broken && !self.replaceable_at.left().is_zero() || !self.is_removed().await {
            return Ok(false);
        }
        // A leader may add a running replica at any time, but not a stopped one.
        self.stop().await;
        if !self.is_removed().await {
            return Ok(false);
        }
        if is_broken {
            self.replaceable_at = RaftInstant::after(REPLACEMENT_PAUSE);
        }
        self.delete().await
    }

    /// The next step waits for the new orders.
    async fn report(&self, command: Command) -> Outcome {
        let proposed = self
            .core
            .propose(command, RaftInstant::after(self.core.raft.deadline))
            .await;
        proposed.map(|()| false).map_err(|error| error.to_string())
    }

    async fn lead(&self, entry: &Entry) -> Outcome {
        let core = &self.core;
        let text = |error: RaftStoreError| error.to_string();
        let client = self
            .node
            .as_ref()
            .map(RaftNode::client)
            .ok_or("it does not run")?;
        let members = client.handle.membership().map_err(text)?;
        let is_complete = members.members().count() == entry.hosts.len()
            && followers(&client.handle) == entry.hosts;
        let change = if is_complete {
            None
        } else {
            changes::next(
                core.name(),
                &entry.hosts,
                &members,
                &core.reports(self.group, entry).await,
            )?
        };
        if change.is_none() && entry.is_settled {
            return Ok(false);
        }

        // This host may be cut off from the directory, or from its group.
        let is_current = core
            .read(client.deadline, |it| it.entry(self.group) == Some(entry))
            .await
            .map_err(text)?;
        client
            .read_barrier()
            .await
            .map_err(|error| error.to_string())?;
        let now = client.handle.membership().map_err(text)?;
        if !is_current
            || !now.committed
            || now.voters != members.voters
            || now.members().ne(members.members())
        {
            return Ok(false);
        }
        let changed = match change {
            None => return self.report(entry.command(self.group, Event::Settled)).await,
            Some(Change::Finish) => {
                client
                    .handle
                    .set_voters(&members.voter_ids(), client.deadline)
                    .await
            }
            Some(Change::Add(host)) => {
                client
                    .add_member(&core.member(&host).map_err(text)?.to_string())
                    .await
            }
            Some(Change::Remove(host)) => client.remove_member(host.as_str()).await,
        };
        changed.map(|()| true).map_err(text)
    }
}
