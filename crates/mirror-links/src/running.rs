//! Runs each link on the group coordinator: the sync of topics, offsets and rules, and its promotion.

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{Offset, PartitionId, Term, Unpoisoned as _};
use rivven_metadata::{LinkAction, MirrorLink};
use rivven_mirror::{Link, LinkConfig, MirrorError, Notice, Report};
use tokio::sync::Mutex;

use crate::host::Node;
use crate::settings::LinkSettings;
use crate::shared::{Result, Running, Shared, act, named, topics};
use crate::sink::{self, User};
use crate::source::LinkSource;
use crate::tasks::Tasks;
use crate::{adoption, summary, wording};

/// The pause between two rounds is a multiple of a round's time, within these limits.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(5);
const PAUSE_FACTOR: u32 = 4;
/// A round costs the source about 400 bytes for each partition, so a large link that is idle pauses longer.
const IDLE_PAUSE_PER_PARTITION: Duration = Duration::from_millis(30);
const MAX_IDLE_PAUSE: Duration = Duration::from_secs(8);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const INVENTORY_INTERVAL: Duration = Duration::from_secs(60);
/// How often a request looks for a link that is about to start here.
const START_CHECKS: u32 = 8;
const START_INTERVAL: Duration = Duration::from_millis(250);

/// Forgets the running links at the end of a term, also if the job is cancelled or panics.
struct Resign<'a>(&'a Shared);

impl Drop for Resign<'_> {
    fn drop(&mut self) {
        self.0.running.lock().unpoisoned().clear();
    }
}

/// Runs for one term as the group coordinator.
pub(crate) async fn run(node: Node) {
    let Some(term) = node.leading_term().await else {
        return;
    };
    let running = &Shared::of(&node).running;
    let _resign = Resign(Shared::of(&node));
    let mut states = node.watch_cluster_state();
    let mut tasks = Tasks::new();
    loop {
        let links = Vec::from_iter(states.borrow_and_update().mirrors().links().cloned());
        running
            .lock()
            .unpoisoned()
            .retain(|id, _| links.iter().any(|link| link.id == *id));
        tasks.set(links, |link| Box::pin(run_link(&node, link, term)));
        if tasks.run_until(states.changed()).await.is_err() {
            return;
        }
    }
}

fn update(node: &Node, link: &MirrorLink, change: impl FnOnce(&mut Running)) {
    change(
        Shared::of(node)
            .running
            .lock()
            .unpoisoned()
            .entry(link.id)
            .or_default(),
    );
}

async fn run_link(node: &Node, record: MirrorLink, term: Term) {
    let Ok(settings) = LinkSettings::of(&record) else {
        return;
    };
    let Ok(source) = Shared::of(node).source(&settings) else {
        return;
    };
    let ports = sink::ports(
        node,
        record.id,
        User::Coordinator(term, settings.clone()),
        Arc::clone(&source),
    );
    let link = Arc::new(Mutex::new(Link::new(settings.config(), ports)));
    let has_ended = record.promoted_at.is_some();
    update(node, &record, |running| {
        running.link = Arc::downgrade(&link);
        running.report.take_if(|_| !record.is_paused);
    });
    if record.is_paused && !has_ended {
        // A failover must name what is wrong, also if this node has never run a round.
        let known = link.lock().await.recall().await;
        update(node, &record, |running| {
            _ = running.report.get_or_insert(known)
        });
    }
    let rounds = async {
        loop {
            let began = node.clock().now();
            let report = if has_ended && is_reversed(node, &record, &*source).await {
                Report::default()
            } else {
                round(node, &record, &mut *link.lock().await).await
            };
            let least = if has_ended { MAX_PAUSE } else { MIN_PAUSE };
            let mut pause =
                (node.clock().now().since(began) * PAUSE_FACTOR).clamp(least, MAX_PAUSE);
            if report.is_idle {
                let partitions = report.topics.iter().map(|topic| topic.partitions).sum();
                pause = pause.max(MAX_IDLE_PAUSE.min(IDLE_PAUSE_PER_PARTITION * partitions));
            }
            update(node, &record, |running| running.report = Some(report));
            tokio::time::sleep(pause).await;
        }
    };
    let samples = async {
        loop {
            summary::sample(node, &record, &settings).await;
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    };
    let inventories = async {
        loop {
            let mut inventory = source.inventory().await;
            update(node, &record, |running| {
                // A failover needs them when the source is gone.
                if inventory.share_defaults.is_empty() {
                    inventory
                        .share_defaults
                        .append(&mut running.inventory.share_defaults);
                }
                running.inventory = inventory;
            });
            tokio::time::sleep(INVENTORY_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = rounds, if !record.is_paused => {}
        () = samples => {}
        () = inventories, if !record.is_paused && !has_ended => {}
    }
}

/// Does for a link what it cannot do through its ports. With `patterns`, other topics may stay unprepared.
async fn prepare(
    node: &Node,
    record: &MirrorLink,
    link: &mut Link,
    patterns: Option<&[String]>,
) -> Result<()> {
    let state = node.cluster_state();
    update(node, record, |running| {
        let topics = running.nodes.values().flat_map(|own| &own.topics);
        let failing =
            topics.filter_map(|(id, own)| Some((state.mirrors().topic(*id)?.source, own)));
        link.set_failing(failing.flat_map(|(topic, own)| {
            own.errors
                .values()
                .flatten()
                .map(move |index| PartitionId::new(topic, *index))
        }));
    });
    adoption::abort_transactions(node, record.id).await?;
    sink::marks::forget_returns(node, record.id).await?;
    let mut needed = LinkConfig::default();
    if let Some(patterns) = patterns {
        needed.topics = patterns.to_vec();
    }
    sink::marks::claim(node, record.id, &needed).await
}

async fn round(node: &Node, record: &MirrorLink, link: &mut Link) -> Report {
    let failure = prepare(node, record, link, None).await.err();
    let mut report = link.sync().await.clone();
    report.notices.extend(failure.map(|error| Notice::Failed {
        action: "take over the topics".to_owned(),
        error,
    }));
    report
}

/// Whether the source has since become a mirror of this cluster. Its further records are then no loss.
async fn is_reversed(node: &Node, link: &MirrorLink, source: &dyn LinkSource) -> bool {
    let state = node.cluster_state();
    let topics: Vec<_> = topics(&state, link.id).map(|(_, topic)| topic).collect();
    topics.is_empty()
        || source.origins(topics).await.is_ok_and(|origins| {
            origins.iter().any(|(id, origin)| {
                // If the source was promoted first, this link is the reversed one.
                state.mirrors().local_id(link.id, *id) == Some(origin.topic)
                    && origin
                        .promoted_at
                        .is_none_or(|at| Some(at) > link.promoted_at)
            })
        })
}

async fn running_link(node: &Node, record: &MirrorLink) -> Result<Arc<Mutex<Link>>> {
    for _ in 0..START_CHECKS {
        if let Some(link) = Shared::of(node)
            .running
            .lock()
            .unpoisoned()
            .get(&record.id)
            .and_then(|running| running.link.upgrade())
        {
            return Ok(link);
        }
        tokio::time::sleep(START_INTERVAL).await;
    }
    Err(MirrorError::new(
        "the link is moving to another node; try again",
    ))
}

/// Returns the reasons against the promotion, or none after it.
pub(crate) async fn promote(
    node: &Node,
    name: &str,
    patterns: Option<&[String]>,
) -> Result<Vec<String>> {
    let record = named(node, name).await?;
    match record {
        MirrorLink {
            is_failover: true, ..
        } => return Err(MirrorError::new("the link has failed over already")),
        MirrorLink {
            is_paused: true, ..
        } => return Ok(vec!["the link is paused; resume it".to_owned()]),
        MirrorLink {
            promoted_at: Some(_),
            ..
        } => return Ok(Vec::new()),
        _ => {}
    }
    let returning = sink::returning_elsewhere(node, &record)?;
    if !returning.is_empty() {
        return Ok(returning);
    }
    let link = running_link(node, &record).await?;
    let mut link = link.lock().await;
    prepare(node, &record, &mut link, patterns).await?;
    let promoted = match patterns {
        Some(patterns) => link.promote_topics(patterns).await,
        None => link.promote().await,
    };
    if promoted.is_ok() {
        let notices = link.report().notices.iter();
        let notes = wording::sentences(notices.filter(|it| !it.prevents_promotion()));
        update(node, &record, |running| {
            running.promotion = Some((node.clock().now(), notes))
        });
    }
    let reasons = promoted
        .err()
        .map(|refusal| refusal.reasons)
        .unwrap_or_default();
    Ok(wording::sentences(reasons.iter()))
}

pub(crate) async fn fail_over_at_cut(node: &Node, name: &str) -> Result<()> {
    let record = named(node, name).await?;
    if record.promoted_at.is_some() {
        return Ok(());
    }
    let settings = LinkSettings::of(&record)?;
    let term = node.leading_term().await;
    let term =
        term.ok_or_else(|| MirrorError::new("the group coordinator has changed; try again"))?;
    let state = node.cluster_state();
    let mirrors = state.mirrors().topics_of(record.id).map(|(id, _)| id);
    let mirrors = Vec::from_iter(mirrors.filter(|id| state.mirrors().is_read_only(*id)));
    sink::marks::check_unread(node, &mirrors).await?;
    // A round may hang on a source that is gone. The pause ends it, and keeps it from committing later offsets.
    if !record.is_paused {
        act(node, record.id, LinkAction::Pause(true)).await?;
    }
    let source = Shared::of(node).source(&settings)?;
    let ports = sink::ports(
        node,
        record.id,
        User::Coordinator(term, settings.clone()),
        source,
    );
    let mut link = Link::new(settings.config(), ports);
    let ended = link.fail_over_at_cut().await;
    let notes = wording::sentences(link.report().notices.iter());
    // A repeated attempt finds the offsets deleted, and must not replace the notes of the first.
    if !notes.is_empty() {
        update(node, &record, |running| {
            running.promotion = Some((node.clock().now(), notes))
        });
    }
    if ended.is_err() && !record.is_paused {
        // If this fails too, the status shows that the link is paused.
        let _resumed = act(node, record.id, LinkAction::Pause(false)).await;
    }
    ended.map(drop)
}

pub(crate) async fn resync(
    node: &Node,
    name: &str,
    topic: &str,
    partition: u32,
) -> Result<Option<i64>> {
    let link = running_link(node, &named(node, name).await?).await?;
    let end = link.lock().await.resync(topic, partition).await?;
    Ok(end.map(Offset::get))
}
