//! Syncs all that is not a record, and ends a link. Only `committing`, `ending`, `preview`, `resync`, `round`, `thinning` and `watching`
//! call the ports.

mod arrivals;
mod committing;
mod config;
mod cuts;
mod deletions;
mod ending;
mod group_configs;
mod groups;
mod kept_offsets;
mod offsets;
mod preview;
mod rest;
mod resync;
mod round;
mod rules;
mod thinning;
mod topics;
mod view;
mod watching;

use std::collections::BTreeSet;

use rivven_core_types::{MonoTime, Offset, PartitionId, UnixMillis};

use crate::completeness::Completeness;
use crate::notice::Notice;
use crate::ports::values::Topic;
use crate::ports::{MirrorError, Offsets, Ports};
pub use config::LinkConfig;
pub use groups::check_failover;
pub use kept_offsets::{check_kept_offsets, is_resyncing};
pub use preview::Preview;

/// The state of a link after a round.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The topics for [`crate::Copier::assign`]. While the source is unreachable, they are those that
    /// this link has last seen.
    pub topics: Vec<Topic>,
    /// What is left out or has stopped, and why. A failed fetch or append is not among them, but in
    /// [`crate::Progress::error`].
    pub notices: Vec<Notice>,
    /// The number of groups whose offsets are copied.
    pub groups: usize,
    /// The sink has the offsets that the source's groups had at this time.
    pub offsets_as_of: Option<UnixMillis>,
    /// A partition for whose records newer offsets wait.
    pub offsets_wait_for: Option<PartitionId>,
    /// The end of each log when the link ended, if it has.
    pub cut_over: Option<Offsets>,
    /// How much of the source the sink has.
    pub completeness: Completeness,
    /// Whether the source has not changed and nothing waits, so that the next round may come later.
    pub is_idle: bool,
    /// Whether this [`Link`] has completed any round. Until then its notices name only what the sink knows.
    pub has_reached_source: bool,
}

/// Copies topics, configs, group offsets, ACLs and quotas, and carries out the cut-over.
///
/// Only one may run for a sink at a time. Keep it between rounds, because it remembers the offsets
/// that wait for their records. Each of its futures may be dropped at any time.
#[derive(Debug)]
#[non_exhaustive]
pub struct Link {
    config: LinkConfig,
    ports: Ports,
    report: Report,
    snapshots: offsets::Snapshots,
    groups: groups::Memory,
    arrivals: arrivals::Arrivals,
    rest: rest::Rest,
    cuts: cuts::Cuts,
    failing: BTreeSet<PartitionId>,
    /// What the last round that has reached the source found, apart from the state of single partitions.
    last_findings: Vec<Notice>,
    renew_at: MonoTime,
    /// Whether the last round has checked the cleanup policies of the copies.
    has_watched_policies: bool,
}

impl Link {
    /// Creates a link, which continues from what the sink has.
    pub fn new(config: LinkConfig, ports: Ports) -> Self {
        Self {
            config,
            ports,
            report: Report::default(),
            snapshots: offsets::Snapshots::default(),
            groups: groups::Memory::default(),
            arrivals: arrivals::Arrivals::default(),
            rest: rest::Rest::default(),
            cuts: cuts::Cuts::default(),
            failing: BTreeSet::new(),
            last_findings: Vec::new(),
            renew_at: MonoTime::default(),
            has_watched_policies: false,
        }
    }

    /// Says what the link would copy, and checks that it may read each topic. It changes nothing.
    ///
    /// # Errors
    /// A listing has failed.
    pub async fn preview(&self) -> Result<Preview, Notice> {
        preview::preview(&self.config, &self.ports).await
    }

    /// Runs one round. Call it every few seconds. After the cut-over it only reports what the source
    /// has beyond it.
    pub async fn sync(&mut self) -> &Report {
        self.round().await;
        &self.report
    }

    /// The report of the last round. After [`Self::promote`], its notices say what that has left out.
    pub const fn report(&self) -> &Report {
        &self.report
    }

    /// Reports what the sink alone knows, for a link that is paused. It changes nothing, and does not call the source.
    pub async fn recall(&self) -> Report {
        let notices = match self.ports.sink.mirrors().await {
            Ok(mirrors) => self.known_faults(&mirrors).await,
            Err(error) => vec![Notice::failed("list the mirror topics")(error)],
        };

        Report {
            notices,
            ..Report::default()
        }
    }

    /// Tells the link which partitions have a [`crate::Progress::error`], so that those do not hold back the
    /// offsets of all groups for longer than [`LinkConfig::stuck_after`].
    pub fn set_failing(&mut self, partitions: impl IntoIterator<Item = PartitionId>) {
        self.failing = BTreeSet::from_iter(partitions);
    }

    /// Removes the records that a diverged or stale partition must copy again, and rewinds its groups.
    /// The sink keeps those records aside. A partition whose checkpoint is unreadable starts anew too.
    ///
    /// Returns the new log end. Returns `None` if the partition has not stopped. The link may report
    /// a divergence before the copier has noticed it, so try again after the copier's next round.
    pub async fn resync(
        &mut self,
        topic: &str,
        partition: u32,
    ) -> Result<Option<Offset>, MirrorError> {
        self.snapshots.forget();
        self.cuts.forget();
        resync::resync(&self.ports, topic, partition).await
    }
}
