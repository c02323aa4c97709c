//! A bounded reader of Kafka's primitive types, used to decode requests.
//!
//! Memory for an array is allocated only after its count has been validated. The array must fit in
//! the rest of the frame and within its own maximum count. All arrays of a request together must
//! not exceed its budget of items.
//! As in Kafka, bytes after the last field of a request are ignored.

use bytes::{Buf, Bytes};
use kafka_protocol::protocol::StrBytes;

/// Maximum total number of array items and tagged fields in one request, unless the server has the
/// memory for more. It bounds the memory for decoding a frame, regardless of the counts in it.
pub(crate) const MAX_ITEMS_PER_REQUEST: usize = 200_000;
/// Maximum length of a string in Kafka, in bytes.
pub(crate) const MAX_STRING_BYTES: usize = i16::MAX.unsigned_abs() as usize;

/// Decodes a string. As in Kafka, bytes that are not UTF-8 become U+FFFD.
pub(crate) fn lossy(bytes: Bytes) -> StrBytes {
    if str::from_utf8(&bytes).is_ok() {
        return StrBytes::from_utf8(bytes).unwrap_or_default();
    }
    // The replacements are longer, and the text must still fit into a response.
    StrBytes::from_string(within_limit(&String::from_utf8_lossy(&bytes)).to_owned())
}

/// The first [`MAX_STRING_BYTES`] of `text`, in whole characters.
pub(crate) fn within_limit(text: &str) -> &str {
    let mut ends = (0..=text.len().min(MAX_STRING_BYTES)).rev();
    ends.find_map(|end| text.get(..end)).unwrap_or_default()
}

/// Why a request cannot be decoded. The connection is closed, and nothing else changes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DecodeError {
    #[error("{what} needs {needed} bytes, but {remaining} are left in the frame")]
    Truncated {
        what: &'static str,
        needed: usize,
        remaining: usize,
    },
    #[error("{what} has {count} items; at most {max} are allowed")]
    TooMany {
        what: &'static str,
        count: usize,
        max: usize,
    },
    #[error("{what} has the length {length}")]
    BadLength { what: &'static str, length: i64 },
    #[error("{what} must not be null")]
    Null { what: &'static str },
    #[error("{what} is a varint beyond 32 bits")]
    BadVarint { what: &'static str },
    #[error("tagged field {tag} has {size} bytes, of which {unread} were not read")]
    BadTag {
        tag: u32,
        size: usize,
        unread: usize,
    },
}

type Result<T> = std::result::Result<T, DecodeError>;

/// Reads one request sequentially. Strings and records are slices of the frame.
#[derive(Debug)]
pub(crate) struct Reader {
    bytes: Bytes,
    flexible: bool,
    items_left: usize,
    max_items: usize,
    client_id: Option<StrBytes>,
}

impl Reader {
    /// Creates a reader. `flexible` selects compact lengths and tagged fields (KIP-482).
    pub(crate) const fn new(bytes: Bytes, flexible: bool) -> Self {
        Self {
            bytes,
            flexible,
            items_left: MAX_ITEMS_PER_REQUEST,
            max_items: MAX_ITEMS_PER_REQUEST,
            client_id: None,
        }
    }

    /// How many array items have been read.
    pub(crate) const fn items_read(&self) -> usize {
        self.max_items - self.items_left
    }

    /// Raises the budget of items to `max`.
    pub(crate) const fn allow_items(&mut self, max: usize) {
        let more = max.saturating_sub(self.max_items);
        self.items_left += more;
        self.max_items += more;
    }

    /// Reads the header's client id.
    pub(crate) fn read_client_id(&mut self) -> Result<()> {
        self.client_id = self.nullable_string("client id")?;
        Ok(())
    }

    /// The client id of the request's header.
    pub(crate) const fn client_id(&self) -> Option<&StrBytes> {
        self.client_id.as_ref()
    }

    pub(crate) fn set_flexible(&mut self, flexible: bool) {
        self.flexible = flexible;
    }

    fn need(&self, what: &'static str, needed: usize) -> Result<()> {
        let remaining = self.bytes.len();
        if needed > remaining {
            return Err(DecodeError::Truncated {
                what,
                needed,
                remaining,
            });
        }
        Ok(())
    }

    fn take(&mut self, what: &'static str, length: usize) -> Result<Bytes> {
        self.need(what, length)?;
        Ok(self.bytes.split_to(length))
    }

    pub(crate) fn i8(&mut self, what: &'static str) -> Result<i8> {
        self.need(what, 1)?;
        Ok(self.bytes.get_i8())
    }

    pub(crate) fn i16(&mut self, what: &'static str) -> Result<i16> {
        self.need(what, 2)?;
        Ok(self.bytes.get_i16())
    }

    pub(crate) fn i32(&mut self, what: &'static str) -> Result<i32> {
        self.need(what, 4)?;
        Ok(self.bytes.get_i32())
    }

    pub(crate) fn i64(&mut self, what: &'static str) -> Result<i64> {
        self.need(what, 8)?;
        Ok(self.bytes.get_i64())
    }

    pub(crate) fn bool(&mut self, what: &'static str) -> Result<bool> {
        Ok(self.i8(what)? != 0)
    }

    pub(crate) fn uuid(&mut self, what: &'static str) -> Result<[u8; 16]> {
        self.need(what, 16)?;
        let mut id = [0u8; 16];
        self.bytes.copy_to_slice(&mut id);
        Ok(id)
    }

    fn varint(&mut self, what: &'static str) -> Result<u32> {
        let mut value = 0u32;
        for shift in [0u32, 7, 14, 21, 28] {
            self.need(what, 1)?;
            let byte = self.bytes.get_u8();
            if shift == 28 && byte > 0x0f {
                break;
            }
            value |= u32::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(DecodeError::BadVarint { what })
    }

    /// Reads a length in the current encoding. `None` means null. In non-flexible versions, `wide`
    /// selects the four-byte length of arrays and bytes instead of the two-byte length of strings.
    fn length(&mut self, what: &'static str, wide: bool) -> Result<Option<usize>> {
        let length = if self.flexible {
            i64::from(self.varint(what)?) - 1
        } else if wide {
            i64::from(self.i32(what)?)
        } else {
            i64::from(self.i16(what)?)
        };
        if length == -1 {
            return Ok(None);
        }
        let length =
            usize::try_from(length).map_err(|_| DecodeError::BadLength { what, length })?;
        // Every item takes at least one byte, so this check is valid for arrays too.
        self.need(what, length)?;
        Ok(Some(length))
    }

    pub(crate) fn nullable_string(&mut self, what: &'static str) -> Result<Option<StrBytes>> {
        let Some(length) = self.length(what, false)? else {
            return Ok(None);
        };
        self.take(what, length).map(lossy).map(Some)
    }

    pub(crate) fn string(&mut self, what: &'static str) -> Result<StrBytes> {
        self.nullable_string(what)?
            .ok_or(DecodeError::Null { what })
    }

    pub(crate) fn nullable_bytes(&mut self, what: &'static str) -> Result<Option<Bytes>> {
        let Some(length) = self.length(what, true)? else {
            return Ok(None);
        };
        self.take(what, length).map(Some)
    }

    /// Reads an array of at most `max` items, each of which takes at least `item_bytes` bytes.
    pub(crate) fn nullable_array<T>(
        &mut self,
        what: &'static str,
        max: usize,
        item_bytes: usize,
        mut item: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<Option<Vec<T>>> {
        let Some(count) = self.count(what, max, item_bytes)? else {
            return Ok(None);
        };
        let mut items = Vec::with_capacity(count);
        for _ in 0..count {
            items.push(item(self)?);
        }
        Ok(Some(items))
    }

    /// Reads and validates the count of an array. `None` means null.
    fn count(
        &mut self,
        what: &'static str,
        max: usize,
        item_bytes: usize,
    ) -> Result<Option<usize>> {
        let Some(count) = self.length(what, true)? else {
            return Ok(None);
        };
        let max = max.min(self.items_left);
        if count > max {
            return Err(DecodeError::TooMany { what, count, max });
        }
        self.need(what, count.saturating_mul(item_bytes))?;
        self.items_left -= count;
        Ok(Some(count))
    }

    /// Like [`Reader::nullable_array`], but null is an error.
    pub(crate) fn array<T>(
        &mut self,
        what: &'static str,
        max: usize,
        item_bytes: usize,
        item: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        self.nullable_array(what, max, item_bytes, item)?
            .ok_or(DecodeError::Null { what })
    }

    /// Skips a structure's tagged fields. Reads nothing in versions without them.
    pub(crate) fn skip_tags(&mut self) -> Result<()> {
        self.tags(|_, _| Ok(false))
    }

    /// Skips the tagged fields that end a structure, and returns the structure.
    pub(crate) fn end<T>(&mut self, structure: T) -> Result<T> {
        self.skip_tags()?;
        Ok(structure)
    }

    /// Reads a structure's tagged fields. `field` receives each tag and a reader over its bytes,
    /// and returns whether it knows the tag. It must consume all bytes of a known tag.
    pub(crate) fn tags(
        &mut self,
        mut field: impl FnMut(u32, &mut Self) -> Result<bool>,
    ) -> Result<()> {
        if !self.flexible {
            return Ok(());
        }
        let what = "tagged fields";
        let count = usize::try_from(self.varint(what)?).unwrap_or(usize::MAX);
        let max = self.items_left;
        self.items_left =
            max.checked_sub(count)
                .ok_or(DecodeError::TooMany { what, count, max })?;
        for _ in 0..count {
            let tag = self.varint(what)?;
            let size = usize::try_from(self.varint(what)?).unwrap_or(usize::MAX);
            let mut inner = Self {
                bytes: self.take(what, size)?,
                flexible: true,
                items_left: self.items_left,
                max_items: self.max_items,
                client_id: None,
            };
            if field(tag, &mut inner)? && !inner.bytes.is_empty() {
                let unread = inner.bytes.len();
                return Err(DecodeError::BadTag { tag, size, unread });
            }
            self.items_left = inner.items_left;
        }
        Ok(())
    }
}
