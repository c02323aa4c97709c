//! Limits each member's subscription pattern to the topics that the member may describe.
//!
//! A member's user and host are not replicated, because every heartbeat supplies them again. After
//! a failover they are unknown until the member's next heartbeat. Until then, the member's pattern
//! matches only the topics that its target assignment already has.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use super::catalog::TopicCatalog;
use super::{GroupCoordinator, View};
use crate::command::Heartbeat;
use crate::epoch::Epoch;
use crate::ids::MemberId;
use crate::state::{ConsumerGroup, ConsumerMember};

/// A client that may describe only some topics. See [`TopicCatalog::may_describe`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Viewer {
    user: Arc<str>,
    host: IpAddr,
}

impl Viewer {
    /// The client of `user` that connects from `host`.
    pub fn new(user: impl Into<Arc<str>>, host: IpAddr) -> Self {
        let user = user.into();
        Self { user, host }
    }

    /// The user's name.
    pub fn user(&self) -> &str {
        &self.user
    }

    /// The address that the client connects from.
    pub const fn host(&self) -> IpAddr {
        self.host
    }
}

/// The topics that a member's pattern can match.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope<'a> {
    All,
    Of(&'a Viewer),
    /// The topics in the target assignment of this member, whose viewer is unknown.
    TargetOf(&'a MemberId),
}

/// The viewers of a group's members that have a pattern. `None` may describe every topic.
#[derive(Debug, Default)]
pub(super) struct Viewers(BTreeMap<MemberId, Option<Viewer>>);

impl Viewers {
    pub(super) const NONE: &Self = &Self(BTreeMap::new());

    pub(super) fn scope<'a>(&'a self, member: &'a ConsumerMember, has_acls: bool) -> Scope<'a> {
        if member.pattern.is_empty() {
            return Scope::All;
        }
        match self.0.get(&member.id) {
            Some(Some(viewer)) => Scope::Of(viewer),
            None if has_acls => Scope::TargetOf(&member.id),
            // Without any ACL, only a client that is exempt from them can be a member.
            Some(None) | None => Scope::All,
        }
    }

    /// Whether every member's viewer is known, if it matters.
    pub(super) fn are_known(&self, consumer: &ConsumerGroup, catalog: &dyn TopicCatalog) -> bool {
        let is_known = |m: &Arc<ConsumerMember>| m.pattern.is_empty() || self.0.contains_key(&m.id);
        consumer.members().all(is_known) || catalog.acl_version().is_none()
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&MemberId) -> bool) {
        self.0.retain(|member, _| keep(member));
    }
}

impl GroupCoordinator {
    /// Records who has sent a valid heartbeat. `member` is its member in the applied state.
    pub(super) fn note_viewer(
        &mut self,
        view: View<'_>,
        beat: &Heartbeat,
        member: Option<&ConsumerMember>,
        viewer: Option<Viewer>,
    ) {
        let pattern = (beat.pattern.as_ref()).or_else(|| member.map(|member| &member.pattern));
        if pattern.is_none_or(String::is_empty) {
            return;
        }
        let viewers = &mut self.local(&beat.group).viewers.0;
        if viewers.get(&beat.member) == Some(&viewer) {
            return;
        }
        viewers.insert(beat.member.clone(), viewer);
        // A new member gets a new target assignment anyway.
        if member.is_some() && view.topics.acl_version().is_some() {
            self.maintenance.check_again(&beat.group);
        }
    }

    /// Checks the subscriptions again after a static member has joined. It inherits the target
    /// assignment of its predecessor, which may have had other rights.
    pub(super) fn note_static_join(&mut self, view: View<'_>, beat: &Heartbeat) {
        let has_pattern = beat.pattern.as_ref().is_some_and(|p| !p.is_empty());
        let is_static_join = beat.epoch == Epoch::JOIN && beat.instance.is_some();
        if has_pattern && is_static_join && view.topics.acl_version().is_some() {
            self.maintenance.check_again(&beat.group);
        }
    }
}
