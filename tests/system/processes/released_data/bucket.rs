//! The tiered topics and the backups in a release's bucket.

use std::path::PathBuf;

use rivven_tests::process::ProcessCluster;
use rivven_tests::{Failure, wait};
use serde_json::Value;

use super::{FOURTH, Release, append, compare, online, start, unpack};
use crate::processes::{LIMIT, pass};

/// The members of an archive that [`CONFIG`] names.
pub(super) const MEMBERS: [&str; 2] = ["bucket", "backup.key"];
pub(super) const CONFIG: &str =
    "  bucket:\n    directory: ../bucket\n    backup_key_file: ../backup.key\n";

pub(super) fn is_tiered(topic: &Value) -> bool {
    topic["configs"]["remote.storage.enable"] == "true"
}

/// The segments of all logs of all nodes, as text.
fn local_segments(cluster: &ProcessCluster) -> String {
    let list = |dir: PathBuf| std::fs::read_dir(dir).unwrap().map(|e| e.unwrap().path());
    let nodes = cluster.nodes().iter();
    let logs = nodes.flat_map(|node| list(node.data_dir().join("logs")));
    let files = logs.filter(|path| path.is_dir()).flat_map(list);
    let segments = files.filter(|path| path.extension().is_some_and(|found| found == "log"));
    let bytes = segments.flat_map(|path| std::fs::read(path).unwrap());
    String::from_utf8_lossy(&Vec::from_iter(bytes)).into_owned()
}

/// No stopped node has the first records of the history, so a read from offset 0 needs the bucket.
pub(super) fn check_history_is_remote(cluster: &ProcessCluster, contents: &Value) {
    let local = local_segments(cluster);
    let is_local = |partition: &Value| {
        let first = &partition["records"][0];
        assert_eq!(first["offset"], 0);
        assert_eq!(first["codec"], "none");
        local.contains(first["value"].as_str().unwrap())
    };
    let topics = &contents["topics"];
    assert!(is_local(&topics["forever"]["partitions"][0]));
    let history = contents["bucket"]["history"].as_str().unwrap();
    let partitions = topics[history]["partitions"].as_array().unwrap();
    assert!(!partitions.iter().any(is_local));
}

/// The cluster has the stored schedule, and every backup is intact.
pub(super) async fn check(cluster: &ProcessCluster, stored: &Value) -> Result<(), Failure> {
    let status = async || online(cluster, "bucket status").await;
    let status = wait::until("the bucket has a status", LIMIT, status).await?;
    assert_eq!(status["schedule"], stored["schedule"]);
    for id in stored["backups"].as_array().unwrap() {
        let verified = online(cluster, &format!("bucket verify {id}")).await?;
        assert!(verified["bytes"].as_u64().unwrap() > 0, "{verified}");
    }
    Ok(())
}

/// A new cluster restores the newest backup, serves all of it, and takes new records.
async fn restores_without_loss(release: Release) {
    let (mut cluster, contents) = unpack(release, Vec::new(), &[]).await;
    let contents = &contents["bucket_backup"];
    let sasl = start(&mut cluster, contents).await;
    // A new cluster refuses until it has reached its metadata level and marked the bucket.
    let rehearse = async || online(&cluster, "bucket restore --dry-run").await;
    let accepted = wait::until("the restore is accepted", LIMIT, rehearse).await;
    pass(&cluster, accepted);
    pass(&cluster, online(&cluster, "bucket restore").await);
    cluster.wait_in_sync(LIMIT).await.unwrap();
    compare(&cluster, sasl.as_deref(), contents).await;
    for (name, old) in contents["topics"].as_object().unwrap() {
        if contents["transactions"]["topic"] != *name {
            append(&cluster, name, old).await;
        }
    }
    cluster.wait_in_sync(LIMIT).await.unwrap();
    cluster.check_no_panic().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn bucket_backup_of_f6558830_restores_whole() {
    restores_without_loss(FOURTH).await;
}
