//! The state machine used directly, without Raft.

use rivven_core_types::{ClusterId, Incarnation, LogDirId, NodeInfo, StateMachine};

use super::support::{b, entry, machine, topic_name};
use crate::{
    Command, LevelCommand, MetadataLevel, MetadataStateMachine, Registration, Rejection, TopicSpec,
};

const FORM: Command = Command::FormCluster {
    cluster_id: ClusterId::from_bytes([1; 16]),
};

#[test]
fn executing_commands_equals_applying_them_as_entries() {
    let address = || "localhost:9092".parse().unwrap();
    let info = NodeInfo::new("node-1".parse().unwrap(), address(), address());
    let (incarnation, log_dir) = (
        Incarnation::from_bytes([1; 16]),
        LogDirId::from_bytes([1; 16]),
    );
    let create = TopicSpec::new(topic_name("t"), vec![vec![b(1)]]).into_command(Vec::new());
    let commands = [
        (create.clone(), false),
        (FORM, true),
        (
            Registration::new(info, incarnation, log_dir).into_command(),
            true,
        ),
        (
            Command::UnfenceBroker {
                broker: b(1),
                node_epoch: crate::NodeEpoch::new(3),
            },
            true,
        ),
        (create, true),
    ];
    let ((mut direct, published), mut replica) = (machine(), MetadataStateMachine::default());
    for (index, (command, accepted)) in (1..).zip(commands) {
        replica.apply(&[entry(index, &command)]).unwrap();
        assert_eq!(direct.execute(command).is_ok(), accepted, "{index}");
        assert_eq!(direct.hash(), replica.hash());
    }
    assert_eq!(published.lock().unwrap().len(), 5);
    assert_eq!(direct.state().next_level(), Some(MetadataLevel::SIXTEENTH));
}

#[test]
fn executing_cannot_activate_a_level_that_this_build_lacks() {
    let mut machine = MetadataStateMachine::default();
    machine.execute(FORM).unwrap();
    let (from, to) = (MetadataLevel::FIRST, MetadataLevel::new(99));
    let result = machine.execute(Command::Level(LevelCommand::Raise { from, to }));
    assert!(matches!(result, Err(Rejection::LevelUnsupported { .. })));
    assert_eq!(machine.state().level(), from);
}
