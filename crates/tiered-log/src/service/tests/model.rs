//! Random histories of backups, harm, pruning and restarts.

use std::collections::BTreeMap;

use rivven_core_types::Rng;

use super::*;
use crate::sim::Faults;

fn pick<'a, T>(rng: &mut Rng, all: &'a [T]) -> Option<&'a T> {
    all.get(usize::try_from(rng.below(all.len().max(1) as u64)).unwrap())
}

async fn play(seed: u64) {
    let mut rng = Rng::new(seed);
    let store = Store::new();
    store.objects.set_faults(Faults {
        max_delay_millis: 200,
        ..Faults::default()
    });
    let mut cluster = Cluster::start(&store, 1).await;
    cluster.node.create("orders", seed.is_multiple_of(2));
    let mut written = 0;
    let mut kept = BTreeMap::new();
    let mut harmed = BTreeMap::new();
    for _ in 0..40 {
        match rng.below(8) {
            0..3 => {
                cluster.node.write("orders");
                written += 1;
                let is_full = rng.below(4) == 0;
                let after = cluster.bucket().request_backup(is_full).await.unwrap();
                if rng.below(3) == 0 {
                    pass(rng.below(5)).await;
                    cluster.restart().await;
                }
                let id = cluster.outcome(after).await;
                assert!(id.is_some(), "seed {seed}: {:?}", cluster.status().await);
                kept.insert(id.unwrap(), written);
            }
            3 => {
                let mut names = [store.names("/backups/"), store.names("/topics/")].concat();
                names.retain(|name| !harmed.contains_key(name));
                if let Some(name) = pick(&mut rng, &names) {
                    let bytes = store.harm(name, *pick(&mut rng, &HARMS).unwrap());
                    harmed.insert(name.clone(), bytes);
                }
            }
            4 => {
                let mut intact = Vec::new();
                for id in kept.keys() {
                    if cluster.verify(*id).await.is_empty() {
                        intact.push(*id);
                    }
                }
                let pruned = cluster.bucket().prune(2).await.unwrap_or_default();
                for id in intact.iter().rev().take(2) {
                    assert!(!pruned.contains(id), "seed {seed}");
                }
                kept.retain(|id, _| !pruned.contains(id));
            }
            5 => cluster.restart().await,
            6 => pass(200).await,
            _ => {
                if let Some((name, bytes)) = harmed.pop_first() {
                    store.put(&name, Some(bytes));
                }
            }
        }
    }
    for (name, bytes) in harmed {
        store.put(&name, Some(bytes));
    }
    cluster.until(|it| it.problems.is_empty()).await;
    for (id, records) in kept {
        cluster.restore(Some(id)).await.unwrap();
        assert_eq!(
            cluster.restored().await,
            Vec::from_iter(0..records),
            "seed {seed}"
        );
        cluster.node.delete("copy").await;
    }
    cluster.node.delete("orders").await;
    cluster.bucket().prune(0).await.unwrap();
    pass(4_200).await;
    for part in ["/backups/", "/drafts/", "/topics/"] {
        assert!(store.names(part).is_empty(), "seed {seed}: {part}");
    }
}

#[tokio::test(start_paused = true)]
async fn every_kept_backup_is_whole_once_the_harmed_objects_are_put_back() {
    for seed in 0..40 {
        play(seed).await;
    }
}
