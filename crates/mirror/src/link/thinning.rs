//! Finds the copies that lack records, because they were compacted although their source keeps all.

use std::collections::BTreeMap;

use rivven_core_types::Gather as _;

use crate::notice::Notice;
use crate::ports::MirrorError;
use crate::ports::fact::{Fact, Facts};
use crate::ports::sink::Sink;
use crate::ports::values::Topic;

/// Call it before the `copies` get the configs of the `source`. Unless the link `has_watched` their policies
/// until now, it asks about every copy, because an operator may have turned compaction on and off meanwhile.
pub(super) async fn check(
    sink: &dyn Sink,
    source: &[Topic],
    copies: &[Topic],
    has_watched: bool,
) -> Result<Vec<Notice>, MirrorError> {
    let copies: BTreeMap<_, _> = copies.iter().map(|it| (it.id, it)).gather();
    let mut facts = Facts::new();
    let mut notices = Vec::new();
    for topic in source {
        let fact = Fact::WasCompacted(topic.id);
        let was_suspect = sink.recall(&fact).is_some();
        let copy = copies.get(&topic.id).filter(|_| !topic.is_compacted());
        let mut is_suspect = copy.is_some_and(|copy| copy.is_compacted());
        if copy.is_some() && (is_suspect || was_suspect || !has_watched) {
            let name = topic.name.clone();
            let found = match sink.has_cleaned(topic.id).await {
                Ok(has_cleaned) => has_cleaned.then_some(Notice::Thinned { topic: name }),
                Err(error) => Some(Notice::failed(format!("check the copy of {name}"))(error)),
            };
            is_suspect |= found.is_some();
            notices.extend(found);
        }
        if is_suspect != was_suspect {
            facts.push((fact, is_suspect.then_some(0)));
        }
    }
    if !facts.is_empty() {
        sink.remember(facts).await?;
    }
    Ok(notices)
}
