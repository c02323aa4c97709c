//! Rate-limited replies that carry this node's profile: its name, addresses, boot id, metadata and
//! key ids.

use crate::event::DropReason;
use crate::protocol::context::{Context, Incoming};
use crate::table::registry::Slot;
use crate::wire::message::Message;

/// Limit per period on the replies that a replayed datagram or a misbehaving peer can trigger:
/// replies to join requests, to stale boot ids and to profile requests.
const MAX_PER_PERIOD: u32 = 256;
/// The part of `MAX_PER_PERIOD` available for replies to datagrams with a stale sender or receiver
/// boot id. An attacker who has captured many of those must not be able to block joins.
const MAX_STALE_PER_PERIOD: u32 = 16;

/// The replies that this node may still send in the current period.
#[derive(Debug)]
pub(crate) struct Introductions {
    left: u32,
    stale_left: u32,
}

impl Introductions {
    /// The budget at the start of a period.
    pub(crate) const FULL: Self = Self {
        left: MAX_PER_PERIOD,
        stale_left: MAX_STALE_PER_PERIOD,
    };

    /// Replies to a join request with this node's profile.
    ///
    /// Only the request's sequence number is recorded, and the reply is one datagram, so replaying
    /// a captured request gains an attacker at most one reply. To get the full member table, the
    /// joiner must send a sync request with this node's boot id, which it learns from the reply.
    pub(crate) fn welcome(
        &mut self,
        cx: &mut Context<'_>,
        incoming: &Incoming,
        body: &[u8],
    ) -> Result<(), DropReason> {
        let (message, asks_encryption, items) = Message::read(body)?;
        if message != Message::Join || !items.is_empty() {
            return Err(DropReason::Malformed);
        }
        let digest = cx.table().digest();
        let incoming = Incoming {
            asks_encryption,
            ..*incoming
        };
        self.send(cx, &incoming, None, Message::Welcome { digest })
    }

    /// Sends this node's profile to the sender of a datagram, followed by the entry of `about`.
    pub(crate) fn introduce(
        &mut self,
        cx: &mut Context<'_>,
        incoming: &Incoming,
        about: Option<Slot>,
    ) -> Result<(), DropReason> {
        let digest = cx.table().digest();
        self.send(cx, incoming, about, Message::Gossip { digest })
    }

    /// Like [`Self::introduce`], for a datagram with a stale boot id. These replies have their own,
    /// smaller rate limit.
    pub(crate) fn correct_stale(
        &mut self,
        cx: &mut Context<'_>,
        incoming: &Incoming,
        about: Option<Slot>,
    ) -> Result<(), DropReason> {
        self.stale_left = self
            .stale_left
            .checked_sub(1)
            .ok_or(DropReason::Overloaded)?;
        self.introduce(cx, incoming, about)
    }

    fn send(
        &mut self,
        cx: &mut Context<'_>,
        incoming: &Incoming,
        about: Option<Slot>,
        message: Message<'_>,
    ) -> Result<(), DropReason> {
        self.left = self.left.checked_sub(1).ok_or(DropReason::Overloaded)?;
        let mut outgoing = cx.reply_to(incoming);
        outgoing.introduce = true;
        outgoing.about = about.or(outgoing.about);
        cx.send(&outgoing, message);
        Ok(())
    }
}
