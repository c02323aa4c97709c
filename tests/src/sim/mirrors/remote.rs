//! The nodes' connections to the source.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rivven_coordinator::mirroring::{LinkSource, Mirroring, OpenSource};
use rivven_core_types::{BoxFuture, BrokerId, EpochEnd, PartitionId, Rng, Unpoisoned};
use rivven_mirror::{
    Answers, Bounds, Catalog, Cut, EpochQuery, Fetch, Fetched, Group, MirrorError, Rule, Source,
};
use tokio::time::sleep;

use super::upstream::{Log, Upstream};
use crate::sim::checks::observer::OBSERVE_INTERVAL;
use crate::sim::state::context::RunContext;

/// Lets each node run links as soon as it has started.
pub(super) async fn connect_nodes((ctx, upstream): (Arc<RunContext>, Arc<Upstream>)) {
    let remote: Arc<dyn LinkSource> = Arc::new(Remote {
        upstream,
        rng: Mutex::new(ctx.fork_rng()),
    });
    let open: Arc<OpenSource> = Arc::new(move |_| Arc::clone(&remote));
    loop {
        for node in ctx.running() {
            Mirroring::of(&node.coordinator).start(Arc::clone(&open));
        }
        sleep(OBSERVE_INTERVAL).await;
    }
}

struct Remote {
    upstream: Arc<Upstream>,
    rng: Mutex<Rng>,
}

impl Remote {
    fn below(&self, limit: u64) -> u64 {
        self.rng.lock().unpoisoned().below(limit)
    }

    /// Delays a request and its response. A few take long.
    fn call<'a, T: Send + 'a>(&'a self, request: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
        let longest = if self.below(50) == 0 { 1_000 } else { 20 };
        Box::pin(async move {
            sleep(Duration::from_millis(self.below(longest))).await;
            let response = request.await;
            sleep(Duration::from_millis(self.below(longest))).await;
            response
        })
    }
}

impl Source for Remote {
    fn catalog(&self) -> BoxFuture<'_, Result<Catalog, MirrorError>> {
        self.call(self.upstream.source.catalog())
    }

    fn bounds(&self, partitions: Vec<PartitionId>) -> BoxFuture<'_, Answers<Bounds>> {
        self.call(self.upstream.source.bounds(partitions))
    }

    fn epoch_ends(&self, queries: Vec<EpochQuery>) -> BoxFuture<'_, Answers<Option<EpochEnd>>> {
        self.call(self.upstream.source.epoch_ends(queries))
    }

    fn fetch(&self, mut fetches: Vec<Fetch>, max_bytes: usize) -> BoxFuture<'_, Answers<Fetched>> {
        let silent = self.upstream.ledger().silent.map(Log::id);
        fetches.retain(|fetch| Some(fetch.partition) != silent);
        self.call(
            self.upstream
                .source
                .fetch(fetches, max_bytes.min(256 << self.below(8))),
        )
    }

    fn groups(&self) -> BoxFuture<'_, Result<Vec<Group>, MirrorError>> {
        self.call(self.upstream.source.groups())
    }

    fn cut(&self) -> BoxFuture<'_, Result<Option<Cut>, MirrorError>> {
        self.call(self.upstream.source.cut())
    }

    fn rules(&self) -> BoxFuture<'_, Result<Vec<Rule>, MirrorError>> {
        self.call(self.upstream.source.rules())
    }
}

impl LinkSource for Remote {
    /// Now and then the leaders are unknown, which restarts the fetchers.
    fn leaders(
        &self,
        partitions: Vec<PartitionId>,
    ) -> BoxFuture<'_, BTreeMap<PartitionId, BrokerId>> {
        let known = partitions.into_iter().filter(|_| self.below(30) > 0);
        let leaders = known.map(|id| (id, BrokerId::new(1))).collect();
        Box::pin(async { leaders })
    }
}
