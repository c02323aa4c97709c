//! The cluster configs of the balancer, as values.

use std::time::Duration;

use super::{ConfigKey, Configs};

/// The topic config that keeps the balancer away from a topic.
pub(crate) const PINNED: &str = "balancer.pinned";

/// What the balancer does by itself (`balancer.mode`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum BalancerMode {
    /// It does nothing.
    Off,
    /// It says what it would do.
    Advise,
    /// It repairs and balances the cluster, and demotes slow brokers.
    Auto,
}

impl BalancerMode {
    /// The value of `balancer.mode`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Advise => "advise",
            Self::Auto => "auto",
        }
    }
}

/// The values in effect of the cluster configs `balancer.*`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct BalancerOptions {
    /// `balancer.mode`.
    pub mode: BalancerMode,
    /// `balancer.paused`.
    pub is_paused: bool,
    /// `balancer.repair.delay.ms`.
    pub repair_delay: Duration,
    /// `balancer.fill.delay.ms`.
    pub fill_delay: Duration,
    /// `balancer.fill.min.bytes`.
    pub fill_min_bytes: u64,
    /// `balancer.hot.delay.ms`.
    pub hot_delay: Duration,
    /// `balancer.hot.min.rate`, in bytes per second.
    pub hot_min_rate: u64,
    /// `balancer.rest.ms`.
    pub rest: Duration,
    /// `balancer.disk.limit.percent`.
    pub disk_limit_percent: u64,
    /// `balancer.throttled.rate`, in bytes per second.
    pub throttled_rate: u64,
    /// `balancer.slow.latency.ms`.
    pub slow_latency: Duration,
    /// `balancer.slow.recovery.ms`.
    pub slow_recovery: Duration,
}

impl BalancerOptions {
    /// Reads the cluster's `overrides`. The mode is `default_mode` unless they set one.
    pub(crate) fn resolve(overrides: &Configs, default_mode: BalancerMode) -> Self {
        let value = |name: &str| {
            let built_in = || {
                ConfigKey::CLUSTER
                    .iter()
                    .find(|key| key.name == name)?
                    .default
            };
            overrides.get(name).map(String::as_str).or_else(built_in)
        };
        let number = |name| value(name).and_then(|text| text.parse().ok()).unwrap_or(0);
        let time = |name| Duration::from_millis(number(name));
        Self {
            mode: match value("balancer.mode") {
                Some("off") => BalancerMode::Off,
                Some("advise") => BalancerMode::Advise,
                Some("auto") => BalancerMode::Auto,
                _ => default_mode,
            },
            is_paused: value("balancer.paused") == Some("true"),
            repair_delay: time("balancer.repair.delay.ms"),
            fill_delay: time("balancer.fill.delay.ms"),
            fill_min_bytes: number("balancer.fill.min.bytes"),
            hot_delay: time("balancer.hot.delay.ms"),
            hot_min_rate: number("balancer.hot.min.rate"),
            rest: time("balancer.rest.ms"),
            disk_limit_percent: number("balancer.disk.limit.percent"),
            throttled_rate: number("balancer.throttled.rate"),
            slow_latency: time("balancer.slow.latency.ms"),
            slow_recovery: time("balancer.slow.recovery.ms"),
        }
    }

    /// Whether the balancer may start something by itself.
    pub fn may_act(&self) -> bool {
        self.mode == BalancerMode::Auto && !self.is_paused
    }
}
