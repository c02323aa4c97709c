//! Compares the records of a link on both sides. Each leader compares its own partitions.

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{Gather as _, LogIndex, Offset, PartitionId};
use rivven_metadata::MirrorLink;
use rivven_mirror::{MirrorError, Ports, Topic};

use crate::host::Node;
use crate::messages::{Request, Verdict, Verdicts};
use crate::peers::ask_each;
use crate::settings::LinkSettings;
use crate::shared::{Result, Shared, Verifying, leader, leads, selected};
use crate::sink::{self, User};
use crate::status::Verification;

/// How long a leader works for one request.
const SLICE: Duration = Duration::from_secs(4);
/// An election or a deletion on either side makes an attempt fail.
const ATTEMPTS: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A partition to compare.
#[derive(Clone)]
struct Item {
    id: PartitionId,
    topic: Arc<Topic>,
    cut_over: Option<Offset>,
}

fn items(node: &Node, link: &MirrorLink) -> Result<Vec<Item>> {
    let (state, mut all) = (node.cluster_state(), Vec::new());
    for (record, topic) in selected(&state, link.id, &LinkSettings::of(link)?) {
        // A topic that was promoted alone has changed here since, and the link no longer answers for it.
        if link.promoted_at.is_none() && !state.mirrors().is_read_only(record.id) {
            continue;
        }
        let topic = Arc::new(topic);
        all.extend(
            state
                .mirrors()
                .partitions_of(record.id)
                .map(|(id, p)| Item {
                    id,
                    topic: Arc::clone(&topic),
                    cut_over: p.cut_over.or_else(|| p.promoted_in.map(|_| Offset::MAX)),
                }),
        );
    }
    Ok(all)
}

/// Lets all leaders go on with a run, and sums up what they have found so far.
pub(crate) async fn advance(node: &Node, link: &MirrorLink, run: u64) -> Result<Verification> {
    let (state, items) = (node.cluster_state(), items(node, link)?);
    let requests = items
        .iter()
        .filter_map(|item| Some((leader(&state, item.id)?, (link.id, run))))
        .gather();
    let mut verdicts = Verdicts::new();
    for answer in ask_each(node, Request::Verify, requests, SLICE * 3)
        .await
        .into_values()
    {
        verdicts.extend(answer?);
    }
    let mut sum = Verification {
        partitions: items.len(),
        ..Verification::default()
    };
    for Item { id, topic, .. } in items {
        let offline = || {
            leader(&state, id)
                .is_none()
                .then(|| failed("it has no leader"))
        };
        if let Some(verdict) = verdicts.remove(&id).or_else(offline) {
            sum.done += 1;
            sum.compared_records += verdict.compared;
            sum.missing_records = sum.missing_records.saturating_add(verdict.missing);
            sum.differences.extend(
                verdict
                    .complaint
                    .map(|text| format!("{}-{} {text}", topic.name, id.index.get())),
            );
        }
    }
    Ok(sum)
}

pub(crate) async fn of_leader(node: &Node, link: LogIndex, run: u64) -> Result<Verdicts> {
    let (shared, state) = (Shared::of(node), node.cluster_state());
    let found = shared.leading(link).zip(state.mirrors().link(link));
    let (leading, link) =
        found.ok_or_else(|| MirrorError::new("a leader does not know the link yet"))?;
    let busy = |_| MirrorError::new("another comparison of this link is running");
    let mut slot = leading.verifying.try_lock().map_err(busy)?;
    let job = match slot.take().filter(|job| job.run == run) {
        Some(job) => slot.insert(job),
        None => {
            let source = shared.source(&LinkSettings::of(link)?)?;
            // Without this, each partition would fail on its own while the source is unreachable.
            source.catalog().await?;
            slot.insert(Verifying {
                run,
                asked_at: node.clock().now(),
                source,
                verdicts: Verdicts::new(),
                current: None,
            })
        }
    };
    job.asked_at = node.clock().now();
    let items = items(node, link)?;
    let work = async {
        for item in items {
            while leads(node, &state, item.id) && !job.verdicts.contains_key(&item.id) {
                let current = job.current.get_or_insert_with(|| {
                    let ports = sink::ports(node, link.id, User::Leader, Arc::clone(&job.source));
                    Box::pin(compare(ports, item.clone()))
                });
                let (done, verdict) = current.await;
                job.current = None;
                job.verdicts.insert(done, verdict);
            }
        }
    };
    let _is_done = tokio::time::timeout(SLICE, work).await;
    Ok(job.verdicts.clone())
}

async fn compare(
    ports: Ports,
    Item {
        id,
        topic,
        cut_over,
    }: Item,
) -> (PartitionId, Verdict) {
    let mut attempt = 1;
    loop {
        match rivven_mirror::verify(&ports, &topic, id.index.get(), cut_over, ports.codecs).await {
            Ok(found) => {
                let complaint = found.differs_at.map(|offset| match found.missing_at_start {
                    0 => format!("differs at offset {offset}"),
                    count => format!("lacks its first {count} offsets, from offset {offset} on"),
                });
                return (
                    id,
                    Verdict {
                        compared: found.compared,
                        missing: found.missing,
                        complaint,
                    },
                );
            }
            Err(error) if attempt == ATTEMPTS => return (id, failed(error)),
            Err(_) => attempt += 1,
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

fn failed(reason: impl std::fmt::Display) -> Verdict {
    Verdict {
        complaint: Some(format!("could not be compared: {reason}")),
        ..Verdict::default()
    }
}
