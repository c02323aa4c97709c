//! Records the inputs of individual nodes, for replay against a standalone detector.

use std::net::SocketAddr;

use bytes::Bytes;
use rivven_core_types::MonoTime;

use super::network::{Simulation, at};
use crate::wire::envelope::Binding;

/// One input of a node: its local time, and the datagram unless the input was a timeout.
pub type Recorded = (MonoTime, Option<(SocketAddr, Bytes)>);

impl Simulation {
    /// Starts recording the node's inputs.
    pub fn record(&mut self, node: u32) {
        self.recorded.insert(node, Vec::new());
    }

    /// Returns the node's timeouts and datagrams since [`Simulation::record`].
    pub fn recorded(&self, node: u32) -> &[Recorded] {
        self.recorded.get(&node).map_or(&[], Vec::as_slice)
    }

    pub(super) fn keep(&mut self, node: u32, datagram: Option<(SocketAddr, Bytes)>) {
        let now = self.now;
        let local = self.node_mut(node).map(|node| at(node.local(now)));
        if let (Some(local), Some(recorded)) = (local, self.recorded.get_mut(&node)) {
            recorded.push((local, datagram));
        }
    }

    /// Runs only the header and MAC code, for benchmarks: verifies a datagram addressed to `node`,
    /// and builds an authenticated reply with the same body. Returns `None` if verification fails.
    pub fn open_and_seal(&mut self, node: u32, payload: &[u8]) -> Option<Bytes> {
        let envelope = &mut self.node_mut(node)?.detector.envelope;
        let opened = envelope.open(payload).ok()?;
        let binding = Binding {
            receiver: Some(opened.sender),
            key: opened.key,
            encrypted: opened.encrypted,
        };
        let mut bytes = envelope.begin(&binding);
        bytes.extend_from_slice(&opened.body);
        Some(envelope.finish(bytes, &binding))
    }
}
