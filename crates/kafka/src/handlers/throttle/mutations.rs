//! The quota `controller_mutation_rate` (KIP-599).

use std::collections::HashMap;
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::protocol::StrBytes;
use rivven_auth::QuotaKey;

use super::{cost, find, mute, value};
use crate::handlers::Context;
use crate::handlers::authorized::Refused;
use crate::protocol::api::ApiKey;
use crate::resources::rates::Quota;

/// The burst that is allowed in addition to a tracker's own second. An idle client may thus use 11
/// seconds' worth of its quota at once, as in Kafka.
const FURTHER_BURST: Duration = Duration::from_secs(10);

/// Counts the partitions that one request creates or deletes.
pub(in crate::handlers) struct Mutations<'a> {
    context: &'a Context,
    quota: Option<Quota>,
    /// Whether topics beyond the quota are refused. An older client is only muted afterwards.
    is_strict: bool,
    has_refused: bool,
    charged: HashMap<String, Duration>,
}

impl<'a> Mutations<'a> {
    /// A dry run passes no `client_id`, and is free.
    pub(in crate::handlers) fn new(
        context: &'a Context,
        client_id: Option<&StrBytes>,
        is_strict: bool,
    ) -> Self {
        let quota = client_id.and_then(|id| find(context, QuotaKey::ControllerMutationRate, id));
        Self {
            context,
            quota,
            is_strict,
            has_refused: false,
            charged: HashMap::new(),
        }
    }

    /// Admits any number of partitions unless the quota is used up. `None` is the default number.
    pub(in crate::handlers) fn admit(
        &mut self,
        topic: &str,
        partitions: Option<usize>,
    ) -> Result<(), Refused> {
        let Some(quota) = &self.quota else {
            return Ok(());
        };
        let default = || {
            self.context
                .broker
                .static_configs()
                .get("num.partitions")?
                .parse()
                .ok()
        };
        let cost = cost(quota, partitions.or_else(default).unwrap_or(1));
        let max_debt = if self.is_strict {
            FURTHER_BURST
        } else {
            Duration::MAX
        };
        if self
            .context
            .admission
            .rates
            .charge(quota.tracker, cost, max_debt)
            .is_counted
        {
            self.charged.insert(topic.to_owned(), cost);
            return Ok(());
        }
        self.has_refused = true;
        let rate = value(quota.key, quota.rate);
        let message =
            format!("the quota of {rate} partitions per second is used up; try again later");
        Err(Refused::new(
            ResponseError::ThrottlingQuotaExceeded,
            message,
        ))
    }

    /// Takes back the charge for a topic whose change has failed.
    pub(in crate::handlers) fn refund(&mut self, topic: &str) {
        if let Some((quota, cost)) = self.quota.as_ref().zip(self.charged.remove(topic)) {
            self.context.admission.rates.refund(quota.tracker, cost);
        }
    }

    /// Mutes the connection if needed, and returns the throttle time in milliseconds.
    pub(in crate::handlers) fn finish(self, api: ApiKey) -> i32 {
        let Some(quota) = self.quota.filter(|_| self.has_refused || !self.is_strict) else {
            return 0;
        };
        let charge =
            self.context
                .admission
                .rates
                .charge(quota.tracker, Duration::ZERO, Duration::ZERO);
        mute(
            self.context,
            &quota,
            api,
            charge.debt.saturating_sub(FURTHER_BURST),
        )
    }
}
