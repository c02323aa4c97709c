//! Which Produce requests linger, on a paused clock.

use std::time::Duration;

use kafka_protocol::messages::{ProduceRequest, TransactionalId};
use tokio::time::{Instant, sleep_until};

use super::fake::{FakeBroker, context, encode, open};
use super::handlers::produce;
use crate::{KafkaServer, handlers};

/// Sends a request every millisecond, and leaves `in_flight` of them unanswered.
async fn longest_wait(request: &ProduceRequest, in_flight: usize) -> Duration {
    let (client, began) = (context(&FakeBroker::new()), Instant::now());
    let (mut pending, mut longest) = (Vec::new(), Duration::ZERO);
    for due in (0..200).map(|ms| began + Duration::from_millis(ms)) {
        sleep_until(due).await;
        let (call, rest) = open(&encode(9, 1, request));
        let mut reader = call.open(rest).unwrap();
        pending.push(handlers::start(&client, call, &mut reader).await.unwrap());
        longest = longest.max(due.elapsed());
        if pending.len() > in_flight {
            pending.remove(0).await.unwrap();
        }
    }
    longest
}

#[tokio::test(start_paused = true)]
async fn overlapping_requests_linger_unless_they_belong_to_a_transaction() {
    let plain = produce("v", -1);
    let waited = longest_wait(&plain, 1).await;
    assert!(!waited.is_zero() && waited <= KafkaServer::DEFAULT_PRODUCE_LINGER);
    assert_eq!(longest_wait(&plain, 0).await, Duration::ZERO);
    let transactional = plain.with_transactional_id(Some(TransactionalId("t".into())));
    assert_eq!(longest_wait(&transactional, 1).await, Duration::ZERO);
}
