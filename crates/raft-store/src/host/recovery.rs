//! The backup and the restore of a hosted group, and its recovery from a lost quorum.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use rivven_core_types::{LogIndex, RaftGroupId};

use super::core::Core;
use super::directory::{Command, Event, Stage, list};
use super::{GroupHost, RETRY_PAUSE, changes};
use crate::error::RaftStoreError;
use crate::network::exports::Fetch;
use crate::runtime::{RaftInstant, sleep};
use crate::storage::backup::{self, Partial};
use crate::storage::engine::Source;
use crate::storage::snapshot::SnapshotDir;

impl Core {
    fn snapshots(&self, group: RaftGroupId) -> SnapshotDir {
        let context = self.context();
        SnapshotDir::existing(
            Arc::clone(&context.options.vfs),
            &context.config.data_dir,
            group,
            u64::MAX,
        )
    }

    pub(super) async fn fingerprint(
        &self,
        group: RaftGroupId,
        path: &Path,
    ) -> Result<u64, RaftStoreError> {
        let dir = self.snapshots(group);
        let path = path.to_owned();
        self.on(&self.backups, move |_| backup::fingerprint(&dir, &path))
            .await
    }
}

impl<S> GroupHost<S> {
    /// Fetches the state from the leader, or from a follower if that has no room for a copy. It needs no directory.
    /// Each further `attempt` begins with another member.
    async fn download(
        &self,
        group: RaftGroupId,
        path: &Path,
        attempt: usize,
    ) -> Result<(), RaftStoreError> {
        let core = &self.core;
        let Some(found) = core.find_leader(group, None).await else {
            let is_unknown = matches!(
                core.read(core.raft.deadline.min(self.deadline), |it| it
                    .entry(group)
                    .is_none())
                    .await,
                Ok(true)
            );
            if is_unknown
                && self
                    .strays(group, RaftInstant::after(self.deadline))
                    .await?
                    .is_empty()
            {
                return Err(RaftStoreError::UnknownGroup(group));
            }
            return Err(RaftStoreError::Unavailable(format!(
                "group {group} has no leader with a quorum that takes commands; see `groups()`"
            )));
        };
        self.check_latest(group, &found.leader).await?;
        let dir = self.core.snapshots(group);
        let mut members = Vec::from_iter(found.members);
        members.sort_by_key(|(name, _)| *name != found.leader);
        let first = attempt % members.len().max(1);
        members.rotate_left(first);
        let mut reasons = Vec::new();
        for (name, raft_id) in members {
            let fetch = Fetch {
                rpc: &*core.rpc,
                files: &core.backups,
                dir: &dir,
                from: &name,
                raft_id,
                index: Some(found.committed.get()),
            };
            match fetch.to(path).await {
                Err(RaftStoreError::Unavailable(reason)) => reasons.push(reason),
                fetched => return fetched,
            }
        }
        Err(RaftStoreError::Unavailable(reasons.join("; ")))
    }

    /// Like [`RaftClient::backup`](crate::RaftClient::backup), into a file on this host, wherever the group runs. The
    /// deadline does not end a download that goes on.
    ///
    /// # Errors
    /// [`RaftStoreError::UnknownGroup`], [`RaftStoreError::Io`], or [`RaftStoreError::Unavailable`] without a leader.
    pub async fn backup(
        &self,
        group: RaftGroupId,
        path: impl AsRef<Path>,
    ) -> Result<LogIndex, RaftStoreError> {
        let until = RaftInstant::after(self.deadline);
        match self.try_backup(group, path.as_ref(), 0, until).await {
            // A member keeps its copy for a while, also if that is damaged.
            Err(error) if error.is_corruption() => {
                self.try_backup(group, path.as_ref(), 1, until).await
            }
            done => done,
        }
    }

    async fn try_backup(
        &self,
        group: RaftGroupId,
        path: &Path,
        attempt: usize,
        until: RaftInstant,
    ) -> Result<LogIndex, RaftStoreError> {
        let core = &self.core;
        let dir = self.core.snapshots(group);
        let partial = Partial::new(Arc::clone(&core.context().options.vfs), path);
        loop {
            match self.download(group, &partial.path, attempt).await {
                Err(RaftStoreError::Unavailable(_)) if until.left() > 2 * RETRY_PAUSE => {
                    sleep(RETRY_PAUSE).await
                }
                fetched => break fetched?,
            }
        }
        let source = core.in_memory.clone();
        core.on(&core.backups, move |_| {
            partial.finish(&dir, source.as_ref().and_then(Source::prototype))
        })
        .await
    }

    /// Makes the backup at `path` on this host the state of `group`, with one voter on each of `hosts`. **If the group
    /// exists, its present data is deleted.** The backup may be of any group and cluster. It is verified first.
    ///
    /// Clients wait until the new replicas are complete. The group's log indexes go on above all earlier ones. Keep the
    /// file until the group takes commands.
    ///
    /// # Errors
    /// [`RaftStoreError::Io`], [`RaftStoreError::Corrupt`] or [`RaftStoreError::Config`]: nothing changed.
    pub async fn restore(
        &self,
        group: RaftGroupId,
        path: impl AsRef<Path>,
        hosts: &[impl Display],
    ) -> Result<(), RaftStoreError> {
        let path = std::path::absolute(&path).map_err(RaftStoreError::io("open", path.as_ref()))?;
        let not_unicode = || RaftStoreError::Config {
            field: "backup",
            reason: "its path is not Unicode".to_owned(),
        };
        let stage = Stage::Restoring {
            host: self.core.name().clone(),
            path: path.to_str().ok_or_else(not_unicode)?.to_owned(),
            fingerprint: self.core.fingerprint(group, &path).await?,
        };
        let dir = self.core.snapshots(group);
        let source = self.core.in_memory.clone();
        let last = self
            .core
            .on(&self.core.backups, move |_| {
                backup::verify(&dir, &path, source.as_ref().and_then(Source::prototype))
            })
            .await?;

        let until = RaftInstant::after(self.deadline);
        let old = self.entry(group, until).await?.map(|it| it.generation);
        let mut new = self.new_entry(stage, self.parse(hosts)?);
        new.min_index = last.index;
        let generation = new.generation;
        let strays = self.strays(group, until).await?;
        self.core
            .propose(
                Command::Replace {
                    group,
                    old,
                    new: Some(new),
                    strays,
                },
                until,
            )
            .await?;
        self.wait(group, until, |it| {
            it.entry(group)
                .filter(|entry| entry.generation == generation)
                .map(|entry| entry.stage == Stage::Serving)
        })
        .await
    }

    /// Makes this host's replica the only voter of a group that has lost most of its replicas for good. **Commands that
    /// only the lost or damaged ones had are gone.** The group then grows to its hosts again; move it off those that are gone.
    ///
    /// After the directory was forced, it also lets a replica take commands that has not heard that its group is complete.
    ///
    /// # Errors
    /// [`RaftStoreError::MembershipRefused`] if the group has a quorum, if another replica has more entries, or if a
    /// silent host was not [removed](Self::remove_host). The members stay as they are then.
    pub async fn recover(&self, group: RaftGroupId) -> Result<(), RaftStoreError> {
        let until = RaftInstant::after(self.deadline);
        let core = &self.core;
        let refused = RaftStoreError::MembershipRefused;
        let strays = self.strays(group, until).await?;
        if let [stray] = strays.as_slice() {
            self.revive(group, stray, until).await;
        }
        let mut entry = match strays.as_slice() {
            [] => self
                .entry(group, until)
                .await?
                .ok_or(RaftStoreError::UnknownGroup(group))?,
            // It needs a leader for the backup that takes it back into the directory.
            [stray] if core.client(group, Some(stray.generation)).is_some() => stray.clone(),
            [first, second, ..] => {
                return Err(refused(format!(
                    "group {group} was replaced while the directory was behind, so {} and {} have different data; \
                     `groups()` says which may be unfinished. Copy their data directories, and remove the older replicas \
                     with `offline::delete`",
                    list(&first.holders),
                    list(&second.holders)
                )));
            }
            [stray] => {
                return Err(refused(format!(
                    "group {group} has later data on {}; stop its clients, back it up, and restore it. If it has no leader, recover it there first",
                    list(&stray.holders)
                )));
            }
        };
        let removed = core.read(until.left(), |it| it.removed.clone()).await?;
        let client = core.client(group, Some(entry.generation));
        let own = client
            .as_ref()
            .and_then(|it| it.handle.member(it.raft_id()));
        let Some((client, own)) = client.zip(own) else {
            return Err(refused(format!(
                "no member of group {group} runs on {}; its replica is missing or empty, unless `groups()` says why it has not started",
                core.name()
            )));
        };
        let reports = core.reports(group, &entry).await;
        let is_unfinished = entry.stage != Stage::Serving && entry.era != core.era();
        if !changes::has_quorum(&client.handle.voter_sets()?, &reports) {
            if !strays.is_empty() {
                // The directory cannot record where its recovery has begun, so all hosts must choose the same one.
                entry.forced_on = reports
                    .iter()
                    .max_by_key(|(_, it)| it.last_log)
                    .map(|(host, _)| host.clone());
            }
            changes::check_force(core.name(), &entry, &removed, &reports).map_err(refused)?;
            if strays.is_empty() {
                core.propose(
                    entry.command(group, Event::Forced(core.name().clone())),
                    until,
                )
                .await?;
            }
            client.handle.force_voters(&[own]).await?;
        } else if strays.is_empty() && !is_unfinished {
            return Err(refused(
                "the group has a quorum, and repairs itself".to_owned(),
            ));
        }
        if is_unfinished {
            self.declare_complete(group, entry.generation, until)
                .await?;
        }
        client.ready(until.left()).await
    }
}
