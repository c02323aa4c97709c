//! DescribeUserScramCredentials and AlterUserScramCredentials.

use bytes::Bytes;
use kafka_protocol::messages as kp;
use kp::alter_user_scram_credentials_request::{ScramCredentialDeletion, ScramCredentialUpsertion};
use kp::describe_user_scram_credentials_request::UserName;

use super::fake::{FakeBroker, call_in, context};
use super::handlers::text;
use super::record_rights::{add, enforcing};
use super::throttling::connect;
use crate::handlers::Context;
use crate::security::{Operation, Permission, ScramMechanism};
use crate::{CLUSTER_RESOURCE, scram};

fn set(user: &str, mechanism: i8, iterations: i32) -> ScramCredentialUpsertion {
    ScramCredentialUpsertion::default()
        .with_name(text(user))
        .with_mechanism(mechanism)
        .with_iterations(iterations)
        .with_salt(Bytes::from_static(b"salt"))
        .with_salted_password(vec![1; if mechanism == 2 { 64 } else { 32 }].into())
}

fn delete(user: &str, mechanism: i8) -> ScramCredentialDeletion {
    ScramCredentialDeletion::default()
        .with_name(text(user))
        .with_mechanism(mechanism)
}

/// Returns the error codes, sorted by user.
async fn alter(
    client: &Context,
    deletions: Vec<ScramCredentialDeletion>,
    upsertions: Vec<ScramCredentialUpsertion>,
) -> Vec<i16> {
    let request = kp::AlterUserScramCredentialsRequest::default().with_deletions(deletions);
    let response = call_in(client, 0, &request.with_upsertions(upsertions)).await;
    response
        .results
        .iter()
        .map(|result| result.error_code)
        .collect()
}

/// Returns each user with the error code, the mechanisms and their iterations.
async fn describe(client: &Context, users: Option<&[&str]>) -> Result<Vec<String>, i16> {
    let user = |name: &&str| UserName::default().with_name(text(name));
    let users = users.map(|users| users.iter().map(user).collect());
    let request = kp::DescribeUserScramCredentialsRequest::default().with_users(users);
    let response = call_in(client, 0, &request).await;
    let results = response.results.iter().map(|result| {
        let infos = result
            .credential_infos
            .iter()
            .map(|c| (c.mechanism, c.iterations));
        format!(
            "{} {} {:?}",
            result.user,
            result.error_code,
            Vec::from_iter(infos)
        )
    });
    match response.error_code {
        0 => Ok(results.collect()),
        code => Err(code),
    }
}

#[tokio::test]
async fn credentials_are_set_described_and_deleted() {
    let client = connect(&context(&FakeBroker::new()), "operator");
    let salted = scram::salted_password(ScramMechanism::Sha256, "pencil", b"salt", 4_096);
    let alice = set("alice", 1, 4_096).with_salted_password(Bytes::copy_from_slice(&salted));
    assert_eq!(
        alter(&client, vec![], vec![alice, set("bob", 1, 4_096)]).await,
        [0, 0]
    );
    assert!(scram::verify_password(&client.broker.security(), "alice", "pencil").is_some());
    assert_eq!(
        alter(&client, vec![], vec![set("bob", 2, 16_384)]).await,
        [0]
    );
    for all in [None, Some(&[][..])] {
        let expected = ["alice 0 [(1, 4096)]", "bob 0 [(1, 4096), (2, 16384)]"];
        assert_eq!(describe(&client, all).await.unwrap(), expected);
    }
    let deletions = vec![delete("alice", 1), delete("bob", 1), delete("carol", 1)];
    assert_eq!(alter(&client, deletions, vec![]).await, [0, 0, 91]);
    let named = describe(&client, Some(&["alice", "bob", "carol", "carol"])).await;
    assert_eq!(
        named.unwrap(),
        ["alice 91 []", "bob 0 [(2, 16384)]", "carol 92 []"]
    );
}

#[tokio::test]
async fn an_invalid_change_gets_kafkas_code_and_spares_the_other_users() {
    let client = connect(&context(&FakeBroker::new()), "operator");
    let valid = || set("a", 1, 4_096);
    for (deletions, mut upsertions, code) in [
        (vec![], vec![set("", 1, 4_096)], 93),
        (vec![delete("", 0)], vec![], 93),
        (vec![], vec![set("a", 0, 4_096)], 33),
        (vec![delete("a", 3)], vec![], 33),
        (vec![], vec![set("a", 1, 4_095)], 93),
        (vec![], vec![set("a", 1, 16_385)], 93),
        (vec![], vec![set("a", 1, -1)], 93),
        (vec![], vec![valid().with_salt(Bytes::new())], 93),
        (vec![], vec![valid().with_salted_password(Bytes::new())], 93),
        (vec![], vec![valid(), set("a", 2, 4_096)], 92),
        (vec![delete("a", 1)], vec![valid()], 92),
    ] {
        upsertions.push(set("b", 1, 4_096));
        assert_eq!(alter(&client, deletions, upsertions).await, [code, 0]);
    }
    assert_eq!(describe(&client, None).await.unwrap(), ["b 0 [(1, 4096)]"]);
}

#[tokio::test]
async fn credentials_need_describe_and_alter_on_the_cluster_even_ones_own() {
    let alice = connect(&enforcing(&FakeBroker::new()), "alice");
    for (operation, described, altered) in [
        (Operation::AlterConfigs, Err(31), 31),
        (Operation::Describe, Ok(Vec::new()), 31),
        (Operation::Alter, Ok(Vec::new()), 0),
    ] {
        add(&alice, Permission::Allow, operation, CLUSTER_RESOURCE).await;
        assert_eq!(describe(&alice, None).await, described);
        assert_eq!(
            alter(&alice, vec![], vec![set("alice", 1, 4_096)]).await,
            [altered]
        );
    }
}

#[tokio::test]
async fn an_anonymous_client_of_an_open_port_cannot_change_users() {
    let anonymous = context(&FakeBroker::new());
    let refused = alter(&anonymous, vec![], vec![set("admin", 1, 4_096)]).await;
    assert_eq!(refused, [31]);
    assert_eq!(anonymous.broker.security().users().count(), 0);
}
