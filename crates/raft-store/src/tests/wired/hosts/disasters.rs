//! A directory that has lost entries, and replicas that fail together.

use std::time::Duration;

use super::{Command, NODES, ONE, TWO, World, pass};
use crate::tests::wired::disk::{MARKER, flip_marker};
use crate::{RaftGroupId, RaftStoreError, offline};

/// Makes the directory of the stopped host e the only one.
async fn force_directory(world: &mut World, others: &[&'static str]) {
    for name in others {
        world.crash(name).await;
        offline::delete(
            &world.wires.options(name).vfs,
            "/data".as_ref(),
            RaftGroupId::METADATA,
        )
        .unwrap();
    }
    offline::force_single(
        &world.wires.options("e").vfs,
        "/data".as_ref(),
        RaftGroupId::METADATA,
    )
    .unwrap();
    world.start("e").await;
    for name in others {
        world.start(name).await;
        world.hosts["e"]
            .add_host(&format!("{name}={name}:1"))
            .await
            .unwrap();
        pass(Duration::from_secs(5)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_forced_directory_neither_deletes_nor_supplants_a_later_generation() {
    let mut world = World::new().await;
    let host = world.hosts["a"].clone();
    host.move_to(ONE, &["d"]).await.unwrap();
    host.move_to(TWO, &["a", "b", "e"]).await.unwrap();
    host.backup(TWO, "/backup").await.unwrap();
    world.crash("d").await;
    host.with_deadline(Duration::from_secs(10))
        .delete(ONE)
        .await
        .unwrap_err();
    world.crash("e").await;
    world.start("d").await;
    host.create(ONE, &["d"]).await.unwrap();
    host.restore(TWO, "/backup", &["c", "d"]).await.unwrap();
    let mut counts = Vec::new();
    for group in [ONE, TWO] {
        counts.push((
            group,
            host.client(group).propose(Command::Append).await.unwrap(),
        ));
    }
    world.crash("a").await;
    world.crash("b").await;
    force_directory(&mut world, &["c", "d"]).await;

    let host = world.hosts["e"].clone();
    host.remove_host("a").await.unwrap();
    host.remove_host("b").await.unwrap();
    let refusal = host.recover(TWO).await.unwrap_err().to_string();
    assert!(refusal.contains("later data on c, d"), "{refusal}");
    for (group, count) in counts {
        host.backup(group, "/backup").await.unwrap();
        host.restore(group, "/backup", &["c"]).await.unwrap();
        assert_eq!(world.append(group).await, count + 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_restore_refuses_a_file_that_has_become_another_backup() {
    let mut world = World::new().await;
    let host = world.hosts["e"].with_deadline(Duration::from_secs(20));
    host.move_to(ONE, &["d"]).await.unwrap();
    host.backup(ONE, "/backup").await.unwrap();
    host.backup(ONE, "/copy").await.unwrap();
    world.crash("d").await;
    host.restore(ONE, "/backup", &["a"]).await.unwrap_err();
    host.backup(TWO, "/backup").await.unwrap();
    world.start("d").await;
    pass(Duration::from_secs(10)).await;
    let status = format!("{:?}", host.groups().await);
    assert!(status.contains("has become another backup"), "{status}");
    host.restore(ONE, "/copy", &["a"]).await.unwrap();
    assert_eq!(world.append(ONE).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_move_to_a_host_and_its_removal_do_not_both_succeed() {
    let world = World::new().await;
    let host = &world.hosts["e"];
    let (moved, removed) = tokio::join!(host.move_to(ONE, &["d"]), host.remove_host("d"));
    assert_ne!(moved.is_ok(), removed.is_ok(), "{moved:?} {removed:?}");
    assert_eq!(world.append(ONE).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_forced_directory_that_has_missed_changes_costs_no_group() {
    let [formed, restored, deleted] = [73, 74, 75].map(RaftGroupId::new);
    let mut world = World::new().await;
    // The last that e learns is that one group is forming.
    world.crash("d").await;
    let impatient = world.hosts["e"].with_deadline(Duration::from_secs(3));
    impatient.create(formed, &["a", "d"]).await.unwrap_err();
    world.crash("e").await;
    world.start("d").await;
    world.hosts["a"].move_to(ONE, &["d"]).await.unwrap();
    for group in [formed, restored, deleted] {
        world.hosts["a"].create(group, &["a", "d"]).await.unwrap();
        assert_eq!(
            world.hosts["a"]
                .client(group)
                .propose(Command::Append)
                .await,
            Ok(0)
        );
    }

    world.hosts["a"].move_to(formed, &["b"]).await.unwrap();
    world.expect_files(formed, "b").await;
    force_directory(&mut world, &["a", "d", "c", "b"]).await;
    let host = world.hosts["e"].clone();
    host.move_to(formed, &NODES).await.unwrap();
    assert!(matches!(
        host.create(deleted, &["c"]).await,
        Err(RaftStoreError::GroupExists(_))
    ));
    world.wires.silence("d");
    assert!(
        host.delete(deleted)
            .await
            .unwrap_err()
            .to_string()
            .contains("on d; start")
    );
    world.wires.heal();
    host.delete(deleted).await.unwrap();
    host.backup(restored, "/backup").await.unwrap();
    host.restore(restored, "/backup", &["c"]).await.unwrap();
    world.settle().await;
    world.expect_files(deleted, "").await;
    world.expect_files(restored, "c").await;
    for group in [ONE, TWO, formed, restored] {
        assert_eq!(world.append(group).await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn one_failed_journal_is_replaced_and_two_are_no_reason_to_force_a_group() {
    let mut world = World::new().await;
    world.wires.disk("c").fail_sync_after("shared.journal", 0);
    assert_eq!(world.append(ONE).await, 1);
    pass(Duration::from_millis(10)).await;
    world.wires.disk("c").heal();
    world.settle().await;

    for name in ["a", "b"] {
        world.wires.disk(name).fail_sync_after("shared.journal", 0);
    }
    world.hosts["e"]
        .client(TWO)
        .propose(Command::Append)
        .await
        .unwrap_err();
    let refusal = world.hosts["c"].recover(ONE).await.unwrap_err().to_string();
    assert!(refusal.contains("a, b may return; restart"), "{refusal}");
    for name in ["a", "b"] {
        world.crash(name).await;
        world.start(name).await;
    }
    assert_eq!(world.append(ONE).await, 2);
}

#[tokio::test(start_paused = true)]
async fn a_damaged_replica_is_rebuilt_from_members_that_it_has_never_heard_of() {
    let mut world = World::new().await;
    let host = world.hosts["e"].clone();
    host.client(ONE)
        .propose(Command::Put(MARKER.into(), Some(vec![1])))
        .await
        .unwrap();
    pass(Duration::from_secs(1)).await;
    world.hosts["c"].shutdown().await;
    flip_marker(&world.wires.disk("c"), "/data/raft/state-71.redb");
    host.move_to(ONE, &["c", "d", "e"]).await.unwrap();
    world.expect_files(ONE, "cde").await;
    world.crash("d").await;
    world.start("c").await;
    assert_eq!(world.append(ONE).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_lagging_replica_recovers_a_group_whose_other_survivor_is_beyond_repair() {
    let mut world = World::new().await;
    let host = world.hosts["e"].clone();
    pass(Duration::from_secs(1)).await;
    world.crash("c").await;
    for _ in 0..40 {
        host.client(ONE)
            .propose(Command::Put(MARKER.into(), Some(vec![1])))
            .await
            .unwrap();
    }
    pass(Duration::from_secs(1)).await;
    world.crash("a").await;
    world.crash("b").await;
    flip_marker(&world.wires.disk("b"), "/data/raft/state-71.redb");
    world.start("b").await;
    world.start("c").await;
    host.remove_host("a").await.unwrap();
    world.hosts["c"].recover(ONE).await.unwrap();
    host.move_to(ONE, &["b", "c", "d"]).await.unwrap();
    assert_eq!(world.append(ONE).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_has_missed_its_removal_is_not_recovered_after_a_forced_directory() {
    let mut world = World::new().await;
    world.hosts["a"]
        .move_to(ONE, &["a", "b", "e"])
        .await
        .unwrap();
    world.crash("e").await;
    world.hosts["a"].move_to(ONE, &["d"]).await.unwrap();
    for lost in NODES {
        world.crash(lost).await;
    }
    force_directory(&mut world, &["d"]).await;
    let host = &world.hosts["e"];
    for lost in NODES {
        host.remove_host(lost).await.unwrap();
    }
    host.recover(ONE).await.unwrap_err();
    assert_eq!(world.append(ONE).await, 1);
}

#[tokio::test(start_paused = true)]
async fn an_unknown_group_without_a_quorum_is_recovered_and_restored() {
    let group = RaftGroupId::new(73);
    let mut world = World::new().await;
    world.crash("e").await;
    world.hosts["a"].create(group, &["a", "d"]).await.unwrap();
    world.hosts["a"]
        .client(group)
        .propose(Command::Append)
        .await
        .unwrap();
    pass(Duration::from_secs(1)).await;
    for lost in NODES {
        world.crash(lost).await;
    }
    force_directory(&mut world, &["d"]).await;
    let host = &world.hosts["d"];
    host.remove_host("a").await.unwrap();
    host.recover(group).await.unwrap();
    host.backup(group, "/backup").await.unwrap();
    host.restore(group, "/backup", &["e"]).await.unwrap();
    assert_eq!(world.append(group).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_host_whose_directory_fails_is_named_and_not_removed_while_it_serves() {
    let mut world = World::new().await;
    let host = world.hosts["e"].with_deadline(Duration::from_secs(20));
    host.move_to(ONE, &["d"]).await.unwrap();
    host.backup(ONE, "/backup").await.unwrap();
    pass(Duration::from_secs(5)).await;
    world.wires.disk("d").fail_sync_after("log.journal", 0);
    host.move_to(TWO, &["a"]).await.unwrap();
    let texts = [
        format!("{:?}", host.groups().await.unwrap()),
        host.add_host("d=d:1").await.unwrap_err().to_string(),
        host.restore(ONE, "/backup", &["a"])
            .await
            .unwrap_err()
            .to_string(),
        host.remove_host("d").await.unwrap_err().to_string(),
    ];
    for text in texts {
        assert!(text.contains("restart the host"), "{text}");
    }
    world.crash("d").await;
    world.start("d").await;
    world.settle().await;
    assert_eq!(world.append(ONE).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_forced_directory_changes_no_group_of_which_a_replica_lacks_its_label() {
    let mut world = World::new().await;
    world.crash("e").await;
    world.hosts["a"].move_to(ONE, &["d"]).await.unwrap();
    world
        .wires
        .options("d")
        .vfs
        .write_file_atomically("/data/raft/hosted-71".as_ref(), b"junk")
        .unwrap();
    for lost in NODES {
        world.crash(lost).await;
    }
    force_directory(&mut world, &["d"]).await;
    let host = &world.hosts["e"];
    for refused in [host.recover(ONE).await, host.delete(ONE).await] {
        assert!(refused.unwrap_err().to_string().contains("raft/hosted-71"));
    }
    host.remove_host("d").await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_has_missed_the_opening_of_its_group_survives_a_forced_directory() {
    let group = RaftGroupId::new(73);
    let mut world = World::new().await;
    world.crash("e").await;
    world.crash("b").await;
    let host = world.hosts["a"].clone();
    host.with_deadline(Duration::from_secs(10))
        .create(group, &["b", "d"])
        .await
        .unwrap_err();
    let vfs = world.wires.options("d").vfs;
    let path = "/data/raft/hosted-73".as_ref();
    let forming = vfs.read_file(path, 1024).unwrap();
    world.start("b").await;
    host.create(group, &["b", "d"]).await.unwrap();
    host.client(group).propose(Command::Append).await.unwrap();
    pass(Duration::from_secs(1)).await;
    vfs.write_file_atomically(path, &forming).unwrap();
    for lost in NODES {
        world.crash(lost).await;
    }
    force_directory(&mut world, &["d"]).await;
    world.hosts["d"].remove_host("b").await.unwrap();
    world.hosts["d"].recover(group).await.unwrap();
    world.hosts["d"].backup(group, "/backup").await.unwrap();
    world.hosts["d"]
        .restore(group, "/backup", &["e"])
        .await
        .unwrap();
    assert_eq!(world.append(group).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_group_that_all_survivors_know_as_forming_is_recovered_with_its_commands() {
    let group = RaftGroupId::new(73);
    let path = "/data/raft/hosted-73".as_ref();
    for (survivors, lost) in [(&["d"][..], &NODES[..]), (&["c", "d"], &["a", "b"])] {
        let mut world = World::new().await;
        world.crash("b").await;
        let host = world.hosts["a"].clone();
        host.with_deadline(Duration::from_secs(10))
            .create(group, &["b", "c", "d"])
            .await
            .unwrap_err();
        world.crash("e").await;
        let forming = world.wires.options("d").vfs.read_file(path, 1024).unwrap();
        world.start("b").await;
        host.create(group, &["b", "c", "d"]).await.unwrap();
        host.client(group).propose(Command::Append).await.unwrap();
        pass(Duration::from_secs(1)).await;
        for name in survivors {
            world
                .wires
                .options(name)
                .vfs
                .write_file_atomically(path, &forming)
                .unwrap();
        }
        for name in lost {
            world.crash(name).await;
        }
        force_directory(&mut world, survivors).await;
        for name in lost {
            world.hosts["d"].remove_host(name).await.unwrap();
        }
        world.hosts["d"].recover(group).await.unwrap();
        assert_eq!(world.append(group).await, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_backup_is_refused_while_an_unknown_generation_may_be_later() {
    let group = RaftGroupId::new(73);
    let mut world = World::new().await;
    world.hosts["c"].backup(ONE, "/backup").await.unwrap();
    world.hosts["a"].backup(ONE, "/backup").await.unwrap();
    world.crash("e").await;
    world.hosts["c"]
        .with_deadline(Duration::from_secs(10))
        .restore(group, "/backup", &["c", "e"])
        .await
        .unwrap_err();
    world.wires.silence("c");
    world.hosts["a"]
        .restore(group, "/backup", &["d"])
        .await
        .unwrap();
    pass(Duration::from_secs(1)).await;
    world.crash("a").await;
    world.crash("b").await;
    world.hosts["c"].shutdown().await;
    world.wires.heal();
    force_directory(&mut world, &["c", "d"]).await;
    let refusal = world.hosts["d"]
        .backup(group, "/backup")
        .await
        .unwrap_err()
        .to_string();
    assert!(refusal.contains("on c have other data"), "{refusal}");
}

#[tokio::test(start_paused = true)]
async fn a_recovery_counts_a_replica_that_the_forced_directory_has_never_heard_of() {
    let group = RaftGroupId::new(73);
    let path = "/data/raft/hosted-73".as_ref();
    let mut world = World::new().await;
    let host = world.hosts["a"].clone();
    host.backup(ONE, "/backup").await.unwrap();
    world.crash("b").await;
    host.with_deadline(Duration::from_secs(10))
        .restore(group, "/backup", &["a", "b", "c", "e"])
        .await
        .unwrap_err();
    let unfinished = world.wires.options("e").vfs.read_file(path, 1024).unwrap();
    world.crash("e").await;
    host.move_to(group, &["a", "c", "d"]).await.unwrap();
    assert_eq!(host.client(group).propose(Command::Append).await, Ok(1));
    pass(Duration::from_secs(1)).await;
    world
        .wires
        .options("d")
        .vfs
        .write_file_atomically(path, &unfinished)
        .unwrap();
    world.crash("a").await;
    world.crash("c").await;
    force_directory(&mut world, &["d"]).await;
    for lost in NODES {
        world.hosts["e"].remove_host(lost).await.unwrap();
    }
    let refusal = world.hosts["e"]
        .recover(group)
        .await
        .unwrap_err()
        .to_string();
    assert!(refusal.contains("d has more entries"), "{refusal}");
    world.hosts["d"].recover(group).await.unwrap();
    assert_eq!(world.append(group).await, 2);
}
