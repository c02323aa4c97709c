//! What a link would copy.

use std::collections::BTreeSet;

use rivven_core_types::{Gather as _, PartitionId};

use super::config::LinkConfig;
use super::{offsets, rules, topics};
use crate::notice::Notice;
use crate::ports::source::{Catalog, Fetch};
use crate::ports::values::{Group, Rule, Topic};
use crate::ports::{Ports, answer};

/// The result of [`crate::Link::preview`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Preview {
    /// The selected topics, including those whose names are taken.
    pub catalog: Catalog,
    /// The groups that read them.
    pub groups: Vec<Group>,
    /// The source's ACLs and quotas, if they are to be copied.
    pub rules: Vec<Rule>,
    /// What would be left out, or cannot be read.
    pub notices: Vec<Notice>,
}

pub(super) async fn preview(config: &LinkConfig, ports: &Ports) -> Result<Preview, Notice> {
    let Ports { source, sink, .. } = ports;
    let mirrors = sink
        .mirrors()
        .await
        .map_err(Notice::failed("list the mirror topics"))?;
    let mut catalog = source
        .catalog()
        .await
        .map_err(Notice::failed("list the source's topics"))?;
    let mut notices: Vec<Notice> = config.unmatched(&catalog.topics).collect();
    catalog
        .topics
        .retain(|topic| config.selects(topic.name.as_str()));
    topics::plan(
        catalog.topics.clone(),
        &mirrors,
        |key, value| sink.check_config(key, value),
        &mut notices,
    );
    notices.extend(unreadable(ports, &catalog.topics).await);

    let ids: BTreeSet<_> = catalog.topics.iter().map(|topic| topic.id).gather();
    let mut groups = source
        .groups()
        .await
        .map_err(Notice::failed("list the source's groups"))?;
    groups.retain(|group| {
        let mut topics = group
            .offsets
            .keys()
            .map(|id| &id.topic)
            .chain(&group.subscribed);
        config.selects_group(&group.name) && topics.any(|id| ids.contains(id))
    });
    offsets::check_configs(
        &mut groups,
        |key, value| sink.check_group_config(key, value),
        &mut notices,
    );
    let local = sink
        .groups()
        .await
        .map_err(Notice::failed("list the local groups"))?;
    offsets::commits(groups.clone(), &local, false, &mut notices);

    let mut rules = Vec::new();
    if config.copies_rules {
        let failed = || Notice::failed("list the ACLs and quotas");
        rules = source.rules().await.map_err(failed())?;
        rules::plan(
            rules.clone(),
            sink.rules().await.map_err(failed())?,
            &mut notices,
        );
    }
    Ok(Preview {
        catalog,
        groups,
        rules,
        notices,
    })
}

/// Fetches from the first partition of each topic.
async fn unreadable(ports: &Ports, topics: &[Topic]) -> Vec<Notice> {
    let first = |topic: &Topic| PartitionId::new(topic.id, 0);
    let mut bounds = ports
        .source
        .bounds(topics.iter().map(first).collect())
        .await;
    let fetches = bounds.iter().filter_map(|(id, bounds)| {
        let bounds = bounds.as_ref().ok()?;
        Some(Fetch {
            partition: *id,
            leader_epoch: bounds.leader_epoch,
            offset: bounds.end,
        })
    });
    let mut fetched = ports.source.fetch(fetches.collect(), 1).await;
    let failure = |topic: &Topic| {
        let read =
            answer(&mut bounds, first(topic)).and_then(|_| answer(&mut fetched, first(topic)));
        read.err()
            .map(Notice::failed(format!("read {}", topic.name)))
    };
    topics.iter().filter_map(failure).collect()
}
