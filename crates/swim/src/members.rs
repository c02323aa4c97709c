//! Merges member updates into the table and acts on the changes.

pub(crate) mod checks;

use std::sync::Arc;

use rivven_core_types::planted;

use crate::detector::Detector;
use crate::event::{DropReason, Event, Output};
use crate::gossip::outbox::Class;
use crate::micros::Micros;
use crate::table::registry::Slot;
use crate::table::suspicion::Suspicion;
use crate::table::{Held, is_told};
use crate::view::MemberState;
use crate::wire::message::{Accusers, Update};
use crate::wire::profile::{Endpoint, Profile};

/// How far an incarnation reported by a third party may exceed the stored one. It is far more than
/// any member refutes, and far too little to exhaust the number range.
const MAX_INCARNATION_JUMP: u32 = 1 << 20;
/// The greatest accepted incarnation.
const MAX_INCARNATION: u32 = u32::MAX - (MAX_INCARNATION_JUMP << 1);

/// The timers that accompany an accepted update.
#[derive(Debug, Clone, Copy, Default)]
struct Beside {
    /// For a suspected member, the suspicion to start.
    suspicion: Option<Suspicion>,
    /// For a tombstone, its current age.
    age: Micros,
}

impl Detector {
    /// Applies an update if it is greater than the stored entry by (boot id, incarnation, state).
    /// Updates may therefore arrive in any order and any number of times.
    pub(crate) fn admit(
        &mut self,
        now: Micros,
        update: &Update<'_>,
        by: Endpoint,
        out: &mut Vec<Output>,
    ) {
        let profile = match update
            .profile
            .map(|bytes| self.table.registry.intern(bytes))
        {
            Some(Ok(profile)) => Some(profile),
            Some(Err(reason)) => return drop_evidence(reason, out),
            None => None,
        };
        let about = profile.as_ref().map_or(update.about, |p| p.endpoint);
        if update.incarnation > MAX_INCARNATION || about.boot_id == 0 {
            return drop_evidence(DropReason::Implausible, out);
        }
        if about.id == self.me.id() {
            return self.admit_about_me(now, about, update, out);
        }
        match (self.table.find(about.id), profile) {
            (Some(slot), profile) => self.admit_known(now, slot, about, update, profile, by, out),
            (None, Some(profile)) => self.admit_new(now, profile, update, out),
            // A member cannot be stored without its profile. Anti-entropy will supply it.
            (None, None) => {}
        }
    }

    fn admit_new(
        &mut self,
        now: Micros,
        profile: Arc<Profile>,
        update: &Update<'_>,
        out: &mut Vec<Output>,
    ) {
        let age = Micros(u64::from(update.age_secs)).times(1_000_000);
        let live = update.state.is_live();
        if !live && !is_told(age, self.timing.tombstone_ttl) {
            return;
        }
        if !self.make_room(out) {
            return drop_evidence(DropReason::Overloaded, out);
        }
        let beside = Beside {
            suspicion: self.suspicion(now, update.accusers),
            age,
        };
        let held = Held {
            profile,
            incarnation: update.incarnation,
            state: update.state,
        };
        self.set(now, held, beside, out);
    }

    #[expect(
        clippy::too_many_arguments,
        reason = "the parts of one piece of evidence, of distinct types"
    )]
    fn admit_known(
        &mut self,
        now: Micros,
        slot: Slot,
        about: Endpoint,
        update: &Update<'_>,
        profile: Option<Arc<Profile>>,
        by: Endpoint,
        out: &mut Vec<Output>,
    ) {
        let Some((held_profile, row)) = self.table.get(slot) else {
            return;
        };
        let held = (row.incarnation, row.state);
        let collides = |p: &Arc<Profile>| p.info.name != held_profile.info.name;
        if profile.as_ref().is_some_and(collides) {
            return drop_evidence(DropReason::Implausible, out);
        }
        if about.boot_id != held_profile.boot_id() {
            // Ignore an older boot id. A newer one replaces the whole entry.
            if let Some(profile) = profile.filter(|p| p.boot_id() > held_profile.boot_id()) {
                self.admit_new_life(now, profile, update, out);
            }
            return;
        }
        if by.id != about.id && update.incarnation > row.incarnation + MAX_INCARNATION_JUMP {
            return drop_evidence(DropReason::Implausible, out);
        }
        // Apply a newer profile even if the rest of the update is rejected.
        if let Some(newer) = profile.filter(|p| p.version > held_profile.version) {
            self.renew_profile(now, slot, newer, out);
        }
        let mut offered = (update.incarnation, update.state);
        let mut suspicion = None;
        if offered == held && update.state == MemberState::Suspect {
            return self.confirm(now, slot, update.accusers);
        }
        if offered.1 == MemberState::Dead && offered > held && held.1.is_live() {
            match self.weigh_death(now, slot, offered.0) {
                Verdict::Believe => {}
                Verdict::Hasten(hastened) => return self.table.suspect(slot, hastened),
                Verdict::Ignore => return,
                Verdict::Suspect(hearsay) => {
                    offered.1 = MemberState::Suspect;
                    suspicion = Some(hearsay);
                }
            }
        }
        let risen =
            planted("swim.rises-from-the-dead") && offered.1 < held.1 && offered.0 == held.0;
        if offered <= held && !risen {
            return;
        }
        let Some((profile, _)) = self.table.get(slot) else {
            return;
        };
        let profile = Arc::clone(profile);
        let beside = Beside {
            suspicion: suspicion.or_else(|| self.suspicion(now, update.accusers)),
            age: Micros(u64::from(update.age_secs)).times(1_000_000),
        };
        let held = Held {
            profile,
            incarnation: offered.0,
            state: offered.1,
        };
        self.set(now, held, beside, out);
    }

    /// Applies a restart at once, whatever the member's previous state was.
    fn admit_new_life(
        &mut self,
        now: Micros,
        profile: Arc<Profile>,
        update: &Update<'_>,
        out: &mut Vec<Output>,
    ) {
        let beside = Beside {
            suspicion: self.suspicion(now, update.accusers),
            age: Micros(u64::from(update.age_secs)).times(1_000_000),
        };
        let held = Held {
            profile,
            incarnation: update.incarnation,
            state: update.state,
        };
        self.set(now, held, beside, out);
    }

    /// Decides how to treat a report that a member is dead which this node considers live.
    ///
    /// The report is accepted only if a local suspicion has run long enough. Otherwise the member
    /// gets time to refute. Without this rule, after a partition each side would accept the other
    /// side's false reports about its own members.
    fn weigh_death(&self, now: Micros, slot: Slot, incarnation: u32) -> Verdict {
        let hearsay = Suspicion::by_hearsay(now, self.suspicion_min());
        let held = self.table.get(slot).map(|(_, row)| row.incarnation);
        match self.table.suspicion(slot) {
            Some(running) if held == Some(incarnation) => {
                if running.is_ripe(now) || planted("swim.believes-hearsay") {
                    Verdict::Believe
                } else if hearsay.deadline() < running.deadline() {
                    Verdict::Hasten(running.hastened(&hearsay))
                } else {
                    Verdict::Ignore
                }
            }
            _ if planted("swim.believes-hearsay") => Verdict::Believe,
            _ => Verdict::Suspect(hearsay),
        }
    }

    /// Adds confirmations to a running suspicion.
    fn confirm(&mut self, now: Micros, slot: Slot, accusers: Accusers) {
        let Some((profile, _)) = self.table.get(slot) else {
            return;
        };
        let accused = profile.id();
        let Some(mut suspicion) = self.table.suspicion(slot).copied() else {
            return;
        };
        let mut confirmed = false;
        for accuser in accusers.as_slice() {
            let counts = *accuser != accused
                && (*accuser == self.me.id() || self.table.find(*accuser).is_some());
            confirmed |= counts && suspicion.confirm(*accuser);
        }
        if confirmed {
            self.table.suspect(slot, suspicion);
            self.outbox.push(slot, Class::Suspect);
            self.comparison.changed(now);
        }
    }

    fn suspicion(&self, now: Micros, accusers: Accusers) -> Option<Suspicion> {
        let others = self.table.live().saturating_sub(1);
        Some(Suspicion::new(now, self.suspicion_min(), others, accusers))
    }

    fn make_room(&mut self, out: &mut Vec<Output>) -> bool {
        if self.table.len() + 1 < self.config.max_members {
            return true;
        }
        let Some(slot) = self.table.oldest_grave() else {
            return false;
        };
        self.forget(slot, out);
        true
    }

    /// Removes a member from the table and emits [`Event::MemberForgotten`].
    pub(crate) fn forget(&mut self, slot: Slot, out: &mut Vec<Output>) {
        self.outbox.remove(slot);
        if let Some((profile, window)) = self.table.forget(slot) {
            self.windows.dismiss(window, profile.id());
            self.events.forget(profile.id());
            self.version += 1;
            let name = profile.info.name.clone();
            out.push(Output::Event(Event::MemberForgotten { name }));
        }
    }

    /// Stores a newer profile, keeping the member's state and timers.
    fn renew_profile(
        &mut self,
        now: Micros,
        slot: Slot,
        profile: Arc<Profile>,
        out: &mut Vec<Output>,
    ) {
        let suspicion = self.table.suspicion(slot).copied();
        let expires_at = self.table.grave(slot);
        let Some((incarnation, state)) = self
            .table
            .get(slot)
            .map(|(_, row)| (row.incarnation, row.state))
        else {
            return;
        };
        let name = profile.info.name.clone();
        self.table.store(
            now,
            Held {
                profile,
                incarnation,
                state,
            },
        );
        if let Some(suspicion) = suspicion {
            self.table.suspect(slot, suspicion);
        }
        if let Some(expires_at) = expires_at {
            self.table.bury(slot, expires_at);
        }
        self.version += 1;
        self.comparison.changed(now);
        self.outbox.push(slot, Class::Profile);
        out.push(Output::Event(Event::ProfileChanged { name }));
    }

    /// Stores an update, starts its timers, queues it for gossip and emits its events.
    fn set(&mut self, now: Micros, held: Held, beside: Beside, out: &mut Vec<Output>) {
        let before = self.table.find(held.profile.id());
        let before = before.and_then(|slot| self.table.get(slot));
        let before = before.map(|(profile, row)| (profile.endpoint.boot_id, row.state));
        let profile = Arc::clone(&held.profile);
        let (state, incarnation) = (held.state, held.incarnation);
        let slot = self.table.store(now, held);
        if before.is_none() {
            let window = self.windows.adopt(profile.id());
            if let Some(row) = self.table.row_mut(slot) {
                row.window = window;
            }
        }
        match (state, beside.suspicion) {
            (MemberState::Suspect, Some(suspicion)) => {
                self.table.suspect(slot, suspicion);
                self.consider_check(slot, &suspicion);
            }
            (MemberState::Dead | MemberState::Left, _) => {
                let remaining = self.timing.tombstone_ttl - beside.age;
                self.table.bury(slot, now + remaining);
            }
            _ => {}
        }
        self.version += 1;
        self.comparison.changed(now);
        let same_life = before.is_some_and(|(boot_id, _)| boot_id == profile.boot_id());
        let class = match state {
            MemberState::Alive | MemberState::Suspect if !same_life => Class::Join,
            MemberState::Alive => Class::Refuted,
            MemberState::Suspect => Class::Suspect,
            MemberState::Dead => Class::Gone,
            MemberState::Left => Class::Leave,
        };
        // Do not gossip the tombstone of a previously unknown member: it comes from a table sync
        // and is not new.
        if before.is_some() || state.is_live() {
            self.outbox.push(slot, class);
        }
        if before != Some((profile.boot_id(), state)) {
            let name = profile.info.name.clone();
            if state == MemberState::Suspect {
                let name = name.clone();
                out.push(Output::Event(Event::Suspected { name }));
            }
            out.push(Output::Event(Event::MemberChanged {
                name,
                state,
                boot_id: profile.boot_id(),
                incarnation: u64::from(incarnation),
            }));
        }
    }

    /// Suspects a member after this node's own probe failed.
    pub(crate) fn accuse(&mut self, now: Micros, slot: Slot, out: &mut Vec<Output>) {
        let Some((profile, row)) = self.table.live_at(slot) else {
            return;
        };
        let accusers = Accusers::one(self.me.id());
        if row.state == MemberState::Suspect {
            self.confirm(now, slot, accusers);
        } else {
            let raised = u32::from(planted("swim.raises-anothers-incarnation"));
            let held = Held {
                profile: Arc::clone(profile),
                incarnation: row.incarnation + raised,
                state: MemberState::Suspect,
            };
            let suspicion = self.suspicion(now, accusers);
            let beside = Beside {
                suspicion,
                age: Micros(0),
            };
            self.set(now, held, beside, out);
        }
        // Notify the suspect first, so that it has the whole timeout to refute. Its ack carries the
        // refutation straight back.
        self.ping(now, slot, out);
    }

    /// Declares members dead whose suspicion has expired. Each suspect is pinged again before that,
    /// so that a lost refutation does not cause a false death.
    pub(crate) fn end_suspicions(&mut self, now: Micros, out: &mut Vec<Output>) {
        if self.superseded_by.is_some() && self.table.overdue(now).is_some() {
            // Peers ignore a superseded node, so it receives no refutations.
            let ttl = self.timing.tombstone_ttl;
            return self.table.put_off_suspicions(ttl);
        }
        while let Some(slot) = self.table.overdue(now) {
            let interval = self.timing.interval;
            if let Some(mut suspicion) = self.table.suspicion(slot).copied()
                && suspicion.warn(now, interval)
            {
                self.table.suspect(slot, suspicion);
                self.ping(now, slot, out);
                continue;
            }
            let Some((profile, row)) = self.table.get(slot) else {
                return;
            };
            let held = Held {
                profile: Arc::clone(profile),
                incarnation: row.incarnation,
                state: MemberState::Dead,
            };
            self.set(now, held, Beside::default(), out);
            // Notify the member, so that it can refute if it is alive after all.
            self.ping(now, slot, out);
        }
    }

    /// Handles an update about this node, and refutes it if it is wrong.
    fn admit_about_me(
        &mut self,
        now: Micros,
        about: Endpoint,
        update: &Update<'_>,
        out: &mut Vec<Output>,
    ) {
        if about.boot_id > self.me.boot_id() {
            return self.supersede(about.boot_id, out);
        }
        let doubted =
            update.state != MemberState::Alive && update.incarnation >= self.me.incarnation;
        // Only this node raises its incarnation. A greater one comes from an earlier process with
        // the same boot id, and must be exceeded.
        let behind = update.incarnation > self.me.incarnation;
        if about.boot_id == self.me.boot_id() && update.state != MemberState::Alive && !doubted {
            // The sender missed an earlier refutation. The reply repeats it.
            self.missed_refutation = true;
        }
        if about.boot_id < self.me.boot_id() || self.me.left || !(doubted || behind) {
            return;
        }
        if update.incarnation > self.me.incarnation + MAX_INCARNATION_JUMP {
            return drop_evidence(DropReason::Implausible, out);
        }
        if !planted("swim.does-not-refute") {
            self.me.incarnation = update.incarnation + 1;
        }
        self.raise_health_score(1);
        self.tell_about_me(now, Class::Me);
        out.push(Output::Event(Event::Refuted {
            incarnation: u64::from(self.me.incarnation),
        }));
    }

    /// Queues a change of this node's own state for gossip.
    pub(crate) fn tell_about_me(&mut self, now: Micros, class: Class) {
        let me = &self.me;
        self.table.set_own(&me.profile, me.incarnation, me.left);
        self.version += 1;
        self.comparison.changed(now);
        self.outbox.push(Slot::ME, class);
    }
}

/// The response to another member's report of a death.
enum Verdict {
    Believe,
    Suspect(Suspicion),
    Hasten(Suspicion),
    Ignore,
}

fn drop_evidence(reason: DropReason, out: &mut Vec<Output>) {
    out.push(Output::Event(Event::Dropped { reason }));
}
