//! Reading frames from a socket, and tracking whether the peer is alive.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::Instant;

use crate::driver::metrics::ByteCounter;
use crate::error::FrameError;
use crate::frame::{Frame, FrameDecoder};

/// Why reading ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("closed by the peer")]
    Closed,
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{0}")]
    Frame(#[from] FrameError),
}

/// Reads frames from a byte stream.
pub(crate) struct FrameReader<R> {
    io: R,
    buffer: BytesMut,
    decoder: FrameDecoder,
    last_read: Instant,
    byte_counter: ByteCounter,
}

/// Maximum number of consecutive frames that a connection's task processes before it yields and
/// checks its other events. Frames of every type count, because even a cancellation scans all
/// requests in flight.
pub(crate) const MAX_CONSECUTIVE_FRAMES: usize = 64;

/// An empty receive buffer above this capacity is freed when the connection is idle.
const MAX_IDLE_BUFFER_BYTES: usize = 32 * 1024;

/// The least free space that is worth a read between two frames.
const MIN_READ_BYTES: usize = 4 * 1024;

/// Earlier frames may still share the buffer. Small ones then use up its rest, instead of allocating one each.
fn make_room(buffer: &mut BytesMut, room: usize) {
    let has_enough = buffer.is_empty() && buffer.capacity() >= MIN_READ_BYTES;
    if !buffer.try_reclaim(room) && !has_enough {
        buffer.reserve(room);
    }
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(crate) fn new(io: R, decoder: FrameDecoder, buffer: BytesMut) -> Self {
        Self {
            io,
            buffer,
            decoder,
            last_read: Instant::now(),
            byte_counter: ByteCounter::new("in"),
        }
    }

    /// Frees the receive buffer if it is empty and large.
    pub(crate) fn shrink_if_idle(&mut self) {
        if self.buffer.is_empty() && self.buffer.capacity() > MAX_IDLE_BUFFER_BYTES {
            self.buffer = BytesMut::new();
        }
    }

    /// The next frame, if it is already complete in the buffer.
    pub(crate) fn buffered(&mut self) -> Result<Option<Frame>, FrameError> {
        self.decoder.decode(&mut self.buffer)
    }

    /// Reads the next frame, and records the arrival of bytes in `liveness`. This is cancel-safe:
    /// bytes already read stay in the buffer.
    pub(crate) async fn next(&mut self, liveness: Option<&Liveness>) -> Result<Frame, ReadError> {
        loop {
            if let Some(frame) = self.buffered()? {
                return Ok(frame);
            }
            let room = self.decoder.room(&self.buffer);
            make_room(&mut self.buffer, room);
            let read = self.io.read_buf(&mut self.buffer).await?;
            if read == 0 {
                return Err(ReadError::Closed);
            }
            self.last_read = Instant::now();
            if let Some(liveness) = liveness {
                liveness.received_at(self.last_read);
                self.byte_counter.by(read);
            }
        }
    }

    /// When bytes last arrived. The newest frame cannot have been sent later.
    pub(crate) const fn last_read(&self) -> Instant {
        self.last_read
    }

    /// The underlying stream, for writing.
    pub(crate) const fn io_mut(&mut self) -> &mut R {
        &mut self.io
    }

    /// The socket, and bytes that were read and not yet decoded.
    pub(crate) fn into_parts(self) -> (R, BytesMut) {
        (self.io, self.buffer)
    }
}

/// Tracks whether the peer is alive. The reader and the writer of a connection share it.
#[derive(Debug)]
pub(crate) struct Liveness {
    origin: Instant,
    /// When the last byte was received, in microseconds since `origin`.
    received_at: AtomicU64,
    /// When the outstanding ping was sent, in microseconds since `origin` (at least 1). 0 means
    /// that no ping is outstanding.
    pinged_at: AtomicU64,
    /// Microseconds (at least 1) from the last ping to the next received bytes. 0 means that the
    /// value has been taken.
    round_trip: AtomicU64,
}

impl Liveness {
    pub(crate) fn new() -> Self {
        Self {
            origin: Instant::now(),
            received_at: AtomicU64::new(0),
            pinged_at: AtomicU64::new(0),
            round_trip: AtomicU64::new(0),
        }
    }

    fn at(&self, moment: Instant) -> u64 {
        let since = moment.duration_since(self.origin);
        u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
    }

    fn now(&self) -> u64 {
        self.at(Instant::now())
    }

    /// Records that bytes arrived. Also called when this node resumes reading, because its own
    /// pause says nothing about the peer.
    pub(crate) fn record_activity(&self) {
        self.received_at(Instant::now());
    }

    /// Like [`Self::record_activity`], for a caller that has already read the clock.
    pub(crate) fn received_at(&self, moment: Instant) {
        let now = self.at(moment).max(1);
        self.received_at.store(now, Ordering::Relaxed);
        let pinged = self.pinged_at.load(Ordering::Relaxed);
        if pinged != 0 {
            self.pinged_at.store(0, Ordering::Relaxed);
            let took = now.saturating_sub(pinged).max(1);
            self.round_trip.store(took, Ordering::Relaxed);
        }
    }

    /// Takes the round-trip time of the last ping. Each measurement is returned once.
    pub(crate) fn take_round_trip(&self) -> Option<Duration> {
        let took = self.round_trip.swap(0, Ordering::Relaxed);
        (took != 0).then(|| Duration::from_micros(took))
    }

    /// The current time, to pass to [`Self::pinged`]. It is at least 1, so it always exceeds the
    /// `received_at` of 0 that means that nothing has been received.
    pub(crate) fn mark(&self) -> u64 {
        self.now().max(1)
    }

    /// Records that a ping was sent, in a write that started at time `mark`. Bytes received since
    /// then may be its pong, so the ping is not outstanding in that case. Waiting for another pong
    /// would declare an idle, healthy peer dead.
    pub(crate) fn pinged(&self, mark: u64) {
        if self.received_at.load(Ordering::Relaxed) < mark {
            self.pinged_at.store(self.mark(), Ordering::Relaxed);
        }
    }

    pub(crate) fn silent_for(&self) -> Duration {
        let received = self.received_at.load(Ordering::Relaxed);
        Duration::from_micros(self.now().saturating_sub(received))
    }

    /// How long the outstanding ping has gone without any received bytes. The time starts when the
    /// ping leaves the send queue, so that a slow outgoing bulk transfer is not mistaken for a dead
    /// peer.
    pub(crate) fn ping_pending_for(&self) -> Duration {
        match self.pinged_at.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            at => Duration::from_micros(self.now().saturating_sub(at)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pong_received_while_the_ping_was_being_written_counts() {
        let liveness = Liveness::new();
        let silent = |liveness: &Liveness| !liveness.ping_pending_for().is_zero();
        let step = Duration::from_millis(1);
        liveness.pinged(liveness.mark());
        tokio::time::advance(step).await;
        assert!(silent(&liveness), "nothing has been received yet");
        liveness.record_activity();
        assert!(!silent(&liveness));
        tokio::time::advance(step).await;
        let mark = liveness.mark();
        // The pong arrives before the writer has finished its batch.
        liveness.record_activity();
        tokio::time::advance(step).await;
        liveness.pinged(mark);
        tokio::time::advance(step).await;
        assert!(!silent(&liveness));
        liveness.pinged(liveness.mark());
        tokio::time::advance(step).await;
        assert!(silent(&liveness));
    }

    #[test]
    fn small_frames_that_are_still_in_use_share_one_allocation() {
        let mut buffer = BytesMut::new();
        let frames = [(); 50].map(|()| {
            make_room(&mut buffer, 32 * 1024);
            buffer.extend_from_slice(&[0; 300]);
            buffer.split()
        });
        assert!(
            frames
                .windows(2)
                .all(|pair| pair[0].as_ptr_range().end == pair[1].as_ptr())
        );
    }
}
