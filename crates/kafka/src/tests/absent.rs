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
async fn there_are_no_quotas_and_none_can_be_set() {
    use kp::alter_client_quotas_request::{EntityData, EntryData, OpData};
    let describe =
        kp::DescribeClientQuotasRequest::default().with_components(vec![Default::default()]);
    for response in at_every_version(describe).await {
        assert_eq!((response.error_code, response.entries), (0, Some(vec![])));
    }
    let entry = |remove| {
        EntryData::default()
            .with_entity(vec![EntityData::default().with_entity_type(text("user"))])
            .with_ops(vec![OpData::default().with_remove(remove)])
    };
    let alter =
        kp::AlterClientQuotasRequest::default().with_entries(vec![entry(true), entry(false)]);
    for response in at_every_version(alter).await {
        let codes: Vec<i16> = response.entries.iter().map(|e| e.error_code).collect();
        assert_eq!(codes, [0, 42]);
        assert_eq!(response.entries[1].entity[0].entity_type.as_str(), "user");
    }
}

#[tokio::test]
async fn there_are_no_credentials_and_none_can_be_set() {
    use kp::alter_user_scram_credentials_request::ScramCredentialUpsertion;
    for count in [0, 1] {
        let users = (count > 0).then(|| vec![Default::default()]);
        let describe = kp::DescribeUserScramCredentialsRequest::default().with_users(users);
        let response = at_every_version(describe).await.remove(0);
        let codes: Vec<i16> = response.results.iter().map(|r| r.error_code).collect();
        assert_eq!((response.error_code, codes), (0, vec![91; count]));
    }
    let upsertion = ScramCredentialUpsertion::default().with_name(text("bob"));
    let alter = kp::AlterUserScramCredentialsRequest::default()
        .with_deletions(vec![Default::default()])
        .with_upsertions(vec![upsertion]);
    let response = at_every_version(alter).await.remove(0);
    let codes: Vec<i16> = response.results.iter().map(|r| r.error_code).collect();
    assert_eq!(codes, [91, 33]);
}

#[tokio::test]
async fn there_are_no_transactions() {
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
