//! Joining through seeds, and healing network partitions.

use std::time::Duration;

use rivven_core_types::Address;

use crate::config::SwimConfig;
use crate::destination::Destination;
use crate::event::Event;
use crate::gossip::outbox::Class;
use crate::micros::Micros;
use crate::protocol::context::{Context, Outgoing};
use crate::table::registry::Slot;
use crate::wire::envelope::Binding;
use crate::wire::message::Message;

/// Maximum number of seeds.
pub const MAX_SEEDS: usize = 64;
/// Periods between two pings of a superseded node.
const SUCCESSOR_PERIODS: u64 = 5;

/// Contacts seeds and dead members, so that this node enters the cluster and returns to it.
#[derive(Debug)]
pub(crate) struct Joiner {
    seeds: Vec<Address>,
    /// Whether a member has reached this node since the seeds were set.
    contacted: bool,
    retry_at: Option<Micros>,
    successor_at: Micros,
    backoff: Duration,
    min_backoff: Duration,
    max_backoff: Duration,
    heal_at: Micros,
    heal_interval: Micros,
}

impl Joiner {
    pub(crate) fn new(now: Micros, config: &SwimConfig) -> Self {
        let heal_interval = Micros::from(config.dead_probe_interval);
        Self {
            seeds: Vec::new(),
            contacted: false,
            retry_at: None,
            successor_at: now,
            backoff: config.seed_retry_min,
            min_backoff: config.seed_retry_min,
            max_backoff: config.seed_retry_max,
            heal_at: now + heal_interval,
            heal_interval,
        }
    }

    pub(crate) fn next_due(&self) -> Micros {
        self.retry_at.unwrap_or(Micros::NEVER)
    }

    pub(crate) fn join(&mut self, cx: &mut Context<'_>, seeds: Vec<Address>) {
        let own = &cx.members.local().profile().info.cluster_addr;
        self.seeds = seeds;
        self.seeds.retain(|seed| seed != own);
        self.seeds.sort();
        self.seeds.dedup();
        self.seeds.truncate(MAX_SEEDS);
        self.contacted = false;
        self.backoff = self.min_backoff;
        self.ask_seeds(cx);
    }

    /// Records a valid datagram from a member. After the first one, this node gossips its arrival.
    pub(crate) fn on_contact(&mut self, cx: &mut Context<'_>) {
        if !self.contacted {
            self.contacted = true;
            cx.members.gossip_mut().outbox.push(Slot::ME, Class::Join);
            cx.emit(Event::Contacted);
        }
    }

    /// Asks the seeds again, with exponential backoff, while this node has no live peer. Returns
    /// one of the seeds that it has asked again.
    pub(crate) fn step(&mut self, cx: &mut Context<'_>) -> Option<Destination> {
        if self.retry_at.is_none_or(|at| at > cx.now) {
            return None;
        }
        if cx.members.local().has_left() {
            self.retry_at = None;
        } else if cx.table().live() > 0 {
            self.backoff = self.min_backoff;
            self.retry_at = Some(cx.now + Micros::from(self.max_backoff));
        } else {
            self.backoff = self.backoff.saturating_mul(2).min(self.max_backoff);
            self.ask_seeds(cx);
            let at = usize::try_from(cx.rng.below(self.seeds.len() as u64)).ok()?;
            return self.seeds.get(at).map(Destination::from);
        }
        None
    }

    /// Joins again under a new boot id, through the seeds and `peer`.
    pub(crate) fn rejoin(&mut self, cx: &mut Context<'_>, peer: &Destination) {
        (self.contacted, self.backoff) = (false, self.min_backoff);
        send_join(cx, peer);
        self.ask_seeds(cx);
    }

    /// Pings a member and a lost one on behalf of a node that a newer process has superseded. The
    /// replies tell it when that process is dead.
    pub(crate) fn ask_about_successor(&mut self, cx: &mut Context<'_>) {
        if cx.now >= self.successor_at {
            self.successor_at = cx.now + cx.interval().times(SUCCESSOR_PERIODS);
            if let Some(slot) = cx.random_live(&[]) {
                cx.ping(slot);
            }
        }
        self.heal_partitions(cx);
    }

    fn ask_seeds(&mut self, cx: &mut Context<'_>) {
        for seed in &self.seeds {
            send_join(cx, &seed.into());
        }
        // Jitter keeps nodes that start together from retrying a seed in lockstep.
        let backoff = Micros::from(self.backoff);
        let jitter = Micros(cx.rng.below(backoff.0 / 4 + 1));
        self.retry_at = (!self.seeds.is_empty()).then(|| cx.now + backoff + jitter);
    }

    /// Calls [`Self::contact_lost`] once per `dead_probe_interval`.
    pub(crate) fn heal_partitions(&mut self, cx: &mut Context<'_>) {
        if cx.now >= self.heal_at {
            self.heal_at = cx.now + self.heal_interval;
            self.contact_lost(cx);
        }
    }

    /// Contacts one dead member and one seed that is not a live member. This heals a partition that
    /// outlasted the suspicion timeout: the ping tells the member that it was declared dead, which
    /// it then refutes.
    pub(crate) fn contact_lost(&self, cx: &mut Context<'_>) {
        if let Some(slot) = cx.members.table().random_dead(cx.rng)
            && let Some((dead, _)) = cx.table().get(slot)
            // Skip a dead member whose address another member now has. That member would count the
            // ping as a forgery.
            && dead.destination != cx.members.local().profile().destination
            && is_vacant(cx, &dead.destination)
        {
            cx.ping(slot);
        }
        let lost = |seed: &&Address| is_vacant(cx, &Destination::from(*seed));
        let seeds: Vec<&Address> = self.seeds.iter().filter(lost).collect();
        let at = usize::try_from(cx.rng.below(seeds.len() as u64)).unwrap_or(0);
        if let Some(seed) = seeds.get(at) {
            send_join(cx, &Destination::from(*seed));
        }
    }

    #[cfg(test)]
    pub(crate) const fn set_contacted(&mut self) {
        self.contacted = true;
    }
}

/// Whether no live member has this address.
fn is_vacant(cx: &Context<'_>, address: &Destination) -> bool {
    let mut members = cx.table().iter();
    !members.any(|(_, profile, row)| row.state.is_live() && profile.destination == *address)
}

/// Sends one join request to `seed` for each of this node's keys, because it is unknown which keys
/// the seed has.
///
/// The request is never encrypted, because it is also unknown whether the seed can decrypt. Its body
/// is only its type.
pub(super) fn send_join(cx: &mut Context<'_>, seed: &Destination) {
    let keys = cx.envelope.keys();
    let no_key = keys.as_slice().is_empty().then_some(0);
    for key in keys.keys().chain(no_key) {
        let binding = Binding {
            receiver: None,
            key,
            encrypted: false,
        };
        let mut outgoing = Outgoing::new(seed.clone(), binding);
        outgoing.ask_introduction = keys.asks_encryption();
        cx.send(&outgoing, Message::Join);
    }
}
