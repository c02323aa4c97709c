//! Pipelined polls, which keep a long link busy.
//!
//! The follower sends a poll several times per round trip, without waiting for responses. Each carries the positions that
//! have changed, so no progress report is needed. The responses are handled in the order of their polls.
//!
//! A pipelined poll is abandoned only with its whole session. Before an ordinary poll follows, all responses have arrived.

use std::collections::VecDeque;
use std::task::{Context, Poll};
use std::time::Duration;

use rivven_core_types::{RpcError, RpcResponse};
use tokio::time::Instant;

use super::sizing::FetchSize;
use super::window::{self, Sample};
use super::{CALL_SLACK, FetchLoop, InFlight, RoundEnd, SessionState};
use crate::config::ReplicationConfig;
use crate::driver::command::Wanted;
use crate::driver::fetch::protocol::MAX_PIPELINED;

/// A response queues behind the earlier ones. Each of those has [`CALL_SLACK`] from the one before it.
pub(super) const CALL_DEADLINE: Duration =
    Duration::from_secs(CALL_SLACK.as_secs() * MAX_PIPELINED as u64);
const POLLS_PER_ROUND_TRIP: u32 = 4;
/// How long a follower does without pipelining after a leader has not understood it, as an earlier release does.
const PAUSE_IF_UNKNOWN: Duration = Duration::from_secs(60);
/// The same after any other failure, and after partitions had to wait.
const SHORT_PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Pipeline {
    polls: VecDeque<PipelinedPoll>,
    /// The record bytes that may be in transit. Without it, no further poll is sent.
    window: Option<usize>,
    paused_until: Option<Instant>,
    /// How many polls in a row have left out a partition that had to wait.
    throttled_polls: usize,
}

struct PipelinedPoll {
    fetch: InFlight,
    arrival: Option<Arrival>,
}

struct Arrival {
    response: Result<RpcResponse, RpcError>,
    took: Duration,
}

impl Pipeline {
    /// Learns from an ordinary poll, and returns whether the next ones are pipelined.
    pub(super) fn begin(&mut self, config: &ReplicationConfig, sample: Sample) -> bool {
        self.window = window::first(config, sample);
        self.window.is_some()
            && self
                .paused_until
                .is_none_or(|until| Instant::now() >= until)
    }

    /// Drops the polls of a session that has ended.
    pub(super) fn abandon(&mut self) {
        self.polls.clear();
    }

    fn pause_after(&mut self, error: &RpcError) {
        let pause = if matches!(error, RpcError::Malformed(_)) {
            PAUSE_IF_UNKNOWN
        } else {
            SHORT_PAUSE
        };
        self.paused_until = Some(Instant::now() + pause);
    }

    /// Ends the pipeline if partitions keep waiting. A quota or the disk is then the limit, and they need progress reports.
    fn note_throttling(&mut self, is_throttled: bool) {
        self.throttled_polls = if is_throttled {
            self.throttled_polls + 1
        } else {
            0
        };
        if self.throttled_polls >= MAX_PIPELINED {
            self.window = None;
            self.paused_until = Some(Instant::now() + SHORT_PAUSE);
        }
    }

    /// When the next poll is due. `None` if it has to wait for a response, or the pipeline is ending.
    fn next_poll(&self, round_trip: Duration) -> Option<Instant> {
        if self.window.is_none() || self.polls.len() >= MAX_PIPELINED {
            return None;
        }
        Some(match self.polls.back() {
            Some(newest) => newest.fetch.sent_at + round_trip / POLLS_PER_ROUND_TRIP,
            None => Instant::now(),
        })
    }

    /// Drives all calls, and takes the oldest once it has ended.
    fn poll_oldest(&mut self, context: &mut Context<'_>) -> Poll<Arrival> {
        for poll in self.polls.iter_mut().filter(|poll| poll.arrival.is_none()) {
            if let Poll::Ready(response) = poll.fetch.call.as_mut().poll(context) {
                let took = poll.fetch.sent_at.elapsed();
                poll.arrival = Some(Arrival { response, took });
            }
        }
        let Some(arrival) = self.polls.front_mut().and_then(|poll| poll.arrival.take()) else {
            return Poll::Pending;
        };
        self.polls.pop_front();
        Poll::Ready(arrival)
    }
}

impl FetchLoop {
    /// Handles up to [`MAX_PIPELINED`] responses, and then adapts the window. Polls stay in flight between two rounds.
    pub(super) async fn pipelined_round(
        &self,
        session: &mut SessionState,
        pipeline: &mut Pipeline,
    ) -> RoundEnd {
        let mut bytes = 0;
        let began = Instant::now();
        for _ in 0..MAX_PIPELINED {
            if pipeline.window.is_none() && pipeline.polls.is_empty() {
                session.is_pipelined = false;
                break;
            }
            let next = self.next_arrival(session, pipeline);
            let arrival = match tokio::time::timeout(CALL_SLACK, next).await {
                Ok(Ok(arrival)) => arrival,
                Ok(Err(end)) => return end,
                Err(_) => return RoundEnd::Failed(format!("no response for {CALL_SLACK:?}")),
            };
            let response = self.complete(arrival.response).await;
            if let Err(error) = &response {
                pipeline.pause_after(error);
            }
            self.note_response(session, &response, arrival.took);
            bytes += session.received;
            if arrival.took > window::LATE
                && let Some(window) = &mut pipeline.window
            {
                // The round may take many seconds, so the window cannot wait for its end.
                *window = window::least(&self.config);
            }
            match self.handle_response(None, response).await {
                RoundEnd::Again => session.last_received += 1,
                end @ (RoundEnd::Failed(_) | RoundEnd::Stopped) => return end,
            }
        }
        session.received = bytes;
        let sample = Sample {
            bytes,
            took: began.elapsed(),
            round_trip: self.signals.round_trip.get(),
        };
        pipeline.window = pipeline
            .window
            .and_then(|window| window::next(&self.config, window, sample));
        RoundEnd::Again
    }

    /// Sends the polls that become due, until the oldest has its response.
    async fn next_arrival(
        &self,
        session: &mut SessionState,
        pipeline: &mut Pipeline,
    ) -> Result<Arrival, RoundEnd> {
        loop {
            let due = pipeline.next_poll(self.signals.round_trip.get());
            let oldest = std::future::poll_fn(|context| pipeline.poll_oldest(context));
            let Some(due) = due else {
                return Ok(oldest.await);
            };
            if Instant::now() < due
                && let Ok(arrival) = tokio::time::timeout_at(due, oldest).await
            {
                return Ok(arrival);
            }
            self.send_pipelined(session, pipeline).await?;
        }
    }

    async fn send_pipelined(
        &self,
        session: &mut SessionState,
        pipeline: &mut Pipeline,
    ) -> Result<(), RoundEnd> {
        let Some((_, node_epoch)) = session.open else {
            return Err(RoundEnd::Failed("the fetch session has ended".to_owned()));
        };
        let changed = Wanted::Session(Vec::new());
        let positions = self.positions(session, &changed, self.config.fetch_max_partitions);
        let positions = positions.await.ok_or(RoundEnd::Stopped)?;
        let size = FetchSize {
            total: pipeline.window.unwrap_or_default(),
            per_partition: self.config.fetch_partition_max_bytes,
        };
        pipeline.note_throttling(positions.throttled_until.is_some());
        // The last poll has no successor that would end its wait.
        let wait = self.signals.round_trip.get() / 2;
        let numbered = Some((&*session, session.next));
        let fetch = self.send(node_epoch, positions.entries, numbered, size, wait);
        let fetch = fetch.map_err(RoundEnd::Failed)?;
        session.next += 1;
        pipeline.polls.push_back(PipelinedPoll {
            fetch,
            arrival: None,
        });
        crate::metrics::PIPELINED_FETCHES.get().increment(1);
        Ok(())
    }
}
