//! A writer of Kafka's primitive types, for the admin responses.
//!
//! `kafka-protocol` lacks some of their versions, and each of its message types adds code for all
//! versions to every build. The tests decode these responses with that crate.

use std::collections::VecDeque;

use bytes::{BufMut, Bytes, BytesMut};

use crate::protocol::api::Call;
use crate::protocol::frame::{EncodeError, Frame, put_header};

/// Writes one response sequentially, in the encoding of its version.
#[derive(Debug)]
pub(crate) struct Writer {
    /// What precedes `bytes`.
    parts: VecDeque<Bytes>,
    bytes: BytesMut,
    flexible: bool,
    /// A length that its field cannot hold.
    overflow: Option<usize>,
    /// The tag and the bytes of a tagged field of the response itself.
    tagged: Option<(u32, Vec<u8>)>,
}

impl Writer {
    /// Starts the response to `call` with its header.
    pub(crate) fn new(call: Call) -> Self {
        let mut bytes = BytesMut::new();
        put_header(&mut bytes, call);
        Self {
            parts: VecDeque::new(),
            bytes,
            flexible: call.api.is_flexible(call.version),
            overflow: None,
            tagged: None,
        }
    }

    /// Starts a structure that is no response. Its lengths must fit their fields.
    pub(crate) fn bare(flexible: bool) -> Self {
        Self {
            parts: VecDeque::new(),
            bytes: BytesMut::with_capacity(64),
            flexible,
            overflow: None,
            tagged: None,
        }
    }

    /// Ends what [`Self::bare`] has started.
    pub(crate) fn into_bytes(self) -> Bytes {
        self.bytes.freeze()
    }

    /// Writes bytes of a fixed size, such as a UUID.
    pub(crate) fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.bytes.put_slice(bytes);
        self
    }

    pub(crate) fn bool(&mut self, value: bool) -> &mut Self {
        self.raw(&[u8::from(value)])
    }

    pub(crate) fn i8(&mut self, value: i8) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    pub(crate) fn i16(&mut self, value: i16) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    pub(crate) fn i32(&mut self, value: i32) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    pub(crate) fn i64(&mut self, value: i64) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    /// Writes a `throttle_time_ms` of 0.
    pub(crate) fn not_throttled(&mut self) -> &mut Self {
        self.i32(0)
    }

    fn varint(&mut self, mut rest: u32) -> &mut Self {
        while rest >= 0x80 {
            self.bytes.put_u8(rest.to_le_bytes()[0] | 0x80);
            rest >>= 7;
        }
        self.raw(&rest.to_le_bytes()[..1])
    }

    /// Writes a length, where `None` means null. In non-flexible versions, `wide` selects the
    /// four-byte length of arrays and bytes instead of the two-byte length of strings.
    fn length(&mut self, length: Option<usize>, wide: bool) -> &mut Self {
        let written = length.map_or(Ok(-1), i32::try_from).ok().and_then(|n| {
            if self.flexible {
                self.varint(n.cast_unsigned().wrapping_add(1));
            } else if wide {
                self.bytes.put_i32(n);
            } else {
                self.bytes.put_i16(i16::try_from(n).ok()?);
            }
            Some(())
        });
        if written.is_none() {
            self.overflow = length;
        }
        self
    }

    pub(crate) fn nullable_string(&mut self, text: Option<&str>) -> &mut Self {
        self.length(text.map(str::len), false)
            .raw(text.unwrap_or_default().as_bytes())
    }

    pub(crate) fn string(&mut self, text: &str) -> &mut Self {
        self.nullable_string(Some(text))
    }

    /// Writes an error code and its message, which is null for the code 0.
    pub(crate) fn error(&mut self, code: i16, message: &str) -> &mut Self {
        self.i16(code)
            .nullable_string((code != 0).then_some(message))
    }

    /// Writes the length of an array or of bytes.
    pub(crate) fn count(&mut self, count: usize) -> &mut Self {
        self.length(Some(count), true)
    }

    /// Writes record batches as one field. Large ones are not copied.
    pub(crate) fn records(&mut self, batches: &[Bytes]) -> &mut Self {
        const MAX_COPIED_BYTES: usize = 4_096;
        self.count(batches.iter().map(Bytes::len).sum());
        for batch in batches {
            if batch.len() <= MAX_COPIED_BYTES {
                self.raw(batch);
            } else {
                let parts = [self.bytes.split().freeze(), batch.clone()];
                self.parts
                    .extend(parts.into_iter().filter(|part| !part.is_empty()));
            }
        }
        self
    }

    /// Ends a flexible structure with one tagged field.
    pub(crate) fn end_with_tag(&mut self, tag: u32, value: i64) -> &mut Self {
        self.varint(1).varint(tag).varint(8).i64(value)
    }

    /// Writes an array of structures. `fields` writes the fields of one.
    pub(crate) fn structs<T>(
        &mut self,
        items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
        mut fields: impl FnMut(&mut Self, T),
    ) -> &mut Self {
        let items = items.into_iter();
        self.count(items.len());
        for item in items {
            fields(self, item);
            self.end_struct();
        }
        self
    }

    /// Ends a structure with its empty tagged fields, in versions that have them.
    pub(crate) fn end_struct(&mut self) -> &mut Self {
        if self.flexible {
            self.bytes.put_u8(0);
        }
        self
    }

    /// Gives a flexible response its only tagged field.
    pub(crate) fn tagged(&mut self, tag: u32, bytes: Vec<u8>) {
        self.tagged = Some((tag, bytes));
    }

    /// Ends the response.
    pub(crate) fn finish(mut self) -> Result<Frame, EncodeError> {
        if let Some(length) = self.overflow {
            return Err(EncodeError::TooLong(length));
        }
        if let Some((tag, bytes)) = self.tagged.take() {
            let size = u32::try_from(bytes.len()).map_err(|_| EncodeError::TooLong(bytes.len()))?;
            self.varint(1).varint(tag).varint(size).raw(&bytes);
        } else {
            self.end_struct();
        }
        self.parts.push_back(self.bytes.freeze());
        Frame::with_length_prefix(self.parts)
    }
}
