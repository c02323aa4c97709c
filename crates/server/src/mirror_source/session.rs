//! A fetch session at one broker (KIP-227). With it, an idle fetch costs a few bytes, and not some for each partition.

use std::collections::BTreeMap;

use rivven_cluster::mirror::{Answers, Fetch, Fetched};
use rivven_cluster::types::{Bytes, Gather as _, PartitionId};

#[derive(Default)]
pub(super) struct Session {
    /// 0 while there is none.
    pub(super) id: i32,
    /// 0 for a full fetch, which closes the session `id` and asks for a new one.
    pub(super) epoch: i32,
    max_bytes: usize,
    /// What the broker was last asked for each partition, and the offsets that it last sent.
    partitions: BTreeMap<PartitionId, (Fetch, Fetched)>,
}

impl Session {
    pub(super) const fn is_open(&self) -> bool {
        self.epoch > 0
    }

    pub(super) fn begin_anew(&mut self) {
        self.epoch = 0;
        self.partitions.clear();
    }

    /// A session serves one set of partitions with one size.
    pub(super) fn prepare(&mut self, ids: &[PartitionId], max_bytes: usize) {
        let is_same = ids.len() == self.partitions.len()
            && ids.iter().all(|id| self.partitions.contains_key(id));
        if !is_same || std::mem::replace(&mut self.max_bytes, max_bytes) != max_bytes {
            self.max_bytes = max_bytes;
            self.begin_anew();
        }
    }

    pub(super) fn has(&self, fetch: &Fetch) -> bool {
        self.partitions
            .get(&fetch.partition)
            .is_some_and(|(asked, _)| asked == fetch)
    }

    /// Takes a response, and adds the answers that it leaves out because they have not changed.
    pub(super) fn advance<'a>(
        &mut self,
        id: i32,
        fetches: impl Iterator<Item = &'a Fetch>,
        answers: &mut Answers<Fetched>,
    ) {
        for (partition, (_, unchanged)) in std::mem::take(&mut self.partitions) {
            answers.entry(partition).or_insert(Ok(unchanged));
        }
        let known = fetches.filter_map(|fetch| {
            let fetched = answers.get(&fetch.partition)?.as_ref().ok()?;
            Some((
                fetch.partition,
                (
                    *fetch,
                    Fetched::new(fetched.start, fetched.end, Bytes::new()),
                ),
            ))
        });
        self.partitions = known.gather();
        self.id = id;
        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
        if id == 0 {
            self.begin_anew();
        }
    }
}
