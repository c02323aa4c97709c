//! The indirect probes that this node performs for other members (SWIM's ping-req).

use std::collections::BTreeMap;

use crate::event::DropReason;
use crate::micros::Micros;
use crate::protocol::context::{Context, Incoming, Outgoing};
use crate::table::registry::Slot;
use crate::wire::message::Message;
use crate::wire::profile::Endpoint;

/// Maximum number of indirect probes that this node relays at once.
const MAX_RELAYS: usize = 256;

/// An indirect probe that this node relays for another member.
#[derive(Debug)]
struct Relay {
    origin: Outgoing,
    origin_seq: u32,
    target: Endpoint,
    /// When to send a nack to the requester (`origin`). `None` once it is sent.
    nack_at: Option<Micros>,
    until: Micros,
}

/// The relayed probes, keyed by the sequence number of this node's ping to the target.
#[derive(Debug)]
pub(crate) struct Relays {
    pending: BTreeMap<u32, Relay>,
    due: Micros,
    ping_timeout: Micros,
}

impl Relays {
    pub(crate) const fn new(ping_timeout: Micros) -> Self {
        Self {
            pending: BTreeMap::new(),
            due: Micros::NEVER,
            ping_timeout,
        }
    }

    pub(crate) const fn next_due(&self) -> Micros {
        self.due
    }

    /// Probes `target` on behalf of the sender. Only known members are probed, so a sender cannot
    /// direct traffic to an arbitrary address.
    pub(crate) fn on_ping_req(
        &mut self,
        cx: &mut Context<'_>,
        incoming: &Incoming,
        origin_seq: u32,
        target: Endpoint,
    ) -> Result<(), DropReason> {
        let slot = cx.table().find(target.id);
        let known = |slot: &Slot| {
            let held = cx.table().get(*slot);
            held.is_some_and(|(profile, _)| profile.endpoint == target)
        };
        let Some(slot) = slot.filter(known) else {
            // The nack shows the requester that its own network works.
            cx.reply(incoming, Message::Nack { seq: origin_seq });
            return Ok(());
        };
        if self.pending.len() >= MAX_RELAYS {
            return Err(DropReason::Overloaded);
        }
        let seq = cx.pings.next();
        // Send the nack at two fifths of the timeout, before the requester gives up (as in
        // Lifeguard).
        let nack_delay = Micros(self.ping_timeout.0 / 10 * 4);
        let mut origin = cx.reply_to(incoming);
        origin.about = Some(slot);
        let relay = Relay {
            origin,
            origin_seq,
            target,
            nack_at: Some(cx.now + nack_delay),
            until: cx.now + cx.interval(),
        };
        self.pending.insert(seq, relay);
        self.update_due();
        cx.send_ping(slot, seq);
        Ok(())
    }

    pub(crate) fn step(&mut self, cx: &mut Context<'_>) {
        if self.due > cx.now {
            return;
        }
        let mut nacks: Vec<(Outgoing, u32)> = Vec::new();
        self.pending.retain(|_, relay| {
            if relay.nack_at.is_some_and(|at| at <= cx.now) {
                relay.nack_at = None;
                nacks.push((relay.origin.clone(), relay.origin_seq));
            }
            relay.until > cx.now
        });
        self.update_due();
        for (origin, seq) in nacks {
            cx.send(&origin, Message::Nack { seq });
        }
    }

    /// Forwards an ack to the member that requested the probe, if it comes from the probed member
    /// with the same boot id.
    pub(crate) fn on_ack(&mut self, cx: &mut Context<'_>, sender: Endpoint, seq: u32) {
        if self.pending.get(&seq).is_none_or(|r| r.target != sender) {
            return;
        }
        if let Some(relay) = self
            .pending
            .remove(&seq)
            .filter(|relay| relay.until > cx.now)
        {
            let seq = relay.origin_seq;
            cx.send(&relay.origin, Message::IndirectAck { seq });
        }
        self.update_due();
    }

    fn update_due(&mut self) {
        let dues = self.pending.values().map(|r| r.nack_at.unwrap_or(r.until));
        self.due = dues.min().unwrap_or(Micros::NEVER);
    }
}
