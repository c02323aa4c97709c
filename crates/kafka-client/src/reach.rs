//! Finds a node that responds, and tells a silent node from a busy one.
//!
//! A node is busy if it answers a cheap probe on another connection while a request is pending.
//! Requests and probes run on their own threads, so that not even a hanging name lookup holds up a
//! command. An abandoned thread ends with the timeouts of its socket.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use rivven_core_types::Address;

/// How long a node may be silent. It leaves a command time to finish within 5 s.
pub const SILENCE: Duration = Duration::from_secs(4);
/// The longest wait for a response from a node that answers probes.
pub const BUSY: Duration = Duration::from_secs(60);
/// The pause between the probes of a node that has not yet answered a request.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// The head start of an address over the next one in a list.
const HEAD_START: Duration = Duration::from_millis(250);
/// The time within which all addresses of a list are tried.
const ALL_STARTED: Duration = Duration::from_millis(750);

/// Checks that a node responds, or says why not.
pub trait Probe: Fn(&Address) -> Result<(), String> + Clone + Send + 'static {}

impl<F: Fn(&Address) -> Result<(), String> + Clone + Send + 'static> Probe for F {}

/// Why a request has no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NoResponse {
    /// The node answers neither the request nor a probe.
    #[error("it was silent for {} s", SILENCE.as_secs())]
    Silent,
    /// The node answers probes, but not the request.
    #[error("it runs, but has not finished the request in {} s", BUSY.as_secs())]
    Busy,
    /// The connection failed.
    #[error("{0}")]
    Broken(String),
}

/// Runs `work` on a new thread and sends its result.
fn spawn<T: Send + 'static>(to: &Sender<T>, work: impl FnOnce() -> T + Send + 'static) {
    let to = to.clone();
    // The receiver is gone if the command has stopped waiting.
    std::thread::spawn(move || drop(to.send(work())));
}

/// Runs `request`, which talks to the node at `address`, for as long as the node answers probes.
pub fn while_alive<T: Send + 'static>(
    address: &Address,
    probe: impl Probe,
    request: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, NoResponse> {
    enum Event<T> {
        Response(Result<T, String>),
        Probed(bool),
    }
    let (sender, events) = mpsc::channel();
    spawn(&sender, move || Event::Response(request()));
    let started = Instant::now();
    let (mut heard, mut is_probing) = (started, false);
    loop {
        let left = SILENCE.saturating_sub(heard.elapsed());
        if left.is_zero() {
            return Err(NoResponse::Silent);
        }
        if started.elapsed() > BUSY {
            return Err(NoResponse::Busy);
        }
        match events.recv_timeout(left.min(PROBE_INTERVAL)) {
            Ok(Event::Response(response)) => return response.map_err(NoResponse::Broken),
            Ok(Event::Probed(is_alive)) => {
                is_probing = false;
                if is_alive {
                    heard = Instant::now();
                }
            }
            Err(_) if is_probing => {}
            Err(_) => {
                is_probing = true;
                let (address, probe) = (address.clone(), probe.clone());
                spawn(&sender, move || Event::Probed(probe(&address).is_ok()));
            }
        }
    }
}

/// Returns the index of the first address to answer a probe, or for each address why it did not.
/// Earlier addresses get a head start.
pub fn first_alive(addresses: &[Address], probe: impl Probe) -> Result<usize, Vec<NoResponse>> {
    let count = u32::try_from(addresses.len()).unwrap_or(u32::MAX);
    let head_start = HEAD_START.min(ALL_STARTED / count.max(1));
    let (sender, results) = mpsc::channel();
    let mut reasons = vec![NoResponse::Silent; addresses.len()];
    let mut waiting = addresses.iter().cloned().enumerate();
    let started = Instant::now();
    while reasons.contains(&NoResponse::Silent) && started.elapsed() < SILENCE {
        let mut wait = SILENCE.saturating_sub(started.elapsed());
        if let Some((index, address)) = waiting.next() {
            let probe = probe.clone();
            spawn(&sender, move || (index, probe(&address)));
            wait = wait.min(head_start);
        }
        match results.recv_timeout(wait) {
            Ok((index, Ok(()))) => return Ok(index),
            Ok((index, Err(reason))) => reasons[index] = NoResponse::Broken(reason),
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {}
        }
    }
    Err(reasons)
}

/// Probes all addresses at once, and returns those that stay silent.
pub(crate) fn silent(mut addresses: Vec<Address>, probe: impl Probe) -> Vec<Address> {
    let (sender, answered) = mpsc::channel();
    for address in addresses.iter().cloned() {
        let probe = probe.clone();
        spawn(&sender, move || {
            // A refused connection is not silence: it costs a later request no time.
            drop(probe(&address));
            address
        });
    }
    drop(sender);
    let started = Instant::now();
    while let Ok(address) = answered.recv_timeout(SILENCE.saturating_sub(started.elapsed())) {
        addresses.retain(|other| *other != address);
    }
    addresses
}

/// Describes why none of `addresses` responds, as the first address and the text that follows it.
pub fn explain(addresses: &[Address], reasons: &[NoResponse]) -> String {
    let each = addresses.iter().zip(reasons).enumerate();
    each.map(|(index, (address, reason))| match index {
        0 => reason.to_string(),
        _ => format!("; {address}: {reason}"),
    })
    .collect()
}

/// Parses one address of a list.
pub fn address(text: &str) -> Result<Address, String> {
    if text.contains('@') {
        return Err("an address takes no user or password; use --user, or --source-config for a link's source".to_owned());
    }
    text.trim().parse().map_err(|e| format!("{e}"))
}
