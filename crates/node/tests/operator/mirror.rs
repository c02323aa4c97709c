//! A link between two nodes. `cargo xtask compat mirror` has the scenarios with Kafka.

use std::process::{Command, Output};

use rivven_harness::process::{ClusterOptions, Ports, ProcessCluster, Site};

use crate::admin_http::{standalone_of, standalone_with};
use crate::faults::{SMALL_DISK, fill_disk};
use crate::tools::has_tool;
use crate::topics::{LIMIT, NODE, assert_fails, run, success};
use crate::transactions::{create_topic, served};

pub(crate) fn on(cluster: &ProcessCluster, line: &str, input: &str) -> Output {
    let mut command = Command::new(NODE);
    command.env("RIVVEN_ADMIN", cluster.node(0).ports.admin.to_string());
    command.env("RIVVEN_BOOTSTRAP", cluster.bootstrap()[0].to_string());
    run(command.args(line.split(' ')), input.as_bytes())
}

#[tokio::test]
async fn a_topic_and_its_group_move_to_another_cluster_and_back() {
    let (has_small_disk, mut options) = (has_tool("unshare"), ClusterOptions::with_long_timeouts());
    if has_small_disk {
        options.sites = vec![Site {
            prefix: SMALL_DISK.map(Into::into).into(),
            ..Site::plain(Ports::free().unwrap())
        }];
    }
    let (old, mut new) = tokio::join!(standalone_of(options, ""), standalone_with(""));
    let ok = |cluster: &ProcessCluster, line: &str| success(on(cluster, line, ""));
    let produce = |cluster: &ProcessCluster, lines| on(cluster, "topic produce orders", lines);
    create_topic(&old).await;
    success(produce(&old, "a\nb\nc\n"));
    ok(
        &old,
        "group reset billing --topic orders --to-offset 2 --execute",
    );

    ok(
        &new,
        &format!("mirror add old --from {}", old.bootstrap()[0]),
    );
    ok(&new, "mirror status old --wait");
    served(
        new.node(0).ports.admin,
        "/metrics",
        "rivven_mirror_lag_records{link=\"old\"} 0",
    )
    .await;
    assert_fails(&produce(&new, "early\n"), 1, "mirror");
    assert_fails(
        &on(
            &new,
            "topic delete-records orders --before-offset 1 --yes",
            "",
        ),
        1,
        "mirror",
    );
    new.kill(0).unwrap();
    success(produce(&old, "d\n"));
    new.spawn(0).unwrap();
    new.wait_ready(LIMIT).await.unwrap();
    ok(&new, "mirror promote old --timeout 60s");
    assert!(ok(&new, "mirror verify old").starts_with("Compared 4 offsets"));
    success(produce(&new, "e\n"));
    assert_eq!(
        ok(&new, "topic consume orders --group billing --count 3"),
        "c\nd\ne\n"
    );

    success(produce(&old, "stray\n"));
    let reverse = format!("mirror reverse back --from {}", new.bootstrap()[0]);
    assert_fails(&on(&old, &reverse, ""), 2, "sets aside 1 record");
    // The node still takes records, but has no room to keep the stray one.
    let filler = has_small_disk.then(|| fill_disk(old.node(0), 8));
    ok(&old, &format!("{reverse} --yes"));
    if let Some(_filler) = filler {
        served(old.node(0).ports.admin, "/mirrors", "MiB more free space").await;
        let refused = on(&old, "mirror promote back --timeout 1s", "");
        assert_fails(&refused, 1, "node-1 cannot set its records aside");
    }
    ok(&old, "mirror promote back --timeout 60s");
    assert_eq!(
        ok(&old, "topic consume orders --from-beginning --count 5"),
        "a\nb\nc\nd\ne\n"
    );
}

#[tokio::test]
async fn nothing_from_before_a_fail_back_or_a_deletion_comes_back_in_silence() {
    let (old, new) = tokio::join!(standalone_with(""), standalone_with(""));
    let ok = |cluster: &ProcessCluster, line: &str| success(on(cluster, line, ""));
    let commit = |group: &str, offset: u32| {
        ok(
            &old,
            &format!("group reset {group} --topic orders --to-offset {offset} --execute"),
        )
    };
    create_topic(&old).await;
    ok(&old, "topic create invoices");
    success(on(&old, "topic produce orders", "a\nb\nc\n"));
    commit("billing", 1);
    ok(
        &new,
        &format!("mirror add old --from {}", old.bootstrap()[0]),
    );
    ok(&new, "mirror status old --wait");

    ok(&new, "mirror promote old --topics invoices --timeout 60s");
    ok(&new, "topic delete invoices --yes");
    served(
        new.node(0).ports.admin,
        "/mirrors",
        "invoices was promoted and then deleted",
    )
    .await;
    assert!(!ok(&new, "topic list").contains("invoices"));

    ok(&new, "mirror failover old --yes");
    commit("billing", 3);
    commit("late", 3);
    ok(
        &old,
        &format!("mirror reverse back --from {} --yes", new.bootstrap()[0]),
    );
    served(
        old.node(0).ports.admin,
        "/mirrors",
        "the group late has offsets here",
    )
    .await;
    let refused = on(&old, "mirror promote back --timeout 1s", "");
    assert_fails(&refused, 1, "delete its offsets here");
    assert_fails(
        &on(&old, "mirror failover back --yes", ""),
        1,
        "late; exclude them",
    );
    ok(&old, "group delete late --yes");
    ok(&old, "mirror promote back --timeout 60s");
    assert_eq!(
        ok(&old, "topic consume orders --group billing --count 2"),
        "b\nc\n"
    );
}

#[tokio::test]
async fn a_link_is_not_removed_with_records_that_it_has_yet_to_set_aside() {
    let (old, new) = tokio::join!(standalone_with(""), standalone_with(""));
    let ok = |cluster: &ProcessCluster, line: &str| success(on(cluster, line, ""));
    create_topic(&old).await;
    ok(
        &new,
        &format!("mirror add old --from {}", old.bootstrap()[0]),
    );
    ok(&new, "mirror status old --wait");
    ok(&new, "mirror promote old --topics orders --timeout 60s");
    success(on(&new, "topic produce orders", "only here\n"));
    ok(&new, "mirror pause old");
    ok(&new, "mirror reopen old --yes");
    let remove = "mirror remove old --delete-topics --yes";
    assert_fails(&on(&new, remove, ""), 1, "not set aside yet");
    ok(&new, "mirror resume old");
    ok(&new, "mirror status old --wait");
    ok(&new, remove);
}

#[tokio::test]
async fn a_backup_of_a_standby_has_all_that_a_moved_group_has_read() {
    let folder = tempfile::tempdir().unwrap();
    let setting = format!("bucket: {{directory: {}}}", folder.path().display());
    let (source, standby) = tokio::join!(standalone_with(""), standalone_with(&setting));
    let ok = |cluster: &ProcessCluster, line: &str| success(on(cluster, line, ""));
    create_topic(&source).await;
    success(on(&source, "topic produce orders", "a\n"));
    ok(
        &standby,
        &format!("mirror add old --from {}", source.bootstrap()[0]),
    );
    ok(&standby, "mirror status old --wait");
    ok(&standby, "bucket backup");

    // The link copies a record at once, and asks for a cut only every few seconds.
    success(on(&source, "topic produce orders", "b\n"));
    ok(&standby, "topic consume orders --from-beginning --count 2");
    ok(
        &standby,
        "group reset job --topic orders --to-offset 2 --execute",
    );
    ok(&standby, "bucket backup");
    ok(&standby, "bucket restore --topic orders --as saved");
    let saved = ok(&standby, "topic consume saved --from-beginning --until-end");
    assert_eq!(saved, "a\nb\n");
}

#[tokio::test]
async fn calling_a_move_off_names_what_comes_back_and_what_a_failover_would_skip() {
    let (mut old, new) = tokio::join!(standalone_with(""), standalone_with(""));
    let ok = |line: &str| success(on(&new, line, ""));
    create_topic(&old).await;
    success(on(&old, "topic create invoices", ""));
    success(on(&old, "topic produce orders", "a\nb\n"));
    ok(&format!("mirror add old --from {}", old.bootstrap()[0]));
    ok("mirror promote old --timeout 60s");
    ok("topic delete invoices --yes");
    ok("group reset job --topic orders --to-offset 2 --execute");

    let whole = on(&new, "mirror reopen old --groups job", "");
    assert_fails(
        &whole,
        2,
        "invoices was promoted and then deleted here, and is copied again",
    );
    ok("mirror reopen old --topics orders --groups job --yes");
    let admin = new.node(0).ports.admin;
    served(admin, "/mirrors", "and is not copied again").await;
    assert!(!ok("topic list").contains("invoices"));

    old.kill(0).unwrap();
    let removal = on(&new, "mirror remove old --delete-topics", "");
    assert_fails(&removal, 2, "may have the last copy");
    let failover = "mirror failover old --yes";
    assert_fails(&on(&new, failover, ""), 1, "job; exclude them");
    ok("mirror change old --exclude-groups job");
    ok(failover);
}

#[tokio::test]
async fn a_move_is_not_called_off_for_half_of_an_application() {
    let (old, new) = tokio::join!(standalone_with(""), standalone_with(""));
    let ok = |cluster: &ProcessCluster, line: &str| success(on(cluster, line, ""));
    create_topic(&old).await;
    ok(&old, "topic create invoices");
    success(on(&old, "topic produce orders", "a\nb\n"));
    ok(
        &old,
        "group reset job --topic orders --to-offset 1 --execute",
    );
    ok(
        &new,
        &format!("mirror add old --from {}", old.bootstrap()[0]),
    );
    ok(&new, "mirror promote old --timeout 60s");
    ok(
        &new,
        "group reset job --topic orders --to-offset 2 --execute",
    );
    let reopen = |rest: &str| on(&new, &format!("mirror reopen old {rest} --yes"), "");
    assert_fails(&reopen("--topics invoices"), 1, "have run here: job");
    assert_fails(
        &reopen("--topics invoices --groups job"),
        1,
        "stays promoted",
    );

    ok(&old, "topic delete invoices --yes");
    ok(&old, "topic create invoices");
    success(on(&old, "topic produce invoices", "anew\n"));
    assert_fails(&reopen("--groups job"), 1, "has created invoices again");
    ok(&new, "topic delete invoices --yes");
    success(reopen("--groups job"));
    ok(&new, "mirror promote old --timeout 60s");
    assert_eq!(
        ok(&new, "topic consume invoices --from-beginning --until-end"),
        "anew\n"
    );
    assert_eq!(
        ok(&new, "topic consume orders --group job --count 1"),
        "b\n"
    );
}

#[tokio::test]
async fn a_backup_of_a_standby_keeps_the_offsets_of_an_excluded_group() {
    let folder = tempfile::tempdir().unwrap();
    let setting = format!("bucket: {{directory: {}}}", folder.path().display());
    let (source, standby) = tokio::join!(standalone_with(""), standalone_with(&setting));
    let ok = |line: &str| success(on(&standby, line, ""));
    create_topic(&source).await;
    success(on(&source, "topic produce orders", "a\nb\n"));
    success(on(
        &source,
        "group reset job --topic orders --to-offset 1 --execute",
        "",
    ));
    ok(&format!("mirror add old --from {}", source.bootstrap()[0]));
    ok("mirror status old --wait");
    ok("mirror change old --exclude-groups job");
    ok("mirror status old --wait");
    ok("bucket backup");
    ok("bucket restore --topic orders --as saved --offsets");
    assert_eq!(ok("topic consume saved --group job --count 1"), "b\n");
}

#[tokio::test]
async fn a_backup_names_the_copies_that_the_link_has_left_behind() {
    let folder = tempfile::tempdir().unwrap();
    let setting = format!("bucket: {{directory: {}}}", folder.path().display());
    let (old, new) = tokio::join!(standalone_with(""), standalone_with(&setting));
    let ok = |line: &str| success(on(&new, line, ""));
    success(on(&old, "topic create input output -p 1", ""));
    ok(&format!("mirror add old --from {}", old.bootstrap()[0]));
    ok("mirror status old --wait");
    ok("mirror change old --topics input");
    let backup = on(&new, "backup create", "");
    let said = String::from_utf8_lossy(&backup.stderr);
    assert!(said.contains("no longer selects them: output"), "{said}");
    success(backup);
}
