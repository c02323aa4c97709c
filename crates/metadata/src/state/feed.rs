//! The recently changed partitions, by log index. This is a cache, not replicated state: each
//! partition also records the index of its last change.

use rivven_core_types::{LogIndex, PartitionId};
use rpds::RedBlackTreeMapSync;

/// The number of partition changes to retain. A caller of `ClusterState::changed_since` is normally
/// a few commands behind. One that is further behind scans all partitions.
const MAX_RETAINED: usize = 65_536;

/// The latest changes. Cloning is O(1).
#[derive(Debug, Clone)]
pub(crate) struct ChangeFeed {
    by_index: RedBlackTreeMapSync<LogIndex, Vec<PartitionId>>,
    retained: usize,
    /// The feed has every change after this index.
    complete_after: LogIndex,
}

impl Default for ChangeFeed {
    fn default() -> Self {
        Self::complete_after(LogIndex::default())
    }
}

impl ChangeFeed {
    /// Creates an empty feed that covers changes after `index`.
    pub(crate) fn complete_after(index: LogIndex) -> Self {
        Self {
            by_index: RedBlackTreeMapSync::new_sync(),
            retained: 0,
            complete_after: index,
        }
    }

    /// Records a partition's first change at `index`, which must be the latest index.
    pub(crate) fn note(&mut self, index: LogIndex, id: PartitionId) {
        match self.by_index.get_mut(&index) {
            Some(ids) => ids.push(id),
            None => self.by_index.insert_mut(index, vec![id]),
        }
        self.retained += 1;
        self.drop_oldest();
    }

    /// Drops the oldest changes above the limit. The changes of one index are kept or dropped
    /// together.
    fn drop_oldest(&mut self) {
        while self.retained > MAX_RETAINED && self.by_index.size() > 1 {
            let Some((index, ids)) = self.by_index.first() else {
                return;
            };
            let (index, count) = (*index, ids.len());
            self.by_index.remove_mut(&index);
            self.retained -= count;
            self.complete_after = index;
        }
    }

    /// Returns the changes after `index`, sorted by index and then by partition. A listed partition
    /// may have changed again or been deleted since. Returns `None` if the feed no longer reaches
    /// back to `index`.
    pub(crate) fn after(&self, index: LogIndex) -> Option<Vec<(LogIndex, PartitionId)>> {
        if index < self.complete_after {
            return None;
        }
        let from = LogIndex::new(index.get().saturating_add(1));
        let mut changes = Vec::new();
        for (at, ids) in self.by_index.range(from..) {
            changes.extend(ids.iter().map(|id| (*at, *id)));
        }
        changes.sort_unstable();
        Some(changes)
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::TopicId;

    use super::*;

    #[test]
    fn the_feed_reports_when_it_has_dropped_changes() {
        let mut feed = ChangeFeed::default();
        let id = |n: u32| PartitionId::new(TopicId::from_bytes([1; 16]), n);
        let at = LogIndex::new;
        let half = u32::try_from(MAX_RETAINED / 2).unwrap();
        for n in 0..half {
            feed.note(at(1), id(n));
            feed.note(at(2), id(half - n));
        }
        assert_eq!(feed.after(at(0)).unwrap().len(), MAX_RETAINED);
        assert_eq!(feed.after(at(1)).unwrap().first(), Some(&(at(2), id(1))));
        feed.note(at(3), id(7));
        assert_eq!(feed.after(at(0)), None, "the first half was dropped");
        assert!(feed.after(at(1)).is_some(), "and no more than that");
        assert_eq!(feed.after(at(2)), Some(vec![(at(3), id(7))]));
        assert_eq!(feed.after(at(9)), Some(Vec::new()));
        for n in 0..=half * 2 {
            feed.note(at(4), id(n));
        }
        let last = feed.after(at(3)).unwrap();
        assert_eq!(
            last.len(),
            MAX_RETAINED + 1,
            "the changes of one index stay together"
        );
        assert_eq!(feed.after(at(2)), None);
    }
}
