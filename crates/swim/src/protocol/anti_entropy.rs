//! Anti-entropy: reconciles member tables after gossip has missed an update.
//!
//! Every ping and ack carries a four-byte digest of the sender's table. If the digests keep
//! differing, the node requests a sync: it divides the members into 256 buckets by id and sends a
//! checksum of each. The peer replies with its entries in the buckets that differ, and receives the
//! node's entries in return.

use crate::event::{DropReason, Output};
use crate::gossip::put_update;
use crate::micros::Micros;
use crate::protocol::context::{Context, Incoming};
use crate::table::bucket_of;
use crate::wire::message::{BUCKETS, Message};
use crate::wire::profile::Endpoint;

/// Consecutive digest mismatches that trigger a sync when the table has been stable for two
/// periods. While updates spread, digests differ although nothing is lost.
const MAX_QUIET_DIGEST_MISMATCHES: u32 = 3;
/// Consecutive digest mismatches that trigger a sync even while the table keeps changing.
const MAX_DIGEST_MISMATCHES: u32 = 16;
/// Maximum number of datagrams in the reply to one sync.
const MAX_DATAGRAMS: usize = 40;
/// Maximum number of sync requests served per period.
const MAX_REPLIES_PER_PERIOD: u32 = 32;

/// The anti-entropy state of this node.
#[derive(Debug)]
pub(crate) struct AntiEntropy {
    /// Consecutive digests that differed from the local one.
    mismatches: u32,
    next_at: Micros,
    /// The peer of the pending sync, and the deadline for its reply.
    asked: Option<(Endpoint, Micros)>,
    replies_left: u32,
}

impl Default for AntiEntropy {
    fn default() -> Self {
        Self {
            mismatches: 0,
            next_at: Micros(0),
            asked: None,
            replies_left: MAX_REPLIES_PER_PERIOD,
        }
    }
}

impl AntiEntropy {
    pub(crate) const fn refill(&mut self) {
        self.replies_left = MAX_REPLIES_PER_PERIOD;
    }

    /// Compares a peer's digest with the local one, and requests a sync after repeated mismatches.
    pub(crate) fn compare(&mut self, cx: &mut Context<'_>, incoming: &Incoming, digest: u32) {
        if digest == cx.table().digest() {
            self.mismatches = 0;
            return;
        }
        self.mismatches = self.mismatches.saturating_add(1);
        let quiet = cx.now - cx.members.changed_at() >= cx.interval().times(2);
        let wanted = if quiet {
            MAX_QUIET_DIGEST_MISMATCHES
        } else {
            MAX_DIGEST_MISMATCHES
        };
        if self.mismatches >= wanted && self.next_at <= cx.now && !cx.members.local().has_left() {
            self.request_sync(cx, incoming);
        }
    }

    pub(crate) fn request_sync(&mut self, cx: &mut Context<'_>, incoming: &Incoming) {
        let interval = cx.interval();
        let jitter = Micros(cx.rng.below(interval.0));
        self.mismatches = 0;
        self.next_at = cx.now + interval.times(2) + jitter;
        self.asked = Some((incoming.sender, cx.now + interval.times(2)));
        let mut sums = Vec::with_capacity(BUCKETS * 4);
        for sum in cx.table().sums() {
            sums.extend_from_slice(&sum.to_be_bytes());
        }
        let mut outgoing = cx.reply_to(incoming);
        outgoing.introduce = true;
        cx.send(&outgoing, Message::SyncRequest { sums: &sums });
    }

    pub(crate) fn on_sync_request(
        &mut self,
        cx: &mut Context<'_>,
        incoming: &Incoming,
        sums: &[u8],
    ) -> Result<(), DropReason> {
        let mut buckets = [0u8; BUCKETS / 8];
        let theirs = sums.as_chunks::<4>().0.iter();
        for (bucket, (theirs, ours)) in theirs.zip(cx.table().sums()).enumerate() {
            if *theirs != ours.to_be_bytes() {
                set_bit(&mut buckets, bucket);
            }
        }
        if buckets.iter().all(|byte| *byte == 0) {
            return Ok(());
        }
        let left = self.replies_left.checked_sub(1);
        self.replies_left = left.ok_or(DropReason::Overloaded)?;
        let message = Message::SyncRows { buckets: &buckets };
        send_rows(cx, incoming, message, &buckets);
        Ok(())
    }

    pub(crate) fn on_sync_rows(
        &mut self,
        cx: &mut Context<'_>,
        incoming: &Incoming,
        buckets: &[u8],
    ) -> Result<(), DropReason> {
        // Reply only to the peer that this node asked, and only once.
        let asked = self.asked.take();
        let Some((_, until)) = asked.filter(|(peer, _)| *peer == incoming.sender) else {
            self.asked = asked;
            return Ok(());
        };
        if until >= cx.now {
            let digest = cx.table().digest();
            send_rows(cx, incoming, Message::Gossip { digest }, buckets);
        }
        Ok(())
    }
}

/// Sends the member entries in the buckets that the bitmap `buckets` marks, including this node's
/// own, in at most [`MAX_DATAGRAMS`] datagrams. The next sync sends any remainder.
fn send_rows(cx: &mut Context<'_>, incoming: &Incoming, first: Message<'_>, buckets: &[u8]) {
    let mut outgoing = cx.reply_to(incoming);
    outgoing.about = None;
    let end = cx.envelope.body_end();
    let digest = cx.table().digest();
    let mut bytes = cx.envelope.begin(&outgoing.binding);
    first.put(&mut bytes, outgoing.ask_introduction);
    let mut sent = 0;
    if bucket_bit(buckets, bucket_of(cx.members.local().id())) {
        put_update(&mut bytes, end, &cx.members.local().update(true));
    }
    // Start at a random row, so that rows that do not fit now are sent in a later sync.
    let total = cx.table().len();
    let skip = usize::try_from(cx.rng.below(total as u64 + 1)).unwrap_or(0);
    let rows = cx
        .members
        .table()
        .iter()
        .skip(skip)
        .chain(cx.members.table().iter().take(skip));
    for (slot, profile, _) in rows {
        if !bucket_bit(buckets, bucket_of(profile.id())) {
            continue;
        }
        let Some(update) = cx.members.table().update(slot, cx.now, true) else {
            continue;
        };
        if put_update(&mut bytes, end, &update) {
            continue;
        }
        sent += 1;
        if sent == MAX_DATAGRAMS {
            break;
        }
        let payload = cx.envelope.finish(bytes, &outgoing.binding);
        let to = outgoing.to.clone();
        cx.out.push(Output::Send { to, payload });
        bytes = cx.envelope.begin(&outgoing.binding);
        Message::Gossip { digest }.put(&mut bytes, false);
        put_update(&mut bytes, end, &update);
    }
    let payload = cx.envelope.finish(bytes, &outgoing.binding);
    let to = outgoing.to;
    cx.out.push(Output::Send { to, payload });
}

fn set_bit(buckets: &mut [u8], bucket: usize) {
    if let Some(byte) = buckets.get_mut(bucket / 8) {
        *byte |= 1 << (bucket % 8);
    }
}

fn bucket_bit(buckets: &[u8], bucket: usize) -> bool {
    let byte = buckets.get(bucket / 8).copied().unwrap_or(0);
    byte >> (bucket % 8) & 1 == 1
}
