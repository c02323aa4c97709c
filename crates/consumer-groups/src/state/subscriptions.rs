//! Deduplicates the topic lists of a group's members.

use rivven_core_types::TopicName;

use crate::shared::Shared;

/// A cache that lets members with the same subscription share one topic list. It saves memory and
/// comparisons, and is not part of the replicated state.
#[derive(Debug, Clone, Default)]
pub(super) struct Subscriptions {
    latest: Shared<Vec<TopicName>>,
}

impl Subscriptions {
    pub(super) fn share(&mut self, topics: Vec<TopicName>) -> Shared<Vec<TopicName>> {
        if *self.latest != topics {
            self.latest = Shared::new(topics);
        }
        self.latest.clone()
    }
}
