//! Keeps what an operator has deleted in the sink from coming back.

use std::collections::BTreeSet;

use rivven_core_types::{Gather as _, Offset};

use super::arrivals::is_awaited;
use super::groups::by_name;
use crate::notice::Notice;
use crate::ports::fact::{Fact, Facts};
use crate::ports::sink::{Mirrors, Sink};
use crate::ports::source::Catalog;
use crate::ports::values::{Group, Rule, RuleKind, Topic};

/// What to leave out of a round, and what to remember for later ones.
pub(super) struct Deletions<'a> {
    sink: &'a dyn Sink,
    pub(super) facts: Facts,
    pub(super) notices: Vec<Notice>,
}

impl<'a> Deletions<'a> {
    pub(super) fn new(sink: &'a dyn Sink) -> Self {
        Self {
            sink,
            facts: Facts::new(),
            notices: Vec::new(),
        }
    }

    fn set(&mut self, fact: Fact, value: Option<u64>) {
        if self.sink.recall(&fact) != value {
            self.facts.push((fact, value));
        }
    }

    /// Leaves out the rights of the source that the sink has had, and lacks now.
    pub(super) fn sift_rules(&mut self, source: &mut Vec<Rule>, local: &[Rule]) {
        let present: BTreeSet<&str> = local.iter().map(|rule| rule.key.as_str()).gather();
        source.retain(|rule| {
            if rule.kind != RuleKind::Allow {
                return true;
            }
            let fact = Fact::Right(rule.key.clone());
            let has_created = self.sink.has_created(rule);
            if present.contains(rule.key.as_str()) {
                // The link itself removes a right that it owns, and that is no revocation.
                self.set(fact, (!has_created).then_some(0));
                return true;
            }
            let is_revoked = has_created || self.sink.recall(&fact).is_some();
            if is_revoked {
                let key = rule.key.clone();
                self.notices.push(Notice::RuleRevoked { key });
            }
            !is_revoked
        });
    }

    pub(super) fn note_promotions(&mut self, promoted: &[Topic]) {
        for topic in promoted {
            self.set(Fact::PromotedTopic(topic.id), Some(0));
        }
    }

    /// Leaves out the topics that were promoted, and have been deleted since.
    pub(super) fn sift_topics(&mut self, catalog: &mut Catalog, mirrors: &Mirrors) {
        for topic in &mirrors.topics {
            self.set(Fact::PromotedTopic(topic.id), None);
        }
        self.note_promotions(&mirrors.promoted);
        let known = mirrors.topics.iter().chain(&mirrors.promoted);
        let known: BTreeSet<_> = known.map(|topic| topic.id).gather();
        let sink = self.sink;
        let is_deleted = |topic: &mut Topic| {
            !known.contains(&topic.id) && sink.recall(&Fact::PromotedTopic(topic.id)).is_some()
        };
        for topic in catalog.topics.extract_if(.., is_deleted) {
            self.notices
                .push(Notice::TopicDeleted { topic: topic.name });
        }
    }

    /// Notes the source's offsets of the groups that have moved.
    pub(super) fn note_moves(&mut self, source: &[Group], local: &[Group]) {
        let local = by_name(local);
        for group in source {
            let Some(here) = local.get(group.name.as_str()) else {
                continue;
            };
            let is_early = here
                .offsets
                .keys()
                .any(|id| here.owns(id) && is_awaited(self.sink, here, *id));
            for (id, offset) in &group.offsets {
                if here.offsets.contains_key(id) {
                    let fact = Fact::Offset(group.name.clone(), *id);
                    let has_moved = here.has_moved && !is_early;
                    self.set(fact, has_moved.then_some(value_of(*offset)));
                }
            }
        }
    }

    /// Leaves out the offsets that a group has had in the sink and lacks now, unless it has run at the source since.
    pub(super) fn sift_offsets(&mut self, source: &mut [Group], local: &[Group]) {
        let local = by_name(local);
        for group in source {
            let here = local.get(group.name.as_str());
            let mut deleted = BTreeSet::new();
            let mut has_run = false;
            for (id, offset) in &group.offsets {
                let fact = Fact::Offset(group.name.clone(), *id);
                if here.is_some_and(|here| here.offsets.contains_key(id)) {
                    continue;
                }
                if let Some(then) = self.sink.recall(&fact)
                    && !is_awaited(self.sink, group, *id)
                {
                    deleted.insert(*id);
                    has_run |= then != value_of(*offset);
                }
            }
            // A group that runs again needs the offsets of its idle partitions too.
            if !deleted.is_empty() && !has_run {
                group.retain(|id| !deleted.contains(&id));
                let group = group.name.clone();
                self.notices.push(Notice::OffsetsDeleted { group });
            }
        }
    }
}

pub(super) fn value_of(offset: Offset) -> u64 {
    offset.since(Offset::ZERO)
}
