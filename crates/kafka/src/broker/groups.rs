//! The interface between the server and the node's consumer groups.

use std::sync::Arc;

use rivven_coordinator::consumer_groups::{
    Group, GroupError, GroupPhase, GroupsState, Request, Response,
};
use rivven_core_types::{BoxFuture, BrokerId};

/// The consumer group backend of a [`crate::Broker`]. No method may block.
pub trait GroupBroker: Send + Sync + 'static {
    /// The broker that coordinates the groups, or `None` if none is known after a short wait.
    fn coordinator(&self) -> BoxFuture<'static, Option<BrokerId>>;

    /// Handles a group member's request. The request must be queued before this returns, so that a
    /// connection's requests are handled in order. A join may wait for the group's whole rebalance
    /// timeout.
    fn call(&self, request: Request) -> BoxFuture<'static, Response>;

    /// Returns the state of all groups, including every change committed before this call.
    fn read(&self) -> BoxFuture<'static, Result<Arc<GroupsState>, GroupError>>;

    /// Like [`Self::read`], but may also succeed on a broker that is not the coordinator.
    fn read_on_voter(&self) -> BoxFuture<'static, Result<Arc<GroupsState>, GroupError>> {
        self.read()
    }

    /// The group's state as Kafka reports it, such as `Stable` or `PreparingRebalance`.
    fn phase(&self, group: &Group) -> GroupPhase;

    /// Random bytes for a new member's id.
    fn random_id(&self) -> [u8; 16];
}
