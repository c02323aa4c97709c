//! Waits until the leaders of new partitions accept records.
//!
//! Each broker opens its replicas some time after it has applied the metadata that creates them.
//! Until then it refuses writes with "no replica on this node".

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use rivven_core_types::{Gather as _, NodeName, TopicId};

use crate::client::await_remote_replicas;
use crate::node::ClusterCoordinator;

/// Maximum wait for the leaders. A leader that is down or slow must not hold up the caller for long.
const MAX_WAIT: Duration = Duration::from_secs(5);

impl ClusterCoordinator {
    /// Waits until the leaders of the topic's partitions from index `first` on have opened them.
    /// The partitions exist whatever happens here, so a failure is only logged. `left` is the time
    /// until the caller's deadline. This uses at most half of it, which leaves time for the
    /// caller's next topic and for its response.
    pub(crate) async fn wait_for_leaders(&self, topic: TopicId, first: u32, left: Duration) {
        let state = self.cluster_state();
        let (index, wait) = (state.applied(), MAX_WAIT.min(left / 2));
        let partitions = state.partitions_of_topic(topic);
        let leaders: BTreeSet<&NodeName> = partitions
            .filter(|partition| partition.id.index.get() >= first)
            .filter_map(|partition| Some(&state.broker(partition.leader?)?.info.name))
            .gather();
        let opened = join_all(leaders.into_iter().map(|leader| async move {
            if *leader == self.config().node.name {
                self.replicas().wait_until_opened(topic, index).await;
            } else if let Err(error) =
                await_remote_replicas(self, leader, (topic, index), wait).await
            {
                tracing::debug!(%topic, error, "a leader did not confirm its new partitions");
            }
        }));
        if tokio::time::timeout(wait, opened).await.is_err() {
            tracing::debug!(%topic, ?wait, "not all leaders have opened their new partitions yet");
        }
    }
}
