//! A member's calls to the partition leaders, with their retries.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use rivven_core_types::{Gather as _, NodeName, Offset, PartitionId, RpcError};
use rivven_metadata::ClusterState;
use rivven_share_groups::ShareError;
use tokio::time::timeout_at;

use super::inbox::{Lease, Offer};
use super::member::{MISMATCH, Member};
use super::messages::{Answer, Call, Delivery, Fetch, Item, Verdict};
use super::record::Caller;
use super::serve::MAX_STORE_WAIT;
use crate::client::fetch::{self, MAX_DECODED_BYTES};
use crate::client::messages::millis;
use crate::client::routing::{self, Deadline, Leader, NO_LEADER};
use crate::client::serve::MAX_WAIT;
use crate::client::{ClientError, Record};

/// How long a member tries to close a session. Its locks expire anyway.
const MAX_CLOSE_TIME: Duration = Duration::from_secs(5);

/// Why a call has no answer.
enum Failure {
    /// The node leads none of the partitions any more.
    Moved,
    /// The request has had no effect.
    Refused(String),
    /// It may have had an effect.
    Lost(String),
}

impl Failure {
    fn into_cause(self) -> String {
        match self {
            Self::Moved => "the leader has changed".to_owned(),
            Self::Refused(cause) | Self::Lost(cause) => cause,
        }
    }
}

/// Calls `leader`, and gives up as soon as it leads none of `partitions`, because a leader that has
/// crashed never responds.
async fn call(
    member: &Member,
    (leader, partitions): (&NodeName, &[PartitionId]),
    call: Call,
    wait: Duration,
) -> Result<Answer, Failure> {
    let node = &member.client.node;
    let moved = async {
        let mut states = node.watch_cluster_state();
        let leads = |state: &ClusterState| {
            let mut leaders = partitions.iter().filter_map(|p| Leader::of(state, *p));
            leaders.any(|now| now.name == *leader)
        };
        while leads(&node.cluster_state()) && states.changed().await.is_ok() {}
    };
    tokio::select! {
        biased;
        response = member.send(leader, call, wait) => match response {
            Ok(answer) => answer.map_err(|error| Failure::Refused(format!("{leader}: {error}"))),
            Err(
                error @ (RpcError::Refused(_)
                | RpcError::Overloaded { .. }
                | RpcError::Unreachable { .. }
                | RpcError::UnknownPeer { .. }
                | RpcError::UnknownKind { .. }),
            ) => Err(Failure::Refused(routing::describe(leader, &error))),
            Err(error) => Err(Failure::Lost(routing::describe(leader, &error))),
        },
        () = moved => Err(Failure::Moved),
        () = node.lifecycle().stopped() => Err(Failure::Lost(ClientError::Shutdown.to_string())),
    }
}

fn results(answer: Answer, count: usize) -> Result<Vec<Result<(), ShareError>>, Failure> {
    match answer {
        Answer::Results(results) if results.len() == count => Ok(results),
        _ => Err(Failure::Lost(MISMATCH.to_owned())),
    }
}

/// Sorts the partitions that exist by their leader. Also returns those that have none.
pub(super) fn by_leader(
    state: &ClusterState,
    partitions: impl IntoIterator<Item = PartitionId>,
) -> (BTreeMap<NodeName, Vec<PartitionId>>, Vec<PartitionId>) {
    let (mut led, mut leaderless) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
    for partition in partitions {
        match Leader::of(state, partition) {
            Some(leader) => led.entry(leader.name).or_default().push(partition),
            None => leaderless.extend(state.partition(&partition).map(|_| partition)),
        }
    }
    (led, leaderless)
}

/// The topic's name and the partition's index.
pub(super) fn label(member: &Member, partition: PartitionId) -> String {
    let catalog = member.client.node.share_groups().catalog();
    format!(
        "{}-{}",
        catalog.topic_name(partition.topic),
        partition.index
    )
}

/// Waits until the group has a start offset in each of `partitions`.
pub(super) async fn start(
    member: &Member,
    mut partitions: Vec<PartitionId>,
    mut deadline: Deadline,
) -> Result<(), ClientError> {
    let operation = || format!("set the start offsets of share group {}", member.group);
    loop {
        member.client.check_running()?;
        let (led, leaderless) = by_leader(&member.client.node.cluster_state(), partitions);
        let calls = led.iter().map(|(leader, partitions)| async move {
            let start = Call::Start(partitions.clone());
            let answer = call(member, (leader, partitions), start, MAX_WAIT).await?;
            results(answer, partitions.len())
        });
        let answers = timeout_at(deadline.at, join_all(calls)).await;
        let answers = answers.map_err(|_| deadline.expired(operation()))?;
        let no_leader = |partition| (partition, NO_LEADER.to_owned());
        let mut failed: Vec<_> = leaderless.into_iter().map(no_leader).collect();
        for (partitions, answer) in led.into_values().zip(answers) {
            let answer = answer.map_err(Failure::into_cause);
            for (n, partition) in partitions.into_iter().enumerate() {
                match answer.as_ref().map(|results| &results[n]) {
                    Ok(Ok(())) => {}
                    Ok(Err(error @ (ShareError::InvalidOffsetReset | ShareError::OverBudget))) => {
                        return Err(ClientError::Share(error.clone()));
                    }
                    Ok(Err(error)) => failed.push((partition, error.to_string())),
                    Err(cause) => failed.push((partition, cause.clone())),
                }
            }
        }
        let Some((first, cause)) = failed.first() else {
            return Ok(());
        };
        let cause = format!("{}: {cause}", label(member, *first));
        deadline.retry(cause, operation).await?;
        partitions = failed.into_iter().map(|(partition, _)| partition).collect();
    }
}

/// The outcome of one fetch.
#[derive(Default)]
pub(super) struct Catch {
    /// Whether the leader's answer has arrived.
    pub(super) is_received: bool,
    pub(super) offers: Vec<Offer>,
    /// The acknowledgements to send for the acquired offsets that are not passed to the
    /// application.
    pub(super) rest: Vec<Item>,
    /// The partitions that have failed, each with the cause.
    pub(super) failed: BTreeMap<PartitionId, String>,
    pub(super) error: Option<ClientError>,
}

pub(super) async fn fetch(member: &Member, leader: &NodeName, fetch: Fetch) -> Catch {
    let (partitions, number) = (fetch.partitions.clone(), fetch.number);
    let all = |cause: String| partitions.iter().map(|p| (*p, cause.clone())).gather();
    let mut catch = Catch::default();
    let answer = call(member, (leader, &partitions), Call::Fetch(fetch), MAX_WAIT).await;
    let fetched = match answer {
        Ok(Answer::Fetched(fetched)) => fetched,
        other => {
            catch.failed = all(other.map_or_else(Failure::into_cause, |_| MISMATCH.to_owned()));
            return catch;
        }
    };
    catch.is_received = true;
    if let Some(obstacle) = fetched.obstacle.filter(|_| fetched.deliveries.is_empty()) {
        catch.failed = all(obstacle.to_string());
    }
    let errors = fetched.errors.into_iter();
    (catch.failed).extend(errors.map(|(partition, error)| (partition, error.to_string())));
    let mut budget = MAX_DECODED_BYTES;
    for delivery in fetched.deliveries {
        let partition = delivery.partition;
        let decoded = decode(member, &delivery, &mut budget).await;
        let (records, decoded_to) = decoded.unwrap_or_else(|error| {
            catch.error = Some(error);
            (Vec::new(), 0)
        });
        let mut records = records.into_iter().peekable();
        for (offsets, count) in delivery.acquired {
            let mut tell = |offsets: std::ops::Range<i64>, verdict| {
                catch.rest.extend((!offsets.is_empty()).then_some(Item {
                    partition,
                    offsets,
                    verdict,
                }));
            };
            let mut next = offsets.start;
            while let Some(record) = records.next_if(|record| record.offset < offsets.end) {
                let offset = record.offset;
                if offset < next {
                    continue;
                }
                tell(next..offset, Verdict::Gap);
                next = offset + 1;
                catch.offers.push(Offer {
                    record,
                    delivery_count: count.unsigned_abs(),
                    lock_duration: Duration::from_millis(fetched.lock_ms.into()),
                    lease: Lease {
                        leader: leader.clone(),
                        partition,
                        offset,
                        fetch: number,
                    },
                });
            }
            let undecoded = decoded_to.min(offsets.end).max(next);
            tell(next..undecoded, Verdict::Gap);
            tell(undecoded..offsets.end, Verdict::GiveBack);
        }
    }
    catch
}

/// The records of a delivery from its first offset on, and the offset at which decoding has stopped.
async fn decode(
    member: &Member,
    delivery: &Delivery,
    budget: &mut usize,
) -> Result<(Vec<Record>, i64), ClientError> {
    let (partition, state) = (delivery.partition, member.client.node.cluster_state());
    let first = delivery.acquired.first();
    let first = first.and_then(|(offsets, _)| Offset::new(offsets.start).ok());
    let Some((topic, first)) = state.topic_by_id(&partition.topic).zip(first) else {
        return Ok((Vec::new(), 0));
    };
    let (name, index) = (&topic.name, partition.index.get());
    if let Some(batches) = delivery.batches.clone() {
        let (records, next) = fetch::decode(name, index, first, batches, budget)?;
        return Ok((records, next.get()));
    }
    // The leader has already applied the group's isolation level.
    let client = member.client.node.client();
    let fetched = client.fetch(name.as_str(), index, first.get(), Duration::ZERO);
    let fetched = fetched.await?;
    Ok((fetched.records, fetched.next_offset))
}

/// Sends the items, and gives each caller its outcome.
pub(super) async fn acknowledge(
    member: &Member,
    leader: &NodeName,
    mut pending: Vec<(Item, Option<Caller>)>,
) {
    let mut deadline = member.client.deadline();
    let operation = || format!("acknowledge records at {leader}");
    let mut partitions: Vec<_> = pending.iter().map(|(item, _)| item.partition).collect();
    partitions.dedup();
    // Why an earlier attempt may have been applied.
    let mut doubt = None;
    let outcome = loop {
        let wait = deadline.left().min(MAX_STORE_WAIT);
        let request = Call::Acknowledge {
            items: pending.iter().map(|(item, _)| item.clone()).collect(),
            max_wait_ms: millis(wait),
        };
        let answer = call(member, (leader, &partitions), request, wait);
        let Ok(answer) = timeout_at(deadline.at, answer).await else {
            break Err(deadline.expired(operation()));
        };
        let cause = match answer.and_then(|answer| results(answer, pending.len())) {
            Ok(results) => break Ok(results),
            Err(Failure::Moved) => break Err(ClientError::Share(ShareError::NotLeader)),
            Err(Failure::Refused(cause)) => cause,
            Err(Failure::Lost(cause)) => {
                // Do not give records back a second time, which could end a later delivery of the
                // same records.
                pending.retain(|(item, _)| item.verdict != Verdict::GiveBack);
                doubt.insert(cause).clone()
            }
        };
        if let Err(error) = deadline.retry(cause, operation).await {
            break Err(error);
        }
    };
    for (n, (item, caller)) in pending.into_iter().enumerate() {
        let Some(caller) = caller else { continue };
        let result = outcome.as_ref().map(|results| results[n].clone());
        drop(caller.send(match (result, &doubt) {
            (Ok(Err(ShareError::NotAcquired(_))), Some(cause))
                if item.verdict != Verdict::Renew =>
            {
                let reason = format!("the acknowledgement may or may not be stored: {cause}");
                Err(ClientError::Unavailable { reason })
            }
            (Ok(result), _) => result.map_err(ClientError::Share),
            (Err(error), _) => Err(error.clone()),
        }));
    }
}

/// Ends the member's session at `leader`, which releases its records.
pub(super) async fn close(
    member: &Member,
    leader: &NodeName,
    partitions: Vec<PartitionId>,
    received: u64,
) {
    let mut deadline = Deadline::after(member.client.timeout.min(MAX_CLOSE_TIME));
    loop {
        let request = Call::Close { received };
        let answer = call(member, (leader, &partitions), request, MAX_CLOSE_TIME);
        let Ok(Err(Failure::Refused(cause) | Failure::Lost(cause))) =
            timeout_at(deadline.at, answer).await
        else {
            return;
        };
        if deadline.retry(cause, String::new).await.is_err() {
            return;
        }
    }
}
