//! A Kafka cluster, or another cluster of ours, as the source of a link. It is only read.

mod access;
mod configs;
mod connections;
mod fetching;
mod groups;
mod inventory;
mod logs;
mod queues;
mod routes;
mod rules;
mod session;

use std::collections::BTreeMap;
use std::sync::Arc;

use rivven_cluster::coordinator::mirroring::{Inventory, LinkSettings, LinkSource, Origin};
use rivven_cluster::mirror::{
    Answers, Bounds, Catalog, Cut, EpochQuery, Fetch, Fetched, Group, Rule, Source, Topic,
};
use rivven_cluster::types::{BoxFuture, BrokerId, EpochEnd, PartitionId, TopicId};

use self::connections::Result;
use self::routes::Cluster;

struct KafkaSource {
    settings: LinkSettings,
    cluster: Cluster,
    configs: configs::Cache,
    fetcher: fetching::Fetcher,
}

pub(crate) fn open(settings: &LinkSettings) -> Arc<dyn LinkSource> {
    Arc::new(KafkaSource {
        cluster: Cluster::new(settings.source.clone()),
        settings: settings.clone(),
        configs: configs::Cache::default(),
        fetcher: fetching::Fetcher::default(),
    })
}

impl Source for KafkaSource {
    fn catalog(&self) -> BoxFuture<'_, Result<Catalog>> {
        Box::pin(configs::catalog(
            &self.cluster,
            &self.configs,
            self.settings.config(),
        ))
    }

    fn forget_configs(&self) {
        self.configs.clear();
    }

    fn cut(&self) -> BoxFuture<'_, Result<Option<Cut>>> {
        Box::pin(configs::cut(&self.cluster))
    }

    fn bounds(&self, partitions: Vec<PartitionId>) -> BoxFuture<'_, Answers<Bounds>> {
        Box::pin(logs::bounds(&self.cluster, partitions))
    }

    fn epoch_ends(&self, queries: Vec<EpochQuery>) -> BoxFuture<'_, Answers<Option<EpochEnd>>> {
        Box::pin(logs::epoch_ends(&self.cluster, queries))
    }

    fn fetch(&self, fetches: Vec<Fetch>, max_bytes: usize) -> BoxFuture<'_, Answers<Fetched>> {
        Box::pin(fetching::fetch(
            &self.cluster,
            &self.fetcher,
            fetches,
            max_bytes,
        ))
    }

    fn groups(&self) -> BoxFuture<'_, Result<Vec<Group>>> {
        Box::pin(groups::list(&self.cluster, self.settings.config()))
    }

    fn rules(&self) -> BoxFuture<'_, Result<Vec<Rule>>> {
        Box::pin(rules::list(&self.cluster, &self.settings))
    }
}

impl LinkSource for KafkaSource {
    fn leaders(
        &self,
        partitions: Vec<PartitionId>,
    ) -> BoxFuture<'_, BTreeMap<PartitionId, BrokerId>> {
        Box::pin(self.cluster.leaders(partitions))
    }

    fn inventory(&self) -> BoxFuture<'_, Inventory> {
        Box::pin(inventory::take(&self.cluster))
    }

    fn origins(&self, topics: Vec<Topic>) -> BoxFuture<'_, Result<BTreeMap<TopicId, Origin>>> {
        Box::pin(configs::origins(&self.cluster, topics))
    }
}
