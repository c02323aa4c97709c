//! The network faults of a run, and its counters.

/// The network faults to inject.
#[derive(Debug, Clone, Copy, Default)]
pub struct Faults {
    /// Datagrams per thousand that are lost independently.
    pub loss_per_mille: u64,
    /// Loss bursts per minute at each node. During a burst, all datagrams to that node are lost.
    pub bursts_per_minute: u64,
    /// How long a burst lasts, in milliseconds.
    pub burst_ms: u64,
    /// Datagrams per thousand that are duplicated.
    pub duplicates_per_mille: u64,
    /// Datagrams per thousand that are delayed by up to 30 ms, and so reordered.
    pub reordered_per_mille: u64,
    /// Datagrams per thousand that are replayed up to 5 s later.
    pub replayed_per_mille: u64,
    /// Datagrams per thousand that are truncated or have a bit flipped.
    pub damaged_per_mille: u64,
}

/// The counters of a run.
#[derive(Debug, Clone, Copy, Default)]
pub struct Measured {
    /// Datagrams sent.
    pub datagrams: u64,
    /// Bytes sent.
    pub bytes: u64,
    /// Size of the largest datagram, in bytes.
    pub longest: usize,
    /// Datagrams delivered.
    pub delivered: u64,
    /// Failed probes.
    pub failed_probes: u64,
    /// Suspicions of running nodes, counted once by each node that holds the suspicion.
    pub suspicions: u64,
    /// Times that any node declared a running node dead.
    pub false_deaths: u64,
}
