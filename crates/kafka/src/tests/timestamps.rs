//! `message.timestamp.before.max.ms` and `message.timestamp.after.max.ms`.

use std::sync::Arc;

use rivven_coordinator::metadata::{TopicOption, TopicOptions};
use rivven_core_types::{BatchBuilder, Clock as _, SystemClock};

use super::fake::{FakeBroker, TOPIC, TOPIC_ID, call, topic};
use super::handlers::produce_to;
use crate::ClusterSnapshot;

const HOUR: i64 = 3_600_000;

#[tokio::test]
async fn a_batch_with_any_timestamp_beyond_a_limit_is_refused_whole() {
    let broker = FakeBroker::new();
    let limits = [
        TopicOption::TimestampBeforeMaxMs(Some(2 * HOUR.unsigned_abs())),
        TopicOption::TimestampAfterMaxMs(Some(HOUR.unsigned_abs())),
    ];
    let mut cluster = ClusterSnapshot::default();
    cluster.put_topic(
        topic(TOPIC, TOPIC_ID, Some(1)),
        TopicOptions::default().with(&limits),
    );
    broker.set_cluster(Arc::new(cluster));
    let now = SystemClock::default().wall().0;
    for (timestamps, refused_by) in [
        ([now - HOUR, now + HOUR / 2], None),
        ([-1, now], None),
        ([-1, -1], None),
        ([now, now - 3 * HOUR], Some("before.max.ms")),
        ([-1, 0], Some("before.max.ms")),
        ([now + 3 * HOUR / 2, now], Some("after.max.ms")),
    ] {
        let builder = BatchBuilder::new(timestamps[0]);
        let batch = timestamps
            .iter()
            .fold(builder, |batch, at| batch.record(*at, None, Some(b"v")));
        let request = produce_to(TOPIC, 0, batch.build().unwrap().bytes().clone(), -1);
        let stored = broker.values(0).len();
        let response = call(&broker, 9, &request).await;
        let partition = &response.responses[0].partition_responses[0];
        if let Some(key) = refused_by {
            assert_eq!((partition.error_code, broker.values(0).len()), (32, stored));
            assert!(partition.error_message.as_ref().unwrap().contains(key));
        } else {
            assert_eq!(partition.error_code, 0, "{timestamps:?}");
        }
    }
}
