//! The section `lifecycle`: how a node behaves under a supervisor that knows nothing of the cluster.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rivven_cluster::coordinator::{ClusterCoordinator, CoordinatorError};
use rivven_coordinator::StopTurn;
use rivven_coordinator::settings::LifecycleSettings;
use rivven_kafka::KafkaServer;

use super::{LOG, failure};
use crate::error::NodeError;

/// Returns when the node can be spared, has waited for `stop_wait_secs`, or has failed.
pub(super) async fn wait_for_turn(settings: &LifecycleSettings, node: &ClusterCoordinator) {
    let Some(seconds) = settings.stop_wait_secs.filter(|seconds| *seconds > 0) else {
        return;
    };
    let outcome = tokio::select! {
        outcome = StopTurn::of(node).wait(Duration::from_secs(seconds)) => outcome,
        _ = failure(node) => Ok(()),
    };
    if let Err(reason) = outcome {
        tracing::warn!(target: LOG, %reason, "this node is still needed, but it has waited for lifecycle.stop_wait_secs");
    }
}

/// Whether the node has failed because it was removed, and is meant to come back.
pub(super) fn rejoins(settings: &LifecycleSettings, node: &ClusterCoordinator) -> bool {
    let failure = node.watch_failure().borrow().clone();
    let is_removed = matches!(failure.as_deref(), Some(CoordinatorError::Removed { .. }));
    is_removed && settings.rejoin_after_removal == Some(true)
}

/// Ends a node for which [`rejoins`] holds.
///
/// A node that has served clients was removed just now. If it exited, its supervisor would restart
/// it, and that would undo the removal. So it stays idle until `stop`. Only a node that is started
/// again gives up its data directory.
pub(super) async fn leave(
    node: &ClusterCoordinator,
    kafka: Option<KafkaServer>,
    stop: impl Future<Output = ()>,
) -> Result<(), NodeError> {
    node.abandon().await;
    if let Some(kafka) = kafka {
        kafka.shutdown().await;
        tracing::warn!(target: LOG, "this node was removed; it is idle, and a restart makes it a new member");
        stop.await;
        return Ok(());
    }
    let (name, dir) = (&node.config().node.name, &node.config().data_dir);
    let outcome = match set_aside(dir, &node.incarnation().to_string()) {
        Ok(new) => format!(
            "Its data directory is now {}, which you may delete unless you need its records. \
             Start the node again, and it joins as a new member",
            new.display()
        ),
        Err(error) => format!("It cannot rename {} to rejoin: {error}", dir.display()),
    };
    Err(NodeError::Failed(format!(
        "{name} was removed from the cluster. {outcome}"
    )))
}

/// Renames the directory. It deletes nothing, because a removal may have left records there.
fn set_aside(dir: &Path, incarnation: &str) -> io::Result<PathBuf> {
    let dir = dir.canonicalize()?;
    let mut new = dir.clone().into_os_string();
    new.push(format!(".removed-{incarnation}"));
    std::fs::rename(dir, &new)?;
    Ok(new.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_removed_directory_is_kept_beside_the_next() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("data/");
        for incarnation in ["a", "b"] {
            std::fs::create_dir(&dir).unwrap();
            std::fs::write(dir.join("records"), incarnation).unwrap();
            set_aside(&dir, incarnation).unwrap();
            assert!(!dir.exists());
        }
        for incarnation in ["a", "b"] {
            let file = format!("data.removed-{incarnation}/records");
            let kept = std::fs::read_to_string(root.path().join(file));
            assert_eq!(kept.unwrap(), incarnation);
        }
    }
}
