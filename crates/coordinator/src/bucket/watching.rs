//! A node's slow checks: of the bucket, of the objects of the partitions that it leads, and of its disk.

use rivven_metadata::ClusterState;
use rivven_tiered_log::{BlobError, StoredObject, planner};

use super::ownership;
use super::shared::{Attached, Result};

/// The number of readings of the free space from which its trend is taken.
const READINGS: usize = 60;

/// Runs until the node stops.
pub(super) async fn run(bucket: Attached<'_>) {
    let disk = async {
        loop {
            if let Some(room) = bucket.logs.disk_room() {
                let readings = &mut bucket.notes().free_bytes;
                readings.push_back((
                    bucket.node.now(),
                    room.free
                        .saturating_sub(bucket.logs.config().disk_reserve_bytes),
                ));
                readings.drain(..readings.len().saturating_sub(READINGS));
            }
            tokio::time::sleep(bucket.intervals(1)).await;
        }
    };
    let objects = async {
        loop {
            if ownership::check_marker(bucket).await.is_ok() {
                let _the_reader_remembers_damage = scrub(bucket).await;
            }
            tokio::time::sleep(bucket.intervals(2)).await;
        }
    };
    tokio::join!(disk, objects);
}

/// The damaged objects that a partition still needs.
pub(super) fn damaged(
    bucket: Attached<'_>,
    state: &ClusterState,
) -> Vec<(StoredObject, BlobError)> {
    bucket.local.reader.damaged(|object| {
        state
            .bucket()
            .partitions()
            .any(|(_, record)| record.chains().any(|chain| object.is_within(chain)))
    })
}

/// Checks one of the objects that were found damaged, and one other. The choice is random, so that restarts
/// favour no object.
async fn scrub(bucket: Attached<'_>) -> Result<()> {
    let (state, reader) = (bucket.node.cluster_state(), &bucket.local.reader);
    let _memory = bucket.reserve(planner::OBJECT_BYTES / 2).await;
    if let Some((object, _)) = damaged(bucket, &state)
        .into_iter()
        .min_by_key(|_| bucket.random())
    {
        drop(reader.verify(object).await);
    }
    let chosen = {
        let led = || {
            state
                .bucket()
                .partitions()
                .filter(|(id, _)| bucket.leads(&state, *id).is_some())
                .flat_map(|(_, record)| &record.remote.chains)
        };
        let mut left = bucket.random() % led().map(|chain| chain.bytes()).sum::<u64>().max(1);
        led()
            .find(|chain| {
                left.checked_sub(chain.bytes())
                    .map(|rest| left = rest)
                    .is_none()
            })
            .copied()
    };
    if let Some(chain) = chosen
        && let Some(offset) = chain
            .start
            .checked_add(bucket.random() % chain.end.since(chain.start).max(1))
    {
        reader.verify(reader.locate(&chain, offset).await?).await?;
    }
    Ok(())
}
