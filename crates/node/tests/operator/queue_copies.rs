//! Backups, mirrors and dead letters of a queue whose workers have not seen the latest changes to its topic.

use std::fs;

use rivven_harness::kafka::{KafkaClient, ShareMember};
use rivven_harness::process::ProcessCluster;

use crate::admin_http::standalone_with;
use crate::backup::{backup, only_log};
use crate::bucket::files;
use crate::mirror::on;
use crate::queues::{join, join_partition};
use crate::topics::{LIMIT, assert_fails, success};
use crate::transactions::served;

const ACCEPT: i8 = 1;
const REJECT: i8 = 3;

fn ok(cluster: &ProcessCluster, line: &str) -> String {
    success(on(cluster, line, ""))
}

fn produce(cluster: &ProcessCluster, partition: i32, lines: &str) {
    let line = format!("topic produce orders --partition {partition}");
    success(on(cluster, &line, lines));
}

async fn start_again(cluster: &mut ProcessCluster) {
    cluster.spawn(0).unwrap();
    cluster.wait_in_sync(LIMIT).await.unwrap();
}

fn create_queue_with_one_job(cluster: &ProcessCluster) {
    ok(cluster, "topic create orders -p 1");
    produce(cluster, 0, "kept\n");
    for config in [
        "share.auto.offset.reset=earliest",
        "errors.deadletterqueue.topic.name=dead",
        "errors.deadletterqueue.copy.record.enable=false",
    ] {
        ok(cluster, &format!("group config workers --set {config}"));
    }
}

/// Adds two jobs to the first one. A worker accepts two, rejects the last, and leaves.
async fn finish_three_jobs(cluster: &ProcessCluster) {
    ok(cluster, "topic create dead -p 1");
    produce(cluster, 0, "lost\nrejected\n");
    let client = KafkaClient::new(cluster.bootstrap());
    let (mut member, held) = join(&client, "one").await;
    assert_eq!(held, "kept1 lost1 rejected1");
    let outcomes = [(0, ACCEPT), (1, ACCEPT), (2, REJECT)];
    member.acknowledge(&outcomes).await.unwrap();
    let admin = cluster.node(0).ports.admin;
    served(admin, "/api/groups", r#""dead_lettered":1"#).await;
    ok(cluster, "group remove-member workers --member one");
    let latest = "group config workers --set share.auto.offset.reset=latest";
    ok(cluster, latest);
}

/// The queue finishes three jobs. The log of `orders` then loses all but the first.
async fn lose_finished_jobs(cluster: &mut ProcessCluster) {
    create_queue_with_one_job(cluster);
    cluster.stop(0, LIMIT).await.unwrap();
    let log = only_log(&cluster.node(0).data_dir());
    let early = cluster.dir().join("early");
    let config = cluster.node(0).config_path();
    success(backup("create", &early, ("--config", &config)));

    start_again(cluster).await;
    finish_three_jobs(cluster).await;

    cluster.stop(0, LIMIT).await.unwrap();
    fs::remove_dir_all(&log).unwrap();
    fs::rename(only_log(&early.join("data")), log).unwrap();
    start_again(cluster).await;
}

fn add_jobs_and_a_partition(cluster: &ProcessCluster) {
    ok(cluster, "topic alter orders --partitions 2");
    produce(cluster, 0, "a\nb\nc\n");
    produce(cluster, 1, "d\n");
}

async fn assert_all_new_jobs_arrive(cluster: &ProcessCluster) {
    let client = KafkaClient::new(cluster.bootstrap());
    assert_eq!(join_partition(&client, "one", 0).await.1, "a1 b1 c1");
    assert_eq!(join_partition(&client, "one", 1).await.1, "d1");
}

#[tokio::test]
async fn a_restored_queue_gets_the_jobs_after_a_lost_tail_and_those_of_an_added_partition() {
    let folder = tempfile::tempdir().unwrap();
    let setting = format!("bucket: {{directory: {}}}", folder.path().display());
    let (mut old, new) = tokio::join!(standalone_with(&setting), standalone_with(&setting));
    lose_finished_jobs(&mut old).await;
    add_jobs_and_a_partition(&old);
    ok(&old, "backup create");
    old.kill(0).unwrap();
    ok(&new, "backup restore");
    assert_all_new_jobs_arrive(&new).await;
}

#[tokio::test]
async fn a_promoted_queue_gets_the_jobs_after_a_lost_tail_and_those_of_an_added_partition() {
    let (mut old, new) = tokio::join!(standalone_with(""), standalone_with(""));
    lose_finished_jobs(&mut old).await;
    add_jobs_and_a_partition(&old);
    let source = &old.bootstrap()[0];
    ok(&new, &format!("mirror add old --from {source}"));
    ok(&new, "mirror status old --wait");
    ok(&new, "mirror promote old");
    assert_all_new_jobs_arrive(&new).await;
}

#[tokio::test]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn the_backup_of_a_standby_has_those_jobs_too() {
    let folder = tempfile::tempdir().unwrap();
    let setting = format!("bucket: {{directory: {}}}", folder.path().display());
    let (mut old, mut standby, new) = tokio::join!(
        standalone_with(""),
        standalone_with(&setting),
        standalone_with(&setting)
    );
    lose_finished_jobs(&mut old).await;
    add_jobs_and_a_partition(&old);
    let source = &old.bootstrap()[0];
    ok(&standby, &format!("mirror add old --from {source}"));
    ok(&standby, "mirror status old --wait");
    ok(&standby, "backup create");
    standby.kill(0).unwrap();
    ok(&new, "backup restore");
    assert_all_new_jobs_arrive(&new).await;
}

#[tokio::test]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn a_queue_reads_a_partition_that_is_newer_than_the_cut_from_its_beginning() {
    let folder = tempfile::tempdir().unwrap();
    let setting = format!("bucket: {{directory: {}}}", folder.path().display());
    let (mut old, standby, new) = tokio::join!(
        standalone_with(""),
        standalone_with(&setting),
        standalone_with(&setting)
    );
    ok(&old, "topic create orders bulk -p 1");
    let reset = "group reset workers --share --topic orders --to-earliest --execute";
    ok(&old, reset);
    let source = &old.bootstrap()[0];
    ok(
        &standby,
        &format!("mirror add old --from {source} --max-rate 100KiB"),
    );
    ok(&standby, "mirror status old --wait");
    ok(&standby, "backup create");
    // The link needs over a minute for these records, and reaches no later cut until then.
    let bulk = format!("{}\n", "x".repeat(1_000)).repeat(8_000);
    success(on(&old, "topic produce bulk", &bulk));
    ok(&old, "topic alter orders --partitions 2");
    let admin = standby.node(0).ports.admin;
    served(admin, "/api/topics?filter=orders", r#""partitions":2"#).await;
    old.kill(0).unwrap();

    ok(&standby, "backup create");
    ok(&new, "backup restore");
    ok(&standby, "mirror failover old --whole-transactions --yes");
    for cluster in [&new, &standby] {
        assert_eq!(ok(cluster, "topic consume bulk --until-end"), "");
        produce(cluster, 0, "a\nb\nc\n");
        produce(cluster, 1, "d\n");
        assert_all_new_jobs_arrive(cluster).await;
    }
}

#[tokio::test]
async fn an_idle_queue_goes_back_and_its_dead_letter_does_not_stand_for_a_new_job() {
    let mut cluster = standalone_with("").await;
    lose_finished_jobs(&mut cluster).await;
    produce(&cluster, 0, "a\nb\nc\n");
    // The status page asks no leader, so it shows the stored progress.
    served(cluster.node(0).ports.admin, "/api/groups", r#""lag":3"#).await;
    let shown = ok(&cluster, "group redrive workers --yes");
    assert!(shown.contains("Skipped 1"), "{shown}");
    let records = ok(&cluster, "topic consume orders --until-end");
    assert_eq!(records, "kept\na\nb\nc\n");
}

#[tokio::test]
async fn a_dead_letter_finds_its_job_in_a_promoted_mirror() {
    let (old, new) = tokio::join!(standalone_with(""), standalone_with(""));
    create_queue_with_one_job(&old);
    finish_three_jobs(&old).await;
    let source = &old.bootstrap()[0];
    ok(&new, &format!("mirror add old --from {source}"));
    ok(&new, "mirror status old --wait");
    ok(&new, "mirror promote old");
    ok(&new, "group redrive workers --yes");
    let sent = ok(&new, "topic consume orders --offset 3 --until-end");
    assert_eq!(sent, "rejected\n");
}

/// Moves a queue to `new` through a link with these options, and then runs a redrive there.
async fn move_and_redrive(old: &ProcessCluster, new: &ProcessCluster, options: &str) {
    create_queue_with_one_job(old);
    finish_three_jobs(old).await;
    let source = &old.bootstrap()[0];
    ok(new, &format!("mirror add old --from {source}{options}"));
    ok(new, "mirror status old --wait");
    ok(new, "mirror promote old");
    ok(new, "group redrive workers --yes");
}

async fn run_a_worker(new: &ProcessCluster) {
    join(&KafkaClient::new(new.bootstrap()), "one").await;
    ok(new, "group remove-member workers --member one");
}

#[tokio::test]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn a_redrive_that_the_link_excludes_does_not_stay_behind_its_queue() {
    let (old, new) = tokio::join!(standalone_with(""), standalone_with(""));
    move_and_redrive(&old, &new, " --exclude-groups workers.redrive").await;
    run_a_worker(&new).await;
    let reopen = "mirror reopen old --yes --groups workers --topics orders,dead";
    assert_fails(&on(&new, reopen, ""), 1, "offsets; delete the group");
    ok(&new, "group delete workers.redrive --yes");
    ok(&new, reopen);
    ok(&new, "mirror status old --wait");
    ok(&new, "mirror promote old");
    ok(&new, "group redrive workers --yes");
    let sent = ok(&new, "topic consume orders --offset 3 --until-end");
    assert_eq!(sent, "rejected\n");
}

#[tokio::test]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn a_redrive_is_called_off_with_its_queue() {
    let (old, new) = tokio::join!(standalone_with(""), standalone_with(""));
    move_and_redrive(&old, &new, "").await;
    run_a_worker(&new).await;
    call_off_and_redrive_again(&new);
}

#[tokio::test]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn a_redrive_is_called_off_with_a_queue_that_has_not_run() {
    let (old, new) = tokio::join!(standalone_with(""), standalone_with(""));
    move_and_redrive(&old, &new, "").await;
    call_off_and_redrive_again(&new);
}

fn call_off_and_redrive_again(new: &ProcessCluster) {
    let reopen = "mirror reopen old --yes --groups workers --topics orders";
    assert_fails(&on(new, reopen, ""), 1, "reopen that topic too");
    ok(new, &format!("{reopen},dead"));
    // The source has never had a redrive, so it has no offsets for that group.
    let advice = "workers.redrive has offsets here that the source lacks";
    assert_fails(&on(new, "mirror promote old", ""), 1, advice);
    ok(new, "group delete workers.redrive --yes");
    ok(new, "mirror status old --wait");
    ok(new, "mirror promote old");
    ok(new, "group redrive workers --yes");
    let sent = ok(new, "topic consume orders --offset 3 --until-end");
    assert_eq!(sent, "rejected\n");
}

#[tokio::test]
async fn a_redrive_skips_no_letter_whose_job_it_may_not_read() {
    let cluster = &standalone_with("").await;
    create_queue_with_one_job(cluster);
    finish_three_jobs(cluster).await;
    ok(cluster, "topic create side -p 1");
    ok(cluster, "group delete-offsets workers --topic orders --yes");
    let redrive = "group redrive workers --to side --yes";
    assert_fails(&on(cluster, redrive, ""), 2, "set a position");
    ok(
        cluster,
        "group reset workers --topic orders --to-latest --execute",
    );
    ok(cluster, redrive);
    assert_eq!(ok(cluster, "topic consume side --until-end"), "rejected\n");
}

#[tokio::test]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn a_restored_queue_goes_back_if_its_log_is_lost_before_its_first_fetch() {
    let folder = tempfile::tempdir().unwrap();
    let setting = format!("bucket: {{directory: {}}}", folder.path().display());
    let (mut old, mut new) = tokio::join!(standalone_with(&setting), standalone_with(&setting));
    create_queue_with_one_job(&old);
    finish_three_jobs(&old).await;
    ok(&old, "backup create");
    old.kill(0).unwrap();
    ok(&new, "backup restore");
    // This waits for the leader's check, which would otherwise come within 5 s.
    ok(&new, "group describe workers");
    new.stop(0, LIMIT).await.unwrap();
    fs::remove_dir_all(new.node(0).data_dir().join("logs")).unwrap();
    start_again(&mut new).await;
    add_jobs_and_a_partition(&new);
    assert_all_new_jobs_arrive(&new).await;
}

#[tokio::test]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn a_standby_that_has_lost_its_logs_can_be_backed_up_only_after_a_failover() {
    let folder = tempfile::tempdir().unwrap();
    let setting = format!("bucket: {{directory: {}}}", folder.path().display());
    let (mut old, mut standby, new) = tokio::join!(
        standalone_with(""),
        standalone_with(&setting),
        standalone_with(&setting)
    );
    create_queue_with_one_job(&old);
    finish_three_jobs(&old).await;
    let source = &old.bootstrap()[0];
    ok(&standby, &format!("mirror add old --from {source}"));
    ok(&standby, "mirror status old --wait");
    ok(&standby, "backup create");
    old.kill(0).unwrap();
    standby.stop(0, LIMIT).await.unwrap();
    fs::remove_dir_all(standby.node(0).data_dir().join("logs")).unwrap();
    start_again(&mut standby).await;

    let refused = on(&standby, "backup create", "");
    assert_fails(&refused, 1, "has lost records of the cut");
    ok(&standby, "mirror failover old --yes");
    add_jobs_and_a_partition(&standby);
    ok(&standby, "backup create");
    standby.kill(0).unwrap();
    ok(&new, "backup restore");
    assert_all_new_jobs_arrive(&new).await;
}

#[tokio::test]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn a_queue_that_runs_on_a_standby_goes_back_when_both_sides_lose_its_jobs() {
    let (mut old, mut standby) = tokio::join!(standalone_with(""), standalone_with(""));
    ok(&old, "topic create orders -p 1");
    produce(&old, 0, "lost\n");
    let source = &old.bootstrap()[0];
    ok(&standby, &format!("mirror add old --from {source}"));
    ok(&standby, "mirror status old --wait");
    let earliest = "group config workers --set share.auto.offset.reset=earliest";
    ok(&standby, earliest);
    let client = KafkaClient::new(standby.bootstrap());
    let (mut member, _) = join(&client, "one").await;
    member.acknowledge(&[(0, ACCEPT)]).await.unwrap();
    ok(&standby, "group remove-member workers --member one");
    for cluster in [&mut standby, &mut old] {
        cluster.stop(0, LIMIT).await.unwrap();
        fs::remove_dir_all(cluster.node(0).data_dir().join("logs")).unwrap();
    }
    start_again(&mut old).await;
    produce(&old, 0, "a\nb\n");
    start_again(&mut standby).await;
    served(standby.node(0).ports.admin, "/api/groups", r#""lag":2"#).await;
}

#[tokio::test]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn a_queue_keeps_its_acknowledgements_while_its_restore_is_stalled() {
    let folder = tempfile::tempdir().unwrap();
    let setting = format!("bucket: {{directory: {}}}", folder.path().display());
    let (mut old, mut new) = tokio::join!(standalone_with(&setting), standalone_with(&setting));
    create_queue_with_one_job(&old);
    finish_three_jobs(&old).await;
    ok(&old, "backup create");
    old.kill(0).unwrap();
    let objects = files(folder.path(), "*/topics/*");
    let intact = Vec::from_iter(objects.iter().map(|path| fs::read(path).unwrap()));
    for (path, bytes) in objects.iter().zip(&intact) {
        fs::write(path, vec![0; bytes.len()]).unwrap();
    }
    assert_fails(&on(&new, "backup restore", ""), 1, "stalled");

    let client = KafkaClient::new(new.bootstrap());
    let early = ShareMember::join(&client, ("workers", "early"), ("orders", 0));
    assert!(early.await.unwrap().fetch().await.is_err());
    ok(&new, "group remove-member workers --member early");
    new.stop(0, LIMIT).await.unwrap();
    for (path, bytes) in objects.iter().zip(intact) {
        fs::write(path, bytes).unwrap();
    }
    start_again(&mut new).await;
    add_jobs_and_a_partition(&new);
    assert_all_new_jobs_arrive(&new).await;
}
