//! The wire format of typed values and of a stream's calls.

use std::any::type_name;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use rivven_core_types::wire::{self, WireError};
use rivven_core_types::{Lane, RpcError, RpcResponse};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const VERSION: u8 = 1;

/// The lane of all streams.
pub(super) const LANE: Lane = Lane::Bulk;
/// The longest encoded item.
pub(super) const MAX_ITEM_BYTES: usize = 8 << 20;
/// The largest window. A batch exceeds it by at most one item, and must fit the lane.
pub(super) const MAX_WINDOW_BYTES: usize = 4 << 20;
/// How long a pull waits for an item before it gets an empty batch.
pub(super) const PULL_WAIT: Duration = Duration::from_secs(30);

/// A random number by which a reader names its stream.
pub(super) type StreamId = [u8; 16];

/// The `meta` of a stream's request.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct StreamCall {
    pub(super) stream: StreamId,
    pub(super) step: Step,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) enum Step {
    /// Runs the producer for the request in the body, until the call is cancelled.
    Run,
    /// Fetches the batch with this number, counted from 0.
    Pull(u64),
}

/// The response to a pull.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Batch {
    /// Encoded items, each after its length.
    pub(super) items: Bytes,
    /// Whether the producer has succeeded and no item follows.
    pub(super) is_last: bool,
}

impl Batch {
    pub(super) fn into_response(self) -> Result<RpcResponse, RpcError> {
        Ok(RpcResponse::new(self.items).with_meta(encode(&self.is_last)?))
    }

    pub(super) fn from_response(response: RpcResponse) -> Result<Self, RpcError> {
        Ok(Self {
            is_last: decode(&response.meta)?,
            items: response.body,
        })
    }
}

pub(super) fn append_item(items: &mut Vec<u8>, item: &[u8]) {
    let length = u32::try_from(item.len()).unwrap_or(u32::MAX);
    items.extend_from_slice(&length.to_be_bytes());
    items.extend_from_slice(item);
}

pub(super) fn take_item(items: &mut Bytes) -> Result<Bytes, RpcError> {
    match items.try_get_u32().map(usize::try_from) {
        Ok(Ok(length)) if length <= items.len() => Ok(items.split_to(length)),
        _ => Err(RpcError::Malformed("a truncated item".to_owned())),
    }
}

/// Encodes a value whose length the transport checks.
pub(super) fn encode<T: Serialize>(value: &T) -> Result<Bytes, RpcError> {
    wire::encode(VERSION, value, usize::MAX).map_err(malformed::<T>)
}

/// Encodes a stream's request or item.
pub(super) fn encode_within<T: Serialize>(value: &T, max: usize) -> Result<Bytes, RpcError> {
    let bytes = encode(value)?;
    let length = bytes.len();
    let lane = LANE;
    if length > max {
        return Err(RpcError::TooLarge { length, max, lane });
    }
    Ok(bytes)
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, RpcError> {
    wire::decode(VERSION, bytes, usize::MAX).map_err(malformed::<T>)
}

fn malformed<T>(error: WireError) -> RpcError {
    RpcError::Malformed(format!("{}: {error}", type_name::<T>()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_of_streams_is_fixed() {
        let stream = [7; 16];
        for (step, tail) in [(Step::Run, &[0][..]), (Step::Pull(5), &[1, 5])] {
            let encoded = encode(&StreamCall { stream, step }).unwrap();
            assert_eq!(encoded, [&[1], &stream[..], tail].concat());
        }
        let mut items = Vec::new();
        append_item(&mut items, &encode(&"a").unwrap());
        let items = items.into();
        let is_last = true;
        let response = Batch { items, is_last }.into_response().unwrap();
        assert_eq!(response.meta[..], [1, 1]);
        assert_eq!(response.body[..], [0, 0, 0, 3, 1, 1, b'a']);
    }

    #[test]
    fn a_truncated_batch_is_an_error() {
        let whole = Bytes::from_static(&[0, 0, 0, 2, 1, 9]);
        for length in 0..whole.len() {
            assert!(take_item(&mut whole.slice(..length)).is_err());
        }
        assert!(Batch::from_response(RpcResponse::default()).is_err());
    }
}
