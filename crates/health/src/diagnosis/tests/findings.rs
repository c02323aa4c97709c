use rivven_cluster::metadata::LevelRange;

use super::*;

#[test]
fn partitions_are_folded_below_the_node_that_they_miss() {
    let mut scene = Scene::healthy();
    assert_eq!(scene.summary(), "healthy: ");
    scene.node(3).contact = Contact::Closed;
    scene.trouble("logs", 10_000, PartitionHealth::UnderReplicated, "node-3");
    let expected = "degraded: node_down node-3 > under_replicated logs-0";
    assert_eq!(scene.summary(), expected);
    let logs = &scene.findings()[0].consequences[0];
    assert_eq!((logs.count, logs.subjects.len()), (10_000, MAX_SUBJECTS));
    let expected = "10000 partitions are under-replicated: logs-0, logs-1, logs-2 and 9997 more.";
    assert_eq!(logs.message, expected);

    scene.node(3).contact = Contact::Silent;
    scene.trouble("orders", 1, PartitionHealth::UnderMinIsr, "node-3");
    scene.trouble("slow", 1, PartitionHealth::UnderReplicated, "node-2");
    let expected = "unhealthy: node_paused node-3 > under_min_isr orders-0 > under_replicated logs-0, \
                    under_replicated slow-0";
    assert_eq!(scene.summary(), expected);
}

#[test]
fn a_stale_view_is_never_healthy_and_does_not_judge_partitions() {
    let mut scene = Scene::healthy();
    scene.trouble("orders", 1, PartitionHealth::Offline, "node-3");
    scene.node(2).broker = Some(FencedState::Fenced);
    scene.standing = Standing::Joining(vec!["it waits".to_owned()]);
    assert_eq!(scene.summary(), "unhealthy: not_joined node-1");
    scene.standing = Standing::NoQuorum;
    assert_eq!(scene.summary(), "unhealthy: quorum_lost node-1");
    scene.node(2).contact = Contact::Closed;
    scene.node(3).contact = Contact::Unreachable("no route".to_owned());
    let expected = "unhealthy: quorum_lost node-1, node_down node-2, node_down node-3";
    assert_eq!(scene.summary(), expected);
    let expected = "Quorum lost: node-1 reaches 1 of 3 voters and needs 2.";
    assert_eq!(scene.findings()[0].message, expected);

    scene.standing = Standing::Restoring(vec![NodeName::new("node-3").unwrap()]);
    let found = scene.findings().remove(0);
    let expected = "node-1 was restored from a backup, and waits for node-3.";
    assert_eq!(found.message, expected);
    assert!(found.action.contains("backup proceed"), "{}", found.action);
}

#[test]
fn a_restored_node_does_not_advise_starting_a_node_that_runs() {
    let mut scene = Scene::healthy();
    let awaited = ["node-2", "node-3"].map(|name| NodeName::new(name).unwrap());
    scene.standing = Standing::Restoring(awaited.to_vec());
    let action = scene.findings().remove(0).action;
    assert!(action.starts_with("Check the disk"), "{action}");
    scene.node(3).contact = Contact::Closed;
    let action = scene.findings().remove(0).action;
    assert!(action.starts_with("Start node-3."), "{action}");

    scene.standing = Standing::Restoring(vec![NodeName::new("later").unwrap()]);
    let action = scene.findings().remove(0).action;
    assert!(action.contains("add it to the `seeds`"), "{action}");

    scene.standing = Standing::AwaitingSeeds(vec!["host:9093".to_owned()]);
    let message = scene.findings().remove(0).message;
    assert!(message.contains("its seeds host:9093"), "{message}");
}

#[test]
fn the_wrong_secret_is_blamed_on_the_minority() {
    let mut scene = Scene::healthy();
    scene.node(3).contact = Contact::WrongSecret;
    scene.report(2).rejected_peers = vec![NodeName::new("node-3").unwrap()];
    assert_eq!(scene.summary(), "degraded: wrong_secret node-3");
    scene.node(2).contact = Contact::WrongSecret;
    scene.standing = Standing::NoQuorum;
    let expected = "unhealthy: wrong_secret node-1 > quorum_lost node-1";
    assert_eq!(scene.summary(), expected);

    let mut scene = Scene::healthy();
    scene.report(2).rejected_peers = vec![NodeName::new("node-3").unwrap()];
    scene.report(3).rejected_peers = vec![NodeName::new("node-2").unwrap()];
    assert_eq!(scene.summary(), "degraded: wrong_secret node-2");
}

#[test]
fn a_full_disk_explains_a_failed_log_and_the_fencing() {
    let mut scene = Scene::healthy();
    scene.node(2).broker = Some(FencedState::Fenced);
    assert_eq!(scene.summary(), "degraded: node_fenced node-2");
    scene.report(2).storage_fault = Some("no space left".to_owned());
    assert_eq!(scene.summary(), "unhealthy: storage_failed node-2");
    scene.report(2).is_disk_low = true;
    let expected = "unhealthy: disk_full node-2 > storage_failed node-2";
    assert_eq!(scene.summary(), expected);
}

#[test]
fn a_cleaner_that_is_behind_is_a_warning() {
    let mut scene = Scene::healthy();
    scene.report(2).logs.cleaner_fault = Some("orders-0 cannot be compacted".to_owned());
    assert_eq!(scene.summary(), "degraded: cleaner_behind node-2");
    assert!(scene.findings()[0].message.contains("orders-0"));
}

#[test]
fn a_certificate_is_a_warning_for_two_weeks_and_critical_on_its_last_day() {
    let mut scene = Scene::healthy();
    for (hours, expected) in [
        (14 * 24, "healthy: "),
        (14 * 24 - 1, "degraded: certificate_expiring node-2"),
        (23, "unhealthy: certificate_expiring node-2"),
        (0, "unhealthy: certificate_expiring node-2"),
    ] {
        scene.report(2).certificate_expires = Some(NOW_SECONDS + hours * 3_600);
        assert_eq!(scene.summary(), expected, "{hours}");
    }
}

#[test]
fn an_address_is_critical_only_if_two_nodes_advertise_it() {
    let mut scene = Scene::healthy();
    scene.report(2).client_port.address_fault = Some("connecting fails".to_owned());
    assert_eq!(scene.summary(), "degraded: wrong_advertised_address node-2");
    scene.node(2).client_address = Some("node-3:9092".to_owned());
    let expected = "unhealthy: wrong_advertised_address node-2";
    assert_eq!(scene.summary(), expected);
}

#[test]
fn another_version_other_levels_or_no_report_are_version_skew() {
    let changes: [fn(&mut Scene); 3] = [
        |scene| scene.report(1).version = "0.0.1".to_owned(),
        |scene| scene.report(1).levels = LevelRange::FIRST_ONLY,
        |scene| scene.node(1).contact = Contact::OtherBuild,
    ];
    for change in changes {
        let mut scene = Scene::healthy();
        change(&mut scene);
        assert_eq!(scene.summary(), "degraded: version_skew node-1");
    }
}

#[test]
fn growing_lag_names_the_worst_group_first_and_quotes_its_name() {
    let mut scene = Scene::healthy();
    for (name, lag, is_lag_growing) in [("a", 5, true), ("b\n", 9, true), ("c", 99, false)] {
        scene.groups.push(Group {
            name: name.to_owned(),
            members: 1,
            lag,
            is_lag_growing,
            ..Group::default()
        });
    }
    let expected = r#"Consumer lag is growing in groups $'b\x0a' (9 records) and "a" (5 records)."#;
    assert_eq!(scene.findings()[0].message, expected);
}

#[test]
fn a_topic_that_hides_the_offsets_topic_is_a_warning() {
    let scene = Scene::healthy();
    let facts = Facts {
        hides_offsets_topic: true,
        ..scene.facts()
    };
    let [found] = diagnose(&facts).try_into().unwrap();
    assert_eq!(found.cause, Cause::InternalTopicHidden);
    assert!(found.action.contains("topic delete __consumer_offsets"));
}

#[test]
fn only_a_node_with_a_fault_has_to_be_brought_back() {
    for root in [None, Some(Cause::NodeFenced)] {
        let action = partition_action(Cause::PartitionOffline, &["a"], &[], root);
        assert_eq!(action.starts_with("Bring back"), root.is_some(), "{action}");
        assert!(action.contains("elect-unclean"), "{action}");
    }
}

#[test]
fn a_slow_node_explains_the_replicas_that_it_lacks_unless_it_is_down_too() {
    let (mut scene, mut slow) = (Scene::healthy(), crate::model::SlowNode::default());
    (slow.node, slow.is_demoted) = ("node-2".to_owned(), true);
    scene.balancer.slow.push(slow);
    scene.trouble("t", 2, PartitionHealth::UnderReplicated, "node-2");
    assert_eq!(
        scene.summary(),
        "degraded: node_slow node-2 > under_replicated t-0"
    );
    scene.node(2).contact = Contact::Closed;
    assert_eq!(
        scene.summary(),
        "degraded: node_down node-2 > under_replicated t-0"
    );
}

#[test]
fn a_rack_whose_loss_would_stop_writes_is_named() {
    let mut scene = Scene::of(4);
    for (number, rack) in (1..).zip(["a", "a", "b", "c"]) {
        scene.node(number).rack = Some(rack.to_owned());
    }
    scene.node(4).is_voter = false;
    let messages = |found: Vec<Finding>| Vec::from_iter(found.into_iter().map(|it| it.message));
    let votes = ["The rack a has 2 of 3 votes, so its loss would stop the cluster."];
    assert_eq!(messages(scene.findings()), votes);

    scene.node(4).rack = Some("b".to_owned());
    assert_eq!(scene.findings(), []);
    assert_eq!(messages(notices(&scene.facts())), votes);

    scene.node(4).rack = Some("c".to_owned());
    scene.node(4).is_voter = true;
    scene.node(2).is_voter = false;
    assert_eq!(scene.findings(), []);
    scene.dependent_partitions.insert("a".to_owned(), 3);
    let writes = ["The loss of the rack a would stop the writes to 3 partitions."];
    assert_eq!(messages(scene.findings()), writes);
}
