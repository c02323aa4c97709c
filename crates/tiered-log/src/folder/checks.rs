//! Finds what chains lack: cheaply by listings, or surely by downloading them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::Instant;

use super::Folder;
use crate::reader::{Miss, RETRY_AFTER};
use crate::{BlobError, Chain, ClusterId, Hole, Layout, Offset, TopicId, planner};

const ATTEMPTS: usize = 3;
const CONCURRENT_LISTINGS: usize = 8;
/// One step of a check begins no further download after this time.
const STEP_TIME: Duration = Duration::from_secs(3);

/// One step of [`Folder::verify`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Checked {
    /// The bytes that it has found intact.
    pub(crate) bytes: u64,
    /// What cannot be read, each with the index of its log.
    pub(crate) holes: Vec<(usize, Hole)>,
    /// Where to go on, unless this was the last step.
    pub(crate) next: Option<(usize, Offset)>,
}

impl Folder<'_> {
    /// The offsets of the chains, of any cluster, for which the bucket lists no object. It lists each topic once.
    pub(crate) async fn missing(
        self,
        chains: Vec<Chain>,
    ) -> Result<Vec<(Chain, Range<Offset>)>, BlobError> {
        let mut topics = BTreeMap::<(ClusterId, TopicId), Vec<Chain>>::new();
        for chain in chains {
            let topic = (chain.cluster, chain.partition.topic);
            topics.entry(topic).or_default().push(chain);
        }
        let check = |((cluster, topic), chains): ((ClusterId, TopicId), Vec<Chain>)| async move {
            let objects = Layout::of(cluster).objects(self.store(), topic).await?;
            let mut holes = Vec::new();
            for chain in chains {
                let missing = planner::missing(&chain, &objects);
                holes.extend(missing.into_iter().map(|offsets| (chain, offsets)));
            }
            Ok(holes)
        };
        let checks = stream::iter(topics).map(check);
        checks.buffered(CONCURRENT_LISTINGS).try_concat().await
    }

    /// Repeats a read that fails. The inner error concerns only its object: that is lost, or the store keeps refusing
    /// it while it answers listings.
    pub(super) async fn insist<T, F: Future<Output = Result<T, BlobError>>>(
        self,
        read: impl Fn() -> F,
    ) -> Result<Result<T, BlobError>, BlobError> {
        let mut attempts = 1..ATTEMPTS;
        loop {
            let result = read().await;
            if !matches!(result, Err(BlobError::Unavailable(_))) {
                return Ok(result);
            }
            self.manifests().await?;
            if attempts.next().is_none() {
                return Ok(result);
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }

    /// Like [`Self::insist`], for a read of these offsets. A refusal makes them a hole.
    async fn unless_refused<T, F: Future<Output = Result<T, Miss>>>(
        self,
        chain: &Chain,
        offsets: Range<Offset>,
        read: impl Fn() -> F,
    ) -> Result<T, Miss> {
        let attempt = || async {
            match read().await {
                Err(Miss::Failed(error)) => Err(error),
                answered => Ok(answered),
            }
        };
        let answered = self.insist(attempt).await?;
        answered.map_err(|error| Miss::Lost(self.refusal(chain, offsets, error)))?
    }

    /// The hole of the refused object at the start of `offsets`, or all of those if it is not known.
    fn refusal(self, chain: &Chain, offsets: Range<Offset>, error: BlobError) -> Hole {
        let refused = self.reader.refused(chain);
        let mut places = refused.iter().map(|id| id.start..id.end);
        let place = places.find(|it| it.contains(&offsets.start.max(chain.start)));
        Hole::within(chain, place.unwrap_or(offsets), error)
    }

    /// Like [`crate::Reader::inspect`], but an object that the store refuses is a hole too.
    pub(crate) async fn inspect(
        self,
        chain: &Chain,
        offset: Offset,
    ) -> Result<Result<u64, Hole>, BlobError> {
        let answered = self.insist(|| self.reader.inspect(chain, offset)).await?;
        let end = offset.checked_add(1).unwrap_or(chain.end);
        Ok(answered.unwrap_or_else(|error| Err(self.refusal(chain, offset..end, error))))
    }

    /// Downloads and checks objects for a few seconds, `concurrency` at a time. Each log has its chains in order.
    /// Begin at the default position.
    pub(crate) async fn verify(
        self,
        logs: &[&[Chain]],
        position: (usize, Offset),
        concurrency: usize,
    ) -> Result<Checked, BlobError> {
        let (mut index, mut offset) = position;
        let mut checked = Checked::default();
        let end = Instant::now() + STEP_TIME;
        while index < logs.len() && Instant::now() < end {
            let mut checks = Vec::new();
            while checks.len() < concurrency.max(1) && index < logs.len() {
                let is_next = |chain: &&Chain| offset < chain.end && !chain.is_hollow();
                let Some(chain) = logs[index].iter().find(is_next) else {
                    index += 1;
                    offset = Offset::ZERO;
                    continue;
                };
                let find = || self.reader.object_at(chain, offset);
                let found = self.unless_refused(chain, offset..chain.end, find).await;
                offset = match found {
                    Ok(object) => object.id.end.min(chain.end),
                    Err(Miss::Lost(ref hole)) => hole.offsets.end,
                    Err(Miss::Failed(error)) => return Err(error),
                };
                let verified = async move {
                    let object = found?;
                    let verify = || self.reader.verify_in(chain, object);
                    self.unless_refused(chain, object.id.start..object.id.end, verify)
                        .await
                };
                checks.push(async move { (index, verified.await) });
            }
            for (index, verified) in join_all(checks).await {
                match verified {
                    Ok(bytes) => checked.bytes += bytes,
                    Err(Miss::Lost(hole)) => checked.holes.push((index, hole)),
                    Err(Miss::Failed(error)) => return Err(error),
                }
            }
        }
        checked.next = (index < logs.len()).then_some((index, offset));
        Ok(checked)
    }
}
