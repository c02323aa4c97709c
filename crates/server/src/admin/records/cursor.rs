//! A position in each of a topic's partitions, as text for a URL.

use std::fmt::{self, Display};
use std::str::FromStr;

use rivven_cluster::types::TopicId;

/// Written as the topic's id, the first partition and the offsets, in hexadecimal and with dots
/// between them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Cursor {
    pub(super) topic: TopicId,
    pub(super) first: u32,
    /// `None` for a partition whose leader did not respond.
    pub(super) offsets: Vec<Option<i64>>,
}

impl Cursor {
    pub(super) fn offset(&self, partition: u32) -> Option<i64> {
        *(self.offsets).get(partition.checked_sub(self.first)? as usize)?
    }
}

impl Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:x}", self.topic, self.first)?;
        self.offsets.iter().try_for_each(|offset| match offset {
            Some(offset) => write!(f, ".{offset:x}"),
            None => f.write_str("."),
        })
    }
}

impl FromStr for Cursor {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let offset = |part: &str| match part {
            "" => Some(None),
            _ => i64::from_str_radix(part, 16).ok().map(Some),
        };
        let mut parts = text.split('.');
        let parse = || {
            Some(Self {
                topic: parts.next()?.parse().ok()?,
                first: u32::from_str_radix(parts.next()?, 16).ok()?,
                offsets: parts.map(offset).collect::<Option<_>>()?,
            })
        };
        parse().ok_or("expected `older` or `newer` from an earlier response")
    }
}
