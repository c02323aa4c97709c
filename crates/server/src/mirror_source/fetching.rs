//! The fetches from the leaders of a source's partitions.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use kafka_protocol::protocol::Request as _;
use rivven_cluster::mirror::{Answers, Fetch, Fetched, MirrorError};
use rivven_cluster::types::{Address, Gather as _, PartitionId, TopicId, Unpoisoned as _};
use rivven_kafka_client::requests;
use tokio::time::Instant;

use super::connections::{Result, check};
use super::logs::{Part, all_failed, divide, merge, offset};
use super::routes::{Cluster, METADATA_VERSIONS, Routes, id_of};
use super::session::Session;

/// The first version of Fetch that names topics by their ids, which Kafka has from 3.1 on.
const FETCH_BY_ID: i16 = 13;
const FETCH_WAIT_MS: i32 = 500;
const FETCH_DEADLINE: Duration = Duration::from_secs(30);
/// A partition gets at least this share of a fetch. The others leave room for each other.
const FETCH_SHARES: usize = 4;
/// The most times that the size of a fetch is halved.
const MAX_HALVINGS: u32 = 8;
/// A fetch of fewer partitions is not worth one of the broker's sessions.
const MIN_SESSION_PARTITIONS: usize = 8;

#[derive(Default)]
pub(super) struct Fetcher {
    /// How often the size of a fetch is halved, so that it arrives in time over a slow link.
    halvings: AtomicU32,
    /// A fetch takes its broker's session out, so one that is cancelled leaves none behind.
    sessions: Mutex<Vec<(Address, Session)>>,
}

impl Fetcher {
    fn take_session(&self, to: &Address) -> Session {
        let mut sessions = self.sessions.lock().unpoisoned();
        let found = sessions.iter().position(|(address, _)| address == to);
        found
            .map(|at| sessions.swap_remove(at).1)
            .unwrap_or_default()
    }
}

pub(super) async fn fetch(
    cluster: &Cluster,
    fetcher: &Fetcher,
    fetches: Vec<Fetch>,
    max_bytes: usize,
) -> Answers<Fetched> {
    let routes = match cluster.known().await {
        Ok(routes) => routes,
        Err(error) => return all_failed(fetches.iter().map(|fetch| fetch.partition), &error),
    };
    let mut answers = Answers::new();
    let parts = divide(
        &routes,
        fetches
            .into_iter()
            .map(|fetch| (fetch.partition, fetch))
            .collect(),
        &mut answers,
    );
    let began = Instant::now();
    let halvings = fetcher.halvings.load(Ordering::Relaxed);
    let max_bytes = (max_bytes >> halvings) / parts.len().max(1);
    let outcomes = join_all(
        parts
            .iter()
            .map(|part| fetch_at(cluster, fetcher, &routes, part, max_bytes)),
    )
    .await;
    let answers = merge(answers, parts, outcomes);
    if began.elapsed() > FETCH_DEADLINE / 3 {
        fetcher
            .halvings
            .store(MAX_HALVINGS.min(halvings + 1), Ordering::Relaxed);
    } else if halvings > 0
        && began.elapsed() < FETCH_DEADLINE / 10
        && answers
            .values()
            .flatten()
            .any(|one| !one.batches.is_empty())
    {
        fetcher.halvings.store(halvings - 1, Ordering::Relaxed);
    }
    answers
}

/// Names only the partitions that the session does not have as they are.
fn fetch_request(
    part: &Part<'_, Fetch>,
    session: Option<&Session>,
    version: i16,
    max_bytes: usize,
) -> FetchRequest {
    let limit = |bytes: usize| i32::try_from(bytes.max(1)).unwrap_or(i32::MAX);
    let partition = |fetch: &Fetch| {
        FetchPartition::default()
            .with_partition(fetch.partition.index.get().cast_signed())
            .with_current_leader_epoch(fetch.leader_epoch.get())
            .with_fetch_offset(fetch.offset.get())
            .with_partition_max_bytes(limit(max_bytes / part.ids.len().min(FETCH_SHARES)))
    };
    let topics = part.topics.iter().map(|(topic, fetches)| {
        let named = match version {
            FETCH_BY_ID.. => FetchTopic::default().with_topic_id(topic.topic_id),
            _ => FetchTopic::default().with_topic(topic.name.clone().unwrap_or_default()),
        };
        let is_news = |fetch: &&Fetch| session.is_none_or(|session| !session.has(fetch));
        named.with_partitions(fetches.iter().filter(is_news).map(partition).collect())
    });
    let topics = topics.filter(|topic| !topic.partitions.is_empty());
    let mut request = FetchRequest::default();
    if let Some(session) = session {
        request.session_id = session.id;
        request.session_epoch = session.epoch;
    }
    request
        .with_max_wait_ms(FETCH_WAIT_MS)
        .with_min_bytes(1)
        .with_max_bytes(limit(max_bytes))
        .with_topics(topics.collect())
}

async fn fetch_at(
    cluster: &Cluster,
    fetcher: &Fetcher,
    routes: &Routes,
    part: &Part<'_, Fetch>,
    max_bytes: usize,
) -> Result<Answers<Fetched>> {
    let version = cluster
        .connections
        .version(part.to, FetchRequest::KEY, 11..=FETCH_BY_ID)
        .await?;
    let fetches = || part.topics.iter().flat_map(|(_, fetches)| fetches);
    // A fetch of single batches is a check, which is not repeated.
    let is_lasting = part.ids.len() >= MIN_SESSION_PARTITIONS && max_bytes > 1;
    let mut session = is_lasting.then(|| fetcher.take_session(part.to));
    if let Some(session) = &mut session {
        session.prepare(&part.ids, max_bytes);
    }
    let response = fetch_within_quota(cluster, part, session.as_mut(), version, max_bytes).await?;
    check(response.error_code, "Read on the topic")?;
    let confirmed = match version {
        ..FETCH_BY_ID if !response.responses.is_empty() => {
            Some(current_ids(cluster, part.to, &response).await?)
        }
        _ => None,
    };
    let mut answers = Answers::new();
    for topic in response.responses {
        let by_id = TopicId::from_bytes(*topic.topic_id.as_bytes());
        let id = routes
            .ids
            .get(topic.topic.as_str())
            .copied()
            .unwrap_or(by_id);
        for one in topic.partitions {
            let fetched = check(one.error_code, "Read on the topic").and_then(|()| {
                if confirmed.as_ref().is_some_and(|ids| !ids.contains(&id)) {
                    return Err(MirrorError::new("the source does not list it"));
                }
                Ok(Fetched::new(
                    offset(one.log_start_offset)?,
                    offset(one.high_watermark)?,
                    one.records.unwrap_or_default(),
                ))
            });
            answers.insert(
                PartitionId::new(id, one.partition_index.cast_unsigned()),
                fetched,
            );
        }
    }
    if let Some(mut session) = session {
        session.advance(response.session_id, fetches(), &mut answers);
        fetcher
            .sessions
            .lock()
            .unpoisoned()
            .push((part.to.clone(), session));
    }
    Ok(answers)
}

/// A client above its quota gets an empty response, and the time for which it must wait (KIP-219).
async fn fetch_within_quota(
    cluster: &Cluster,
    part: &Part<'_, Fetch>,
    mut session: Option<&mut Session>,
    version: i16,
    max_bytes: usize,
) -> Result<FetchResponse> {
    let began = Instant::now();
    while began.elapsed() < FETCH_DEADLINE {
        let request = fetch_request(part, session.as_deref(), version, max_bytes);
        let response = cluster
            .connections
            .call_within(FETCH_DEADLINE, part.to, version..=version, request)
            .await?;
        let is_withheld = response.throttle_time_ms > 0 && response.responses.is_empty();
        if let Some(session) = session.as_deref_mut().filter(|session| session.is_open())
            && (is_withheld || response.error_code != 0)
        {
            // The broker has lost the session, or its empty response does not mean that nothing has changed.
            session.begin_anew();
            if !is_withheld {
                continue;
            }
        }
        if response.throttle_time_ms <= 0 {
            return Ok(response);
        }
        tokio::time::sleep(
            Duration::from_millis(response.throttle_time_ms.unsigned_abs().into())
                .min(FETCH_DEADLINE),
        )
        .await;
        if !response.responses.is_empty() {
            return Ok(response);
        }
    }
    Err(MirrorError::new("a quota at the source allows no fetch"))
}

/// The ids that the topics have after a fetch by name. A topic may have been re-created before it.
async fn current_ids(
    cluster: &Cluster,
    to: &Address,
    fetched: &FetchResponse,
) -> Result<BTreeSet<TopicId>> {
    let names: BTreeSet<&str> = fetched
        .responses
        .iter()
        .map(|topic| topic.topic.as_str())
        .gather();
    let response = cluster
        .connections
        .call(to, METADATA_VERSIONS, requests::metadata(names))
        .await?;
    Ok(response.topics.iter().map(id_of).gather())
}
