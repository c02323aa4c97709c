//! What may be configured.

use std::time::Duration;

use rivven_core_types::ClusterId;

use super::peer::{addr, info};
use crate::{ClusterTag, SwimConfig, SwimError};

const DAY: Duration = Duration::from_secs(86_400);
const TICK: Duration = Duration::from_nanos(1);

/// Returns a configuration with this period and the other fields at their bounds.
fn tight(period: Duration) -> SwimConfig {
    SwimConfig {
        ping_interval: period,
        ping_timeout: TICK,
        indirect_probes: 16,
        dead_probe_interval: period,
        tombstone_ttl: period,
        seed_retry_min: Duration::from_millis(10),
        seed_retry_max: Duration::from_millis(10),
        ..Default::default()
    }
}

#[test]
fn a_field_may_be_at_its_bound_and_is_named_when_beyond() {
    let least = Duration::from_millis(1);
    let refused = |period, change: fn(&mut SwimConfig)| {
        let mut config = tight(period);
        config.validate().unwrap();
        change(&mut config);
        match config.validate() {
            Err(SwimError::InvalidConfig { field, .. }) => field,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(refused(least, |c| c.ping_interval -= TICK), "ping_interval");
    assert_eq!(refused(DAY, |c| c.ping_interval += TICK), "ping_interval");
    assert_eq!(refused(DAY, |c| c.indirect_probes += 1), "indirect_probes");
    assert_eq!(
        refused(DAY, |c| c.dead_probe_interval -= TICK),
        "dead_probe_interval"
    );
    assert_eq!(refused(DAY, |c| c.tombstone_ttl -= TICK), "tombstone_ttl");
    assert_eq!(refused(DAY, |c| c.seed_retry_min -= TICK), "seed_retry_min");
    assert_eq!(refused(DAY, |c| c.seed_retry_max -= TICK), "seed_retry_max");
}

#[test]
fn the_dead_are_remembered_for_a_day_by_default() {
    assert_eq!(SwimConfig::default().tombstone_ttl, DAY);
}

#[test]
fn binding_to_loopback_needs_no_security() {
    let config = SwimConfig {
        bind_addr: Some(addr(1)),
        ..Default::default()
    };
    config.validate_for(&info(0)).unwrap();
}

#[test]
fn different_cluster_ids_give_different_tags() {
    let tag = |byte| ClusterTag::from(ClusterId::from_bytes([byte; 16]));
    assert_ne!(tag(1), tag(2));
}
