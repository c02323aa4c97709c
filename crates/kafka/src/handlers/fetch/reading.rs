//! Reads records within the response memory budget.
//!
//! Memory is reserved before each read. Otherwise one large batch would wake all long polls, and
//! each would read its own copy before any was counted.
//!
//! A consumer that is behind waits for its reservation. A long poll holds none while it waits for
//! records. If it gets none at once when it wakes, it may still read a small response, so that slow
//! readers do not delay it. For more it waits like a consumer that is behind.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rivven_coordinator::replication::{ReadBudget, ReadRequest};
use rivven_core_types::Unpoisoned;

use crate::broker::compat::reads::AnyReader;
use crate::broker::reader::{PartitionReader, ReadOutcome};
use crate::handlers::{Context, SMALL_RESPONSE_BYTES, within};
use crate::resources::memory::{Account, Grant};

/// The memory of one long poll.
struct Reservation {
    account: Arc<Account>,
    /// The size of the largest possible response.
    bytes: usize,
    grant: Mutex<Option<Grant>>,
}

impl Reservation {
    fn grant(&self) -> MutexGuard<'_, Option<Grant>> {
        self.grant.lock().unpoisoned()
    }
}

impl ReadBudget for Reservation {
    fn reserve(&self) -> Option<usize> {
        let mut grant = self.grant();
        if grant.is_none() {
            *grant = self.account.try_charge(self.bytes);
        }
        grant.is_none().then_some(SMALL_RESPONSE_BYTES)
    }

    fn release(&self) {
        *self.grant() = None;
    }
}

fn record_bytes(fetched: &ReadOutcome) -> usize {
    fetched.as_ref().map_or(0, |read| read.record_bytes())
}

/// Waits for `bytes` of memory, and reads the records that are available then.
async fn read_reserved(context: &Context, request: &ReadRequest, bytes: usize) -> Vec<ReadOutcome> {
    let memory = &context.client.responses;
    memory.pool().wait_for_space().await;
    let _reserved = memory.charge(bytes);
    let mut at_once = request.clone();
    at_once.max_wait = Duration::ZERO;
    let read = AnyReader(&*context.broker).read_batches(at_once, None);
    let fetched = within(request.max_wait, read).await;
    fetched.unwrap_or_default()
}

/// Reads a response of at most `bytes`.
async fn read_within(context: &Context, request: &ReadRequest, bytes: usize) -> Vec<ReadOutcome> {
    if !context.client.is_caught_up() {
        let fetched = read_reserved(context, request, bytes).await;
        let has_enough = fetched.iter().map(record_bytes).sum::<usize>() >= request.min_bytes;
        if has_enough || request.max_wait.is_zero() {
            return fetched;
        }
    }
    let memory = Arc::new(Reservation {
        account: Arc::clone(&context.client.responses),
        bytes,
        grant: Mutex::default(),
    });
    let poll = AnyReader(&*context.broker).read_batches(request.clone(), Some(memory.clone()));
    let fetched = within(request.max_wait, poll).await.unwrap_or_default();
    let is_cut_short =
        memory.grant().is_none() && fetched.iter().flatten().any(|read| read.has_more);
    if !is_cut_short {
        return fetched;
    }
    // Read again with reserved memory. Sending only the part that fitted could starve a partition
    // with large batches.
    drop(fetched);
    read_reserved(context, request, bytes).await
}

/// Reads the partitions, none of whose batches should exceed `max_batch_bytes`.
pub(in crate::handlers) async fn read(
    context: &Context,
    request: ReadRequest,
    max_batch_bytes: usize,
) -> Vec<ReadOutcome> {
    if request.partitions.is_empty() {
        return Vec::new();
    }
    let fetched = read_within(context, &request, request.max_bytes.max(max_batch_bytes)).await;
    if fetched.len() != request.partitions.len() {
        let (requested, received) = (request.partitions.len(), fetched.len());
        tracing::warn!(
            requested,
            received,
            "the broker returned too few fetch results"
        );
    }
    let bytes: usize = fetched.iter().map(record_bytes).sum();
    context.client.set_caught_up(bytes <= SMALL_RESPONSE_BYTES);
    // A leader that has lost the controller and cannot commit still serves its committed records.
    // Once the client has read them all, redirect it, because newer records can only be on another
    // broker.
    let at_end = request
        .partitions
        .iter()
        .zip(&fetched)
        .filter(|(_, fetched)| record_bytes(fetched) == 0);
    context.redirect_if_isolated(at_end.map(|(asked, _)| asked.partition));
    fetched
}
