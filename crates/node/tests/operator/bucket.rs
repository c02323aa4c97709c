//! A directory as the bucket. `cargo xtask compat bucket` has the scenarios with S3.

use rivven_harness::process::ProcessCluster;

use crate::admin_http::standalone_with;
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
