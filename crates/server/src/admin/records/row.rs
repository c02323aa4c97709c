//! A record as the API shows it, and the text filter.

use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rivven_cluster::types::Record;
use serde::Serialize;

/// Maximum number of headers that are shown of a record.
const MAX_HEADERS: usize = 100;
/// The filter converts so many bytes at a time to lower case.
const SEARCH_BYTES: usize = 64 << 10;

/// A record, or a batch that cannot be decoded.
#[derive(Debug, Default, Serialize)]
pub(super) struct Row {
    pub(super) partition: u32,
    pub(super) offset: i64,
    /// The offset after the record or batch.
    pub(super) next_offset: i64,
    /// `None` if the producer has set none.
    pub(super) time_ms: Option<i64>,
    pub(super) key: Option<Field>,
    /// `None` is a tombstone.
    pub(super) value: Option<Field>,
    pub(super) headers: Vec<Header>,
    /// The number of headers, including those left out.
    pub(super) header_count: usize,
    /// Why the batch cannot be decoded.
    pub(super) error: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct Header {
    key: Field,
    value: Option<Field>,
}

/// The first bytes of a key or a value.
#[derive(Debug, Serialize)]
pub(super) struct Field {
    /// The size of the whole, in bytes.
    size: usize,
    is_cut: bool,
    #[serde(flatten)]
    content: Content,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "snake_case")]
enum Content {
    /// UTF-8 without control characters, except tabs and line ends.
    Text(String),
    Base64(String),
}

impl Field {
    fn new(whole: &[u8], max_bytes: usize) -> Self {
        let part = whole.get(..max_bytes).unwrap_or(whole);
        let is_cut = part.len() < whole.len();
        let text = match std::str::from_utf8(part) {
            // The cut may fall into a character.
            Err(e) if is_cut && e.error_len().is_none() => {
                std::str::from_utf8(&part[..e.valid_up_to()]).ok()
            }
            text => text.ok(),
        };
        let is_binary = |c: char| c.is_control() && !matches!(c, '\t' | '\n' | '\r');
        let content = match text.filter(|text| !text.contains(is_binary)) {
            Some(text) => Content::Text(text.to_owned()),
            None => Content::Base64(STANDARD.encode(part)),
        };
        Self {
            size: whole.len(),
            is_cut,
            content,
        }
    }
}

impl Row {
    /// The key, the value and all headers together get `max_bytes` each.
    pub(super) fn new(partition: u32, record: &Record<'_>, max_bytes: usize) -> Self {
        let (mut headers, mut room) = (Vec::new(), max_bytes);
        for (key, value) in record.headers().take(MAX_HEADERS) {
            if room == 0 {
                break;
            }
            let mut field = |whole: &[u8]| {
                let field = Field::new(whole, room);
                room = room.saturating_sub(whole.len());
                field
            };
            let (key, value) = (field(key), value.map(field));
            headers.push(Header { key, value });
        }
        Self {
            partition,
            offset: record.offset,
            next_offset: record.offset.saturating_add(1),
            time_ms: time_of(record.timestamp),
            key: record.key.map(|key| Field::new(key, max_bytes)),
            value: record.value.map(|value| Field::new(value, max_bytes)),
            headers,
            header_count: record.headers().count(),
            error: None,
        }
    }

    pub(super) fn unreadable(partition: u32, offsets: Range<i64>, time: i64, why: String) -> Self {
        Self {
            partition,
            offset: offsets.start,
            next_offset: offsets.end,
            time_ms: time_of(time),
            error: Some(why),
            ..Self::default()
        }
    }
}

pub(super) fn time_of(timestamp: i64) -> Option<i64> {
    (timestamp >= 0).then_some(timestamp)
}

/// Whether the key, the value or a header contains `filter`, which is in lower case.
pub(super) fn matches(record: &Record<'_>, filter: &str) -> bool {
    let headers = record.headers().flat_map(|(key, value)| [Some(key), value]);
    let mut fields = [record.key, record.value].into_iter().chain(headers);
    filter.is_empty() || fields.any(|field| field.is_some_and(|bytes| contains(bytes, filter)))
}

fn contains(bytes: &[u8], filter: &str) -> bool {
    // A character may be up to four times as long as its lower case.
    let piece_bytes = SEARCH_BYTES + 4 * filter.len();
    (0..bytes.len()).step_by(SEARCH_BYTES).any(|start| {
        let piece = &bytes[start..bytes.len().min(start + piece_bytes)];
        (String::from_utf8_lossy(piece).to_lowercase()).contains(filter)
    })
}
