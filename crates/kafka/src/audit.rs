//! The audit events: failed logins, denied requests, and changes with the principal that made them.
//!
//! Each is a `tracing` event with the target [`TARGET`]. Changes have the level `INFO`, and all
//! others `WARN`. A field that does not apply is omitted.
//!
//! | field | content |
//! |:--|:--|
//! | `event` | `login_failed`, `denied`, `change` or `suppressed` |
//! | `principal` | such as `User:alice`; for a failed login, the user that the client claimed to be |
//! | `host` | the client's IP address |
//! | `listener` | the listener's name |
//! | `operation` | the SASL mechanism, the missing ACL operation, or the change, such as `delete_topic` |
//! | `resource` | such as `Topic:orders` |
//! | `outcome` | `failed`, `denied`, `would_deny`, `succeeded` or `unknown` |
//! | `detail` | why the login failed, which request was denied, or what changed |
//! | `repeats` | how many events were counted in this one instead of being emitted |
//!
//! Every value is limited in length and has its control characters escaped. A change is always
//! emitted. Failed logins and denials are limited per client and minute, and the rest are counted.

mod limiter;
mod record;

use std::fmt::Display;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard};

use rivven_auth::{Operation, ResourceType};
use rivven_core_types::Unpoisoned;
use tokio::time::Instant;

use self::limiter::Limiter;
use self::record::{Record, bounded};
use crate::broker::error::BrokerError;
use crate::identity::Identity;

/// The `tracing` target of all audit events.
pub const TARGET: &str = "rivven::audit";

// The limiter of failed logins. Denials have their own, so that unauthenticated clients cannot
// crowd them out.
static LOGINS: Mutex<Limiter> = Mutex::new(Limiter::new());
static DENIALS: Mutex<Limiter> = Mutex::new(Limiter::new());

/// Records a failed login. `user` is the name that the client claimed, if it got that far. `reason`
/// must hold no secret.
pub fn login_failed(
    user: Option<&str>,
    host: IpAddr,
    listener: &str,
    mechanism: &str,
    reason: &str,
) {
    let record = Record {
        event: "login_failed",
        principal: user.map_or_else(String::new, |user| bounded(format_args!("User:{user}"))),
        host: Some(host),
        listener: bounded(listener),
        operation: bounded(mechanism),
        resource: String::new(),
        outcome: "failed",
        detail: bounded(reason),
    };
    // Limit the events by address alone, because the client can claim any user name.
    limited(&LOGINS, String::new(), record);
}

/// Records and counts that `request` was denied for lack of `operation` on a resource.
pub fn denied(
    identity: &Identity,
    request: &str,
    operation: Operation,
    resource_type: ResourceType,
    name: &str,
) {
    denial(identity, request, operation, (resource_type, name), true);
}

/// Like [`denied`]. Unless `is_enforced`, the request was served all the same.
pub(crate) fn denial(
    identity: &Identity,
    request: &str,
    operation: Operation,
    (resource_type, name): (ResourceType, &str),
    is_enforced: bool,
) {
    let outcome = if is_enforced { "denied" } else { "would_deny" };
    crate::metrics::AUTHORIZATION_DENIALS
        .with([outcome])
        .increment(1);
    let resource = format_args!("{resource_type}:{name}");
    let record = Record::new("denied", identity, operation, resource, request);
    let principal = record.principal.clone();
    limited(&DENIALS, principal, Record { outcome, ..record });
}

/// Emits the counts of the events that were not emitted. It happens by itself once a minute, so
/// call it only before the process exits.
pub fn flush() {
    for limiter in [&LOGINS, &DENIALS] {
        let counts = lock(limiter).finish_window();
        emit_counts(counts);
    }
}

fn lock(limiter: &Mutex<Limiter>) -> MutexGuard<'_, Limiter> {
    limiter.lock().unpoisoned()
}

fn emit_counts(counts: Vec<(Record, u64)>) {
    for (record, repeats) in counts {
        record.warn(Some(repeats));
    }
}

/// Emits `record` unless its client, which is `principal` at the record's host, is over its limit.
fn limited(limiter: &'static Mutex<Limiter>, principal: String, record: Record) {
    let now = Instant::now();
    let mut locked = lock(limiter);
    let counts = locked.expire(now);
    let is_new = locked.admit(now, principal, &record);
    let due = locked.take_reminder();
    drop(locked);
    emit_counts(counts);
    if is_new {
        record.warn(None);
    }
    // Without a runtime, the counts are emitted with the next event.
    if let Some(due) = due
        && let Ok(runtime) = tokio::runtime::Handle::try_current()
    {
        runtime.spawn(async move {
            tokio::time::sleep_until(due).await;
            let counts = lock(limiter).expire(due);
            emit_counts(counts);
        });
    }
}

/// A change that is in progress. Create it before the change starts.
///
/// If it is dropped without a result, it emits the event with the outcome `unknown`. A client
/// therefore cannot avoid the event by disconnecting or by sending a short timeout.
#[derive(Debug)]
#[must_use = "dropping it records a change with an unknown outcome"]
pub struct Change(Option<Box<Record>>);

impl Change {
    /// Starts to record that `identity` makes a change. `detail` must hold no secret.
    pub fn begin(
        identity: &Identity,
        operation: &str,
        resource: impl Display,
        detail: impl Display,
    ) -> Self {
        let record = Record::new("change", identity, operation, resource, detail);
        Self(Some(Box::new(record)))
    }

    /// Emits the event: the change was made.
    pub fn succeeded(mut self) {
        if let Some(record) = &mut self.0 {
            record.outcome = "succeeded";
        }
    }

    /// Emits nothing, because nothing has changed.
    pub fn refused(mut self) {
        self.0 = None;
    }

    /// Ends a change that was made, or that failed with `error`.
    pub fn finish(self, error: Option<BrokerError>) {
        match error {
            None => self.succeeded(),
            // The change may still take effect. `Unavailable` can follow an attempt that did.
            Some(
                BrokerError::TimedOut
                | BrokerError::Unavailable
                | BrokerError::Internal
                | BrokerError::Storage,
            ) => {}
            Some(_) => self.refused(),
        }
    }
}

impl Drop for Change {
    fn drop(&mut self) {
        if let Some(record) = &self.0 {
            record.info();
        }
    }
}
