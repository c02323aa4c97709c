//! Applies the byte rate quotas to Produce and Fetch. The submodules apply the other quotas.
//!
//! As in Kafka, a client pays afterwards: its request is served, and its connection is then muted
//! for the throttle time (KIP-219). That alone would let a client go on with a new connection. So
//! while a tracker is in debt, only a connection that has waited out a throttle time is served at
//! once. Other fetches get an empty response, and other writes are delayed but never refused.

mod mutations;
mod request_time;

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Wake, Waker};
use std::time::Duration;

use kafka_protocol::protocol::StrBytes;
use rivven_auth::{QuotaKey, QuotaName};
use rivven_coordinator::reports::{Blame, ClientEvent, Service};
use rivven_core_types::BoxFuture;
use tokio::time::{Instant, sleep};

pub(super) use self::mutations::Mutations;
pub(crate) use self::request_time::Meter;
use super::{Context, DEFAULT_TIMEOUT};
use crate::protocol::api::ApiKey;
use crate::resources::memory::Progress;
use crate::resources::rates::{BURST, Quota};

/// The bounds on how long a Produce request may wait for its turn, which is two thirds of its
/// timeout. A client that gave up would send the same records again on another connection.
const MIN_HOLD: Duration = Duration::from_secs(2);
pub(crate) const MAX_HOLD: Duration = Duration::from_secs(20);
/// The longest that a connection is not read. Its client may have left unnoticed.
const MAX_MUTE: Duration = Duration::from_secs(300);

/// A shorter throttle time is not reported. One beyond a client's usual timeout counts as a refusal.
const NOTICEABLE_PAUSE: Duration = Duration::from_secs(1);

/// The decision about a fetch.
#[derive(Debug, Clone, Copy)]
pub(super) struct Verdict {
    pub(super) is_served: bool,
    pub(super) throttle_time_ms: i32,
}

impl Verdict {
    const UNLIMITED: Self = Self {
        is_served: true,
        throttle_time_ms: 0,
    };
}

/// Returns the quota of this connection's user with `client_id`, if there is one.
pub(super) fn find(context: &Context, key: QuotaKey, client_id: &StrBytes) -> Option<Quota> {
    if context.client.throttles.has_no_quotas() {
        return None;
    }
    let security = context.broker.security();
    let user = context.client.identity().principal().name();
    let (entity, rate) = security.quotas().lookup(user, client_id, key)?;
    let by_user = (*entity.user() != QuotaName::Absent).then_some(user);
    let by_id = (*entity.client_id() != QuotaName::Absent).then_some(client_id.as_str());
    // The tracker's id includes the rate, so a changed quota starts with a new tracker.
    let rates = &context.admission.rates;
    Some(Quota {
        key,
        client_id: client_id.clone(),
        rate,
        tracker: rates.id((key, rate, by_user, by_id), (key, rate, user)),
    })
}

/// The most record bytes that one fetch should read, so that throttle times stay short.
pub(super) fn max_fetch_bytes(quota: &Quota) -> usize {
    usize::try_from(quota.rate.saturating_mul(BURST.as_secs())).unwrap_or(usize::MAX)
}

/// Decides whether a fetch may read. It counts nothing.
pub(super) fn may_fetch(context: &Context, quota: &Quota) -> Verdict {
    let rates = &context.admission.rates;
    let debt = rates
        .charge(quota.tracker, Duration::ZERO, Duration::ZERO)
        .debt;
    if debt.is_zero() || context.client.throttles.has_waited(quota) {
        return Verdict::UNLIMITED;
    }
    throttle(context, quota, false, debt)
}

/// Counts the records that a fetch has read. They are refused if other connections have used up the
/// quota meanwhile, as when one append wakes many long polls.
pub(super) fn fetched(context: &Context, quota: &Quota, bytes: usize) -> Verdict {
    if bytes == 0 {
        return Verdict::UNLIMITED;
    }
    let has_waited = context.client.throttles.has_waited(quota);
    let max_debt = if has_waited {
        Duration::MAX
    } else {
        Duration::ZERO
    };
    let charge = context
        .admission
        .rates
        .charge(quota.tracker, cost(quota, bytes), max_debt);
    throttle(context, quota, charge.is_counted, charge.debt)
}

/// Counts the records of a Produce request, waits for its turn, and returns its throttle time in
/// milliseconds. `timeout` is `None` for a request without a response.
///
/// The request is always served, because its retry would come after the requests behind it. If its
/// turn is too far away, or other connections need its memory, it is served early and its
/// connection waits for the rest of the time.
pub(super) async fn produce(
    context: &Context,
    quota: &Quota,
    bytes: usize,
    timeout: Option<Duration>,
) -> i32 {
    let has_waited = context.client.throttles.has_waited(quota);
    let rates = &context.admission.rates;
    let charge = rates.charge(quota.tracker, cost(quota, bytes), Duration::MAX);
    let mut left = charge.debt;
    if !has_waited && !charge.debt_before.is_zero() {
        let max_hold = timeout.map_or(MAX_MUTE, |t| (t * 2 / 3).clamp(MIN_HOLD, MAX_HOLD));
        // Report the throttling before the wait, because the client may give up before it ends.
        report(context, quota, "produce", charge.debt);
        let (began, progress) = (Instant::now(), Progress::new());
        tokio::select! {
            biased;
            () = sleep(charge.debt_before.min(max_hold)) => {}
            () = changed(context, quota) => return 0,
            () = progress.evicted(|| context.client.requests.blocks_others()) => {}
        }
        left = left.saturating_sub(began.elapsed().min(charge.debt_before));
    }
    throttle(context, quota, true, left).throttle_time_ms
}

/// The time that `count` bytes or partitions take at the quota's rate.
fn cost(quota: &Quota, count: usize) -> Duration {
    let scaled = count as u128 * u128::from(quota.key.scale());
    let nanos = (scaled * 1_000_000_000).div_ceil(u128::from(quota.rate.max(1)));
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

fn throttle(context: &Context, quota: &Quota, is_served: bool, time: Duration) -> Verdict {
    let api = match quota.key {
        QuotaKey::ProducerByteRate => ApiKey::Produce,
        _ => ApiKey::Fetch,
    };
    Verdict {
        is_served,
        throttle_time_ms: mute(context, quota, api, time),
    }
}

/// Mutes the connection for `time`, which may be zero. Returns it in milliseconds.
fn mute(context: &Context, quota: &Quota, api: ApiKey, time: Duration) -> i32 {
    context.client.throttles.record(quota, time);
    // Rounded up, because clients take an empty fetch without a throttle time for an error.
    let millis = u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
    if millis > 0 {
        context.client.mute_for(time.min(MAX_MUTE));
        let api = api.name();
        crate::metrics::THROTTLED_REQUESTS.with([api]).increment(1);
        crate::metrics::THROTTLE_SECONDS
            .with([api])
            .record(time.as_secs_f64());
        report(context, quota, api, time);
    }
    i32::try_from(millis).unwrap_or(i32::MAX)
}

/// Tells the observer of a pause that a client notices.
fn report(context: &Context, quota: &Quota, api: &str, pause: Duration) {
    let blame = match pause {
        // Admin clients expect long pauses between partition changes, and no record waits for them.
        _ if pause >= DEFAULT_TIMEOUT && quota.key != QuotaKey::ControllerMutationRate => {
            Blame::Cluster
        }
        _ if pause >= NOTICEABLE_PAUSE => Blame::Client,
        _ => return,
    };
    let unit = match quota.key {
        QuotaKey::RequestPercentage => "percent of a thread",
        QuotaKey::ControllerMutationRate => "partitions per second",
        _ => "bytes per second",
    };
    context.admission.observer.tell(ClientEvent::Refused {
        blame,
        what: &format!("a quota holds back {api} requests"),
        principal: context.client.identity().principal().as_str(),
        service: Service::Other,
        subject: "",
        detail: &format!(
            "a pause of {} s at {} {unit}",
            pause.as_secs(),
            value(quota.key, quota.rate)
        ),
        pause: pause.min(MAX_MUTE),
    });
}

/// A rate as Kafka states it.
pub(super) fn value(key: QuotaKey, rate: u64) -> f64 {
    rate as f64 / key.scale() as f64
}

/// Waits until `quota` no longer applies.
async fn changed(context: &Context, quota: &Quota) {
    let mut security = context.broker.watch_security();
    while find(context, quota.key, &quota.client_id).is_some_and(|q| q.tracker == quota.tracker) {
        if security.changed().await.is_err() {
            std::future::pending().await
        }
    }
}

/// Holds back a connection's requests while it is throttled.
pub(crate) struct Gate {
    /// Tells the handlers whether the cluster has any quota. It is polled only after a change,
    /// because polling takes a lock that all connections share.
    follow: BoxFuture<'static, Infallible>,
    is_stale: Arc<Flag>,
}

/// A waker that sets a flag.
struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Release);
    }
}

impl Gate {
    pub(crate) fn new(context: &Context) -> Self {
        let (client, mut security) = (Arc::clone(&context.client), context.broker.watch_security());
        let follow = async move {
            loop {
                let is_empty = security.borrow_and_update().quotas().is_empty();
                client.throttles.set_no_quotas(is_empty);
                if security.changed().await.is_err() {
                    return std::future::pending().await;
                }
            }
        };
        Self {
            follow: Box::pin(follow),
            is_stale: Arc::new(Flag(AtomicBool::new(true))),
        }
    }

    /// Waits until the throttle time is over, or its quota has changed. Without quotas it costs two
    /// atomic operations, and spares the handlers their search for one.
    pub(crate) async fn pass(&mut self, context: &Context) {
        let client = &context.client;
        let lifted = async {
            match client.throttles.longest() {
                Some(quota) => changed(context, &quota).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = client.unmuted() => {}
            () = lifted => client.unmute(),
        }
        if self.is_stale.0.swap(false, Ordering::Acquire) {
            let waker = Waker::from(Arc::clone(&self.is_stale));
            let Poll::Pending = self
                .follow
                .as_mut()
                .poll(&mut std::task::Context::from_waker(&waker));
        }
    }
}
