//! Compares what a release's share groups still deliver with `contents.json`.

use std::collections::BTreeMap;

use rivven_tests::kafka::{KafkaClient, ShareMember};
use rivven_tests::process::ProcessCluster;
use rivven_tests::{Doing as _, Failure, wait};
use serde_json::Value;

use super::online;
use crate::processes::LIMIT;

/// How often a member fetches before it joins again.
const MAX_FETCHES: usize = 20;

/// Checks the group that has worked, and those that were only reset.
pub(super) async fn check(cluster: &ProcessCluster, contents: &Value) -> Result<(), Failure> {
    let worked = &contents["queue"];
    if let Some(counts) = worked["counts"].as_object() {
        let words = format!("group describe {}", worked["group"].as_str().unwrap());
        let describe = async || online(cluster, &words).await;
        let described = wait::until("the queue is described", LIMIT, describe).await?;
        for (name, count) in counts {
            assert_eq!(described[0]["activity"][name], *count, "{described}");
        }
    }
    delivers_rest(cluster, contents, worked).await?;
    for reset in contents["reset_queues"].as_array().into_iter().flatten() {
        delivers_rest(cluster, contents, reset).await?;
    }
    Ok(())
}

/// The group gets exactly the records that were neither accepted nor rejected, and their delivery
/// counts go on from the stored ones.
async fn delivers_rest(
    cluster: &ProcessCluster,
    contents: &Value,
    stored: &Value,
) -> Result<(), Failure> {
    let topic = stored["topic"].as_str().unwrap();
    let group = stored["group"].as_str().unwrap();
    let records = &contents["topics"][topic]["partitions"][0]["records"];
    let records = records.as_array().unwrap();
    let due: Vec<(i64, i16)> = serde_json::from_value(stored["due"].clone()).unwrap();
    let mut expected = BTreeMap::new();
    for (offset, count) in due {
        let record = records.iter().find(|record| record["offset"] == offset);
        let value = record.unwrap()["value"].as_str().unwrap();
        expected.insert(offset, (value.to_owned(), count));
    }

    // The log's last record was never delivered, and a fetch acquires the lowest offsets first.
    let last = records.last().unwrap()["offset"].as_i64().unwrap();
    let client = KafkaClient::new(cluster.bootstrap());
    let mut delivered: BTreeMap<i64, (String, i16)> = BTreeMap::new();
    let fetched = wait::until("the queue delivers its last record", LIMIT, async || {
        let joined = ShareMember::join(&client, (group, "reader"), (topic, 0)).await;
        let mut member = joined.doing(|| format!("joining {group}"))?;
        for _ in 0..MAX_FETCHES {
            let held = member.fetch().await.doing(|| "a share fetch".to_owned())?;
            for (record, count) in held {
                // After a change of the leader, a record comes again.
                let first = (record.value, count);
                delivered.entry(record.offset).or_insert(first);
            }
            if delivered.contains_key(&last) {
                return Ok(());
            }
        }
        Err(Failure::new(format!("only {:?}", delivered.keys())))
    });
    fetched.await?;
    assert_eq!(delivered, expected);
    Ok(())
}
