//! Replicates each member's key-value state to all others.
//!
//! A node offers each new version to a few members, which fetch the delta and offer it in turn.
//! Anti-entropy repairs what this misses: once per period a node sends a digest of all its copies to
//! one member. If the digests differ, the two find the buckets that differ and offer each other
//! their versions in those.
//!
//! A node that holds no state starts no exchange and draws no random number.

mod downloads;
mod expiries;
mod store;
mod uploads;

use std::collections::BTreeMap;

use bytes::Bytes;
use rivven_core_types::Gather as _;

use self::downloads::Downloads;
use self::expiries::Expiries;
use self::store::Store;
use self::uploads::Uploads;
use crate::error::SwimError;
use crate::event::DropReason;
use crate::micros::Micros;
use crate::protocol::context::{Context, Incoming, Outgoing};
use crate::protocol::pace::Pace;
use crate::wire::codec::Reader;
use crate::wire::message::Message;
use crate::wire::profile::{Endpoint, MemberId};
use crate::wire::state_message::{CHUNK_BYTES, Stamp, StateMessage};

/// Members that are offered a new version.
const OFFER_FANOUT: usize = 3;
/// Rounds of offers per protocol period.
const OFFER_ROUNDS_PER_PERIOD: u64 = 4;
/// Minimum time between two rounds of offers or two digests, however short the period is.
const MIN_ROUND: Micros = Micros(20_000);
/// Maximum number of datagrams in one offer. Later comparisons cover the remainder.
const MAX_OFFER_DATAGRAMS: usize = 8;
/// Maximum number of datagrams per second, and at once, in replies to all members together.
const REPLY_PACE: Pace = Pace::new(2_000, 128);
/// Unanswered digests after which a member counts as silent. Builds without states never answer.
const MAX_UNANSWERED: u32 = 3;
/// A silent member is asked at doubling intervals, of up to 2^8 periods.
const MAX_BACKOFF_DOUBLINGS: u32 = 8;

/// A member that has not answered the latest digests.
#[derive(Debug)]
struct Unanswered {
    boot_id: u64,
    count: u32,
    ask_at: Micros,
}

/// The states, and the exchanges about them.
#[derive(Debug)]
pub(crate) struct StateSync {
    pub(crate) store: Store,
    expiries: Expiries,
    downloads: Downloads,
    uploads: Uploads,
    unanswered: BTreeMap<MemberId, Unanswered>,
    replies: Pace,
    offer_at: Micros,
    digest_at: Micros,
}

impl StateSync {
    pub(crate) fn new() -> Self {
        Self {
            store: Store::default(),
            expiries: Expiries::default(),
            downloads: Downloads::new(),
            uploads: Uploads::default(),
            unanswered: BTreeMap::new(),
            replies: REPLY_PACE,
            offer_at: Micros(0),
            digest_at: Micros(0),
        }
    }

    pub(crate) fn next_due(&self) -> Micros {
        let due = self.downloads.next_due().min(self.expiries.next_due());
        if self.store.has_fresh() {
            return due.min(self.offer_at);
        }
        due
    }

    /// Changes this node's own state. The keys that are set expire at `expires_at`, or never.
    pub(crate) fn write(
        &mut self,
        cx: &mut Context<'_>,
        changes: BTreeMap<String, Option<Bytes>>,
        expires_at: Option<Micros>,
    ) -> Result<(), SwimError> {
        let expiries: Vec<_> = changes
            .iter()
            .map(|(key, value)| (key.clone(), value.as_ref().and(expires_at)))
            .collect();
        let own = self.store.of(cx.members.local().id()).cloned();
        if let Some(next) = own.unwrap_or_default().updated(changes)? {
            self.store.set_own(cx, next);
        }
        for (key, at) in expiries {
            self.expiries.set(key, at);
        }
        Ok(())
    }

    /// Drops all that belongs to members that died, left or restarted.
    pub(crate) fn prune(&mut self, cx: &mut Context<'_>) {
        self.store.prune(cx);
        self.downloads.prune(cx.table());
        self.unanswered
            .retain(|&id, &mut Unanswered { boot_id, .. }| {
                cx.table().find_live(Endpoint { id, boot_id }).is_some()
            });
    }

    /// Deletes the own keys that have expired, and sends the fetches and offers that are due.
    pub(crate) fn step(&mut self, cx: &mut Context<'_>) {
        if self.expiries.next_due() <= cx.now {
            let deletions = self.expiries.due(cx.now).map(|key| (key.to_owned(), None));
            let deleted = self.write(cx, deletions.gather(), None);
            debug_assert!(deleted.is_ok(), "deleting keys exceeds no limit");
        }
        if !self.downloads.is_empty() {
            self.downloads.step(cx, &self.store);
        }
        if !self.store.has_fresh() || self.offer_at > cx.now {
            return;
        }
        self.offer_at = cx.now + Micros(cx.interval().0 / OFFER_ROUNDS_PER_PERIOD).max(MIN_ROUND);
        let offers = encode_offers(cx, self.store.take_fresh());
        let mut chosen = Vec::new();
        while chosen.len() < OFFER_FANOUT.min(cx.table().live())
            && let Some(slot) = cx.members.table().random(cx.rng, |slot, profile, row| {
                let unanswered = self.unanswered.get(&profile.id());
                let is_silent = unanswered.is_some_and(|peer| peer.count > MAX_UNANSWERED);
                row.state.is_live() && !is_silent && !chosen.contains(&slot)
            })
            && let Some(outgoing) = cx.to_member(slot)
        {
            chosen.push(slot);
            send_offers(cx, &outgoing, 0, &offers);
        }
    }

    /// Starts a comparison with a random member.
    pub(crate) fn start_period(&mut self, cx: &mut Context<'_>) {
        self.uploads.expire(cx.now);
        if self.store.is_empty() || self.digest_at > cx.now || !cx.members.local().is_member() {
            return;
        }
        self.digest_at = cx.now + MIN_ROUND;
        let slot = cx.members.table().random(cx.rng, |_, profile, row| {
            let unanswered = self.unanswered.get(&profile.id());
            row.state.is_live() && unanswered.is_none_or(|peer| peer.ask_at <= cx.now)
        });
        let Some(outgoing) = slot.and_then(|slot| cx.to_member(slot)) else {
            return;
        };
        if let Some(Endpoint { id, boot_id }) = outgoing.binding.receiver {
            let peer = self.unanswered.entry(id).or_insert(Unanswered {
                boot_id,
                count: 0,
                ask_at: cx.now,
            });
            peer.count = peer.count.saturating_add(1);
            if peer.count > MAX_UNANSWERED {
                let doublings = (peer.count - MAX_UNANSWERED).min(MAX_BACKOFF_DOUBLINGS);
                peer.ask_at = cx.now + cx.interval().times(1 << doublings);
            }
        }
        let digest = StateMessage::Digest(self.store.digest());
        cx.send_alone(&outgoing, Message::State(digest));
    }

    pub(crate) fn on_message(
        &mut self,
        cx: &mut Context<'_>,
        incoming: &Incoming,
        message: StateMessage<'_>,
    ) -> Result<(), DropReason> {
        self.unanswered.remove(&incoming.sender.id);
        match message {
            StateMessage::Digest(digest) => {
                self.spend(cx, 1)?;
                let sums = (digest != self.store.digest()).then(|| self.store.sums());
                let sums = sums.as_ref().map_or(&[][..], |sums| sums.as_flattened());
                let reply = Message::State(StateMessage::Sums(sums));
                cx.send_alone(&cx.reply_to(incoming), reply);
            }
            StateMessage::Sums([]) => {}
            StateMessage::Sums(theirs) => {
                let theirs = theirs.as_chunks::<4>().0.iter().copied();
                let pairs = theirs.zip(self.store.sums()).enumerate();
                let differing = pairs.filter(|(_, (theirs, ours))| theirs != ours);
                let buckets = differing.fold(0, |bits, (bucket, _)| bits | 1 << bucket);
                self.offer_buckets(cx, incoming, buckets, buckets)?;
            }
            StateMessage::Offer { wanted, stamps } => {
                let mut reader = Reader(stamps);
                while !reader.is_empty() {
                    self.on_stamp(cx, incoming.sender, Stamp::read(&mut reader)?);
                }
                self.offer_buckets(cx, incoming, wanted, 0)?;
            }
            StateMessage::Fetch(fetch) => {
                self.spend(cx, fetch.indexes.len().max(1))?;
                self.uploads.on_fetch(cx, incoming, &self.store, fetch);
            }
            StateMessage::Chunk {
                delta,
                index,
                bytes,
            } => {
                let store = &mut self.store;
                self.downloads.on_chunk(cx, store, delta, index, bytes)?;
            }
        }
        Ok(())
    }

    fn on_stamp(&mut self, cx: &mut Context<'_>, source: Endpoint, stamp: Stamp) {
        let held = self.store.get(stamp.owner);
        let version = held.map_or(0, |(held, _)| held.version);
        if stamp.owner != cx.members.local().profile().endpoint {
            if stamp.version > version && cx.table().find_live(stamp.owner).is_some() {
                self.downloads.offer(source, stamp);
            }
        } else if stamp.version >= version && held.is_none_or(|(held, _)| held != stamp) {
            // This node never published that version, so an earlier process had its boot id.
            let own = held.map(|(_, state)| state.clone()).unwrap_or_default();
            self.store.set_own(cx, own.outranking(stamp.version));
        }
    }

    /// Replies with the stamps in `buckets`, and asks for the peer's in `wanted`.
    fn offer_buckets(
        &mut self,
        cx: &mut Context<'_>,
        incoming: &Incoming,
        buckets: u64,
        wanted: u64,
    ) -> Result<(), DropReason> {
        if buckets != 0 {
            let offers = encode_offers(cx, self.store.stamps_in(buckets));
            self.spend(cx, offers.len())?;
            send_offers(cx, &cx.reply_to(incoming), wanted, &offers);
        }
        Ok(())
    }

    fn spend(&mut self, cx: &Context<'_>, datagrams: usize) -> Result<(), DropReason> {
        let is_allowed = self.replies.take(cx.now, datagrams);
        is_allowed.then_some(()).ok_or(DropReason::Overloaded)
    }

    /// Returns whether no memory is spent on transfers.
    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        self.downloads.is_empty() && self.uploads.is_empty()
    }
}

/// Encodes stamps for 1 to [`MAX_OFFER_DATAGRAMS`] datagrams. It starts at a random stamp, so that
/// those that do not fit now are sent another time.
fn encode_offers(cx: &mut Context<'_>, mut stamps: Vec<Stamp>) -> Vec<Vec<u8>> {
    let start = cx.rng.below(stamps.len() as u64 + 1);
    stamps.rotate_left(usize::try_from(start).unwrap_or(0));
    let (mut offers, mut offer) = (Vec::new(), Vec::new());
    for stamp in stamps {
        let mark = offer.len();
        stamp.put(&mut offer);
        if offer.len() > CHUNK_BYTES {
            let next = offer.split_off(mark);
            offers.push(std::mem::replace(&mut offer, next));
            if offers.len() == MAX_OFFER_DATAGRAMS {
                return offers;
            }
        }
    }
    offers.push(offer);
    offers
}

fn send_offers(cx: &mut Context<'_>, outgoing: &Outgoing, mut wanted: u64, offers: &[Vec<u8>]) {
    for stamps in offers {
        let wanted = std::mem::take(&mut wanted);
        let offer = StateMessage::Offer { wanted, stamps };
        cx.send_alone(outgoing, Message::State(offer));
    }
}
