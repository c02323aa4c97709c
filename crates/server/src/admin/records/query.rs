//! The parameters of `/api/records`.

use std::ops::Range;

use axum::http::{StatusCode, Uri};
use rivven_cluster::types::TopicId;
use rivven_cluster::types::transaction::IsolationLevel;

use super::cursor::Cursor;
use crate::admin::parameters::Parameters;
use crate::admin::reply::Refusal;

/// Maximum number of partitions in one request. Their cursor must fit into a request's head.
const MAX_PARTITIONS: u32 = 500;
const DEFAULT_LIMIT: usize = 50;
const MAX_LIMIT: usize = 500;
/// How much of a key, a value and the headers is shown, in bytes each.
const DEFAULT_BYTES: usize = 4 << 10;
const MAX_BYTES: usize = 1 << 20;
/// The maximum of `limit` times `bytes`.
const MAX_PAGE_BYTES: usize = 2 << 20;
const MAX_FILTER_BYTES: usize = 256;

/// Where to start in a partition for which no cursor has an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    Newest,
    Oldest,
    Offset(i64),
    /// In Unix milliseconds.
    Time(i64),
}

/// Which records next to a cursor to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    /// Those before it, newest first.
    Before,
    /// Those after it, oldest first.
    After,
    /// Those after it, newest first. A live tail therefore never falls behind.
    Since,
}

#[derive(Debug)]
pub(super) struct Query {
    pub(super) topic: String,
    /// The first and the last.
    partitions: Option<(u32, u32)>,
    pub(super) start: Start,
    pub(super) cursor: Option<(Side, Cursor)>,
    /// In lower case.
    pub(super) filter: String,
    pub(super) limit: usize,
    pub(super) bytes: usize,
    pub(super) isolation: IsolationLevel,
}

impl Query {
    pub(super) fn parse(uri: &Uri) -> Result<Self, Refusal> {
        let known =
            "topic partition from offset time before after since filter limit bytes isolation";
        let parameters = Parameters::strict(uri, &known.split(' ').collect::<Vec<_>>())?;
        for names in [["from", "offset", "time"], ["before", "after", "since"]] {
            if names.iter().filter_map(|n| parameters.get(n)).count() > 1 {
                let names = names.join(", ");
                return Err(Refusal::bad(format!("give only one of {names}")));
            }
        }
        let mut cursor = None;
        for (name, side) in [
            ("before", Side::Before),
            ("after", Side::After),
            ("since", Side::Since),
        ] {
            cursor = cursor.or(parameters.optional(name)?.map(|cursor| (side, cursor)));
        }
        let filter = parameters.get("filter").unwrap_or_default();
        if filter.len() > MAX_FILTER_BYTES {
            let text = format!("the filter is longer than {MAX_FILTER_BYTES} bytes");
            return Err(Refusal::bad(text));
        }
        let limit = size(&parameters, "limit", MAX_LIMIT)?.unwrap_or(DEFAULT_LIMIT);
        let max_bytes = MAX_BYTES.min(MAX_PAGE_BYTES / limit);
        Ok(Self {
            topic: parameters.required("topic")?,
            partitions: parameters.get("partition").map(range).transpose()?,
            start: start(&parameters)?,
            cursor,
            filter: filter.to_lowercase(),
            limit,
            bytes: size(&parameters, "bytes", max_bytes)?.unwrap_or(DEFAULT_BYTES),
            isolation: match parameters
                .one_of("isolation", &["read_uncommitted", "read_committed"])?
            {
                Some("read_committed") => IsolationLevel::ReadCommitted,
                _ => IsolationLevel::ReadUncommitted,
            },
        })
    }

    pub(super) fn is_newest_first(&self) -> bool {
        match self.cursor {
            Some((side, _)) => side != Side::After,
            None => self.start == Start::Newest,
        }
    }

    /// The partitions to read, if the topic has this id and `count` partitions.
    pub(super) fn partitions_of(&self, id: TopicId, count: u32) -> Result<Range<u32>, Refusal> {
        let topic = &self.topic;
        if self.cursor.as_ref().is_some_and(|(_, c)| c.topic != id) {
            let text = format!("these records belong to an earlier topic named {topic:?}");
            return Err(Refusal::new(StatusCode::GONE, text));
        }
        let (first, last) = self.partitions.unwrap_or((0, u32::MAX));
        if first >= count {
            let last = count.saturating_sub(1);
            let text = format!("there is no partition {first}; {topic:?} has 0 to {last}");
            return Err(Refusal::not_found(text));
        }
        Ok(first
            ..count
                .min(last.saturating_add(1))
                .min(first + MAX_PARTITIONS))
    }
}

fn start(parameters: &Parameters) -> Result<Start, Refusal> {
    let number = |name| {
        let number = parameters.optional::<u64>(name)?;
        Ok::<_, Refusal>(number.map(|n| i64::try_from(n).unwrap_or(i64::MAX)))
    };
    let end = match parameters.one_of("from", &["newest", "oldest"])? {
        Some("oldest") => Start::Oldest,
        _ => Start::Newest,
    };
    let (offset, time) = (number("offset")?, number("time")?);
    let given = offset.map(Start::Offset).or_else(|| time.map(Start::Time));
    Ok(given.unwrap_or(end))
}

fn size(parameters: &Parameters, name: &str, max: usize) -> Result<Option<usize>, Refusal> {
    match parameters.optional(name)? {
        Some(size) if !(1..=max).contains(&size) => Err(Refusal::bad(format!(
            "parameter {name}={size}: expected 1 to {max}"
        ))),
        size => Ok(size),
    }
}

fn range(text: &str) -> Result<(u32, u32), Refusal> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.trim().parse(), last.trim().parse()) {
        (Ok(first), Ok(last)) if first <= last => Ok((first, last)),
        _ => Err(Refusal::bad(format!(
            "parameter partition={text:?}: expected a number, or a range such as 0-9"
        ))),
    }
}
