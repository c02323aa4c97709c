//! A copy loses records in its middle while its source has them all.

use std::fs;
use std::os::unix::fs::FileExt as _;

use rivven_harness::Failure;
use rivven_harness::process::ProcessCluster;

use crate::admin_http::standalone_with;
use crate::backup::only_log;
use crate::bucket::{files, until_says};
use crate::mirror::on;
use crate::topics::{LIMIT, assert_fails, success};
use crate::transactions::{create_topic, served};

fn ok(cluster: &ProcessCluster, line: &str) -> String {
    success(on(cluster, line, ""))
}

fn add_link(old: &ProcessCluster, new: &ProcessCluster) {
    let source = &old.bootstrap()[0];
    ok(new, &format!("mirror add old --from {source}"));
    ok(new, "mirror status old --wait");
}

/// Returns the records. The second batch takes most of the segment.
async fn write_three_batches(cluster: &ProcessCluster) -> String {
    create_topic(cluster).await;
    let lines = ["first\n", &("x".repeat(10_000) + "\n"), "third\n"];
    for line in lines {
        success(on(cluster, "topic produce orders", line));
    }
    lines.concat()
}

/// Damages that batch, and returns the command that salvages the log.
async fn stop_and_corrupt(cluster: &mut ProcessCluster) -> String {
    cluster.stop(0, LIMIT).await.unwrap();
    let data = cluster.node(0).data_dir();
    let segment = only_log(&data).join("00000000000000000000.log");
    let segment = fs::File::options().write(true).open(segment).unwrap();
    segment.write_all_at(b"rot", 5_000).unwrap();
    format!("debug log salvage {} orders-0 --yes", data.display())
}

/// Follows the advice to delete the copy, and returns the records that a promotion then has.
fn copy_again_and_promote(new: &ProcessCluster) -> String {
    ok(new, "topic delete orders --yes");
    ok(new, "mirror promote old --timeout 60s");
    ok(new, "topic consume orders --from-beginning --until-end")
}

#[tokio::test]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn a_copy_that_has_lost_an_object_is_not_promoted_until_it_is_copied_again() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path().display();
    let setting = format!("bucket: {{directory: {directory}, retry_window_secs: 0}}");
    let (old, mut new) = tokio::join!(standalone_with(""), standalone_with(&setting));
    create_topic(&old).await;
    ok(&old, "topic alter orders --set segment.ms=1000");
    add_link(&old, &new);
    let tiering = "--set remote.storage.enable=true --set local.retention.ms=1";
    ok(&new, &format!("topic alter orders {tiering}"));
    let data = new.node(0).data_dir();
    let object = |offset: usize| {
        let end = offset + 1;
        files(folder.path(), &format!("*/topics/*-0*0{offset}-0*0{end}-*")).pop()
    };
    for (offset, line) in ["a\n", "b\n", "c\n"].into_iter().enumerate() {
        success(on(&old, "topic produce orders", line));
        let tiered = new.until("only the bucket has the record", LIMIT, async |_| {
            let is_uploaded = object(offset).is_some();
            let is_local = !files(&data, &format!("*/{offset:020}.log")).is_empty();
            let tiered = (is_uploaded && !is_local).then_some(());
            tiered.ok_or_else(|| Failure::new(format!("uploaded: {is_uploaded}")))
        });
        tiered.await.unwrap();
    }
    new.kill(0).unwrap();
    fs::remove_file(object(1).unwrap()).unwrap();
    new.spawn(0).unwrap();
    new.wait_ready(LIMIT).await.unwrap();
    let consume = "topic consume orders --from-beginning --count 2 --timeout 3s";
    assert_eq!(on(&new, consume, "").stdout, b"a\n");

    let advice = "from offset 1 on; put them back if you can, or else delete the copy";
    let promote = "mirror promote old --timeout 3s";
    // The ledger gets the damage only some seconds after the reader has met it.
    assert_fails(&on(&new, promote, ""), 1, advice);
    until_says(&mut new, "mirror status old", advice).await;
    ok(&new, "bucket skip orders -p 0 --offset 1 --yes");
    until_says(&mut new, "bucket status --json", r#""problems":[]"#).await;
    assert_fails(&on(&new, promote, ""), 1, advice);

    assert_eq!(copy_again_and_promote(&new), "a\nb\nc\n");
}

#[tokio::test]
async fn a_corrupt_copy_is_copied_again_instead_of_salvaged() {
    let (old, mut new) = tokio::join!(standalone_with(""), standalone_with(""));
    let records = write_three_batches(&old).await;
    add_link(&old, &new);
    let salvage = stop_and_corrupt(&mut new).await;
    assert_fails(&on(&new, &salvage, ""), 2, "delete the topic here");
    new.spawn(0).unwrap();
    let admin = new.node(0).ports.admin;
    served(admin, "/api/overview", "an unclean election cannot").await;
    assert_eq!(copy_again_and_promote(&new), records);
}

#[tokio::test]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn a_salvaged_primary_is_verified_and_copied_again_before_it_takes_over() {
    let (mut old, new) = tokio::join!(standalone_with(""), standalone_with(""));
    let records = write_three_batches(&old).await;
    add_link(&old, &new);
    let salvage = stop_and_corrupt(&mut old).await;
    ok(&new, "mirror failover old --yes");
    ok(&old, &salvage);
    old.spawn(0).unwrap();
    old.wait_in_sync(LIMIT).await.unwrap();

    let source = &new.bootstrap()[0];
    let reversed = on(
        &old,
        &format!("mirror reverse old --from {source} --yes"),
        "",
    );
    let said = format!("{reversed:?}");
    assert!(said.contains("run `mirror verify` before"), "{said}");
    ok(&old, "mirror status old --wait");
    assert_fails(&on(&old, "mirror verify old", ""), 1, "differs at offset 1");
    assert_eq!(copy_again_and_promote(&old), records);
}
