//! The procedures of docs/operate/disaster-recovery.md for backing up and restoring a cluster.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use rivven_harness::kafka::KafkaClient;
use rivven_harness::process::{ClusterOptions, Ports, ProcessCluster};

use crate::admin_http::standalone_with;
use crate::topics::{LIMIT, NODE, Topics, assert_fails, run, success};
use crate::transactions::served;

const ROLLED_BACK: &str = r#"notice{cause="logs_rolled_back""#;

pub(crate) fn backup(action: &str, backup: &Path, (flag, place): (&str, &Path)) -> Output {
    let mut command = Command::new(NODE);
    command.args(["backup", action]).arg(backup);
    run(command.arg(flag).arg(place), b"")
}

fn verify(backups: &[PathBuf]) -> Output {
    run(
        Command::new(NODE).args(["backup", "verify"]).args(backups),
        b"",
    )
}

pub(crate) fn only_log(data_dir: &Path) -> PathBuf {
    let entries = fs::read_dir(data_dir.join("logs")).unwrap();
    let mut paths = entries.map(|entry| entry.unwrap().path());
    paths.find(|path| path.join("meta").exists()).unwrap()
}

fn lines(prefix: &str) -> String {
    (0..30)
        .map(|key| format!("{key}:{prefix}-{key}\n"))
        .collect()
}

#[test]
fn a_missing_directory_with_a_date_for_its_name_is_not_taken_for_an_id() {
    assert_fails(&verify(&["20270101".into()]), 2, "20270101");
}

#[tokio::test]
async fn verify_refuses_a_backup_on_which_no_node_would_start() {
    let mut cluster = standalone_with("").await;
    cluster.stop(0, LIMIT).await.unwrap();
    let config = cluster.node(0).config_path();
    let verify_new_backup = || {
        let store = tempfile::tempdir().unwrap();
        let place = store.path().join("backup");
        success(backup("create", &place, ("--config", &config)));
        verify(&[place])
    };
    let mut other_version = fs::read(cluster.node(0).data_dir().join("STORED-LOGS")).unwrap();
    other_version[5] ^= 0x40;
    let corrupt = b"corrupt".as_slice();
    for (name, content) in [
        ("RECOVERY", corrupt),
        ("FORKS", corrupt),
        ("BOOTS", corrupt),
        ("STORED-LOGS", &other_version),
    ] {
        let file = cluster.node(0).data_dir().join(name);
        fs::write(&file, content).unwrap();
        assert_fails(&verify_new_backup(), 3, name);
        fs::remove_file(&file).unwrap();
        success(verify_new_backup());
    }
}

#[tokio::test]
async fn a_log_that_was_lost_before_the_backup_is_reported_by_verify_and_after_a_restore() {
    let mut cluster = standalone_with("").await;
    let topics = Topics::of(&cluster);
    let config = cluster.node(0).config_path();
    let data_dir = cluster.node(0).data_dir();
    let store = tempfile::tempdir().unwrap();
    let back_up = |name: &str| {
        let place = store.path().join(name);
        success(backup("create", &place, ("--config", &config)));
        [place]
    };
    topics.text("create never-written -p 1");
    topics.text("create orders -p 1 --set durability=replicated");
    topics.feed("produce orders", "first\n");
    cluster.stop(0, LIMIT).await.unwrap();
    let [early] = back_up("early");
    cluster.spawn(0).unwrap();
    cluster.wait_in_sync(LIMIT).await.unwrap();
    topics.feed("produce orders", "second\n");
    cluster.stop(0, LIMIT).await.unwrap();
    success(verify(&back_up("whole")));

    let log = only_log(&data_dir);
    fs::remove_dir_all(&log).unwrap();
    let without_log = back_up("without-log");
    assert_fails(&verify(&without_log), 3, "is missing");
    let older_log = early.join("data/logs").join(log.file_name().unwrap());
    fs::rename(older_log, &log).unwrap();
    assert_fails(&verify(&back_up("older-log")), 3, "ends at offset 1");

    fs::remove_dir_all(&data_dir).unwrap();
    success(backup("restore", &without_log[0], ("--config", &config)));
    cluster.spawn(0).unwrap();
    let admin = cluster.node(0).ports.admin;
    served(admin, "/metrics", ROLLED_BACK).await;
    cluster.wait_in_sync(LIMIT).await.unwrap();
    cluster.stop(0, LIMIT).await.unwrap();
    success(verify(&back_up("after-start")));
}

#[tokio::test]
async fn a_torn_tail_does_not_hide_an_older_log_directory_after_a_restore() {
    let mut cluster = standalone_with("").await;
    let topics = Topics::of(&cluster);
    let config = cluster.node(0).config_path();
    let data_dir = cluster.node(0).data_dir();
    topics.text("create orders -p 1 --set durability=replicated");
    topics.feed("produce orders", "first\n");
    cluster.stop(0, LIMIT).await.unwrap();
    let early = cluster.dir().join("early");
    success(backup("create", &early, ("--config", &config)));
    cluster.spawn(0).unwrap();
    cluster.wait_in_sync(LIMIT).await.unwrap();
    topics.feed("produce orders", "second\n");
    cluster.stop(0, LIMIT).await.unwrap();

    fs::remove_dir_all(data_dir.join("logs")).unwrap();
    fs::rename(early.join("data/logs"), data_dir.join("logs")).unwrap();
    let segment = only_log(&data_dir).join("00000000000000000000.log");
    let mut bytes = fs::read(&segment).unwrap();
    bytes.extend(b"torn");
    fs::write(segment, bytes).unwrap();
    let place = cluster.dir().join("backup");
    success(backup("create", &place, ("--config", &config)));
    let refused = verify(std::slice::from_ref(&place));
    assert_fails(&refused, 3, "ends at offset 1");
    assert_fails(&refused, 3, "Keep your earlier backups");

    fs::remove_dir_all(&data_dir).unwrap();
    success(backup("restore", &place, ("--config", &config)));
    cluster.spawn(0).unwrap();
    served(cluster.node(0).ports.admin, "/metrics", ROLLED_BACK).await;
}

/// After a crash, the saved positions can lack the last records, so only the stamp tells.
#[tokio::test]
async fn an_older_log_directory_is_reported_although_its_logs_reach_their_positions() {
    let mut cluster = standalone_with("").await;
    let topics = Topics::of(&cluster);
    let config = cluster.node(0).config_path();
    let logs = cluster.node(0).data_dir().join("logs");
    topics.text("create orders -p 1");
    topics.feed("produce orders", "first\n");
    cluster.stop(0, LIMIT).await.unwrap();
    let early = cluster.dir().join("early");
    success(backup("create", &early, ("--config", &config)));
    cluster.spawn(0).unwrap();
    cluster.wait_in_sync(LIMIT).await.unwrap();
    cluster.stop(0, LIMIT).await.unwrap();

    fs::remove_dir_all(&logs).unwrap();
    fs::rename(early.join("data/logs"), logs).unwrap();
    let place = cluster.dir().join("backup");
    success(backup("create", &place, ("--config", &config)));
    assert_fails(&verify(&[place]), 3, "`logs` is an older copy");
    cluster.spawn(0).unwrap();
    served(cluster.node(0).ports.admin, "/metrics", ROLLED_BACK).await;
    cluster.wait_in_sync(LIMIT).await.unwrap();
    assert_eq!(topics.text("consume orders --until-end"), "first\n");
    cluster.stop(0, LIMIT).await.unwrap();
    let again = cluster.dir().join("again");
    success(backup("create", &again, ("--config", &config)));
    success(verify(&[again]));
}

#[tokio::test]
async fn verify_reports_a_missing_log_on_a_node_that_has_left_the_isr_for_its_backup() {
    let options = ClusterOptions::with_long_timeouts();
    let mut cluster = ProcessCluster::start(options, LIMIT).await.unwrap();
    let topics = Topics::of(&cluster);
    topics.text("create orders -p 1");
    cluster.wait_in_sync(LIMIT).await.unwrap();
    topics.feed("produce orders", "first\n");
    cluster.stop(0, LIMIT).await.unwrap();
    fs::remove_dir_all(only_log(&cluster.node(0).data_dir())).unwrap();
    let config = cluster.node(0).config_path();
    let place = cluster.dir().join("backup");
    success(backup("create", &place, ("--config", &config)));
    assert_fails(&verify(&[place]), 3, "is missing");
}

#[tokio::test]
async fn verify_reports_a_log_that_is_newer_than_the_metadata() {
    let mut cluster = standalone_with("").await;
    let topics = Topics::of(&cluster);
    let config = cluster.node(0).config_path();
    cluster.stop(0, LIMIT).await.unwrap();
    let early = cluster.dir().join("early");
    success(backup("create", &early, ("--config", &config)));
    cluster.spawn(0).unwrap();
    cluster.wait_in_sync(LIMIT).await.unwrap();
    topics.text("create orders -p 1");
    topics.feed("produce orders", "first\n");
    cluster.stop(0, LIMIT).await.unwrap();
    let raft = cluster.node(0).data_dir().join("raft");
    fs::remove_dir_all(&raft).unwrap();
    fs::rename(early.join("data/raft"), raft).unwrap();
    let place = cluster.dir().join("backup");
    success(backup("create", &place, ("--config", &config)));
    assert_fails(&verify(&[place]), 3, "the metadata does not know it");
}

#[tokio::test]
async fn a_standalone_node_serves_after_a_restore() {
    let mut cluster = standalone_with("").await;
    let (topics, config) = (Topics::of(&cluster), cluster.node(0).config_path());
    topics.text("create orders -p 1");
    topics.feed("produce orders", "before\n");
    cluster.stop(0, LIMIT).await.unwrap();
    let place = cluster.dir().join("backup");
    success(backup("create", &place, ("--config", &config)));
    fs::remove_dir_all(cluster.node(0).data_dir()).unwrap();
    success(backup("restore", &place, ("--config", &config)));
    cluster.spawn(0).unwrap();
    cluster.wait_in_sync(LIMIT).await.unwrap();
    topics.feed("produce orders", "after\n");
    assert_eq!(
        topics.text("consume orders --group readers --count 2"),
        "before\nafter\n"
    );
    let metrics = served(cluster.node(0).ports.admin, "/metrics", "rivven_").await;
    assert!(!metrics.contains(ROLLED_BACK), "{metrics}");
}

#[tokio::test]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn a_cluster_is_restored_at_new_addresses_from_a_rolling_backup() {
    let options = ClusterOptions::with_long_timeouts();
    let mut cluster = ProcessCluster::start(options, LIMIT).await.unwrap();
    let (topics, kafka) = (Topics::of(&cluster), KafkaClient::new(cluster.bootstrap()));
    let store = tempfile::tempdir().unwrap();
    let backups = ["1", "2", "3"].map(|name| store.path().join(name));
    topics.text("create orders -p 3 --set retention.ms=30d");
    topics.text("create single -p 3 -r 1");
    topics.feed("produce single -K :", &lines("single"));
    let running = backup(
        "create",
        &backups[0],
        ("--config", &cluster.node(0).config_path()),
    );
    assert_fails(&running, 2, "in use");
    assert!(!backups[0].exists());

    // The cluster takes writes before each node's turn, so the three backups differ.
    let mut expected = (Vec::new(), topics.records("single"));
    for (index, place) in backups.iter().enumerate() {
        topics.feed("produce orders -K :", &lines(&format!("round-{index}")));
        let offset = i64::try_from(index).unwrap() + 1;
        let committed = kafka.commit_offset("billing", ("orders", 0), offset, LIMIT);
        committed.await.unwrap();
        expected.0 = topics.records("orders");
        cluster.stop(index, LIMIT).await.unwrap();
        success(backup(
            "create",
            place,
            ("--config", &cluster.node(index).config_path()),
        ));
        cluster.spawn(index).unwrap();
        cluster.wait_in_sync(LIMIT).await.unwrap();
    }
    assert_eq!((expected.0.len(), expected.1.len()), (90, 30));
    topics.feed("produce orders", "after the backup\n");
    assert!(success(verify(&backups)).contains("Every node"));
    assert_fails(&verify(&backups[..2]), 3, "no intact backup of node-3");

    for index in 0..3 {
        cluster.kill(index).unwrap();
    }
    refuse_what_would_lose_data(&cluster, &backups);
    let moves = [0, 1, 2].map(|index| (index, Ports::free().unwrap()));
    cluster.move_nodes(&moves).unwrap();
    for (index, place) in backups.iter().enumerate() {
        cluster.wipe(index).unwrap();
        success(backup(
            "restore",
            place,
            ("--config", &cluster.node(index).config_path()),
        ));
        cluster.spawn(index).unwrap();
    }
    cluster.wait_in_sync(LIMIT).await.unwrap();

    let (topics, kafka) = (Topics::of(&cluster), KafkaClient::new(cluster.bootstrap()));
    assert_eq!(
        (topics.records("orders"), topics.records("single")),
        expected
    );
    topics
        .expect_config("orders", "retention.ms", "2592000000")
        .await;
    let offsets = kafka.committed_offsets("billing", LIMIT).await.unwrap();
    assert_eq!(offsets["orders-0"].0, 3);
    topics.text("create later -p 1");
    for (topic, count) in [("orders", 120), ("single", 60), ("later", 30)] {
        topics.feed(&format!("produce {topic} -K :"), &lines("restored"));
        assert_eq!(topics.records(topic).len(), count);
    }
    cluster.check_no_panic().unwrap();
}

#[tokio::test]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn verify_refuses_a_backup_of_the_history_that_a_restore_has_abandoned() {
    let options = ClusterOptions::with_long_timeouts();
    let mut cluster = ProcessCluster::start(options, LIMIT).await.unwrap();
    let store = tempfile::tempdir().unwrap();
    let first = back_up_all(&mut cluster, &store.path().join("first"));
    start_all(&mut cluster).await;
    Topics::of(&cluster).text("create abandoned -p 3");
    let abandoned = back_up_all(&mut cluster, &store.path().join("abandoned"));
    for (index, place) in first.iter().enumerate() {
        cluster.wipe(index).unwrap();
        let config = cluster.node(index).config_path();
        success(backup("restore", place, ("--config", &config)));
    }
    start_all(&mut cluster).await;
    let present = back_up_all(&mut cluster, &store.path().join("present"));

    let mixed = [&present[..1], &abandoned[1..]].concat();
    assert_fails(&verify(&mixed), 3, "different histories");
    for set in [present, abandoned] {
        assert!(success(verify(&set)).contains("Every node"));
    }
}

async fn start_all(cluster: &mut ProcessCluster) {
    for index in 0..3 {
        cluster.spawn(index).unwrap();
    }
    cluster.wait_in_sync(LIMIT).await.unwrap();
}

/// Kills the three nodes, and backs them up into `folder`.
fn back_up_all(cluster: &mut ProcessCluster, folder: &Path) -> Vec<PathBuf> {
    for index in 0..3 {
        cluster.kill(index).unwrap();
    }
    fs::create_dir(folder).unwrap();
    let back_up = |index: usize| {
        let place = folder.join(index.to_string());
        let config = cluster.node(index).config_path();
        success(backup("create", &place, ("--config", &config)));
        place
    };
    (0..3).map(back_up).collect()
}

#[tokio::test]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn a_restore_waits_for_a_node_without_a_backup_until_an_operator_names_it() {
    let options = ClusterOptions::with_long_timeouts();
    let mut cluster = ProcessCluster::start(options, LIMIT).await.unwrap();
    let topics = Topics::of(&cluster);
    topics.text("create orders -p 3");
    topics.feed("produce orders -K :", &lines("kept"));
    let expected = topics.records("orders");
    let proceed = |config: &Path, missing: &str| {
        let mut command = Command::new(NODE);
        command.args(["backup", "proceed", "--without", missing, "--config"]);
        run(command.arg(config), b"")
    };
    let first = cluster.node(0).config_path();
    assert_fails(&proceed(&first, "node-3"), 2, "in use");
    (0..3).for_each(|index| cluster.kill(index).unwrap());
    assert_fails(&proceed(&first, "node-3"), 2, "does not wait for a restore");
    let store = tempfile::tempdir().unwrap();
    for index in 0..2 {
        let place = store.path().join(index.to_string());
        let config = cluster.node(index).config_path();
        success(backup("create", &place, ("--config", &config)));
        cluster.wipe(index).unwrap();
        success(backup("restore", &place, ("--config", &config)));
    }
    for wrong in ["node-1", "node-33"] {
        assert_fails(&proceed(&first, wrong), 2, "knows: node-2, node-3");
    }
    assert_fails(&proceed(&first, "node-4"), 2, "add --joined-later");
    let mut later = Command::new(NODE);
    later.args("backup proceed --without node-4 --joined-later --config".split(' '));
    assert!(success(run(later.arg(&first), b"")).contains("unable to exclude node-4"));
    assert!(success(proceed(&first, "node-3")).contains("without node-3"));
    (0..2).for_each(|index| cluster.spawn(index).unwrap());
    let kafka = KafkaClient::new(cluster.bootstrap());
    kafka.led_topic("orders", LIMIT).await.unwrap();
    assert_eq!(topics.records("orders"), expected);
    cluster.check_no_panic().unwrap();
}

#[tokio::test]
async fn a_seed_that_only_one_restored_node_lists_holds_up_all_of_them() {
    let options = ClusterOptions::with_long_timeouts();
    let mut cluster = ProcessCluster::start(options, LIMIT).await.unwrap();
    let topics = Topics::of(&cluster);
    topics.text("create orders -p 3");
    topics.feed("produce orders -K :", &lines("kept"));
    let expected = topics.records("orders");
    let store = tempfile::tempdir().unwrap();
    for index in 0..3 {
        cluster.kill(index).unwrap();
        let place = store.path().join(index.to_string());
        let config = cluster.node(index).config_path();
        success(backup("create", &place, ("--config", &config)));
        cluster.wipe(index).unwrap();
        success(backup("restore", &place, ("--config", &config)));
    }
    let config = cluster.node(0).config_path();
    let original = fs::read_to_string(&config).unwrap();
    let seed = Ports::free().unwrap().cluster;
    let later =
        format!("  initial_members:\n    - {{ node_id: node-4, cluster_addr: \"{seed}\" }}\n");
    fs::write(&config, original.replace("  initial_members:\n", &later)).unwrap();
    (0..3).for_each(|index| cluster.spawn(index).unwrap());

    // The others would go on after they have listened for 5 s.
    let mut status = Command::new(NODE);
    status.args(["status", "--wait", "--timeout", "15s", "--config"]);
    let waited = run(status.arg(&config), b"");
    let shown = String::from_utf8([waited.stdout, waited.stderr].concat()).unwrap();
    assert_eq!(waited.status.code(), Some(1), "{shown}");
    assert!(shown.contains(&format!("its seeds {seed}")), "{shown}");

    cluster.kill(0).unwrap();
    fs::write(&config, original).unwrap();
    cluster.spawn(0).unwrap();
    let kafka = KafkaClient::new(cluster.bootstrap());
    kafka.led_topic("orders", LIMIT).await.unwrap();
    assert_eq!(topics.records("orders"), expected);
}

/// Tries the commands on the stopped cluster, in directories of its own.
fn refuse_what_would_lose_data(cluster: &ProcessCluster, backups: &[PathBuf]) {
    let scratch = tempfile::tempdir().unwrap();
    let (copy, volume) = (scratch.path().join("copy"), scratch.path().join("volume"));
    let (data_dir, config) = (cluster.node(0).data_dir(), cluster.node(0).config_path());
    let (node, into_volume) = (("--config", &*config), ("--data-dir", &*volume));
    assert_fails(&backup("restore", &backups[0], node), 2, "not empty");
    assert_fails(&backup("restore", &backups[1], node), 2, "backup of node-2");
    assert_fails(&backup("create", &backups[0], node), 2, "not empty");
    assert_fails(
        &backup("create", &data_dir.join("inner"), node),
        2,
        "inside",
    );
    assert_fails(&backup("create", &copy, into_volume), 2, "not a node's");

    // The directory of a killed node is what a file system snapshot holds.
    let boots = data_dir.join("BOOTS");
    fs::set_permissions(&boots, fs::Permissions::from_mode(0o640)).unwrap();
    success(backup("create", &copy, node));
    success(verify(std::slice::from_ref(&copy)));
    // A transfer loses the time and the mode of a file.
    let copied = copy.join("data/BOOTS");
    let mut bytes = fs::read(&copied).unwrap();
    fs::remove_file(&copied).unwrap();
    fs::write(&copied, &bytes).unwrap();
    fs::create_dir_all(volume.join("lost+found")).unwrap();
    interrupt_a_restore(&copy, &volume);
    let mut start = Command::new(NODE);
    start
        .arg("--config")
        .arg(&config)
        .arg("--data-dir")
        .arg(&volume);
    assert_fails(&run(&mut start, b""), 1, "IDENTITY");
    success(backup("restore", &copy, into_volume));
    let kept = |path: &Path| fs::metadata(path).map(|m| (m.permissions(), m.modified().unwrap()));
    assert_eq!(kept(&volume.join("BOOTS")).unwrap(), kept(&boots).unwrap());

    let other = scratch.path().join("other");
    bytes[0] ^= 1;
    fs::write(&copied, &bytes).unwrap();
    assert_fails(
        &verify(std::slice::from_ref(&copy)),
        3,
        "BOOTS does not match",
    );
    assert_fails(
        &backup("restore", &copy, ("--data-dir", &other)),
        2,
        "BOOTS",
    );
    fs::remove_file(copy.join("MANIFEST.json")).unwrap();
    assert_fails(&verify(std::slice::from_ref(&copy)), 3, "did not finish");
    assert_fails(
        &backup("restore", &copy, ("--data-dir", &other)),
        2,
        "did not finish",
    );
    assert!(!other.exists());
}

/// A limit on the size of files ends the process with SIGXFSZ in the middle of the copy.
fn interrupt_a_restore(backup: &Path, data_dir: &Path) {
    let mut command = Command::new("sh");
    let script = r#"ulimit -c 0; ulimit -f 16; exec "$0" backup restore "$1" --data-dir "$2""#;
    command.args(["-c", script, NODE]).arg(backup).arg(data_dir);
    assert_eq!(run(&mut command, b"").status.code(), None);
    assert!(data_dir.join("BOOTS").exists());
}
