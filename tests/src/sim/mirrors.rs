//! A link copies from a faulty source, while the cluster suffers the faults of its seed. It ends with a
//! promotion or a failover, and a producer then writes under an id of the source.

mod audit;
mod operator;
mod remote;
mod upstream;

use std::sync::Arc;

use tokio::task::{JoinHandle, JoinSet};

use self::operator::{Ending, Operator};
use self::upstream::Upstream;
use super::state::context::{RECOVERY_LIMIT, RunContext};

/// The link of a run.
pub(super) struct Migration {
    upstream: Arc<Upstream>,
    operator: JoinHandle<Option<Ending>>,
}

impl Migration {
    /// `seconds` is the length of the fault phase.
    pub(super) fn start(ctx: &Arc<RunContext>, seconds: u64, actors: &mut JoinSet<()>) -> Self {
        let upstream = Arc::new(Upstream::new());
        let both = || (Arc::clone(ctx), Arc::clone(&upstream));
        actors.spawn(upstream::run(both()));
        actors.spawn(remote::connect_nodes(both()));
        actors.spawn(audit::watch_offsets(both()));
        let operator = tokio::spawn(Operator::new(both()).run(seconds));
        Self { upstream, operator }
    }

    pub(super) async fn check_at_end(self, ctx: &RunContext) {
        match tokio::time::timeout(RECOVERY_LIMIT, self.operator).await {
            Ok(Ok(Some(ending))) => audit::check_at_end(ctx, &self.upstream, &ending).await,
            _ => ctx.violate(
                "a link ends, and its topics take writes",
                "the story has the refusals",
            ),
        }
    }
}
