//! The state that all tasks of a transport share: its configuration, its shutdown phase, and which
//! tasks are still running.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rivven_core_types::{
    Address, BoxFuture, ClusterId, Entropy, Lane, PeerIdentity, Reply, Rng, RpcHandler, RpcRequest,
    limits,
};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use super::admission::HandshakeLimiter;
#[cfg(feature = "quic")]
use super::link::quic::Quic;
use super::lock;
use super::metrics::Calls;
use crate::bootstrap::handle_if_allowed;
#[cfg(feature = "tls")]
use crate::config::Security;
use crate::config::{TransportConfig, TransportLimits};
use crate::error::{HandshakeError, TransportError};
use crate::handshake::LocalIdentity;
#[cfg(feature = "tls")]
use crate::tls::Reloader;

/// Minimum interval between two warnings of the same kind.
const WARN_EVERY: Duration = Duration::from_secs(1);

/// See [`Shared::read_pause`].
const MAX_READ_PAUSE: Duration = Duration::from_secs(2);

/// The memory budget that all connections of the control lane (Raft and heartbeats) share: one Raft
/// append of maximum size from each of eight members.
///
/// The semaphores are fair. In a budget shared with bulk bodies, an append and the heartbeats
/// behind it would wait for those bodies, and the Raft leader would lose its leadership.
const CONTROL_BYTES: usize = 8 * limits::MAX_CONTROL_FRAME_BYTES;

/// The tokio runtimes that run the connections of each lane (traffic class). With two runtimes,
/// record I/O cannot delay a heartbeat.
#[derive(Debug, Clone)]
pub struct TransportRuntimes {
    /// Runs the accept loop, incoming handshakes, and the control and RPC lanes.
    pub control: Handle,
    /// Runs the bulk lane.
    pub data: Handle,
}

impl TransportRuntimes {
    /// Uses the current runtime for everything.
    ///
    /// # Panics
    /// If called outside a tokio runtime, as [`Handle::current`] does.
    pub fn current() -> Self {
        Self {
            control: Handle::current(),
            data: Handle::current(),
        }
    }
}

/// The shutdown phase of a transport.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Running,
    Draining,
    Closed,
}

/// The protocol that carries the connections.
pub(super) enum Carrier {
    Tcp,
    /// A bound UDP socket, its settings, and the address to advertise if the node also listens on
    /// TCP.
    #[cfg(feature = "quic")]
    Quic(
        std::net::UdpSocket,
        crate::quic::QuicConfig,
        Option<Address>,
    ),
}

/// Runs `task`, and holds the token from [`Shared::alive`] until everything that the task owns has
/// been dropped.
/// The box lets all such tasks share one copy of tokio's task code.
pub(super) fn tracked<T>(
    alive: mpsc::Sender<()>,
    task: impl Future<Output = T> + Send + 'static,
) -> BoxFuture<'static, T> {
    // A tuple drops its fields in order, which matters if the task is aborted before it starts.
    // Without a box of its own, the block below would have room for two copies of the task.
    let parts = (Box::pin(task), alive);
    Box::pin(async move {
        let done = parts.0.await;
        drop(parts.1);
        done
    })
}

/// Aborts its task when dropped.
pub(super) struct AbortOnDrop<T>(pub(super) tokio::task::JoinHandle<T>);

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

pub(super) struct Shared {
    pub(super) config: TransportConfig,
    pub(super) runtimes: TransportRuntimes,
    pub(super) entropy: Arc<dyn Entropy>,
    #[cfg(feature = "tls")]
    pub(super) tls: Option<Reloader>,
    #[cfg(feature = "quic")]
    pub(super) quic: Option<Quic>,
    pub(super) phase: watch::Sender<Phase>,
    pub(super) unpooled: Semaphore,
    /// Counts the TCP and QUIC connections that have not finished the handshake.
    pub(super) handshakes: HandshakeLimiter,
    /// Permits for accepted TCP connections and QUIC streams.
    pub(super) accepted: Arc<Semaphore>,
    /// The remaining memory budget of the RPC and bulk lanes, in bytes.
    pub(super) memory: Arc<Semaphore>,
    /// The remaining memory budget of the control lane, in bytes.
    pub(super) control_memory: Arc<Semaphore>,
    pub(super) calls: Calls,
    started: Instant,
    cluster: Mutex<Option<ClusterId>>,
    warned: Mutex<BTreeMap<&'static str, Instant>>,
    /// Every task holds a clone of this sender until it ends. Shutdown drops the original and waits
    /// for the channel to close.
    alive: Mutex<Option<mpsc::Sender<()>>>,
}

impl Shared {
    /// Creates the shared state, and a receiver that closes when all tasks have ended.
    pub(super) fn new(
        config: TransportConfig,
        carrier: Carrier,
        runtimes: TransportRuntimes,
        entropy: Arc<dyn Entropy>,
    ) -> Result<(Arc<Self>, mpsc::Receiver<()>), TransportError> {
        #[cfg(feature = "tls")]
        let tls = match &config.security {
            Security::MutualTls(tls) => Some(Reloader::start(tls.clone(), config.name.clone())?),
            Security::SharedSecret(_) | Security::InsecureDev => None,
        };
        #[cfg(feature = "quic")]
        let quic = match (carrier, &tls) {
            (Carrier::Quic(socket, quic, advertised), Some(tls)) => {
                Some(Quic::new(socket, quic, advertised, &tls.current())?)
            }
            (Carrier::Quic(..), None) => {
                let reason = "QUIC needs mutual TLS".to_owned();
                return Err(TransportError::Certificate(reason));
            }
            (Carrier::Tcp, _) => None,
        };
        #[cfg(not(feature = "quic"))]
        let Carrier::Tcp = carrier;
        let (alive, all_tasks_ended) = mpsc::channel(1);
        let shared = Arc::new(Self {
            runtimes,
            entropy,
            #[cfg(feature = "tls")]
            tls,
            #[cfg(feature = "quic")]
            quic,
            phase: watch::Sender::new(Phase::Running),
            unpooled: Semaphore::new(config.limits.max_unpooled_calls),
            handshakes: HandshakeLimiter::default(),
            accepted: Arc::new(Semaphore::new(config.limits.max_connections)),
            memory: Arc::new(Semaphore::new(config.limits.max_node_bytes)),
            control_memory: Arc::new(Semaphore::new(CONTROL_BYTES)),
            calls: Calls::default(),
            started: Instant::now(),
            cluster: Mutex::new(config.cluster_id),
            warned: Mutex::default(),
            alive: Mutex::new(Some(alive)),
            config,
        });
        Ok((shared, all_tasks_ended))
    }

    pub(super) const fn limits(&self) -> &TransportLimits {
        &self.config.limits
    }

    /// A timer that ticks together with those of all other connections, so that an idle node wakes
    /// once for all of them.
    pub(super) fn ticker(&self, period: Duration) -> Interval {
        let mut ticker = interval_at(self.started, period);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Skip);
        ticker
    }

    /// How long a connection may leave pings unread. The peer may ping more often than this node.
    pub(super) fn read_pause(&self) -> Duration {
        self.limits().ping_interval.min(MAX_READ_PAUSE)
    }

    pub(super) const fn runtime(&self, lane: Lane) -> &Handle {
        match lane {
            Lane::Control | Lane::Rpc => &self.runtimes.control,
            Lane::Bulk => &self.runtimes.data,
        }
    }

    pub(super) fn cluster(&self) -> Option<ClusterId> {
        *lock(&self.cluster)
    }

    /// Passes a request to `handler`, unless this node has a cluster id, `peer` has none, and it is
    /// not a bootstrap request.
    pub(super) fn handle(
        &self,
        handler: &dyn RpcHandler,
        peer: &PeerIdentity,
        request: RpcRequest,
    ) -> Reply {
        handle_if_allowed(handler, || self.cluster(), peer, request)
    }

    pub(super) fn set_cluster(&self, cluster: ClusterId) {
        *lock(&self.cluster) = Some(cluster);
    }

    pub(super) fn identity(&self) -> LocalIdentity {
        LocalIdentity {
            name: self.config.name.clone(),
            incarnation: self.config.incarnation,
            cluster: self.cluster(),
            quic: self.advertised_quic(),
        }
    }

    fn advertised_quic(&self) -> Option<Address> {
        #[cfg(feature = "quic")]
        return self.quic.as_ref().and_then(|quic| quic.advertised.clone());
        #[cfg(not(feature = "quic"))]
        None
    }

    pub(super) fn phase_now(&self) -> Phase {
        *self.phase.borrow()
    }

    /// Advances the phase to `to`, unless it is already there or later.
    pub(super) fn advance(&self, to: Phase) {
        self.phase.send_if_modified(|phase| {
            let forward = *phase < to;
            *phase = (*phase).max(to);
            forward
        });
    }

    /// Waits until the phase is at least `phase`.
    pub(super) async fn reached(&self, phase: Phase) {
        let mut phases = self.phase.subscribe();
        // The wait cannot fail, because `self` owns the sender.
        let _reached = phases.wait_for(|now| *now >= phase).await.is_ok();
    }

    /// Updates the gauge of reserved memory.
    pub(super) fn update_memory_gauge(&self) {
        let left = self.memory.available_permits() + self.control_memory.available_permits();
        let all = self.limits().max_node_bytes + CONTROL_BYTES;
        super::metrics::memory_held(all.saturating_sub(left));
    }

    /// Runs `work`, unless the transport is closed first.
    pub(super) async fn until_closed<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            done = work => Some(done),
            () = self.reached(Phase::Closed) => None,
        }
    }

    /// Closes the QUIC endpoint, if there is one. Its socket is released a little later.
    pub(super) fn close_carrier(&self) {
        #[cfg(feature = "quic")]
        if let Some(quic) = &self.quic {
            drop(quic.close());
        }
    }

    /// A token that a task holds until it ends, so that shutdown can wait for the task. Returns
    /// `None` once shutdown has started.
    pub(super) fn alive(&self) -> Option<mpsc::Sender<()>> {
        lock(&self.alive).clone()
    }

    pub(super) fn forbid_new_tasks(&self) {
        lock(&self.alive).take();
    }

    /// A random delay of up to `backoff_min * 2^doublings`, capped at `backoff_max`. Full jitter
    /// keeps nodes that failed together from retrying together.
    pub(super) fn backoff(&self, doublings: u32) -> Duration {
        let limits = self.limits();
        let factor = 1u32.checked_shl(doublings).unwrap_or(u32::MAX);
        let max = limits.backoff_min.saturating_mul(factor);
        let max = max.min(limits.backoff_max);
        let micros = u64::try_from(max.as_micros()).unwrap_or(u64::MAX);
        Duration::from_micros(Rng::new(self.entropy.next_u64()).below(micros.saturating_add(1)))
    }

    /// Whether the rate limit allows a warning about `what` now.
    pub(super) fn may_warn(&self, what: &'static str) -> bool {
        let now = Instant::now();
        let mut warned = lock(&self.warned);
        let due = warned
            .get(what)
            .is_none_or(|last| now.duration_since(*last) >= WARN_EVERY);
        if due {
            warned.insert(what, now);
        }
        due
    }

    pub(super) fn handshake_failed(&self, side: &'static str, peer: &str, error: &HandshakeError) {
        let reason = error.name();
        super::metrics::handshake_failed(reason);
        if matches!(error, HandshakeError::Refused(_)) && self.may_warn(reason) {
            tracing::warn!(peer, side, reason, "handshake refused: {error}");
        } else {
            tracing::debug!(peer, side, reason, "handshake failed: {error}");
        }
    }
}
