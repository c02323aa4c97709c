//! Runs SWIM on this node. Its view is only a hint: the metadata decides which brokers are active.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use rivven_core_types::{Address, ClusterId, FencedState, Gather as _, NodeName};
use rivven_metadata::ClusterState;
use rivven_swim::{ClusterTag, MAX_SEEDS, MemberState, Membership, SwimPorts};
use tokio::sync::watch;

use super::boot_counter;
use super::probe::MemberProbe;
use crate::context::NodeContext;
use crate::error::CoordinatorError;

type Addresses = BTreeMap<NodeName, Address>;

/// The SWIM failure detector. It runs once the node belongs to a cluster, and never in standalone
/// mode.
#[derive(Default)]
pub(crate) struct FailureDetector {
    swim: OnceLock<Membership>,
    addresses: watch::Sender<Addresses>,
}

impl FailureDetector {
    /// Starts SWIM, which runs until `shutdown` is true. Returns the task that contacts the seeds,
    /// stores a raised boot id and publishes the members' addresses.
    pub(crate) async fn start(
        &self,
        context: &NodeContext,
        cluster: Option<ClusterId>,
        boot_id: u64,
        shutdown: watch::Receiver<bool>,
    ) -> Result<impl Future<Output = ()> + use<>, CoordinatorError> {
        let mut config = context.config.swim.clone();
        config.boot_id = Some(boot_id);
        config.cluster = cluster.map(ClusterTag::from).unwrap_or_default();
        let ports = SwimPorts {
            datagram: Arc::clone(&context.network.datagram),
            clock: Arc::clone(&context.ports.clock),
            entropy: Arc::clone(&context.ports.entropy),
            stream: Some(Arc::new(MemberProbe {
                rpc: context.rpc(),
                deadline: config.ping_timeout,
            })),
        };
        let node = context.config.node.clone();
        let swim = Membership::with_ports(node, config, ports, shutdown).await?;
        let configured = context.config.members.iter().map(|m| m.address.clone());
        let seeds = seed_addresses(configured, &context.state.current());
        // This cannot fail, because a node starts SWIM once.
        drop(self.swim.set(swim.clone()));
        let disk = (
            Arc::clone(&context.ports.vfs),
            Arc::clone(&context.ports.io),
        );
        let data_dir = context.config.data_dir.clone();
        let addresses = self.addresses.clone();
        Ok(async move {
            // SWIM keeps contacting the seeds, so an unreachable seed is not an error.
            let join = async {
                if let Err(error) = swim.join(&seeds).await {
                    tracing::info!(%error, "no seed has responded yet");
                }
            };
            let store = boot_counter::follow(swim.events(), boot_id, disk, &data_dir);
            futures_util::future::join3(join, store, publish_addresses(&swim, &addresses)).await;
        })
    }

    /// The addresses of the live members. There are none until SWIM runs.
    pub(crate) fn watch_addresses(&self) -> watch::Receiver<Addresses> {
        self.addresses.subscribe()
    }

    pub(crate) fn swim(&self) -> Option<Membership> {
        self.swim.get().cloned()
    }

    /// The boot id that SWIM uses now, if it runs.
    pub(crate) fn boot_id(&self) -> Option<u64> {
        boot_counter::own_boot_id(&self.swim.get()?.view())
    }

    /// Whether SWIM has declared the member dead, or the member has left.
    pub(crate) fn is_dead(&self, name: &NodeName) -> bool {
        let state = self.swim.get().and_then(|swim| swim.state_of(name));
        matches!(state, Some(MemberState::Dead | MemberState::Left))
    }

    /// Stops SWIM without notice, and waits until its task has ended.
    pub(crate) async fn shutdown(&self) {
        if let Some(swim) = self.swim.get() {
            swim.shutdown().await;
        }
    }

    /// Announces that this node leaves.
    pub(crate) async fn leave(&self) {
        if let Some(swim) = self.swim.get()
            && let Err(error) = swim.leave().await
        {
            tracing::debug!(%error, "no member acknowledged the leave");
        }
    }
}

async fn publish_addresses(swim: &Membership, addresses: &watch::Sender<Addresses>) {
    let mut views = swim.views();
    while let Some(view) = views.next().await {
        let live = view.live().map(|it| (it.name().clone(), it.addr().clone()));
        addresses.send_replace(live.gather());
    }
}

/// The SWIM seeds: the configured members and, after a restart, the brokers in the metadata.
/// Removed brokers are skipped: the metadata keeps them forever, and they would crowd out the rest.
fn seed_addresses(configured: impl Iterator<Item = Address>, state: &ClusterState) -> Vec<Address> {
    let remembered = state
        .brokers()
        .filter(|b| b.state != FencedState::Removed)
        .map(|b| b.info.cluster_addr.clone());
    let mut seeds: Vec<Address> = Vec::new();
    for address in configured.chain(remembered) {
        if seeds.len() < MAX_SEEDS && !seeds.contains(&address) {
            seeds.push(address);
        }
    }
    seeds
}

#[cfg(test)]
mod tests {
    use rivven_core_types::{
        BrokerId, ClusterId, CommittedEntry, Incarnation, LogDirId, LogIndex, NodeEpoch, NodeInfo,
        RaftNodeId, StateMachine, Term,
    };
    use rivven_metadata::{Command, MetadataStateMachine};

    use super::*;

    #[test]
    fn removed_brokers_are_no_seeds() {
        let address = |port: u32| -> Address { format!("127.0.0.1:{port}").parse().unwrap() };
        let register = |n: u8| {
            let name = NodeName::new(format!("node-{n}")).unwrap();
            let incarnation = Incarnation::from_bytes([n; 16]);
            Command::RegisterBroker {
                raft_id: RaftNodeId::derive(&name, &incarnation),
                info: NodeInfo::new(name, address(1), address(100 + u32::from(n))),
                incarnation,
                log_dir: LogDirId::from_bytes([n; 16]),
                lossy: Vec::new(),
            }
        };
        let commands = [
            Command::FormCluster {
                cluster_id: ClusterId::from_bytes([1; 16]),
            },
            register(1),
            register(2),
            Command::RemoveBroker {
                broker: BrokerId::new(1),
                node_epoch: NodeEpoch::new(2),
                accept_loss: false,
            },
        ];
        let mut machine = MetadataStateMachine::new(Arc::new(|_| {}));
        for (index, command) in (1..).zip(&commands) {
            let entry = CommittedEntry {
                index: LogIndex::new(index),
                term: Term::new(1),
                command: command.encode().unwrap(),
            };
            machine.apply(&[entry]).unwrap();
        }
        let configured = [address(101 + 50)];
        let seeds = seed_addresses(configured.clone().into_iter(), machine.state());
        assert_eq!(seeds, [configured[0].clone(), address(102)]);
    }
}
