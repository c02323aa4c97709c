//! Registers three brokers, creates a topic, fences its leader, and shows the election.

use rivven_metadata::{
    ClusterId, Command, CommandResult, Incarnation, LogDirId, MetadataStateMachine, NodeInfo,
    OsEntropy, PartitionId, Registration, TopicSpec,
};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut metadata = MetadataStateMachine::default();
    let cluster_id = ClusterId::random(&OsEntropy);
    metadata.execute(Command::FormCluster { cluster_id })?;

    let (mut brokers, mut epochs) = (Vec::new(), Vec::new());
    for name in ["node-1", "node-2", "node-3"] {
        let (client, cluster) = (format!("{name}:9092"), format!("{name}:9093"));
        let info = NodeInfo::new(name.parse()?, client.parse()?, cluster.parse()?);
        let incarnation = Incarnation::random(&OsEntropy);
        let registration = Registration::new(info, incarnation, LogDirId::random(&OsEntropy));
        let result = metadata.execute(registration.into_command())?;
        let CommandResult::Registered { broker, node_epoch } = result else {
            return Err(format!("unexpected result {result:?}").into());
        };
        // A broker starts out fenced.
        metadata.execute(Command::UnfenceBroker { broker, node_epoch })?;
        brokers.push(broker);
        epochs.push(node_epoch);
    }

    // One partition on all three brokers. The first replica is the preferred leader.
    let topic = TopicSpec::new("orders".parse()?, vec![brokers.clone()]);
    let id = PartitionId::new(topic.id, 0);
    metadata.execute(topic.into_command(Vec::new()))?;
    let before = metadata.state().partition(&id).ok_or("no partition")?;
    println!("leader {:?}, ISR {:?}", before.leader, before.isr);
    assert_eq!(before.leader, Some(brokers[0]));

    let (broker, node_epoch) = (brokers[0], epochs[0]);
    metadata.execute(Command::FenceBroker { broker, node_epoch })?;
    let after = metadata.state().partition(&id).ok_or("no partition")?;
    println!("leader {:?}, ISR {:?}", after.leader, after.isr);
    assert_eq!(after.leader, Some(brokers[1]));
    assert_eq!(after.leader_epoch.get(), 1);
    Ok(())
}
