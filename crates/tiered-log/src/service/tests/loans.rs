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
            pass(600).await;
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
