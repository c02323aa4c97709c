//! The Kafka requests about quotas and SCRAM credentials.

use bytes::Bytes;
use kafka_protocol::messages as kp;
use kafka_protocol::protocol::StrBytes;

use super::{Samples, frame};

pub(super) fn requests() -> Samples {
    let text = StrBytes::from_static_str;
    let component = kp::describe_client_quotas_request::ComponentData::default()
        .with_entity_type(text("user"))
        .with_match(Some(text("alice")));
    let describe = kp::DescribeClientQuotasRequest::default().with_components(vec![component]);
    let entity =
        kp::alter_client_quotas_request::EntityData::default().with_entity_type(text("user"));
    let op = kp::alter_client_quotas_request::OpData::default()
        .with_key(text("producer_byte_rate"))
        .with_value(1e6);
    let entry = kp::alter_client_quotas_request::EntryData::default()
        .with_entity(vec![entity])
        .with_ops(vec![op]);
    let alter = kp::AlterClientQuotasRequest::default().with_entries(vec![entry]);
    let user =
        kp::describe_user_scram_credentials_request::UserName::default().with_name(text("alice"));
    let users = kp::DescribeUserScramCredentialsRequest::default().with_users(Some(vec![user]));
    let upsertion = kp::alter_user_scram_credentials_request::ScramCredentialUpsertion::default()
        .with_name(text("alice"))
        .with_mechanism(1)
        .with_iterations(4_096)
        .with_salt(Bytes::from_static(b"salt"))
        .with_salted_password(Bytes::from_static(&[1; 32]));
    let deletion = kp::alter_user_scram_credentials_request::ScramCredentialDeletion::default();
    let credentials = kp::AlterUserScramCredentialsRequest::default()
        .with_deletions(vec![deletion])
        .with_upsertions(vec![upsertion]);
    Ok(vec![
        frame(&describe, 0)?,
        frame(&describe, 1)?,
        frame(&alter, 0)?,
        frame(&alter, 1)?,
        frame(&users, 0)?,
        frame(&credentials, 0)?,
    ])
}
