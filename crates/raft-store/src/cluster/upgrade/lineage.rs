//! Whether a member's state is provisional. The state machine records it, and proposals, reads and
//! the [`driver`](super::driver) act on it.

use std::sync::atomic::{AtomicBool, Ordering};

use rivven_core_types::LogIndex;

use crate::runtime::{WatchReceiver, WatchSender};
use crate::schema::past::Past;
use crate::schema::switch::Basis;

pub(crate) struct Lineage {
    /// This build's `STATE_VERSION`.
    pub(super) version: u32,
    /// Whether a migrated snapshot counts as final; see [`Past::inherited`].
    pub(crate) is_inherited: bool,
    facts: WatchSender<Facts>,
    has_commands: AtomicBool,
}

#[derive(Clone, Copy)]
pub(super) struct Facts {
    basis: Basis,
    /// See [`Past::origin`].
    pub(super) origin: Option<u32>,
    /// The last switch that this process has applied.
    switched_at: Option<LogIndex>,
    /// An index at which another member of this version was still provisional.
    wanted_at: Option<LogIndex>,
}

impl Facts {
    /// Whether the state is provisional only because the log's origin is not known yet.
    pub(super) fn is_unconfirmed(&self) -> bool {
        self.basis == Basis::Initial && self.origin.is_none()
    }

    pub(super) fn is_switch_wanted(&self) -> bool {
        self.wanted_at > self.switched_at
    }
}

impl Lineage {
    pub(crate) fn new(version: u32, past: &Past) -> Self {
        let facts = Facts {
            basis: Basis::Initial,
            origin: past.origin,
            switched_at: None,
            wanted_at: None,
        };
        Self {
            version,
            is_inherited: past.inherited == Some(version),
            facts: WatchSender::new(facts),
            has_commands: AtomicBool::new(false),
        }
    }

    pub(super) fn facts(&self) -> Facts {
        *self.facts.borrow()
    }

    pub(super) fn watch(&self) -> WatchReceiver<Facts> {
        self.facts.subscribe()
    }

    /// Whether the state that readers see is provisional.
    pub(crate) fn is_provisional(&self) -> bool {
        self.is_provisional_on(self.facts().basis)
    }

    pub(crate) fn is_provisional_on(&self, basis: Basis) -> bool {
        match basis {
            Basis::Initial => self.facts().origin != Some(self.version),
            Basis::Migrated => true,
            Basis::Shared => false,
        }
    }

    fn update(&self, change: impl FnOnce(&mut Facts)) {
        self.facts.send_if_modified(|facts| {
            change(facts);
            true
        });
    }

    /// Runs `publish`, which shows readers a new state, and records that state's basis. The order
    /// of the steps ensures that no reader treats a provisional state, old or new, as final.
    pub(crate) fn replace(&self, basis: Basis, switch: Option<LogIndex>, publish: impl FnOnce()) {
        if self.is_provisional_on(basis) {
            self.update(|facts| facts.basis = basis);
        }
        publish();
        self.update(|facts| {
            facts.basis = basis;
            facts.switched_at = facts.switched_at.max(switch);
        });
    }

    pub(crate) fn note_command(&self) {
        self.has_commands.store(true, Ordering::Relaxed);
    }

    /// Whether this process has applied a command.
    pub(super) fn has_commands(&self) -> bool {
        self.has_commands.load(Ordering::Relaxed)
    }

    pub(super) fn set_origin(&self, origin: u32) {
        self.update(|facts| facts.origin = Some(origin));
    }

    pub(super) fn set_wanted(&self, at: Option<LogIndex>) {
        self.update(|facts| facts.wanted_at = at);
    }
}
