//! What a link would copy.

use std::collections::BTreeSet;
use std::time::Duration;

use rivven_core_types::{Arrange as _, Gather as _, PartitionId};

use super::config::LinkConfig;
use super::{group_configs, groups, round, rules, topics};
use crate::notice::Notice;
use crate::partition::batches;
use crate::ports::source::{Bounds, Catalog, Fetch};
use crate::ports::values::{Group, Rule, RuleKind, Topic};
use crate::ports::{MirrorError, Ports, answer};

/// How long a preview reads the first records of partitions.
const READING_TIME: Duration = Duration::from_secs(8);
/// A compacted topic that keeps its tombstones for less than this gets a notice.
const SHORT_TOMBSTONES: Duration = Duration::from_secs(60);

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
    let left_out = topics::select(config, &mut catalog, &mirrors);
    notices.extend(
        left_out
            .into_iter()
            .map(|topic| Notice::VendorTopic { topic }),
    );
    notices.extend(round::undescribed(&catalog).map(|(_, notice)| notice));
    topics::plan(&catalog, &mirrors, &**sink, &mut notices);
    notices.extend(catalog.topics.iter().filter_map(short_tombstones));
    notices.extend(unreadable(ports, &catalog.topics).await);

    let ids: BTreeSet<_> = catalog.topics.iter().map(|topic| topic.id).gather();
    let mut groups = source
        .groups()
        .await
        .map_err(Notice::failed("list the source's groups"))?;

    let local = sink
        .groups()
        .await
        .map_err(Notice::failed("list the local groups"))?;
    let local_configs = sink
        .group_configs()
        .await
        .map_err(Notice::failed("list the local group configs"))?;
    let sides = group_configs::Sides {
        source: &groups,
        local: &local,
        local_configs: &local_configs,
    };
    let plan = group_configs::plan(config, &**sink, &sides, |id| ids.contains(&id));
    notices.extend(plan.notices);
    groups.retain(|group| config.selects_group(&group.name) && group.reads(|id| ids.contains(&id)));
    notices.extend(only_configured(plan.changes, &groups));
    groups.retain_mut(|group| groups::check(group, &**sink, &mut notices));
    groups::Memory::default().commits(groups.clone(), &local, false, &mut notices);

    if config.is_reverse {
        let here = groups::by_name(&local);
        let new = groups
            .iter()
            .filter(|it| !here.contains_key(it.name.as_str()));
        notices.extend(new.map(|it| Notice::OffsetsReturn {
            group: it.name.clone(),
        }));
    }

    let mut rules = Vec::new();
    if config.copies_rules {
        let failed = || Notice::failed("list the ACLs and quotas");
        rules = source.rules().await.map_err(failed())?;
        let present = sink.rules().await.map_err(failed())?;
        let names = round::names(&catalog.topics, &mirrors, &local);
        let known: BTreeSet<_> = present.iter().map(|rule| rule.key.clone()).gather();
        let changes = rules::plan(
            rules.clone(),
            present,
            config.is_reverse,
            &names,
            &mut notices,
        );
        for change in changes {
            // The two clusters have had the same rights, so one that is missing here may have been revoked.
            if let rules::Change::Put(Rule {
                kind: RuleKind::Allow,
                key,
                ..
            }) = change
                && config.is_reverse
                && !known.contains(&key)
            {
                notices.push(Notice::RuleReturns { key });
            }
        }
    }
    Ok(Preview {
        catalog,
        groups,
        rules,
        notices,
    })
}

fn short_tombstones(topic: &Topic) -> Option<Notice> {
    let retention = topic.tombstone_retention();
    (topic.is_compacted() && retention < SHORT_TOMBSTONES).then(|| Notice::ShortTombstones {
        topic: topic.name.clone(),
        millis: retention.as_millis(),
    })
}

/// Checks the right to read each topic, and the format of each partition's first records.
async fn unreadable(ports: &Ports, topics: &[Topic]) -> Vec<Notice> {
    let until = ports.clock.now() + READING_TIME;
    let ids = topics.iter().flat_map(Topic::partition_ids);
    let mut bounds = ports.source.bounds(ids.collect()).await;
    let at_ends = bounds.iter().filter_map(|(id, bounds)| {
        let bounds = bounds.as_ref().ok()?;
        Some(Fetch {
            partition: *id,
            leader_epoch: bounds.leader_epoch,
            offset: bounds.end,
        })
    });
    let mut fetched = ports.source.fetch(at_ends.collect(), 1).await;
    let all = topics
        .iter()
        .flat_map(|topic| topic.partition_ids().map(move |id| (topic, id)));
    let mut all = Vec::from_iter(all);
    // If the time runs out, each topic has had its turn.
    all.arrange_by_key(|(_, id)| id.index);
    let mut notices = Vec::new();
    let mut unread = 0;
    for (topic, id) in all {
        let read = match answer(&mut bounds, id).and_then(|it| answer(&mut fetched, id).map(|_| it))
        {
            Ok(log) if log.start == log.end => Ok(()),
            Ok(log) if ports.clock.now() < until => read_first(ports, id, log).await,
            Ok(_) => {
                unread += 1;
                Ok(())
            }
            Err(error) => Err(error),
        };
        let failed = Notice::failed(format!("read {}-{}", topic.name, id.index.get()));
        notices.extend(read.err().map(failed));
    }
    notices.extend((unread > 0).then_some(Notice::Unread { partitions: unread }));
    notices
}

async fn read_first(ports: &Ports, partition: PartitionId, log: Bounds) -> Result<(), MirrorError> {
    let fetch = Fetch {
        partition,
        leader_epoch: log.leader_epoch,
        offset: log.start,
    };
    // The right to read is proven. A failure now means that retention has moved the start.
    match answer(&mut ports.source.fetch(vec![fetch], 1).await, partition) {
        Ok(fetched) => batches::split(fetched.batches, log.start).map(drop),
        Err(_) => Ok(()),
    }
}

/// Names the groups that get configs, although they are not among the `readers` of the link's topics.
fn only_configured(changes: Vec<group_configs::Change>, readers: &[Group]) -> Vec<Notice> {
    let readers = groups::by_name(readers);
    let names = changes.into_iter().map(|it| it.group.name);
    names.filter(|name| !readers.contains_key(name.as_str())).map(|group| Notice::GroupCaveat { group, caveat: "has not read these topics, and gets only its configs; exclude it if its name means another group here".to_owned() }).collect()
}
