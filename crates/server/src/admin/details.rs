//! `/api/configs` and `/api/members`: what the monitor does not collect, read when it is asked for.

use std::time::Duration;

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use rivven_cluster::coordinator::MemberDescription;
use rivven_cluster::metadata::{ClusterState, ConfigKey, ConfigResource};
use rivven_cluster::types::TopicName;
use rivven_core_types::Arrange as _;
use rivven_core_types::text::quoted;
use serde::Serialize;

use super::Admin;
use super::listing::{Column, Key, Row, Selection, natural};
use super::reply::{Refusal, Reply, json, render};

/// How long a node that is no voter waits for the group coordinator.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(3);
const MIN_ISR: &str = "min.insync.replicas";

/// A config of a topic, with the value in effect.
#[derive(Clone, Serialize)]
struct Config {
    name: &'static str,
    value: String,
    /// `topic`, `cluster` or `default`.
    source: &'static str,
    documentation: &'static str,
}

#[derive(Clone, Serialize)]
struct Member {
    id: String,
    instance_id: Option<String>,
    client_id: String,
    host: String,
    /// `None` if the member is no consumer.
    assignment: Option<Vec<Assigned>>,
}

#[derive(Clone, Serialize)]
struct Assigned {
    topic: String,
    partitions: Vec<u32>,
}

pub(super) async fn configs(State(admin): State<Admin>, uri: Uri) -> Reply {
    let (selection, parameters) = Selection::parse(&uri, &["topic"])?;
    let name: String = parameters.required("topic")?;
    let state = admin.coordinator.cluster_state();
    let topic = TopicName::new(&name).ok().and_then(|n| state.topic(&n));
    let topic = topic.ok_or_else(|| Refusal::not_found(format!("there is no topic {name:?}")))?;
    let default_min_isr = admin.coordinator.config().replication.min_isr;
    let default_min_isr = default_min_isr.min(state.replication_factor(topic)).max(1);
    let store = state.configs();
    let overrides = store.topic_overrides(topic.id, &state.topic_config(topic), default_min_isr);
    let config = |key: &ConfigKey| {
        let (name, cluster) = (key.name(), store.get(&ConfigResource::Cluster));
        let inherited = cluster.get(key.cluster_name().unwrap_or(name));
        let (value, source) = match (overrides.get(name), inherited) {
            (Some(value), _) => (value.clone(), "topic"),
            (None, Some(value)) => (value.clone(), "cluster"),
            (None, None) if name == MIN_ISR => (topic.min_isr.to_string(), "default"),
            (None, None) => (key.default_value()?.to_owned(), "default"),
        };
        Some(Config {
            name,
            value,
            source,
            documentation: key.documentation(),
        })
    };
    let mut configs: Vec<_> = ConfigKey::TOPIC.iter().filter_map(config).collect();
    configs.arrange_by_key(|config| config.name);
    json(&selection.page(|| configs.iter().cloned()))
}

pub(super) async fn members(State(admin): State<Admin>, uri: Uri) -> Reply {
    let (selection, parameters) = Selection::parse(&uri, &["group"])?;
    let group: String = parameters.required("group")?;
    let client = admin.coordinator.client().with_timeout(MEMBERS_TIMEOUT);
    let members = client.group_members(&group).await;
    let members = members.map_err(|error| Refusal::new(StatusCode::FAILED_DEPENDENCY, error))?;
    let members = members
        .ok_or_else(|| Refusal::not_found(format!("there is no group {}", quoted(&group))))?;
    let state = admin.coordinator.cluster_state();
    render(move || {
        let mut members: Vec<_> = members.into_iter().map(|m| member(m, &state)).collect();
        members.arrange_by_key(|member| natural(&member.name()));
        json(&selection.page(|| members.iter().cloned()))
    })
    .await
}

fn member(member: MemberDescription, state: &ClusterState) -> Member {
    let assignment = member.partitions.map(|partitions| {
        let named = partitions
            .by_topic()
            .into_iter()
            .filter_map(|(id, partitions)| {
                let topic = state.topic_by_id(&id)?.name.to_string();
                Some(Assigned { topic, partitions })
            });
        let mut named: Vec<_> = named.collect();
        named.arrange_by_key(|assigned| natural(&assigned.topic));
        named
    });
    Member {
        id: member.id.to_string(),
        instance_id: member.instance.map(|id| id.to_string()),
        client_id: member.client.id,
        host: member.client.host,
        assignment,
    }
}

impl Row for Config {
    const COLUMNS: &[Column<Self>] = &[("source", |c| Key::Text(c.source.to_owned()))];

    fn name(&self) -> String {
        self.name.to_owned()
    }

    fn has_problem(&self) -> bool {
        self.source != "default"
    }
}

impl Member {
    fn partition_count(&self) -> Option<usize> {
        let topics = self.assignment.as_ref()?;
        Some(topics.iter().map(|topic| topic.partitions.len()).sum())
    }
}

impl Row for Member {
    const COLUMNS: &[Column<Self>] = &[
        ("host", |m| Key::Text(natural(&m.host))),
        ("partitions", |m| {
            Key::Count(m.partition_count().unwrap_or(0))
        }),
    ];

    fn name(&self) -> String {
        format!("{} {}", self.client_id, self.id)
    }

    fn has_problem(&self) -> bool {
        self.partition_count() == Some(0)
    }
}
