//! `/api`: the monitor's view as JSON, for the status page and `rivven-node status`.

use axum::extract::{FromRef, State};
use axum::http::Uri;
use rivven_core_types::Arrange as _;
use rivven_core_types::text::quoted;
use rivven_health::Monitor;
use rivven_health::model::{
    Group, Partition, PartitionHealth, PartitionLag, Sample, Topic, Transaction,
};
use serde::Serialize;

use super::listing::{Column, Key, Page, Row, Selection, natural};
use super::reply::{Refusal, Reply, internal, json, render};
use super::{Admin, time_lag};

impl FromRef<Admin> for Monitor {
    fn from_ref(admin: &Admin) -> Self {
        admin.monitor.clone()
    }
}

/// The overview is small, so it does not queue behind other responses that are being rendered.
pub(super) async fn overview(State(monitor): State<Monitor>) -> Reply {
    json(monitor.current().await.overview())
}

pub(super) async fn history(State(monitor): State<Monitor>) -> Reply {
    #[derive(Serialize)]
    struct History<'a> {
        samples: &'a [Sample],
    }
    let snapshot = monitor.current().await;
    render(move || {
        let samples = snapshot.history();
        json(&History { samples })
    })
    .await
}

pub(super) async fn topics(State(monitor): State<Monitor>, uri: Uri) -> Reply {
    let (selection, _) = Selection::parse(&uri, &[])?;
    let snapshot = monitor.current().await;
    render(move || {
        let topics = in_natural_order(snapshot.topics(), |topic| &topic.name);
        json(&selection.page(|| topics.iter().copied().cloned()))
    })
    .await
}

pub(super) async fn partitions(State(monitor): State<Monitor>, uri: Uri) -> Reply {
    let (selection, parameters) = Selection::parse(&uri, &["topic", "node"])?;
    let snapshot = monitor.current().await;
    render(move || {
        let mut topics = snapshot.topics();
        if let Some(name) = parameters.get("topic") {
            let topic = topics.iter().find(|topic| topic.name == name);
            let unknown = || Refusal::not_found(format!("there is no topic {name:?}"));
            topics = std::slice::from_ref(topic.ok_or_else(unknown)?);
        }
        let topics = in_natural_order(topics, |topic| &topic.name);
        let node = parameters.get("node");
        let is_held = |p: &Partition| node.is_none_or(|node| p.replicas.iter().any(|r| r == node));
        let all = || topics.iter().flat_map(|t| snapshot.partitions(&t.name));
        json(&selection.page(|| all().filter(is_held)))
    })
    .await
}

pub(super) async fn groups(State(monitor): State<Monitor>, uri: Uri) -> Reply {
    let (selection, parameters) = Selection::parse(&uri, &["topic"])?;
    let snapshot = monitor.current().await;
    render(move || {
        let topic = parameters.get("topic");
        if let Some(name) = topic.filter(|name| snapshot.topics().iter().all(|t| t.name != *name)) {
            return Err(Refusal::not_found(format!("there is no topic {name:?}")));
        }
        let groups = in_natural_order(snapshot.groups(), |group| &group.name);
        // With a topic, only the lag in that topic counts.
        let row = |group: &&Group| {
            let lag = match topic {
                Some(name) => group.topics.iter().find(|t| t.topic == name)?.lag,
                None => group.lag,
            };
            let mut row = Group::clone(group);
            row.lag = lag;
            Some(row)
        };
        json(&selection.page(|| groups.iter().filter_map(row)))
    })
    .await
}

/// The group is a parameter and not a path segment, because a group may be named `..`.
pub(super) async fn lag(State(admin): State<Admin>, uri: Uri) -> Reply {
    #[derive(Serialize)]
    struct Lags {
        #[serde(flatten)]
        page: Page<PartitionLag>,
        group: Option<Group>,
    }
    let (selection, parameters) = Selection::parse(&uri, &["group", "times"])?;
    let name: String = parameters.required("group")?;
    let wants_times = parameters.optional("times")?.unwrap_or(false);
    let snapshot = admin.monitor.current().await;
    let listed = render(move || {
        let unknown = || Refusal::not_found(format!("there is no group {}", quoted(&name)));
        let positions = snapshot.group_lag(&name).ok_or_else(unknown)?;
        let positions = in_natural_order(&positions, |position| &position.topic);
        let group = snapshot.groups().iter().find(|group| group.name == name);
        Ok(Lags {
            page: selection.page(|| positions.iter().copied().cloned()),
            group: group.cloned(),
        })
    });
    let mut lags = listed.await?;
    if wants_times {
        // The control runtime must not copy records.
        let task = admin.data.spawn(async move {
            time_lag::add(admin.coordinator.client(), &mut lags.page.items).await;
            lags
        });
        lags = task.await.map_err(internal)?;
    }
    render(move || json(&lags)).await
}

pub(super) async fn transactions(State(monitor): State<Monitor>, uri: Uri) -> Reply {
    let (selection, _) = Selection::parse(&uri, &[])?;
    let snapshot = monitor.current().await;
    render(move || {
        let mut rows: Vec<_> = snapshot.transactions().iter().collect();
        rows.arrange_by_key(|row| natural(&row.name()));
        json(&selection.page(|| rows.iter().copied().cloned()))
    })
    .await
}

fn in_natural_order<T>(rows: &[T], name: fn(&T) -> &String) -> Vec<&T> {
    let mut rows: Vec<_> = rows.iter().collect();
    rows.arrange_by_key(|row| natural(name(row)));
    rows
}

impl Row for Topic {
    const COLUMNS: &[Column<Self>] = &[
        ("health", |t| {
            Key::Count(match (t.offline_partitions, t.under_min_isr_partitions) {
                (1.., _) => 3,
                (_, 1..) => 2,
                _ => t.under_replicated_partitions.min(1),
            })
        }),
        ("partitions", |t| Key::Count(t.partitions)),
        ("records", |t| Key::Number(Some(t.records))),
        // The bits of a float that is not negative sort as the float does.
        ("rate", |t| {
            Key::Number(Some(t.records_per_second.to_bits()))
        }),
        ("size", |t| Key::Number(Some(t.size_bytes))),
    ];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn has_problem(&self) -> bool {
        self.offline_partitions + self.under_min_isr_partitions + self.under_replicated_partitions
            > 0
    }
}

impl Row for Partition {
    const COLUMNS: &[Column<Self>] = &[
        ("health", |p| {
            Key::Count(match p.health {
                PartitionHealth::Healthy => 0,
                PartitionHealth::UnderReplicated => 1,
                PartitionHealth::UnderMinIsr => 2,
                _ => 3,
            })
        }),
        ("leader", |p| {
            Key::Text(natural(p.leader.as_deref().unwrap_or_default()))
        }),
        ("high_watermark", |p| Key::Number(p.high_watermark)),
        ("size", |p| Key::Number(p.size_bytes)),
    ];

    fn name(&self) -> String {
        format!("{}-{}", self.topic, self.partition)
    }

    fn has_problem(&self) -> bool {
        self.health != PartitionHealth::Healthy
    }
}

impl Row for Group {
    const COLUMNS: &[Column<Self>] = &[
        ("state", |g| Key::Text(g.state.clone())),
        ("members", |g| Key::Count(g.members)),
        ("lag", |g| Key::Number(Some(g.lag))),
    ];

    fn name(&self) -> String {
        self.name.clone()
    }

    fn has_problem(&self) -> bool {
        self.is_lag_growing || self.queue.is_some_and(|queue| queue.exhausted > 0)
    }
}

impl Row for Transaction {
    const COLUMNS: &[Column<Self>] = &[
        ("state", |t| Key::Count(t.state as usize)),
        ("age", |t| Key::Number(Some(t.age_ms))),
        ("held", |t| Key::Number(Some(t.held_offsets))),
    ];

    fn name(&self) -> String {
        Self::name(self)
    }

    fn has_problem(&self) -> bool {
        self.is_stuck
    }
}

impl Row for PartitionLag {
    const COLUMNS: &[Column<Self>] = &[("lag", |p| Key::Number(p.lag))];

    fn name(&self) -> String {
        format!("{}-{}", self.topic, self.partition)
    }

    fn has_problem(&self) -> bool {
        self.lag != Some(0)
    }
}
