//! The defaults that each [`Preset`] changes.

use std::time::Duration;

use rivven_transport::TransportLimits;

use super::Preset;
use crate::config::CoordinatorConfig;

impl Preset {
    /// Changes the defaults in `options`, before the keys that are set apply.
    pub(super) fn defaults(self, mut options: CoordinatorConfig) -> CoordinatorConfig {
        match self {
            Self::Lan => {}
            Self::Wan => {
                options.raft = options.raft.wan();
                options.swim = options.swim.wan();
                options.replication = options.replication.wan();
                options.session = options.session.wan();
            }
            Self::Large => {
                options.raft.heartbeat_interval_ms = 500;
                options.raft.election_timeout_min_ms = 1_000;
                options.raft.election_timeout_max_ms = 2_000;
                options.swim = options.swim.wan();
                // These four are Kafka's defaults.
                options.session.heartbeat_interval = Duration::from_secs(2);
                options.session.timeout = Duration::from_secs(9);
                options.replication.replica_lag_max_time = Duration::from_secs(30);
                options.replication.fetch_interval = Duration::from_secs(1);
            }
        }
        options
    }

    /// Sets the options that have no key, after the keys that are set have applied.
    pub(super) fn complete(self, options: &mut CoordinatorConfig, transport: &mut TransportLimits) {
        if self != Self::Large {
            return;
        }
        // A node long-polls, and pings, nearly every other node.
        let replication = &mut options.replication;
        replication.fetch_max_wait =
            Duration::from_secs(20).min(replication.replica_lag_max_time / 3);
        transport.ping_interval = Duration::from_secs(20);
        transport.dead_after = Duration::from_secs(60);
        // All nodes dial a new controller at once, and many may share an address.
        transport.max_unauthenticated = 1_024;
        transport.max_unauthenticated_per_source = 256;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{ClusterConfig, ConfigError, Host};

    fn large() -> ClusterConfig {
        ClusterConfig {
            node_id: "a".into(),
            mode: crate::ClusterMode::Standalone,
            preset: Some(Preset::Large),
            ..ClusterConfig::default()
        }
    }

    #[test]
    fn a_conflict_with_the_preset_is_reported_at_the_key_that_is_set() {
        type Change = fn(&mut ClusterConfig);
        let cases: [(&str, Change); 6] = [
            ("heartbeat_interval_ms", |c| {
                c.raft.heartbeat_interval_ms = Some(501)
            }),
            ("min_ms", |c| c.raft.election_timeout_min_ms = Some(150)),
            ("min_ms", |c| c.raft.election_timeout_min_ms = Some(2_000)),
            ("max_ms", |c| c.raft.election_timeout_max_ms = Some(300)),
            ("interval_ms", |c| c.swim.ping_interval_ms = Some(100)),
            ("timeout_ms", |c| c.swim.ping_timeout_ms = Some(1_000)),
        ];
        for (name, change) in cases {
            let mut config = large();
            change(&mut config);
            let error = config.resolve(Host::Broker, None).map(drop).unwrap_err();
            let is_named =
                matches!(&error, ConfigError::Invalid { key, .. } if key.ends_with(name));
            assert!(is_named && error.to_string().contains("preset"), "{error}");
        }
    }

    #[test]
    fn the_long_poll_of_the_large_preset_stays_below_any_allowed_lag() {
        for (lag, wait_ms) in [(None, 10_000), (Some(1), 333), (Some(3_600), 20_000)] {
            let mut config = large();
            config.replication.replica_lag_max_time_secs = lag;
            let resolved = config.resolve(Host::Broker, None).unwrap();
            resolved.transport_limits.validate().unwrap();
            let replication = resolved.coordinator.replication;
            replication.validate().unwrap();
            assert_eq!(replication.fetch_max_wait.as_millis(), wait_ms);
        }
    }
}
