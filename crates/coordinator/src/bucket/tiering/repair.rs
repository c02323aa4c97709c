//! Replaces damaged objects whose records the leader still has. The remote log is rewound to the damage, and
//! ordinary uploads follow.

use rivven_core_types::Offset;
use rivven_metadata::RemoteChange;
use rivven_tiered_log::{BlobError, Chain, RemoteLog, StoredObject, planner};

use crate::bucket::shared::{Attached, RETRY_PAUSE, Result, failed};

/// Each repair adds a chain. The metadata has room for a little more than twice as many.
const MAX_CHAINS: usize = 100;

/// The first local offset that is in one of the `damaged` objects.
pub(super) fn first_damage(
    remote: &RemoteLog,
    local_start: Offset,
    damaged: &[(StoredObject, BlobError)],
) -> Option<Offset> {
    let first = |(object, _): &(StoredObject, _)| {
        let chain = remote.chains.iter().find(|chain| object.is_within(chain))?;
        Some(object.id.start.max(chain.start).max(local_start))
            .filter(|first| *first < object.id.end.min(chain.end))
    };
    damaged.iter().filter_map(first).min()
}

/// `None` stands for damage.
fn intact<T>(result: std::result::Result<T, BlobError>) -> Result<Option<T>> {
    match result {
        Err(BlobError::Damaged(_) | BlobError::NotFound(_)) => Ok(None),
        result => Ok(Some(result?)),
    }
}

/// An estimate of the chain's bytes below `offset`, for when its headers cannot be read.
fn bytes_below(chain: &Chain, offset: Offset) -> u64 {
    chain.expired_bytes
        + planner::estimate(chain.start..offset, chain.start..chain.end, chain.bytes())
}

/// Checks the object that has the offset `suspect`, and returns the rewind if it is damaged.
pub(super) async fn rewind(
    bucket: Attached<'_>,
    remote: &RemoteLog,
    local_start: Offset,
    suspect: Offset,
) -> Result<Option<RemoteChange>> {
    let (reader, offset) = (&bucket.local.reader, suspect.max(local_start));
    let Some((chain, last)) = remote
        .chains
        .iter()
        .find(|chain| offset < chain.end)
        .zip(remote.chains.last())
    else {
        return Ok(None);
    };
    // The damage may have happened on the way.
    for pause in [std::time::Duration::ZERO, RETRY_PAUSE * 2] {
        tokio::time::sleep(pause).await;
        let _memory = bucket.reserve(planner::OBJECT_BYTES / 2).await;
        if let Some(object) = intact(reader.locate(chain, offset).await)?
            && intact(reader.verify(object).await)?.is_some()
        {
            return Ok(None);
        }
    }
    if remote.chains.len() > MAX_CHAINS {
        return Err(failed(
            "its objects were damaged too often for a further repair",
        ));
    }
    let mut kept = None;
    for end in [offset, local_start] {
        if kept.is_none() {
            kept = intact(reader.part(&remote.chains, remote.start..end).await)?;
        }
    }
    // These keep their heads, and are readable again if the damaged objects are put back.
    let cut = |mut chain: Chain| {
        let end = chain.end.min(local_start);
        (chain.written_bytes, chain.end) = (bytes_below(&chain, end), end);
        (chain.start < end).then_some(chain)
    };
    let kept = kept.unwrap_or_else(|| remote.chains.iter().copied().filter_map(cut).collect());
    Ok(Some(RemoteChange::Rewind(last.head, kept)))
}

/// Gives up a repair, for a leader that lacks the records.
pub(super) fn undo(remote: &RemoteLog, superseded: &[Chain]) -> Option<RemoteChange> {
    let (end, last) = (remote.end(), remote.chains.last());
    let mut old = *superseded
        .iter()
        .find(|old| (old.start..old.end).contains(&end))?;
    (old.expired_bytes, old.start) = (
        bytes_below(&old, end),
        last.filter(|last| last.id == old.id)
            .map_or(end, |last| last.start),
    );
    Some(RemoteChange::Extend(
        last.map(|last| last.head).unwrap_or_default(),
        old,
    ))
}
