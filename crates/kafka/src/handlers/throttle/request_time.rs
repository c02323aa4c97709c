//! The quota `request_percentage` (KIP-124). It counts the time in which a thread decodes, checks
//! and answers a request, and no time in which the request waits.

use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use kafka_protocol::protocol::StrBytes;
use rivven_auth::QuotaKey;

use super::{find, mute, value};
use crate::handlers::{Context, Outcome, Pending};
use crate::protocol::api::{ApiKey, Call};
use crate::resources::rates::Quota;

/// As in Kafka, a pause is at most this long, so that a member's heartbeats stay in time.
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// The upper bound on both the cost of one request and a client's debt, like Kafka's quota windows.
/// A stall of the machine therefore does not throttle a client for long.
const MAX_DEBT: Duration = Duration::from_secs(5);

/// Measures one request.
pub(crate) struct Meter {
    context: Context,
    call: Call,
    quota: Quota,
}

impl Meter {
    /// Returns `None` if no such quota applies. ApiVersions is exempt, since it precedes the login.
    pub(crate) fn of(context: &Context, call: Call, client_id: Option<&StrBytes>) -> Option<Self> {
        let unnamed = StrBytes::default();
        let Some(quota) = find(
            context,
            QuotaKey::RequestPercentage,
            client_id.unwrap_or(&unnamed),
        ) else {
            // A later quota must not charge the work that was done without one.
            context.client.throttles.take_work();
            return None;
        };
        (call.api != ApiKey::ApiVersions).then(|| Self {
            context: context.clone(),
            call,
            quota,
        })
    }

    /// Awaits `work`, and notes the time of its polls if there is a meter.
    pub(crate) fn timed<T>(
        meter: Option<&Self>,
        mut work: impl Future<Output = T> + Unpin,
    ) -> impl Future<Output = T> {
        poll_fn(move |task| {
            let mut poll = || pin!(&mut work).poll(task);
            match meter {
                Some(meter) => meter.context.client.throttles.timed(poll),
                None => poll(),
            }
        })
    }

    /// Measures the rest of the request, and then throttles the client if it is over its quota.
    pub(crate) fn finish(meter: Option<Self>, rest: Pending) -> Pending {
        let Some(meter) = meter else {
            return rest;
        };
        Box::pin(async move {
            let mut reply = Self::timed(Some(&meter), rest).await?;
            let Self {
                context,
                call,
                quota,
            } = meter;
            let share = value(quota.key, quota.rate) / 100.0;
            let seconds = context.client.throttles.take_work().as_secs_f64() / share;
            let cost = Duration::from_secs_f64(seconds.min(MAX_DEBT.as_secs_f64()));
            let debt = context
                .admission
                .rates
                .charge(quota.tracker, cost, MAX_DEBT)
                .debt;
            let millis = mute(&context, &quota, call.api, debt.min(MAX_PAUSE));
            // Leave the response to a failed Produce unchanged. Its leader hints follow the
            // throttle time, so that field is not at the end.
            let has_hints = call.api == ApiKey::Produce && reply.outcome != Outcome::Ok;
            if let Some(frame) = reply.frame.as_mut().filter(|_| millis > 0 && !has_hints) {
                frame.raise_throttle_time(call, millis);
            }
            Ok(reply)
        })
    }
}
