//! The membership's view as a stream.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_core::Stream;
use rivven_core_types::watch;

use crate::view::MembershipView;

/// A stream of views, from [`Membership::views`](crate::Membership::views).
///
/// It starts with the view at its creation. A slow reader then sees only the newest one.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct MembershipViews {
    first: Option<Arc<MembershipView>>,
    later: watch::Receiver<Arc<MembershipView>>,
}

impl MembershipViews {
    pub(crate) fn new(mut later: watch::Receiver<Arc<MembershipView>>) -> Self {
        let first = Some(Arc::clone(&later.borrow_and_update()));
        Self { first, later }
    }

    /// Waits for the next view. Returns `None` once the membership has stopped. Cancel safe.
    pub async fn next(&mut self) -> Option<Arc<MembershipView>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl Stream for MembershipViews {
    type Item = Arc<MembershipView>;

    fn poll_next(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Arc<MembershipView>>> {
        match self.first.take() {
            None => Pin::new(&mut self.later).poll_next(cx),
            first => Poll::Ready(first),
        }
    }
}
