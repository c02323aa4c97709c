//! The admin APIs of features that the broker lacks, at every version.

use kafka_protocol::messages as kp;
use kafka_protocol::protocol::Request;

use super::fake::{FakeBroker, call};
use super::handlers::text;
use crate::protocol::api::ApiKey;

async fn at_every_version<M: Request>(request: M) -> Vec<M::Response> {
    let mut responses = Vec::new();
    for version in ApiKey::from_key(M::KEY).unwrap().versions() {
        responses.push(call(&FakeBroker::new(), version, &request).await);
    }
    responses
}

#[tokio::test]
async fn acls_are_refused_as_by_a_kafka_without_an_authorizer() {
    for response in at_every_version(kp::DescribeAclsRequest::default()).await {
        assert_eq!(response.error_code, 54);
        assert!(response.error_message.unwrap().contains("no authorizer"));
    }
    let create = kp::CreateAclsRequest::default().with_creations(vec![Default::default(); 2]);
    for response in at_every_version(create).await {
        let codes: Vec<i16> = response.results.iter().map(|r| r.error_code).collect();
        assert_eq!(codes, [54, 54]);
    }
    let delete = kp::DeleteAclsRequest::default().with_filters(vec![Default::default()]);
    for response in at_every_version(delete).await {
        assert_eq!(response.filter_results[0].error_code, 54);
    }
}

#[tokio::test]
async fn a_broker_without_a_backend_for_transactions_lists_none() {
    let states = vec![text("Ongoing"), text("Odd")];
    let list = kp::ListTransactionsRequest::default().with_state_filters(states);
    for response in at_every_version(list).await {
        assert_eq!(response.unknown_state_filters, [text("Odd")]);
        assert!(response.error_code == 0 && response.transaction_states.is_empty());
    }
    let describe =
        kp::DescribeTransactionsRequest::default().with_transactional_ids(vec![text("t").into()]);
    let state = &at_every_version(describe).await[0].transaction_states[0];
    assert_eq!(
        (state.error_code, state.transactional_id.as_str()),
        (105, "t")
    );
}

#[tokio::test]
async fn delegation_tokens_are_refused_as_on_a_connection_without_sasl() {
    let created = at_every_version(kp::CreateDelegationTokenRequest::default()).await;
    assert!(created.iter().all(|response| response.error_code == 64));
    let renewed = at_every_version(kp::RenewDelegationTokenRequest::default()).await;
    assert!(renewed.iter().all(|response| response.error_code == 64));
    let expired = at_every_version(kp::ExpireDelegationTokenRequest::default()).await;
    assert!(expired.iter().all(|response| response.error_code == 64));
    let described = at_every_version(kp::DescribeDelegationTokenRequest::default()).await;
    assert!(described.iter().all(|response| response.error_code == 64));
}
