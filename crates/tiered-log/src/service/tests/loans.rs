//! A restored cluster reads its history in the folder of one that still runs.

use super::*;

/// Returns the lender and the borrower of two records.
async fn pair(store: &Arc<Store>) -> (Cluster, Cluster) {
    let lender = Cluster::start(store, 1).await;
    lender.node.create("orders", true);
    lender.node.write("orders");
    lender.node.write("orders");
    lender.back_up().await;
    let borrower = Cluster::start(store, 2).await;
    borrower.restore(None).await.unwrap();
    assert_eq!(borrower.restored().await, [0, 1]);
    (lender, borrower)
}

#[tokio::test(start_paused = true)]
async fn a_lender_keeps_the_history_of_a_stopped_borrower_whose_loan_is_lost() {
    for folder in ["/loans/", "/loan-copies/"] {
        for harm in HARMS {
            let store = Store::new();
            let (lender, mut borrower) = pair(&store).await;
            borrower.tasks.shutdown().await;
            for name in store.names(folder) {
                store.harm(&name, harm);
            }
            lender.node.delete("orders").await;
            lender.bucket().prune(0).await.unwrap();
            pass(4_000).await;
            assert_eq!(lender.status().await.problems, []);
            borrower.restart().await;
            assert_eq!(borrower.node.offsets("copy").await, [0, 1]);

            borrower.node.delete("copy").await;
            pass(4_200).await;
            assert!(store.names("/loan").is_empty(), "{harm:?} in {folder}");
            assert!(store.names("/topics/").is_empty(), "{harm:?} in {folder}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_running_borrower_writes_a_lost_loan_again() {
    let store = Store::new();
    let _running = pair(&store).await;
    for folder in ["/loans/", "/loan-copies/", "/loan"] {
        pass(600).await;
        for name in store.names(folder) {
            store.harm(&name, Harm::Lose);
        }
        pass(70).await;
        assert_eq!(store.names("/loan").len(), 2, "{folder}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_restored_topic_has_a_grace_period_in_either_cluster_and_across_a_restart() {
    for (is_own, restarts) in [(false, false), (false, true), (true, false), (true, true)] {
        let store = Store::new();
        let (mut lender, mut borrower) = pair(&store).await;
        if is_own {
            borrower.node.delete("copy").await;
            lender.restore(None).await.unwrap();
            lender.restored().await;
        }
        lender.node.delete("orders").await;
        lender.bucket().prune(0).await.unwrap();
        pass(4_200).await;

        let reader = if is_own { &mut lender } else { &mut borrower };
        reader.node.delete("copy").await;
        if restarts {
            reader.restart().await;
        }
        pass(3_500).await;
        assert_eq!(store.names("/topics/").len(), 1, "{is_own} {restarts}");
        pass(500).await;
        assert_eq!(store.names("/topics/").len(), 0, "{is_own} {restarts}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_has_lost_its_marker_is_not_removed() {
    let store = Store::new();
    let running = Cluster::start(&store, 1).await;
    store.harm(&store.names("clusters/")[0], Harm::Lose);
    let other = Cluster::start(&store, 2).await;
    let removal = other
        .bucket()
        .remove_cluster(running.bucket().cluster)
        .await;
    assert!(
        removal
            .unwrap_err()
            .reason
            .contains("cannot show whether it runs")
    );
}

#[tokio::test(start_paused = true)]
async fn only_history_that_is_read_in_place_needs_a_loan() {
    for is_tiered in [false, true] {
        let store = Store::new();
        let lender = Cluster::start(&store, 1).await;
        lender.node.create("orders", is_tiered);
        lender.node.write("orders");
        lender.back_up().await;
        store
            .read_only
            .set(lender.bucket().cluster.to_string())
            .unwrap();
        let borrower = Cluster::start(&store, 2).await;
        let plan = borrower.restore(None).await;
        if is_tiered {
            assert!(
                plan.unwrap_err()
                    .reason
                    .contains("remote.storage.enable=false")
            );
            continue;
        }
        assert!(plan.unwrap().notes.concat().contains("must not be pruned"));
        assert_eq!(borrower.restored().await, [0]);
        borrower
            .until(|it| it.problems.is_empty() && it.lenders.is_empty())
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_is_not_removed_while_any_node_reaches_the_bucket() {
    let store = Store::new();
    let mut running = Cluster::start(&store, 1).await;
    running.tasks.shutdown().await;
    running.run(Task::OF_EACH_NODE);
    let other = Cluster::start(&store, 2).await;
    let id = running.bucket().cluster;
    assert_eq!(other.bucket().remove_cluster(id).await, Ok(false));
    pass(150).await;
    let refusal = other.bucket().remove_cluster(id).await.unwrap_err();
    assert_eq!(refusal.reason, "that cluster is running");
}

#[tokio::test(start_paused = true)]
async fn a_new_backup_replaces_that_of_a_twin_whose_clock_was_ahead() {
    let store = Store::new();
    let cluster = Cluster::start(&store, 1).await;
    let first = cluster.back_up().await;
    let layout = cluster.bucket().layout();
    let twins = first + 86_400_000;
    store.put(
        &layout.backup(twins),
        store.objects.objects().remove(&layout.backup(first)),
    );
    assert!(cluster.back_up().await > twins);
    assert_eq!(cluster.bucket().prune(1).await.unwrap(), [first, twins]);
}
