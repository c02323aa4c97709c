//! Response frames, held as lists of byte slices for vectored writes.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::protocol::Encodable;
use rivven_core_types::LogRegion;

use crate::protocol::api::{ApiKey, Call};

/// Size of a frame's length prefix.
const LENGTH_BYTES: usize = 4;

/// Why a response could not be encoded. This is a server bug, and the connection is closed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EncodeError {
    #[error("{0}")]
    Message(String),
    #[error("the response has {0} bytes, more than the length prefix allows")]
    TooLong(usize),
}

/// An encoded response. Its slices are never concatenated, so records are not copied.
#[derive(Debug, Clone, Default)]
pub(crate) struct Frame {
    parts: VecDeque<Bytes>,
    /// What follows `parts`: batches in files, each with the slices after it. [`Buf`] covers only
    /// `parts`.
    rest: VecDeque<(LogRegion, VecDeque<Bytes>)>,
}

impl Frame {
    /// Encodes `message` as the response to `call`, with its header and length prefix.
    pub(crate) fn encode<M: Encodable>(call: Call, message: &M) -> Result<Self, EncodeError> {
        let size = message.compute_size(call.version);
        let mut bytes = Self::begin(call, size.map_err(failed)?);
        message.encode(&mut bytes, call.version).map_err(failed)?;
        Self::finish(bytes)
    }

    /// A buffer with the header, and room for a message of `size` bytes.
    fn begin(call: Call, size: usize) -> BytesMut {
        let mut bytes = BytesMut::with_capacity(LENGTH_BYTES + 5 + size);
        bytes.put_i32(0);
        put_header(&mut bytes, call);
        bytes
    }

    fn finish(mut bytes: BytesMut) -> Result<Self, EncodeError> {
        let length = length_prefix(bytes.len() - LENGTH_BYTES)?;
        if let Some(prefix) = bytes.first_chunk_mut() {
            *prefix = length;
        }
        Ok(Self {
            parts: VecDeque::from([bytes.freeze()]),
            rest: VecDeque::new(),
        })
    }

    /// Adds the length prefix to `parts`, which start with the response header.
    pub(crate) fn with_length_prefix(parts: VecDeque<Bytes>) -> Result<Self, EncodeError> {
        Self::with_regions(parts, Vec::new())
    }

    /// Like [`Frame::with_length_prefix`], and inserts each region after its number of parts.
    pub(crate) fn with_regions(
        mut parts: VecDeque<Bytes>,
        regions: Vec<(usize, LogRegion)>,
    ) -> Result<Self, EncodeError> {
        let mut rest = VecDeque::new();
        for (at, region) in regions.into_iter().rev() {
            rest.push_front((region, parts.split_off(at)));
        }
        let mut frame = Self { parts, rest };
        let prefix = length_prefix(frame.total_bytes())?;
        frame.parts.push_front(Bytes::copy_from_slice(&prefix));
        Ok(frame)
    }

    /// The bytes to send, with those in files.
    pub(crate) fn total_bytes(&self) -> usize {
        let rest = self.rest.iter().map(|(region, parts)| {
            region.remaining() + parts.iter().map(Bytes::len).sum::<usize>()
        });
        self.remaining() + rest.sum::<usize>()
    }

    /// Raises the `throttle_time_ms` of the response to `call`, if it has one. A response that ends
    /// with that field must have no tagged fields after it.
    pub(crate) fn raise_throttle_time(&mut self, call: Call, millis: i32) {
        let Some(mut at) = throttle_time_position(call, self.remaining()) else {
            return;
        };
        for (index, part) in self.parts.iter_mut().enumerate() {
            if let Some(old) = part.get(at..).and_then(<[u8]>::first_chunk) {
                let new = millis.max(i32::from_be_bytes(*old)).to_be_bytes();
                let after = part.slice(at + new.len()..);
                *part = [&part[..at], &new].concat().into();
                if !after.is_empty() {
                    self.parts.insert(index + 1, after);
                }
                return;
            }
            at = at.saturating_sub(part.len());
        }
    }

    pub(crate) fn has_regions(&self) -> bool {
        !self.rest.is_empty()
    }

    /// Once the slices have been sent, returns the next region and continues after it.
    pub(crate) fn next_region(&mut self) -> Option<LogRegion> {
        let (region, parts) = self.rest.pop_front()?;
        self.parts = parts;
        Some(region)
    }
}

/// Where a response of `length` bytes has its throttle time. Most begin with it.
fn throttle_time_position(call: Call, length: usize) -> Option<usize> {
    use ApiKey::*;
    let tags = usize::from(call.api.is_flexible(call.version));
    let body = LENGTH_BYTES + size_of_val(&call.correlation) + tags;
    let first_version = match call.api {
        Produce
        | CreateDelegationToken
        | RenewDelegationToken
        | ExpireDelegationToken
        | DescribeDelegationToken => return length.checked_sub(size_of::<i32>() + tags),
        OffsetDelete => return Some(body + size_of::<i16>()),
        ApiVersions
        | SaslHandshake
        | SaslAuthenticate
        | WriteTxnMarkers
        | DescribeQuorum
        | InitializeShareGroupState
        | ReadShareGroupState
        | WriteShareGroupState
        | DeleteShareGroupState
        | ReadShareGroupStateSummary => return None,
        Metadata | OffsetCommit | OffsetFetch => 3,
        ListOffsets | JoinGroup => 2,
        FindCoordinator | Heartbeat | LeaveGroup | SyncGroup | DescribeGroups | ListGroups => 1,
        _ => 0,
    };
    (call.version >= first_version).then_some(body)
}

fn failed(error: impl ToString) -> EncodeError {
    EncodeError::Message(error.to_string())
}

fn length_prefix(length: usize) -> Result<[u8; LENGTH_BYTES], EncodeError> {
    i32::try_from(length)
        .map(i32::to_be_bytes)
        .map_err(|_| EncodeError::TooLong(length))
}

/// Writes the response header: the correlation id, and empty tagged fields if the version has them.
pub(crate) fn put_header(bytes: &mut BytesMut, call: Call) {
    bytes.put_i32(call.correlation);
    if call.api.has_flexible_response_header(call.version) {
        bytes.put_u8(0);
    }
}

impl Buf for Frame {
    fn remaining(&self) -> usize {
        self.parts.iter().map(Bytes::len).sum()
    }

    fn chunk(&self) -> &[u8] {
        self.parts.front().map_or(&[], |part| part)
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let mut filled = 0;
        for (slot, part) in slices.iter_mut().zip(&self.parts) {
            *slot = IoSlice::new(part);
            filled += 1;
        }
        filled
    }

    fn advance(&mut self, mut count: usize) {
        while let Some(front) = self.parts.front_mut() {
            if count < front.len() {
                front.advance(count);
                return;
            }
            count -= front.len();
            self.parts.pop_front();
        }
    }
}
