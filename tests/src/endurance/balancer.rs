//! Checks that the balancer moves nothing: no node stays down, and no disk or node is overloaded.

use crate::process::NodeProcess;
use crate::{Failure, http};

const MOVES: &str = "rivven_balancer_moves_total{";

/// A restart resets a node's counters, so call this in every round.
pub(super) async fn check_is_still(nodes: &[NodeProcess]) -> Result<(), Failure> {
    for node in nodes {
        let metrics = http::get(node.ports.admin, "/metrics").await?.body;
        let mut moves = metrics.lines().filter(|line| line.starts_with(MOVES));
        if let Some(line) = moves.find(|line| !line.ends_with(" 0")) {
            return Err(Failure::new(format!(
                "{} has moved replicas: {line}",
                node.name
            )));
        }
    }
    let status = crate::wait::until("the balancer's status", super::LIMIT, async || {
        let status = http::get(nodes[0].ports.admin, "/balancer").await?.body;
        let is_auto = status.replace(' ', "").contains(r#""mode":"auto""#);
        is_auto.then_some(()).ok_or_else(|| Failure::new(status))
    });
    status.await
}
