//! Reloads the TLS files of the peer port, the listeners and the admin port.
//!
//! Ports that share a file form a group. A group's files are read once, every port checks those
//! contents, and then all switch to them or none does. Refused files are tried again until they load.

mod renewal;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use rivven_cluster::transport::pem_files::{FileContents, FileError, FileStamp};
use rivven_cluster::transport::{Security, TlsConfig, TlsFiles};
use rivven_cluster::types::NodeName;
use rivven_core_types::Unpoisoned;
use rivven_core_types::metrics::{Counter, Family};

use crate::config::{ClientAccess, PortTls};
use crate::metrics::{TLS_REFUSED_FILES, catalogue};

const LOG: &str = "rivven_node::node::reload";

/// How often the files are checked. A change is read once two checks agree, so that a certificate
/// is not tried without the key that is copied after it.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// After how many checks refused files are tried again although they seem unchanged.
const RETRY_POLLS: u32 = 5;

/// Makes the transport take the supplied contents. Returns when its certificate expires.
pub(super) type ReloadPeers<'a> = &'a dyn Fn() -> Result<Option<SystemTime>, String>;

/// The transport between nodes, with mutual TLS.
struct Peers {
    node: NodeName,
    config: TlsConfig,
    files: TlsFiles,
    supplied: Arc<Mutex<FileContents>>,
}

/// Ports that are linked by the files that they share.
#[derive(Default)]
struct Group {
    peers: Option<Peers>,
    ports: Vec<PortTls>,
    /// The state of the files at the last check.
    seen: FileStamp,
    /// Their state when they were last read.
    tried: FileStamp,
    /// Why they were refused then, and how many checks ago that was.
    refusal: Option<(String, u32)>,
}

/// All TLS files of a node.
pub(super) struct Certificates {
    groups: Vec<Group>,
    in_use: FileContents,
    ca_files: Vec<PathBuf>,
}

impl Certificates {
    /// Takes over the files of `access` and of `security`, which no longer watches its own.
    pub(super) fn new(access: &ClientAccess, node: &NodeName, security: &mut Security) -> Self {
        let mut all = Self {
            groups: Vec::new(),
            in_use: access.tls_contents.clone(),
            ca_files: Vec::new(),
        };
        if let Security::MutualTls(config) = security
            && let Some(files) = config.tls_files().cloned()
        {
            all.in_use = all.in_use.or(&FileContents::read(files.paths()));
            all.ca_files.push(files.ca.clone());
            let supplied = Arc::new(Mutex::new(all.in_use.clone()));
            *config = config.clone().with_contents(Arc::clone(&supplied));
            let (node, config) = (node.clone(), config.clone());
            all.add(Group {
                peers: Some(Peers {
                    node,
                    config,
                    files,
                    supplied,
                }),
                ..Group::default()
            });
        }
        for port in &access.tls_ports {
            all.ca_files.extend(port.files.client_ca.clone());
            all.add(Group {
                ports: vec![port.clone()],
                ..Group::default()
            });
        }
        all
    }

    /// Adds `new`, joined with the groups that share a file with it, under any name.
    fn add(&mut self, mut new: Group) {
        let real = |path: &Path| std::fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let files: Vec<_> = new.paths().map(real).collect();
        let shares = |group: &mut Group| group.paths().any(|path| files.contains(&real(path)));
        for group in self.groups.extract_if(.., shares) {
            new.peers = new.peers.or(group.peers);
            new.ports.splice(..0, group.ports);
        }
        self.groups.push(new);
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Why the files of each group are refused, if they are.
    pub(super) fn refusals(&self) -> impl Iterator<Item = &str> {
        let refused = self.groups.iter().flat_map(|group| &group.refusal);
        refused.map(|(reason, _)| reason.as_str())
    }

    /// Reloads the groups whose files have changed or were refused, or all if `is_requested`. It
    /// logs each outcome, and blocks.
    pub(super) fn poll(&mut self, is_requested: bool, reload_peers: ReloadPeers<'_>) {
        for group in &mut self.groups {
            if group.is_due() || is_requested {
                group.reload(&mut self.in_use, &self.ca_files, is_requested, reload_peers);
            }
        }
        let refused = u32::try_from(self.refusals().count()).unwrap_or(u32::MAX);
        TLS_REFUSED_FILES.get().set(refused);
    }
}

impl Group {
    fn paths(&self) -> impl Iterator<Item = &Path> {
        let peers = self.peers.iter().flat_map(|peers| peers.files.paths());
        peers.chain(self.ports.iter().flat_map(|port| port.files.paths()))
    }

    /// Whether `path` is a revocation list or the peers' deny list.
    fn is_list(&self, path: &Path) -> bool {
        let denied = self.peers.iter().flat_map(|peers| &peers.files.denied);
        let revoked = self.ports.iter().flat_map(|port| &port.files.client_crl);
        denied.chain(revoked).any(|list| list == path)
    }

    fn is_due(&mut self) -> bool {
        let stamp = FileStamp::of(self.paths());
        let is_settled = std::mem::replace(&mut self.seen, stamp) == self.seen;
        let is_overdue = self.refusal.as_mut().is_some_and(|(_, polls)| {
            *polls = polls.saturating_add(1);
            *polls >= RETRY_POLLS
        });
        is_settled && self.seen != self.tried || is_overdue
    }

    fn reload(
        &mut self,
        in_use: &mut FileContents,
        ca_files: &[PathBuf],
        is_requested: bool,
        reload_peers: ReloadPeers<'_>,
    ) {
        self.tried = self.seen.clone();
        let part = |lists| FileContents::read(self.paths().filter(|p| self.is_list(p) == lists));
        let parts = [part(true), part(false)];
        let mut switch = |new: &FileContents, is_forced: bool| {
            let new = new.or(in_use);
            if is_forced || new != *in_use {
                self.switch(in_use, &new, ca_files, reload_peers)?;
                *in_use = new;
            }
            Ok::<(), String>(())
        };
        let Err(reason) = switch(&parts[0].or(&parts[1]), is_requested) else {
            if self.refusal.take().is_some() {
                tracing::info!(target: LOG, "the certificate files are no longer refused");
            }
            return;
        };
        // A bad certificate must not hold up a revocation, nor a bad list a renewal.
        parts.iter().for_each(|part| drop(switch(part, false)));
        if is_requested
            || self
                .refusal
                .as_ref()
                .is_none_or(|(last, _)| *last != reason)
        {
            self.report(&reason);
        }
        self.refusal = Some((reason, 0));
    }

    /// Switches every port from `old` to `new`, if all of them accept that.
    fn switch(
        &self,
        old: &FileContents,
        new: &FileContents,
        ca_files: &[PathBuf],
        reload_peers: ReloadPeers<'_>,
    ) -> Result<(), String> {
        let text = |error: FileError| error.to_string();
        if let Some(peers) = &self.peers {
            peers
                .config
                .check_contents(&peers.node, new)
                .map_err(text)?;
        }
        let checked = self
            .ports
            .iter()
            .map(|p| renewal::check(p, (old, new), ca_files));
        let dropped = checked.collect::<Result<Vec<_>, _>>().map_err(text)?;
        if let Some(peers) = &self.peers {
            *peers.supplied.lock().unpoisoned() = new.clone();
            let expiry = reload_peers()?.and_then(|at| jiff::Timestamp::try_from(at).ok());
            let expires = expiry.unwrap_or(jiff::Timestamp::MAX);
            tracing::info!(target: LOG, %expires, "read the new certificates");
        }
        for (port, dropped) in self.ports.iter().zip(dropped) {
            port.tls.reload_from(new).map_err(text)?;
            if !dropped.is_empty() {
                let (name, hosts) = (&port.name, dropped.join(", "));
                tracing::warn!(target: LOG, "the new certificate of {name} no longer names {hosts}");
            }
        }
        Ok(())
    }

    /// Logs a refusal, and counts it with the reloads of each kind of port.
    fn report(&self, reason: &str) {
        let counters = [
            self.peers.as_ref().map(|_| "rivven_tls_reloads_total"),
            self.ports
                .first()
                .map(|_| "rivven_client_tls_reloads_total"),
        ];
        for metric in catalogue().filter(|metric| counters.contains(&Some(metric.name()))) {
            Family::<Counter, 1>::new(metric)
                .with(["failed"])
                .increment(1);
        }
        let of = self.peers.as_ref().map_or(" for clients", |_| "");
        tracing::warn!(target: LOG, %reason, "the new certificates{of} are not used, the old ones stay");
    }
}
