//! The point to which each link can go back, so that every transaction is whole.

use rivven_core_types::{LogIndex, PartitionId, TopicId, UnixMillis};
use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

use super::ClusterState;
use super::mirrors::{MirrorRecord, MirrorState};
use crate::command::mirror::{CutLog, CutOffset};

/// Whether a link has a cut. One whose source offers none has no such state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum LinkCut {
    /// Its copy has yet to reach one.
    Awaited,
    /// It has the one that was taken at this time.
    Stored(UnixMillis),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CutRecord {
    Link(LogIndex, LinkCut),
    Log(PartitionId, CutLog),
    Offset(PartitionId, String, CutOffset),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Cuts {
    links: RedBlackTreeMapSync<LogIndex, LinkCut>,
    logs: RedBlackTreeMapSync<PartitionId, CutLog>,
    offsets: RedBlackTreeMapSync<(PartitionId, String), CutOffset>,
}

impl Cuts {
    pub(super) fn records(&self) -> impl Iterator<Item = CutRecord> {
        let links = self
            .links
            .iter()
            .map(|(id, cut)| CutRecord::Link(*id, *cut));
        let logs = self.logs.iter().map(|(id, log)| CutRecord::Log(*id, *log));
        let offsets = self.offsets.iter();
        let offsets =
            offsets.map(|((id, group), it)| CutRecord::Offset(*id, group.clone(), it.clone()));
        links.chain(logs).chain(offsets)
    }

    /// Removes the record that has the same key as `like`, and returns it.
    pub(super) fn take(&mut self, like: &CutRecord) -> Option<CutRecord> {
        match like {
            CutRecord::Link(id, _) => {
                let old = *self.links.get(id)?;
                self.links.remove_mut(id);
                Some(CutRecord::Link(*id, old))
            }
            CutRecord::Log(id, _) => {
                let old = *self.logs.get(id)?;
                self.logs.remove_mut(id);
                Some(CutRecord::Log(*id, old))
            }
            CutRecord::Offset(id, group, _) => {
                let key = (*id, group.clone());
                let old = self.offsets.get(&key)?.clone();
                self.offsets.remove_mut(&key);
                Some(CutRecord::Offset(key.0, key.1, old))
            }
        }
    }

    pub(super) fn put(&mut self, record: CutRecord) {
        match record {
            CutRecord::Link(id, cut) => self.links.insert_mut(id, cut),
            CutRecord::Log(id, log) => self.logs.insert_mut(id, log),
            CutRecord::Offset(id, group, offset) => self.offsets.insert_mut((id, group), offset),
        }
    }
}

impl MirrorState {
    /// Returns whether a link has a cut.
    pub fn cut(&self, link: LogIndex) -> Option<LinkCut> {
        self.cuts.links.get(&link).copied()
    }

    /// Returns a partition's part of its link's cut.
    pub fn cut_log(&self, id: PartitionId) -> Option<CutLog> {
        self.cuts.logs.get(&id).copied()
    }

    /// Iterates over the groups that have an offset for this partition in its link's cut.
    pub fn cut_offsets(&self, id: PartitionId) -> impl Iterator<Item = (&str, &CutOffset)> {
        let later = self.cuts.offsets.range((id, String::new())..);
        let own = later.take_while(move |((its, _), _)| *its == id);
        own.map(|((_, group), offset)| (group.as_str(), offset))
    }
}

impl ClusterState {
    pub(crate) fn put_cut(&mut self, record: CutRecord) {
        self.put_mirror(MirrorRecord::Cut(record));
    }

    /// Removes a topic from its link's cut. Returns whether it was in it.
    pub(crate) fn remove_from_cut(&mut self, topic: TopicId) -> bool {
        let before = self.mirrors.clone();
        let mut was_in_cut = false;
        for (id, _) in before.partitions_of(topic) {
            let log = before.cut_log(id).map(|log| CutRecord::Log(id, log));
            was_in_cut |= log.is_some();
            let offsets = before.cut_offsets(id);
            let offsets =
                offsets.map(|(group, it)| CutRecord::Offset(id, group.to_owned(), it.clone()));
            for record in offsets.chain(log) {
                self.remove_mirror(&MirrorRecord::Cut(record));
            }
        }
        was_in_cut
    }

    /// Removes the logs and the offsets of a link's cut, and gives it this state.
    pub(crate) fn reset_cut(&mut self, link: LogIndex, new: Option<LinkCut>) {
        let before = self.mirrors.clone();
        for (topic, _) in before.topics_of(link) {
            self.remove_from_cut(topic);
        }
        match new {
            Some(cut) => self.put_cut(CutRecord::Link(link, cut)),
            None => self.remove_mirror(&MirrorRecord::Cut(CutRecord::Link(link, LinkCut::Awaited))),
        }
    }

    /// The link lacks records of its cut, and must wait for another.
    pub(crate) fn void_cut(&mut self, link: LogIndex) {
        if self.mirrors.cut(link).is_some() {
            self.reset_cut(link, Some(LinkCut::Awaited));
        }
    }
}
