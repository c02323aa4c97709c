//! A directory as the bucket. `cargo xtask compat bucket` has the scenarios with S3.

use std::path::Path;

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
    // A disk needs room for the records of the retry window. This one lacks it for the default.
    let setting = format!(
        "bucket: {{directory: {}, retry_window_secs: 10}}",
        bucket.display()
    );
    let node = standalone_of(options, &setting).await;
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

#[tokio::test]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn local_records_are_uploaded_again_after_damage_and_after_the_loss_of_the_bucket() {
    let folder = tempfile::tempdir().unwrap();
    let bucket = folder.path().join("bucket");
    let mut node = standalone_with(&format!(
        "bucket: {{directory: {}, retry_window_secs: 0}}",
        bucket.display()
    ))
    .await;
    let ok = |node: &ProcessCluster, line: &str| success(on(node, line, ""));
    let heals = async |node: &mut ProcessCluster| {
        let healed = node.until("a new backup is intact", LIMIT, async |node| {
            let is_intact = ["bucket backup", "bucket verify"]
                .map(|line| on(node, line, "").status.success())
                == [true; 2];
            is_intact
                .then_some(())
                .ok_or_else(|| rivven_harness::Failure::new(ok(node, "bucket status")))
        });
        healed.await.unwrap();
    };
    create_topic(&node).await;
    ok(&node, "bucket backup");
    ok(&node, "topic alter orders --set remote.storage.enable=true");
    for line in ["a\n", "b\n", "c\n"] {
        success(on(&node, "topic produce orders", line));
        ok(&node, "bucket backup");
    }
    assert_fails(&on(&node, "bucket accept --yes", ""), 2, "already");
    let mut find = std::process::Command::new("find");
    let second = success(
        find.arg(&bucket)
            .args(["-name", "*-0*01-0*02-*"])
            .output()
            .unwrap(),
    );
    std::fs::write(second.trim(), "damaged").unwrap();
    assert_eq!(on(&node, "bucket verify", "").status.code(), Some(3));
    heals(&mut node).await;

    std::fs::remove_dir_all(&bucket).unwrap();
    assert_fails(&on(&node, "bucket list", ""), 1, "bucket accept");
    success(on(&node, "topic produce orders", "d\n"));
    served(node.node(0).ports.admin, "/api/overview", "bucket_failing").await;
    ok(&node, "topic alter orders --set local.retention.ms=1");
    assert!(!bucket.exists());
    ok(&node, "bucket accept --yes");
    heals(&mut node).await;
    ok(&node, "bucket restore --topic orders --as again");
    assert_eq!(
        ok(&node, "topic consume again --from-beginning --count 4"),
        "a\nb\nc\nd\n"
    );
}

pub(crate) fn files(bucket: &Path, pattern: &str) -> Vec<String> {
    let mut find = std::process::Command::new("find");
    find.arg(bucket).args(["-type", "f", "-path", pattern]);
    let mut names = Vec::from_iter(success(find.output().unwrap()).lines().map(str::to_owned));
    names.sort();
    names
}

pub(crate) async fn until_says(node: &mut ProcessCluster, line: &str, text: &str) {
    let said = node.until(text, LIMIT, async |node| {
        let shown = String::from_utf8(on(node, line, "").stdout).unwrap();
        shown
            .contains(text)
            .then_some(())
            .ok_or_else(|| rivven_harness::Failure::new(shown))
    });
    said.await.unwrap();
}

#[tokio::test]
async fn a_restore_without_one_object_is_refused_and_then_names_what_it_has_skipped() {
    let folder = tempfile::tempdir().unwrap();
    let setting = format!("bucket: {{directory: {}}}", folder.path().display());
    let (old, new) = tokio::join!(standalone_with(&setting), standalone_with(&setting));
    create_topic(&old).await;
    for line in ["a\n", "b\n", "c\n"] {
        success(on(&old, "topic produce orders", line));
        success(on(&old, "bucket backup", ""));
    }
    let second = files(folder.path(), "*/topics/*-0*01-0*02-*");
    std::fs::remove_file(&second[0]).unwrap();

    assert_fails(&on(&new, "bucket restore", ""), 2, "--accept-loss");
    let restored = on(&new, "bucket restore --accept-loss", "");
    let said = String::from_utf8_lossy(&restored.stdout);
    assert_eq!(restored.status.code(), Some(3), "{restored:?}");
    assert!(said.contains("orders-0"), "{said}");
    let read = on(&new, "topic consume orders --from-beginning --count 2", "");
    assert_eq!(success(read), "a\nc\n");
}

#[tokio::test]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn skipping_a_lost_object_gives_up_only_its_records() {
    let folder = tempfile::tempdir().unwrap();
    let setting = format!(
        "bucket: {{directory: {}, retry_window_secs: 0}}",
        folder.path().display()
    );
    let mut node = standalone_with(&setting).await;
    create_topic(&node).await;
    let tiering =
        "--set remote.storage.enable=true --set local.retention.ms=1 --set segment.ms=1000";
    success(on(&node, &format!("topic alter orders {tiering}"), ""));
    for line in ["a\n", "b\n", "c\n"] {
        success(on(&node, "topic produce orders", line));
        success(on(&node, "bucket backup", ""));
    }
    let data = node.node(0).data_dir();
    let trimmed = node.until("only the bucket has the records", LIMIT, async |_| {
        let segments = files(&data, "*/0000000000000000000[012].log");
        segments
            .is_empty()
            .then_some(())
            .ok_or_else(|| rivven_harness::Failure::new(segments.concat()))
    });
    trimmed.await.unwrap();
    node.kill(0).unwrap();
    std::fs::remove_file(&files(folder.path(), "*/topics/*-0*01-0*02-*")[0]).unwrap();
    node.spawn(0).unwrap();
    node.wait_ready(LIMIT).await.unwrap();

    let consume = "topic consume orders --from-beginning --count 2";
    assert_eq!(
        on(&node, &format!("{consume} --timeout 3s"), "").stdout,
        b"a\n"
    );
    until_says(&mut node, "status", "bucket skip").await;
    assert_fails(
        &on(&node, "bucket skip orders -p 0 --offset 0 --yes", ""),
        2,
        "no damaged object",
    );
    success(on(&node, "bucket skip orders -p 0 --offset 1 --yes", ""));
    assert_eq!(success(on(&node, consume, "")), "a\nc\n");
    until_says(&mut node, "bucket status --json", r#""problems":[]"#).await;
    success(on(&node, "bucket backup", ""));
    success(on(&node, "bucket verify", ""));
}

#[tokio::test]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn a_backup_is_cancelled_without_its_bucket_and_the_bucket_is_given_up() {
    let folder = tempfile::tempdir().unwrap();
    let [bucket, away] = ["bucket", "away"].map(|name| folder.path().join(name));
    let setting = format!(
        "bucket: {{directory: {}, backup_bytes_per_second: 1048576}}",
        bucket.display()
    );
    let mut node = standalone_with(&setting).await;
    create_topic(&node).await;
    let records = format!("{}\n", "0123456789".repeat(50_000)).repeat(60);
    success(on(&node, "topic produce orders", &records));
    success(on(&node, "bucket schedule --every 1h --keep 2", ""));
    until_says(&mut node, "bucket status", "retention and compaction wait").await;
    std::fs::rename(&bucket, &away).unwrap();
    success(on(&node, "bucket cancel-backup", ""));
    assert!(!success(on(&node, "bucket status", "")).contains("compaction wait"));

    assert_fails(
        &on(&node, "bucket give-up --yes", ""),
        2,
        "still has a bucket",
    );
    node.kill(0).unwrap();
    let yaml = std::fs::read_to_string(node.node(0).config_path()).unwrap();
    node.node(0).configure(&yaml.replace(&setting, "")).unwrap();
    node.spawn(0).unwrap();
    node.wait_ready(LIMIT).await.unwrap();
    success(on(&node, "bucket give-up --yes", ""));
    success(on(&node, "status --wait", ""));
}

#[tokio::test]
async fn after_a_failed_check_and_a_restart_no_backup_is_pruned_or_shares_the_damage() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = standalone_with(&format!(
        "bucket: {{directory: {}}}",
        folder.path().display()
    ))
    .await;
    create_topic(&node).await;
    for line in ["a\n", "b\n"] {
        success(on(&node, "topic produce orders", line));
        success(on(&node, "bucket backup", ""));
    }
    std::fs::write(&files(folder.path(), "*/topics/*")[1], "damaged").unwrap();
    assert_eq!(on(&node, "bucket verify", "").status.code(), Some(3));
    node.kill(0).unwrap();
    node.spawn(0).unwrap();
    node.wait_ready(LIMIT).await.unwrap();
    served(node.node(0).ports.admin, "/api/overview", "bucket_damaged").await;
    let prune = "bucket prune --keep 1 --yes";
    assert_fails(&on(&node, prune, ""), 2, "take a backup first");
    success(on(&node, "bucket backup", ""));
    success(on(&node, "bucket verify", ""));
    success(on(&node, prune, ""));
    until_says(&mut node, "bucket status --json", r#""problems":[]"#).await;
}

#[tokio::test]
async fn a_missing_manifest_is_a_finding_after_the_next_backup_too() {
    let folder = tempfile::tempdir().unwrap();
    let setting = format!("bucket: {{directory: {}}}", folder.path().display());
    let mut node = standalone_with(&setting).await;
    create_topic(&node).await;
    success(on(&node, "bucket backup", ""));
    let manifest = files(folder.path(), "*/backups/*").remove(0);
    std::fs::remove_file(&manifest).unwrap();
    success(on(&node, "bucket backup --full", ""));
    until_says(&mut node, "bucket status", "manifest is missing").await;
    let id = manifest.rsplit('/').next().unwrap();
    let checked = on(&node, &format!("bucket verify {id}"), "");
    assert_eq!(checked.status.code(), Some(3), "{checked:?}");
}
