//! The leader writes its state into the log; see [`switch`](crate::schema::switch).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::Proposed;
use tokio::sync::oneshot;

use super::{Captured, Upgrade};
use crate::cluster::client::{RaftClient, reason_of};
use crate::cluster::standing::own_command_version;
use crate::runtime::RaftInstant;
use crate::schema::record;
use crate::schema::switch::{Entry, SWITCHED, Step};

/// Maximum size of the state's part in one entry, in bytes.
const PART_BYTES: usize = 64 * 1024;
/// Maximum number of parts that are proposed together.
const MAX_WINDOW: usize = 64;
/// Deadline of one proposal. That of the last entry includes decoding the state.
const DEADLINE: Duration = Duration::from_secs(60);

/// Keeps commands out of the log until it is dropped.
struct Pause<'a>(&'a AtomicBool);

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// Proposes steps, and returns the outcome of the last.
async fn propose(
    client: &RaftClient,
    upgrade: &Upgrade,
    steps: Vec<Step>,
) -> Result<Proposed, String> {
    let entry = |step| Entry {
        state_version: upgrade.lineage.version,
        command_version: own_command_version(client),
        step,
    };
    let entries: Result<_, _> = steps.into_iter().map(|s| entry(s).encode()).collect();
    let entries = entries.map_err(|error| error.to_string())?;
    let outcomes = client.handle.propose_batch(entries, DEADLINE).await;
    let outcomes: Result<Vec<_>, _> = outcomes.map_err(reason_of)?.into_iter().collect();
    let last = outcomes.map_err(reason_of)?.pop();
    last.ok_or_else(|| "no entry was proposed".to_owned())
}

/// Runs `encode` on the I/O thread.
async fn encode(
    client: &RaftClient,
    encode: impl FnOnce() -> Result<Bytes, String> + Send + 'static,
) -> Result<Bytes, String> {
    let (done, encoded) = oneshot::channel();
    let job = client.handle.run_on_files(move || {
        let encoded = catch_unwind(AssertUnwindSafe(encode));
        drop(done.send(encoded.unwrap_or_else(|_| Err("encoding it panicked".to_owned()))));
        Ok(())
    });
    job.await.map_err(|error| error.to_string())?;
    encoded.await.map_err(|error| error.to_string())?
}

/// Proposes the parts of `record`. It sends more at a time only while they add little to a round
/// trip, because parts that delay heartbeats cause an election, after which the switch begins again.
async fn propose_parts(
    client: &RaftClient,
    upgrade: &Upgrade,
    (begin, record): (u64, Bytes),
    round_trip: Duration,
) -> Result<(), String> {
    let election = Duration::from_millis(client.handle.context().config.election_timeout_min_ms);
    let mut parts = (0..record.len()).step_by(PART_BYTES).map(|at| Step::Part {
        begin,
        offset: at as u64,
        bytes: record.slice(at..record.len().min(at + PART_BYTES)),
    });
    let mut window = 1;
    while parts.len() > 0 {
        let due = RaftInstant::after(round_trip + election / 8);
        let batch = parts.by_ref().take(window).collect();
        propose(client, upgrade, batch).await?;
        window = if due.left().is_zero() {
            window.div_ceil(2)
        } else {
            MAX_WINDOW.min(2 * window)
        };
    }
    Ok(())
}

/// Switches the group to this member's state. After an error every member keeps its own.
pub(super) async fn write_state(client: &RaftClient, upgrade: &Upgrade) -> Result<(), String> {
    upgrade.is_switching.store(true, Ordering::Relaxed);
    let _pause = Pause(&upgrade.is_switching);
    let overtaken = || Err("a command came in between".to_owned());
    // Encode the state and check that it decodes before proposing anything, because the first entry
    // of a switch stops every earlier build.
    let Captured {
        encode: job,
        is_current,
    } = (upgrade.capture)().await;
    let plain = encode(client, job).await?;
    let sent = RaftInstant::after(Duration::ZERO);
    let begun = propose(client, upgrade, vec![Step::Begin]).await?;
    let round_trip = RaftInstant::after(Duration::ZERO) - sent;
    if !is_current() {
        return overtaken();
    }
    let (begin, version) = (begun.index.get(), upgrade.lineage.version);
    let record = record::join(version, &begun.result, plain);
    let (group, bytes) = (client.handle.group().get(), record.len());
    tracing::info!(group, version, bytes, "writing the state into the log");
    propose_parts(client, upgrade, (begin, record), round_trip).await?;
    let length = bytes as u64;
    let ended = propose(client, upgrade, vec![Step::End { begin, length }]).await?;
    if ended.result != SWITCHED {
        return overtaken();
    }
    let index = ended.index.get();
    tracing::info!(
        group,
        version,
        index,
        "the group has switched its STATE_VERSION"
    );
    Ok(())
}
