//! Runs a cluster of real processes for a long time, with everything that happens in ordinary
//! operation: retention, compaction, topics and groups that come and go, reassignments, restarts
//! and kills. It looks for what a short run cannot show: leaks, and losses that need many events.
//!
//! Each partition has one idempotent producer, and a record's content follows from its offset. The
//! checks therefore need no history, and their memory does not grow with the run.

mod balancer;
mod growth;
mod ledger;
mod librdkafka;
mod options;
mod rounds;
mod run;
mod strays;
mod stream;
mod usage;

use std::time::Duration;

pub use options::EnduranceOptions;
pub use run::run_endurance;

/// How long anything may take that needs a working cluster. It allows for a busy machine.
const LIMIT: Duration = Duration::from_secs(180);
/// The pause before another attempt. It is long so that waiting adds little load.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
