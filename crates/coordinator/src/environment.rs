//! The interfaces through which a node reaches the network, the disk, the clock and its threads.

pub(crate) mod anchored;
pub(crate) mod ballast;
pub(crate) mod blocking;
pub(crate) mod held;
pub(crate) mod network;
pub(crate) mod spare_threads;

use std::sync::Arc;

use rivven_core_types::{Clock, Entropy, OsEntropy, OsVfs, SharedIoExecutor, SystemClock, Vfs};
use rivven_raft_store::{RuntimeHooks, ThreadExecutor};
use tokio::runtime::Handle;

use network::NetworkFactory;

/// The interfaces through which a node reaches its environment. The simulator replaces them.
#[derive(Clone)]
pub struct CoordinatorPorts {
    /// The file system.
    pub vfs: Arc<dyn Vfs>,
    /// The monotonic clock and the wall clock.
    pub clock: Arc<dyn Clock>,
    /// The source of random bytes.
    pub entropy: Arc<dyn Entropy>,
    /// Runs the loops that block on disk I/O, such as the Raft log writer and the flusher of the
    /// partition logs.
    pub io: SharedIoExecutor,
    /// Binds the network.
    pub network: Arc<dyn NetworkFactory>,
    /// The runtime for Raft, SWIM and broker sessions.
    pub control: Handle,
    /// Whether the Raft nodes run on the operating system's clock and randomness, or in a
    /// simulator.
    pub runtime: RuntimeHooks,
    /// The runtime for record I/O. It should differ from `control`, so that a stalled disk or a
    /// flood of records never delays a heartbeat.
    pub data: Handle,
}

impl std::fmt::Debug for CoordinatorPorts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CoordinatorPorts")
    }
}

impl CoordinatorPorts {
    /// Uses the operating system's clock, randomness, file system and threads. `control` runs
    /// consensus, membership and sessions, and `data` runs record I/O.
    pub fn production(network: impl NetworkFactory, control: Handle, data: Handle) -> Self {
        Self {
            vfs: Arc::new(OsVfs),
            clock: Arc::new(SystemClock::default()),
            entropy: Arc::new(OsEntropy),
            io: Arc::new(ThreadExecutor),
            network: Arc::new(network),
            control,
            runtime: RuntimeHooks::Production,
            data,
        }
    }
}
