//! Finds the copies that lack records, because they were compacted although their source keeps all.

use std::collections::BTreeMap;

use rivven_core_types::{Gather as _, TopicId, TopicName};

use super::resync::unsettled;
use crate::notice::Notice;
use crate::ports::fact::{Fact, Facts};
use crate::ports::values::Topic;
use crate::ports::{MirrorError, Ports};

/// The values of a [`Fact::WasCompacted`].
const SUSPECT: u64 = 0;
const THINNED: u64 = 1;

/// Call it before the `copies` get the configs of the `source`. Unless the link `has_watched` their policies
/// until now, it asks about every copy, because an operator may have turned compaction on and off meanwhile.
pub(super) async fn check(
    ports: &Ports,
    source: &[Topic],
    copies: &[Topic],
    has_watched: bool,
) -> Result<Vec<(TopicName, Notice)>, MirrorError> {
    let copies: BTreeMap<_, _> = copies.iter().map(|it| (it.id, it)).gather();
    let mut facts = Facts::new();
    let mut notices = Vec::new();
    for topic in source {
        let fact = Fact::WasCompacted(topic.id);
        let before = ports.sink.recall(&fact);
        let mut after = None;
        if let Some(copy) = copies.get(&topic.id).filter(|_| !topic.is_compacted())
            && (copy.is_compacted() || before.is_some() || !has_watched)
        {
            let found = find(ports, copy, before).await;
            after = match found {
                Some(Notice::Thinned { .. }) => Some(THINNED),
                Some(_) => before.or(Some(SUSPECT)),
                None => copy.is_compacted().then_some(SUSPECT),
            };
            notices.extend(found.map(|notice| (topic.name.clone(), notice)));
        }
        if after != before {
            facts.push((fact, after));
        }
    }
    if !facts.is_empty() {
        ports.sink.remember(facts).await?;
    }
    Ok(notices)
}

/// Makes the next round ask about a thinned copy again. Call it before one of its logs is emptied.
pub(super) async fn check_again(ports: &Ports, topic: TopicId) -> Result<(), MirrorError> {
    let fact = Fact::WasCompacted(topic);
    if ports.sink.recall(&fact) == Some(THINNED) {
        ports.sink.remember(vec![(fact, Some(SUSPECT))]).await?;
    }
    Ok(())
}

/// Says that the copy is thinned, or why that is not known yet.
async fn find(ports: &Ports, copy: &Topic, known: Option<u64>) -> Option<Notice> {
    let topic = copy.name.clone();
    // A new replica has the thinned log, but no note of the cleaning. So only copying it anew ends this.
    if known != Some(THINNED) {
        match ports.sink.has_cleaned(copy.id).await {
            Ok(true) => {}
            Ok(false) => return None,
            Err(error) => return Some(Notice::failed(format!("check the copy of {topic}"))(error)),
        }
    }
    // The advice deletes the copy, so it waits while the copy may have records that exist nowhere else.
    let waiting = unsettled(ports, copy).await;
    waiting.or(Some(Notice::Thinned { topic }))
}
