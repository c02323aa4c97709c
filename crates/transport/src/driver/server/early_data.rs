//! Serves a 0-RTT request. [`crate::driver::connection::early_data`] states the rules.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{Reply, RpcHandler, RpcKind, RpcRequest};
use tokio::io::AsyncWriteExt;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::{Instant, timeout, timeout_at};
use tracing::Instrument as _;

use crate::driver::connection::Answer;
use crate::driver::connection::early_data::{CORRELATION, FRAME_BYTES, write};
use crate::driver::connection::handshake::Shaken;
use crate::driver::connection::reader::FrameReader;
use crate::driver::metrics::{self, EarlyData};
use crate::driver::shared::Shared;
use crate::error::HandshakeError;
use crate::failure::{FailedAnswer, encode_failure};
use crate::frame::{FrameDecoder, FrameEncoder, FrameHeader, FrameType, PART_BYTES, WriteBatch};

/// Serves the single request of an early stream.
pub(super) async fn serve(
    shared: Arc<Shared>,
    handler: Arc<dyn RpcHandler>,
    shaken: Shaken,
    _permit: OwnedSemaphorePermit,
    _alive: mpsc::Sender<()>,
) {
    let limits = shared.limits();
    let (peer, lane) = (shaken.established.peer, shaken.established.lane);
    let version = shaken.established.version;
    let (read, mut write_side) = shaken.link.split();
    let decoder = FrameDecoder::new(version, FRAME_BYTES, None);
    let mut reader = FrameReader::new(read, decoder, shaken.buffer);
    let Ok(Ok(frame)) = timeout(limits.handshake_timeout, reader.next(None)).await else {
        return;
    };
    let header = frame.header;
    if header.frame_type != FrameType::Request || header.in_parts || header.compressed {
        metrics::frame_rejected("early");
        return;
    }
    let kind = RpcKind(header.kind);
    // The handshake timeout caps an early request's budget, whatever the header says.
    let budget = Duration::from_millis(u64::from(header.budget_ms)).min(limits.handshake_timeout);
    let deadline = reader.last_read() + budget;
    let result = if kind.is_idempotent() {
        let request = RpcRequest {
            kind,
            lane,
            meta: frame.meta,
            body: frame.body,
            deadline: deadline.saturating_duration_since(Instant::now()),
        };
        let began = Instant::now();
        let span = tracing::debug_span!(
            "rpc.server", peer = %peer.name, kind = kind.name(), lane = lane.name(), early = true
        );
        let result = match span.in_scope(|| shared.handle(&*handler, &peer, request)) {
            Reply::Now(result) => result,
            Reply::Later(answer) => match timeout_at(deadline, answer.instrument(span)).await {
                Ok(result) => result,
                Err(_) => return metrics::request_expired(kind),
            },
        };
        metrics::Served::of(kind, lane).answered(began.elapsed());
        Ok(result)
    } else {
        metrics::early_data(EarlyData::Refused);
        if shared.may_warn("early") {
            tracing::warn!(peer = %peer.name, kind = kind.name(), "refused: it came too early");
        }
        Err(FailedAnswer::TooEarly)
    };
    let mut batch = WriteBatch::default();
    if encode(result, version, &mut batch).is_ok() {
        let told = async {
            write(&mut write_side, batch).await?;
            write_side.shutdown().await
        };
        let _told = timeout(limits.write_stall, told).await.is_ok();
    }
}

/// Encodes the result. A response too large for one frame becomes `TooEarly`, so the caller repeats
/// the request on a lane.
fn encode(
    result: Result<Answer, FailedAnswer>,
    version: u8,
    batch: &mut WriteBatch,
) -> Result<(), HandshakeError> {
    let (frame_type, meta, body) = match result {
        Ok(Ok(answer)) if answer.body.len() <= PART_BYTES => {
            (FrameType::Response, answer.meta, answer.body)
        }
        Ok(Ok(_)) => (
            FrameType::Failure,
            encode_failure(&FailedAnswer::TooEarly)?,
            Bytes::new(),
        ),
        Ok(Err(error)) => {
            let failure = encode_failure(&FailedAnswer::from_handler(&error))?;
            (FrameType::Failure, failure, Bytes::new())
        }
        Err(failure) => (FrameType::Failure, encode_failure(&failure)?, Bytes::new()),
    };
    let mut header = FrameHeader::new(version, frame_type);
    header.correlation = CORRELATION;
    FrameEncoder::new(version, FRAME_BYTES, None).encode(header, &meta, body, batch)?;
    Ok(())
}
