//! The rebalancer's task on a node that is the controller.

use rivven_core_types::test_util::ManualClock;
use rivven_core_types::{BoxFuture, IoExecutor};
use tokio::sync::mpsc;

use super::super::*;
use crate::tests::lone_node::LoneNode;

/// Reports the name of each task.
struct Watched(mpsc::UnboundedSender<String>);

impl IoExecutor for Watched {
    fn spawn(&self, name: &str, task: BoxFuture<'static, ()>) {
        self.0.send(name.to_owned()).unwrap();
        drop(tokio::spawn(task));
    }
}

/// On the control runtime, planning a large cluster would delay Raft heartbeats and cause an election.
#[tokio::test(start_paused = true)]
async fn an_io_thread_makes_the_plans() {
    let node = LoneNode::controller().await;
    let rebalance = PlacementCommand::SetRebalancing { rebalancing: true };
    node.apply(&Command::Place(rebalance)).await;
    let mut config = crate::ClusterConfig::default();
    (config.node_id, config.mode) = ("node-1".into(), crate::ClusterMode::Standalone);
    let host = crate::settings::Host::Embedded { secret: None };
    let config = config.resolve(host, None).unwrap().coordinator;
    let (tasks, mut seen) = mpsc::unbounded_channel();
    let rebalancer = Rebalancer {
        raft: node.raft.handle(),
        state: node.state.clone(),
        clock: Arc::new(ManualClock::default()),
        io: Arc::new(Watched(tasks)),
        config: PlacementConfig::default(),
        limits: Limits::default(),
        log_sizes: Arc::default(),
        planner: Mutex::new(Planner::new(Arc::default(), config)),
    };
    let running = tokio::spawn(Arc::new(rebalancer).run());
    assert_eq!(seen.recv().await.as_deref(), Some("rivven-plan"));
    let mut states = node.state.subscribe();
    while states.borrow_and_update().is_rebalancing() {
        states.changed().await.unwrap();
    }
    running.abort();
}
