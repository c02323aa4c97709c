//! A directory as the bucket. `cargo xtask compat bucket` has the scenarios with S3.

use rivven_harness::process::{ClusterOptions, Ports, ProcessCluster, Site};

use crate::admin_http::{standalone_of, standalone_with};
use crate::mirror::on;
use crate::topics::{LIMIT, assert_fails, success};
use crate::transactions::{create_topic, served};

#[tokio::test]
async fn a_backup_brings_back_a_topic_and_then_the_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let setting = format!("bucket: {{directory: {}}}", folder.path().display());
    let (mut old, mut new) = tokio::join!(standalone_with(&setting), standalone_with(&setting));
    let ok = |cluster: &ProcessCluster, line: &str| success(on(cluster, line, ""));
    let produce =
        |cluster: &ProcessCluster, lines| success(on(cluster, "topic produce orders", lines));
    create_topic(&old).await;
    produce(&old, "a\nb\n");
    assert_fails(&on(&new, "bucket restore", ""), 2, "no backup");
    ok(&old, "bucket backup");
    ok(&old, "topic delete orders --yes");
    ok(
        &old,
        "bucket restore --topic orders --set remote.storage.enable=true",
    );
    produce(&old, "c\n");
    ok(
        &old,
        "group reset billing --topic orders --to-offset 1 --execute",
    );
    ok(&old, "bucket backup");
    served(
        old.node(0).ports.admin,
        "/metrics",
        "rivven_bucket_pending_bytes 0",
    )
    .await;
    produce(&old, "after the backup\n");
    old.kill(0).unwrap();

    ok(&new, "bucket verify");
    ok(&new, "bucket restore");
    produce(&new, "d\n");
    new.kill(0).unwrap();
    new.spawn(0).unwrap();
    new.wait_ready(LIMIT).await.unwrap();
    assert_eq!(
        ok(&new, "topic consume orders --group billing --count 3"),
        "b\nc\nd\n"
    );
}

#[tokio::test]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn an_outage_that_fills_the_disk_loses_nothing_and_ends_by_itself() {
    if !crate::tools::has_tool("unshare") {
        return;
    }
    let (folder, mut options) = (
        tempfile::tempdir().unwrap(),
        ClusterOptions::with_long_timeouts(),
    );
    let [bucket, away] = ["bucket", "away"].map(|name| folder.path().join(name));
    options.sites = vec![Site {
        prefix: crate::faults::SMALL_DISK.map(Into::into).into(),
        ..Site::plain(Ports::free().unwrap())
    }];
    let node = standalone_of(
        options,
        &format!("bucket: {{directory: {}}}", bucket.display()),
    )
    .await;
    let (ok, admin) = (
        |line: &str| success(on(&node, line, "")),
        node.node(0).ports.admin,
    );
    let record = |number: usize| format!("{number:09}").repeat(100_000) + "\n";
    let produce = |number, timeout| {
        on(
            &node,
            &format!("topic produce orders --timeout {timeout}"),
            &record(number),
        )
        .status
        .success()
    };
    create_topic(&node).await;
    ok("bucket backup");
    ok("topic alter orders --set remote.storage.enable=true --set local.retention.ms=1s");

    std::fs::rename(&bucket, &away).unwrap();
    std::fs::write(&bucket, "not a directory").unwrap();
    let accepted = (0..300)
        .take_while(|number| produce(*number, "10s"))
        .count();
    assert!((50..250).contains(&accepted), "{accepted}");
    served(admin, "/api/overview", "A disk is full.").await;
    std::fs::remove_file(&bucket).unwrap();
    std::fs::rename(&away, &bucket).unwrap();

    assert!((accepted..300).all(|number| produce(number, "60s")));
    let read = ok("topic consume orders --from-beginning --count 300");
    assert!(read.split_inclusive('\n').eq((0..300).map(record)));
}
