//! Single objects are lost, damaged or refused.

use super::*;

/// Takes a backup after each of three records.
async fn three_backups(cluster: &Cluster, is_tiered: bool) -> Vec<u64> {
    cluster.node.create("orders", is_tiered);
    let mut ids = Vec::new();
    for _ in 0..3 {
        cluster.node.write("orders");
        ids.push(cluster.back_up().await);
    }
    ids
}

#[tokio::test(start_paused = true)]
async fn a_lost_older_manifest_is_reported_and_no_restore_passes_over_it() {
    let store = Store::new();
    let mut cluster = Cluster::start(&store, 1).await;
    let ids = three_backups(&cluster, false).await;
    cluster.node.delete("orders").await;
    cluster.back_up().await;
    let name = store.names(&format!("/backups/{}", ids[2])).remove(0);
    let bytes = store.harm(&name, Harm::Lose);
    let refusal = cluster.restore(None).await.unwrap_err();
    assert!(refusal.reason.contains("put it back"), "{refusal}");
    cluster
        .until(|it| problem(it, ProblemKind::BackupDamaged).is_some())
        .await;

    cluster.restart().await;
    pass(4_000).await;
    store.put(&name, Some(bytes));
    cluster.restore(None).await.unwrap();
    assert_eq!(cluster.restored().await, [0, 1, 2]);
    pass(1_000).await;
    cluster.until(|it| it.problems.is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn no_harm_to_one_object_of_a_backup_stops_the_next_backup_or_the_deletions() {
    for part in ["/backups/", "/topics/"] {
        for harm in HARMS {
            let store = Store::new();
            let mut cluster = Cluster::start(&store, 1).await;
            let ids = three_backups(&cluster, false).await;
            store.harm(store.names(part).last().unwrap(), harm);
            cluster.restart().await;
            assert_eq!(cluster.verify(ids[2]).await.len(), 1);
            cluster.bucket().prune(1).await.unwrap_err();

            cluster.node.write("orders");
            let id = cluster.back_up().await;
            assert!(cluster.verify(id).await.is_empty(), "{harm:?} in {part}");
            assert_eq!(cluster.bucket().prune(1).await.unwrap(), ids);
            pass(600).await;
            assert_eq!(cluster.status().await.problems, []);
            assert_eq!(store.names("/topics/").len(), 1, "{harm:?} in {part}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_newest_object_stops_no_upload() {
    for is_tiered in [false, true] {
        let store = Store::new();
        let mut cluster = Cluster::start(&store, 1).await;
        three_backups(&cluster, is_tiered).await;
        let name = store.names("/topics/").remove(2);
        let bytes = store.harm(&name, Harm::Refuse);
        cluster.restart().await;
        cluster.node.write("orders");
        let id = cluster.back_up().await;
        store.put(&name, Some(bytes));
        cluster.restore(Some(id)).await.unwrap();
        assert_eq!(cluster.restored().await, [0, 1, 2, 3]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_backup_fails_if_its_upload_is_lost_before_its_end() {
    let store = Store::new();
    let cluster = Cluster::start(&store, 1).await;
    cluster.node.create("orders", false);
    cluster.node.write("orders");
    let after = cluster.bucket().request_backup(false).await.unwrap();
    pass(1).await;
    store.harm(&store.names("/topics/")[0], Harm::Lose);
    assert_eq!(cluster.outcome(after).await, None);
    assert!(cluster.verify(cluster.back_up().await).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_restore_passes_a_refused_object_once_that_is_removed_as_advised() {
    let store = Store::new();
    let mut cluster = Cluster::start(&store, 1).await;
    three_backups(&cluster, false).await;
    let name = store.names("/topics/").remove(1);
    store.harm(&name, Harm::Refuse);
    cluster.restart().await;
    cluster.restore(None).await.unwrap();
    cluster.node.service().accept_loss().await.unwrap();
    pass(60).await;
    let status = cluster.status().await;
    let message = &problem(&status, ProblemKind::Download).unwrap().message;
    assert!(
        message.contains(&name) && message.contains("remove that"),
        "{message}"
    );

    store.harm(&name, Harm::Lose);
    assert_eq!(cluster.restored().await, [0, 2]);
    let losses = cluster.node.service().losses().await.unwrap();
    assert_eq!(losses, ["copy-0, offsets 1 to 1"]);
}

#[tokio::test(start_paused = true)]
async fn a_restore_does_not_get_the_damage_of_a_cancelled_one() {
    let store = Store::new();
    let cluster = Cluster::start(&store, 1).await;
    let ids = three_backups(&cluster, false).await;
    store.harm(&store.names("/topics/")[2], Harm::Flip);
    cluster.restore(None).await.unwrap();
    cluster
        .until(|it| problem(it, ProblemKind::Download).is_some())
        .await;
    cluster.bucket().cancel_restore().await.unwrap();
    cluster.restore(Some(ids[0])).await.unwrap();
    assert_eq!(
        problem(&cluster.status().await, ProblemKind::Download),
        None
    );
    assert_eq!(cluster.restored().await, [0]);
}

#[tokio::test(start_paused = true)]
async fn damage_during_an_upgrade_neither_hurries_the_schedule_nor_is_forgotten() {
    let store = Store::new();
    let mut cluster = Cluster::of(&store, TestNode::new(1, false)).await;
    let ids = three_backups(&cluster, true).await;
    store.harm(&store.names("/topics/")[2], Harm::Flip);
    assert_eq!(cluster.verify(ids[2]).await.len(), 1);
    let schedule = Some(BackupSchedule::new(3_600, 1));
    cluster.node.service().set_schedule(schedule).await.unwrap();
    pass(1_800).await;
    assert_eq!(cluster.bucket().backups().await.unwrap().len(), 4);

    cluster.node.upgrade();
    pass(10).await;
    cluster.restart().await;
    let summary = cluster.bucket().describe(ids[2]).await.unwrap();
    assert_eq!(summary.damage.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_refused_object_hides_no_other() {
    for offset in 0..3 {
        let store = Store::new();
        let mut cluster = Cluster::start(&store, 1).await;
        let ids = three_backups(&cluster, true).await;
        let name = &store.names("/topics/")[offset];
        store.harm(name, Harm::Refuse);
        cluster.restart().await;
        let problems = cluster.verify(ids[2]).await;
        let expected = format!("orders-0, offsets {offset} to {offset}:");
        assert!(
            problems.len() == 1 && problems[0].starts_with(&expected),
            "{problems:?}"
        );
        let names_it = |found: &BucketProblem| found.message.ends_with(&format!("(object {name})"));
        cluster
            .until(|it| problem(it, ProblemKind::Unreadable).is_some_and(names_it))
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_of_refused_objects_hides_no_earlier_one() {
    let store = Store::new();
    let mut cluster = Cluster::start(&store, 1).await;
    let ids = three_backups(&cluster, true).await;
    for name in &store.names("/topics/")[1..] {
        store.harm(name, Harm::Refuse);
    }
    cluster.restart().await;
    let problems = cluster.verify(ids[2]).await;
    assert!(
        problems[0].starts_with("orders-0, offsets 1 to"),
        "{problems:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn damage_that_a_restore_finds_counts_against_that_backup_and_no_other() {
    let store = Store::new();
    let cluster = Cluster::start(&store, 1).await;
    let ids = three_backups(&cluster, false).await;
    store.harm(&store.names("/topics/")[2], Harm::Lose);
    let after = cluster.bucket().request_backup(true).await.unwrap();
    cluster.outcome(after).await.unwrap();
    let other = Cluster::start(&store, 2).await;
    other.restore(Some(ids[2])).await.unwrap_err();
    assert_eq!(other.node.service().ledger().unwrap().damages(), []);

    cluster.restore(Some(ids[2])).await.unwrap_err();
    pass(60).await;
    assert_eq!(cluster.bucket().prune(2).await.unwrap(), ids[..1]);
}

#[tokio::test(start_paused = true)]
async fn damage_counts_against_a_backup_from_before_its_objects_were_restored() {
    let store = Store::new();
    let cluster = Cluster::start(&store, 1).await;
    let intact = cluster.back_up().await;
    three_backups(&cluster, true).await;
    cluster.node.delete("orders").await;
    cluster.back_up().await;
    cluster.restore(None).await.unwrap();
    cluster.restored().await;
    let id = cluster.back_up().await;
    store.harm(&store.names("/topics/")[0], Harm::Flip);
    assert_eq!(cluster.verify(id).await.len(), 1);
    cluster.node.delete("copy").await;
    cluster.back_up().await;
    assert!(!cluster.bucket().prune(3).await.unwrap().contains(&intact));
}

#[tokio::test(start_paused = true)]
async fn an_accepted_loss_skips_nothing_that_was_put_back_or_only_out_of_reach() {
    for loses_mount in [false, true] {
        let store = Store::new();
        let cluster = Cluster::start(&store, 1).await;
        three_backups(&cluster, false).await;
        let all = store.objects.objects();
        store.harm(&store.names("/topics/")[1], Harm::Flip);
        cluster.restore(None).await.unwrap();
        cluster
            .until(|it| problem(it, ProblemKind::Download).is_some())
            .await;
        cluster.node.service().accept_loss().await.unwrap();
        if loses_mount {
            all.keys().for_each(|name| store.put(name, None));
            pass(100).await;
        }
        for (name, bytes) in all {
            store.put(&name, Some(bytes));
        }
        assert_eq!(cluster.restored().await, [0, 1, 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn stored_damage_shrinks_to_the_objects_that_are_not_put_back() {
    let store = Store::new();
    let mut cluster = Cluster::start(&store, 1).await;
    three_backups(&cluster, true).await;
    let names = store.names("/topics/");
    let bytes = Vec::from_iter(names.iter().map(|name| store.harm(name, Harm::Lose)));
    cluster.restart().await;
    cluster.bucket().request_backup(false).await.unwrap();
    let damaged = || {
        let ledger = cluster.node.service().ledger().unwrap();
        Vec::from_iter(
            ledger
                .damages()
                .iter()
                .map(|it| (it.offsets.start.get(), it.offsets.end.get())),
        )
    };
    pass(100).await;
    assert!(damaged().contains(&(0, 3)));
    for index in [0, 2] {
        store.put(&names[index], Some(bytes[index].clone()));
    }
    pass(600).await;
    assert_eq!(damaged(), [(1, 2)]);
}

#[tokio::test(start_paused = true)]
async fn a_stray_file_is_no_twin() {
    let store = Store::new();
    let cluster = Cluster::start(&store, 1).await;
    let ids = three_backups(&cluster, false).await;
    let folder = cluster.bucket().layout().owners();
    store.put(&format!("{folder}/.DS_Store"), Some(Bytes::new()));
    assert_eq!(cluster.bucket().prune(1).await.unwrap(), ids[..2]);
}

#[tokio::test(start_paused = true)]
async fn a_skip_gives_up_no_object_that_was_just_put_back() {
    let store = Store::new();
    let mut cluster = Cluster::start(&store, 1).await;
    three_backups(&cluster, true).await;
    let names = store.names("/topics/");
    let bytes = Vec::from_iter(names.iter().map(|name| store.harm(name, Harm::Lose)));
    cluster.restart().await;
    let bucket = cluster.bucket();
    let chain = *bucket.node.metadata().chains().next().unwrap();
    let middle = crate::Offset::new(1).unwrap();
    let hole = bucket.inspect(chain.partition, middle, false).await;
    assert_eq!(hole.unwrap(), Some(chain.start..chain.end));
    for index in [0, 2] {
        store.put(&names[index], Some(bytes[index].clone()));
    }
    let hole = bucket
        .confirmed_hole(&chain, middle)
        .await
        .unwrap()
        .unwrap();
    assert_eq!(hole.start.get()..hole.end.get(), 1..2);
}

#[tokio::test(start_paused = true)]
async fn damage_is_not_reported_once_its_records_are_gone() {
    let store = Store::new();
    let mut cluster = Cluster::start(&store, 1).await;
    three_backups(&cluster, true).await;
    store.harm(&store.names("/topics/")[1], Harm::Lose);
    cluster.restart().await;
    cluster.bucket().request_backup(false).await.unwrap();
    cluster
        .until(|it| problem(it, ProblemKind::Damage).is_some())
        .await;

    // No time passes, so the last round of reports is still recent.
    cluster.node.delete("orders").await;
    let status = cluster.status().await;
    assert!(
        problem(&status, ProblemKind::Damage).is_none(),
        "{status:?}"
    );
}
