//! A node's fatal errors as a stream.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_core::Stream;
use futures_util::StreamExt as _;

use super::ClusterCoordinator;
use crate::error::CoordinatorError;

/// The fatal errors of a node, as a [`Stream`]. See [`ClusterCoordinator::watch_failure`].
///
/// If the node has failed already, that error comes first. Of several errors between two polls, it
/// yields the last. It ends when the node has stopped. A cancelled wait loses nothing.
#[non_exhaustive]
pub struct Failures(Pin<Box<dyn Stream<Item = Arc<CoordinatorError>> + Send + Sync>>);

impl fmt::Debug for Failures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Failures").finish_non_exhaustive()
    }
}

impl Failures {
    /// Subscribes to the fatal errors of `node`.
    pub fn of(node: &ClusterCoordinator) -> Self {
        let mut failure = node.watch_failure();
        failure.mark_changed();
        let watches = (failure, node.lifecycle().watch_stopped());
        let errors = futures_util::stream::unfold(watches, |(mut failure, mut stopped)| async {
            loop {
                tokio::select! {
                    biased;
                    changed = failure.changed() => changed.ok()?,
                    _ = stopped.wait_for(|is_stopped| *is_stopped) => return None,
                }
                let error = failure.borrow_and_update().clone();
                if let Some(error) = error {
                    return Some((error, (failure, stopped)));
                }
            }
        });
        Self(Box::pin(errors.fuse()))
    }
}

impl Stream for Failures {
    type Item = Arc<CoordinatorError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.as_mut().poll_next(cx)
    }
}
