//! The handle of a running member: start, join, inspect and leave.

mod application;

use std::fmt::Display;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{
    Address, BoxFuture, Clock, Datagram, Entropy, MonoTime, NodeInfo, NodeName, OsEntropy,
    SystemClock,
};
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::task::JoinHandle;

use self::application::Channels;
use crate::config::{SharedSecret, SwimConfig};
use crate::destination::Destination;
use crate::detector::Detector;
use crate::error::SwimError;
use crate::protocol::join::MAX_SEEDS;
use crate::runtime::application::Application;
use crate::runtime::builder::MembershipBuilder;
use crate::runtime::driver::{Command, Driver, Saving};
use crate::runtime::event_log::{EventLog, EventStream};
use crate::runtime::member_events::MemberEvents;
use crate::runtime::resolver::Resolver;
use crate::runtime::state_file::SavedState;
use crate::runtime::udp::UdpDatagram;
use crate::runtime::views::MembershipViews;
use crate::view::{Member, MemberState, MembershipView};
use crate::wire::profile::MAX_METADATA_BYTES;

/// Capacity of the driver's command queue. Callers wait when it is full.
const COMMAND_QUEUE: usize = 16;

/// The I/O interfaces of a [`Membership`], for [`Membership::with_ports`].
#[derive(Clone)]
pub struct SwimPorts {
    /// The bound socket. Its `recv_from` must be cancel safe.
    pub datagram: Arc<dyn Datagram>,
    /// The clock. It must advance with tokio's time, because the driver sleeps on tokio timers.
    pub clock: Arc<dyn Clock>,
    /// Seeds the protocol's random choices.
    pub entropy: Arc<dyn Entropy>,
    /// An optional fallback probe for members that do not reply over UDP. It prevents false
    /// suspicions when a firewall drops UDP.
    pub stream: Option<Arc<dyn StreamProbe>>,
}

/// Probes a member over a stream transport such as TCP.
pub trait StreamProbe: Send + Sync + 'static {
    /// Returns whether `member` replies and has the boot id `boot_id`. The driver drops the future
    /// after `ping_timeout`.
    fn probe(&self, member: NodeName, boot_id: u64, to: Destination) -> BoxFuture<'static, bool>;
}

impl SwimPorts {
    /// Combines a socket with the system clock and the operating system's entropy.
    pub(crate) fn system(datagram: UdpDatagram) -> Self {
        Self {
            datagram: Arc::new(datagram),
            clock: Arc::new(SystemClock::default()),
            entropy: Arc::new(OsEntropy),
            stream: None,
        }
    }
}

impl std::fmt::Debug for SwimPorts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SwimPorts").finish_non_exhaustive()
    }
}

/// A cloneable handle to a running SWIM member. Start one with [`Membership::builder`].
///
/// The member stops on [`Membership::leave`], on [`Membership::shutdown`], when the last handle is
/// dropped, or when shutdown is signalled. All but the first look like a crash to the other members.
/// Only the two methods wait until the socket and the state file are released.
///
/// The protocol task runs on the runtime that started it. Blocking I/O on that runtime delays
/// probes.
#[derive(Debug, Clone)]
pub struct Membership {
    local: Address,
    join_timeout: Duration,
    commands: mpsc::Sender<Command>,
    view: watch::Receiver<Arc<MembershipView>>,
    views: rivven_core_types::watch::Receiver<Arc<MembershipView>>,
    /// The member addresses that the state file held at startup.
    remembered: Arc<[Address]>,
    /// An unread stream, through which [`Membership::member_events`] subscribes.
    stream: EventStream,
    application: Channels,
    /// The driver's task, until a caller has seen it end. A panic cannot leave it half changed.
    task: Arc<AssertUnwindSafe<Mutex<Option<JoinHandle<()>>>>>,
}

impl Membership {
    /// Returns a builder for a member called `name` that binds UDP on `addr` (`host:port`).
    ///
    /// The name must be unique in the cluster. Port 0 picks a free port, which
    /// [`Membership::local_addr`] reports. [`MembershipBuilder::start`] validates both arguments.
    pub fn builder(name: impl AsRef<str>, addr: impl Display) -> MembershipBuilder {
        MembershipBuilder::new(name.as_ref().to_owned(), addr.to_string())
    }

    /// Binds UDP and starts a member that knows no other members. Call [`Membership::join`] next.
    ///
    /// The socket binds to `config.bind_addr`, or else to the node's `cluster_addr`. If
    /// `cluster_addr` has port 0, the node advertises the bound port. The member stops when
    /// `shutdown_rx` becomes `true`. Dropping the sender does not stop it.
    ///
    /// # Errors
    /// The errors of [`Detector::new`], [`SwimError::Bind`] and [`SwimError::State`]. Nothing is
    /// started.
    pub async fn new(
        local_node: NodeInfo,
        config: SwimConfig,
        shutdown_rx: watch::Receiver<bool>,
    ) -> Result<Self, SwimError> {
        config.validate_for(&local_node)?;
        let datagram = match config.bind_addr {
            Some(address) => bind(address.to_string(), &[address]).await?,
            None => resolve_and_bind(&local_node.cluster_addr).await?,
        };
        let ports = SwimPorts::system(datagram);
        Self::with_ports(local_node, config, ports, shutdown_rx).await
    }

    /// Like [`Membership::new`], with the caller's socket, clock and entropy.
    ///
    /// # Errors
    /// As for [`Membership::new`].
    #[expect(
        clippy::unused_async,
        reason = "the same shape as `new`; and it must be called within a runtime"
    )]
    pub async fn with_ports(
        mut local_node: NodeInfo,
        mut config: SwimConfig,
        ports: SwimPorts,
        shutdown_rx: watch::Receiver<bool>,
    ) -> Result<Self, SwimError> {
        let bound = ports.datagram.local_addr();
        let bound = bound.map_err(|source| SwimError::Bind {
            address: local_node.cluster_addr.to_string(),
            source,
        })?;
        if local_node.cluster_addr.port() == 0 {
            let host = local_node.cluster_addr.host().to_owned();
            let address = Address::new(host, bound.port());
            local_node.cluster_addr = address.map_err(|_| SwimError::UnusableAddress {
                address: local_node.cluster_addr.clone(),
            })?;
        }
        let saved = restore(&mut config, ports.clock.as_ref())?;
        config.stream_fallback = ports.stream.is_some();
        let saving = config.state_file.clone().map(|path| Saving {
            path,
            boot_id: saved.boot_id,
            saved: saved.peers.clone(),
            next: ports.clock.now(),
            writing: None,
        });
        let stream_timeout = config.ping_timeout;
        let join_timeout = config.join_timeout;
        let application = Application::new();
        let channels = Channels::new(&application, config.ping_interval);
        let local = local_node.cluster_addr.clone();
        let seed = ports.entropy.next_u64();
        let detector = Detector::new(local_node, config, seed, ports.clock.now())?;
        let first = Arc::new(detector.view());
        let log = EventLog::new(Arc::clone(&first));
        let stream = log.reader();
        let views_tx = rivven_core_types::watch::Sender::new(Arc::clone(&first));
        let views = views_tx.subscribe();
        let (view_tx, view) = watch::channel(first);
        let (commands, commands_rx) = mpsc::channel(COMMAND_QUEUE);
        let driver = Driver {
            detector,
            datagram: ports.datagram,
            clock: ports.clock,
            resolver: Resolver::new(bound),
            commands: commands_rx,
            shutdown: shutdown_rx,
            view: view_tx,
            views: views_tx,
            join_waiters: Vec::new(),
            leave_waiters: Vec::new(),
            application,
            log,
            events: Vec::new(),
            stream: ports.stream,
            stream_timeout,
            stream_probes: tokio::task::JoinSet::new(),
            saving,
            next_cleartext_warning: MonoTime::default(),
        };
        let task = tokio::spawn(driver.run());
        Ok(Self {
            local,
            join_timeout,
            commands,
            view,
            views,
            remembered: saved.peers.into(),
            stream,
            application: channels,
            task: Arc::new(AssertUnwindSafe(Mutex::new(Some(task)))),
        })
    }

    /// Contacts the seeds and waits until one replies.
    ///
    /// Each seed is `host:port`. Host names are resolved in the background and refreshed
    /// periodically. The node ignores its own address, and returns at once if no other seed
    /// remains. Otherwise it also contacts the members in the state file. It keeps the seeds and
    /// retries them whenever it has no live peer.
    ///
    /// # Errors
    /// - [`SwimError::InvalidSeed`] for a malformed seed.
    /// - [`SwimError::InvalidConfig`] for more than 64 seeds.
    /// - [`SwimError::NoSeedAnswered`] after `join_timeout`. This error is retriable.
    /// - [`SwimError::Stopped`].
    pub async fn join<S: Display>(&self, seeds: &[S]) -> Result<(), SwimError> {
        let mut addresses = parse_seeds(seeds)?;
        addresses.retain(|address| *address != self.local);
        if addresses.is_empty() {
            return Ok(());
        }
        check_seed_count(&addresses)?;
        let first_contact = self.contact(addresses.clone()).await?;
        match tokio::time::timeout(self.join_timeout, first_contact).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(SwimError::Stopped),
            Err(_) => Err(SwimError::NoSeedAnswered {
                seeds: addresses,
                waited: self.join_timeout,
            }),
        }
    }

    /// Starts contacting `seeds` and the members in the state file. The returned channel completes
    /// on the first reply.
    pub(crate) async fn contact(
        &self,
        mut seeds: Vec<Address>,
    ) -> Result<oneshot::Receiver<()>, SwimError> {
        let (contacted, first_contact) = oneshot::channel();
        seeds.extend(self.remembered.iter().cloned());
        seeds.truncate(MAX_SEEDS);
        let sent = self.commands.send(Command::Join { seeds, contacted }).await;
        sent.map(|()| first_contact).map_err(|_| SwimError::Stopped)
    }

    /// Returns the members that are alive or suspected, including this node, sorted by name.
    pub fn live_members(&self) -> Vec<Member> {
        self.view().live().cloned().collect()
    }

    /// Waits until at least `count` members, including this node, are alive or suspected, and
    /// returns them sorted by name.
    ///
    /// # Errors
    /// [`SwimError::TooFewMembers`] after `timeout`, or [`SwimError::Stopped`].
    pub async fn wait_for_members(
        &self,
        count: usize,
        timeout: Duration,
    ) -> Result<Vec<Member>, SwimError> {
        let mut views = self.view.clone();
        let reached = views.wait_for(|view| view.live().count() >= count);
        match tokio::time::timeout(timeout, reached).await {
            Ok(Ok(view)) => Ok(view.live().cloned().collect()),
            Ok(Err(_)) => Err(SwimError::Stopped),
            Err(_) => Err(SwimError::TooFewMembers {
                wanted: count,
                live: self.view().live().map(|m| m.name().clone()).collect(),
                waited: timeout,
            }),
        }
    }

    /// Subscribes to joins, suspicions, failures and departures of the other members.
    ///
    /// The stream starts with [`MemberEvent::Joined`](crate::MemberEvent::Joined) for each member
    /// that is live now, and includes every change after this call.
    pub fn member_events(&self) -> MemberEvents {
        MemberEvents::new(self.stream.resubscribe())
    }

    /// Returns all members sorted by name, including this node and the tombstones of dead and
    /// departed members.
    pub fn members(&self) -> Vec<Member> {
        self.view.borrow().members.clone()
    }

    /// Returns the state of a member, or `None` if it is unknown.
    pub fn state_of(&self, name: &NodeName) -> Option<MemberState> {
        self.view.borrow().get(name).map(|member| member.state)
    }

    /// Returns the current view.
    pub fn view(&self) -> Arc<MembershipView> {
        Arc::clone(&self.view.borrow())
    }

    /// Returns the address that this node advertises, with port 0 replaced by the bound port.
    pub fn local_addr(&self) -> &Address {
        &self.local
    }

    /// Returns a watch channel of the current view, which closes when the membership stops.
    ///
    /// A slow reader sees only the newest view. [`MembershipView::changes_since`] computes what
    /// changed in between. The first `changed` may report a view from before this call.
    /// [`Membership::views`] offers the views as a `Stream`.
    pub fn events(&self) -> watch::Receiver<Arc<MembershipView>> {
        self.view.clone()
    }

    /// Subscribes to the views, starting with the current one.
    pub fn views(&self) -> MembershipViews {
        MembershipViews::new(self.views.clone())
    }

    /// Subscribes to the protocol's events in order, including broadcasts and messages.
    ///
    /// The stream starts with a snapshot, and includes every event after this call returns, however
    /// late it is first read. A reader that lags too far receives a new snapshot in place of the
    /// events that it missed. [`Membership::member_events`] is simpler if only changes of members
    /// matter.
    ///
    /// # Errors
    /// [`SwimError::Stopped`].
    pub async fn subscribe(&self) -> Result<EventStream, SwimError> {
        let (done, stream) = oneshot::channel();
        self.ask(Command::Subscribe { done }, stream).await
    }

    /// Replaces this node's application metadata and gossips it to all members.
    ///
    /// # Errors
    /// [`SwimError::InvalidConfig`] for more than 512 bytes, or [`SwimError::Stopped`].
    pub async fn set_metadata(&self, metadata: Bytes) -> Result<(), SwimError> {
        SwimError::check_length("metadata", &metadata, MAX_METADATA_BYTES)?;
        let sent = self.commands.send(Command::SetMetadata(metadata)).await;
        sent.map_err(|_| SwimError::Stopped)
    }

    /// Starts accepting datagrams authenticated with another secret, and returns its key id.
    ///
    /// A rotation has three steps: this one, [`Membership::use_key`] and
    /// [`Membership::remove_key`]. Finish each step on all nodes before starting the next. The
    /// rotation then causes no suspicions.
    ///
    /// # Errors
    /// [`SwimError::NoKeys`], [`SwimError::InvalidConfig`] or [`SwimError::Stopped`].
    pub async fn install_secret(&self, secret: SharedSecret) -> Result<u8, SwimError> {
        let (done, result) = oneshot::channel();
        self.ask(Command::Install { secret, done }, result).await?
    }

    /// Makes `key` the primary key, which this node prefers for sending.
    ///
    /// # Errors
    /// [`SwimError::NoKeys`], [`SwimError::UnknownKey`] or [`SwimError::Stopped`].
    pub async fn use_key(&self, key: u8) -> Result<(), SwimError> {
        let (done, result) = oneshot::channel();
        self.ask(Command::Use { key, done }, result).await?
    }

    /// Stops accepting datagrams authenticated with `key`, after a grace period of ten seconds.
    ///
    /// # Errors
    /// [`SwimError::NoKeys`], [`SwimError::UnknownKey`], [`SwimError::PrimaryKey`] or
    /// [`SwimError::Stopped`].
    pub async fn remove_key(&self, key: u8) -> Result<(), SwimError> {
        let (done, result) = oneshot::channel();
        self.ask(Command::Remove { key, done }, result).await?
    }

    /// Replaces all secrets, as if the node had restarted with `secret`.
    ///
    /// The first secret in `secret` becomes the primary key. Those added by `with_previous` are
    /// used with members that do not have it yet. All other keys are removed as by
    /// [`Membership::remove_key`].
    ///
    /// # Errors
    /// [`SwimError::NoKeys`], [`SwimError::InvalidConfig`] or [`SwimError::Stopped`]. The keys are
    /// then unchanged.
    pub async fn replace_secrets(&self, secret: SharedSecret) -> Result<(), SwimError> {
        let (done, result) = oneshot::channel();
        self.ask(Command::Replace { secret, done }, result).await?
    }

    async fn ask<T>(&self, command: Command, answer: oneshot::Receiver<T>) -> Result<T, SwimError> {
        let sent = self.commands.send(command).await;
        sent.map_err(|_| SwimError::Stopped)?;
        answer.await.map_err(|_| SwimError::Stopped)
    }

    /// Announces this node's departure and stops.
    ///
    /// Returns when three members have acknowledged it (all members, if there are fewer), or after
    /// six protocol periods. Whatever the result, all is released as after [`Membership::shutdown`].
    ///
    /// # Errors
    /// [`SwimError::Stopped`] if the membership had already stopped.
    pub async fn leave(&self) -> Result<(), SwimError> {
        let (done, finished) = oneshot::channel();
        let result = self.ask(Command::Leave { done }, finished).await;
        self.released().await;
        result
    }

    /// Stops without notice, so that the other members report this node as dead.
    ///
    /// When it returns, the node's tasks have ended, its socket is closed and its state file is no
    /// longer written. That also holds if the node had already stopped or is stopping.
    pub async fn shutdown(&self) {
        // An error means that the driver is stopping already.
        drop(self.commands.send(Command::Shutdown).await);
        self.released().await;
    }

    async fn released(&self) {
        let mut task = self.task.lock().await;
        if let Some(running) = task.as_mut() {
            // A driver that panicked or was cancelled has dropped what it held.
            drop(running.await);
            *task = None;
        }
    }
}

/// Loads the state file and chooses the boot id: the configured one, or else the greater of the
/// wall clock and the previous boot id plus one.
fn restore(config: &mut SwimConfig, clock: &dyn Clock) -> Result<SavedState, SwimError> {
    let failed = |path: &std::path::Path| {
        let path = path.to_owned();
        move |source| SwimError::State { path, source }
    };
    let mut saved = match &config.state_file {
        Some(path) => SavedState::load(path).map_err(failed(path))?,
        None => SavedState::default(),
    };
    let wall = u64::try_from(clock.wall().0).unwrap_or(0);
    let boot_id = config
        .boot_id
        .unwrap_or_else(|| wall.max(saved.boot_id.saturating_add(1)));
    config.boot_id = Some(boot_id);
    saved.boot_id = boot_id;
    if let Some(path) = &config.state_file {
        // Persist the boot id before sending any datagram, so that the next start picks a greater
        // one.
        saved.store(path).map_err(failed(path))?;
    }
    Ok(saved)
}

pub(crate) fn parse_seeds<S: Display>(seeds: &[S]) -> Result<Vec<Address>, SwimError> {
    let parse = |seed: String| {
        let address = seed.parse::<Address>();
        address.map_err(|source| SwimError::InvalidSeed { seed, source })
    };
    seeds.iter().map(S::to_string).map(parse).collect()
}

pub(crate) fn check_seed_count(seeds: &[Address]) -> Result<(), SwimError> {
    if seeds.len() > MAX_SEEDS {
        let reason = format!("{} given; at most {MAX_SEEDS} are allowed", seeds.len());
        return Err(SwimError::config("seeds", reason));
    }
    Ok(())
}

/// Binds the first usable IP address that `address` resolves to.
pub(crate) async fn resolve_and_bind(address: &Address) -> Result<UdpDatagram, SwimError> {
    let found = tokio::net::lookup_host((address.host(), address.port())).await;
    let found: Vec<SocketAddr> = found
        .map_err(|source| SwimError::Bind {
            address: address.to_string(),
            source,
        })?
        .collect();
    bind(address.to_string(), &found).await
}

async fn bind(address: String, candidates: &[SocketAddr]) -> Result<UdpDatagram, SwimError> {
    let none = std::io::Error::new(
        std::io::ErrorKind::NotFound,
        "the name resolves to no address",
    );
    let mut source = none;
    for candidate in candidates {
        match UdpDatagram::bind(*candidate).await {
            Ok(datagram) => return Ok(datagram),
            Err(error) => source = error,
        }
    }
    Err(SwimError::Bind { address, source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_command_sent_while_the_driver_stops_is_refused() {
        let address: Address = "127.0.0.1:0".parse().unwrap();
        let node = NodeInfo::new(NodeName::new("a").unwrap(), address.clone(), address);
        let (stop, shutdown) = watch::channel(false);
        let membership = Membership::new(node, SwimConfig::default(), shutdown);
        let commands = membership.await.unwrap().commands;
        // A send reserves its slot first and fills it afterwards.
        let slot = commands.reserve().await.unwrap();
        stop.send(true).unwrap();
        commands.closed().await;
        let (done, answer) = oneshot::channel();
        slot.send(Command::Leave { done });
        let answer = tokio::time::timeout(Duration::from_secs(20), answer).await;
        assert!(matches!(answer, Ok(Err(_))), "{answer:?}");
    }
}
