//! DescribeUserScramCredentials and AlterUserScramCredentials.

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::describe_user_scram_credentials_request::UserName;
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, DescribeUserScramCredentialsRequest,
};
use rivven_cluster::types::Arrange as _;
use rivven_kafka::scram;
use rivven_kafka::security::ScramMechanism;
use serde::{Serialize, Serializer};

use super::new_password::NewPassword;
use crate::kafka_client::{Client, ClientError, Operation, Result, text};

const VERSION: i16 = 0;

#[derive(Debug, Serialize)]
pub(super) struct User {
    pub(super) name: String,
    pub(super) credentials: Vec<Credential>,
}

impl User {
    pub(super) fn mechanisms(&self) -> Vec<ScramMechanism> {
        self.credentials.iter().map(|c| c.mechanism).collect()
    }
}

#[derive(Debug, Serialize)]
pub(super) struct Credential {
    #[serde(serialize_with = "by_name")]
    pub(super) mechanism: ScramMechanism,
    pub(super) iterations: i32,
}

fn by_name<S: Serializer>(
    mechanism: &ScramMechanism,
    to: S,
) -> std::result::Result<S::Ok, S::Error> {
    to.serialize_str(mechanism.name())
}

/// The user `name` if it exists, or all users, sorted by name.
pub(super) fn describe(client: &mut Client, name: Option<&str>) -> Result<Vec<User>> {
    let asked = name.map(|name| vec![UserName::default().with_name(text(name))]);
    let request = DescribeUserScramCredentialsRequest::default().with_users(asked);
    let response = client.any(VERSION, &request)?;
    let message = response.error_message.as_ref();
    client.check_administration(response.error_code, message, Operation::Describe)?;
    let mut users = Vec::new();
    for result in response.results {
        if result.error_code == ResponseError::ResourceNotFound.code() {
            continue;
        }
        let message = result.error_message.as_ref();
        client.check_administration(result.error_code, message, Operation::Describe)?;
        let known = result.credential_infos.iter().filter_map(|info| {
            Some(Credential {
                mechanism: ScramMechanism::from_code(info.mechanism)?,
                iterations: info.iterations,
            })
        });
        let mut credentials: Vec<Credential> = known.collect();
        credentials.arrange_by_key(|credential| credential.mechanism);
        let name = result.user.to_string();
        users.push(User { name, credentials });
    }
    users.arrange_by(|a, b| a.name.cmp(&b.name));
    Ok(users)
}

/// Sets the credential of one mechanism, with a new salt.
pub(super) fn upsert(
    client: &mut Client,
    name: &str,
    mechanism: ScramMechanism,
    password: &NewPassword,
) -> Result<()> {
    let salt = scram::random_salt().map_err(|e| ClientError::Failed(e.to_string()))?;
    let salted = scram::salted_password(mechanism, password.expose(), &salt, password.iterations);
    let upsertion = ScramCredentialUpsertion::default()
        .with_name(text(name))
        .with_mechanism(mechanism.code())
        .with_iterations(password.iterations.cast_signed())
        .with_salt(salt.into())
        .with_salted_password(Bytes::from_owner(salted));
    let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![upsertion]);
    alter(client, &request)
}

/// Deletes the credential of one mechanism, if it still exists.
pub(super) fn delete(client: &mut Client, name: &str, mechanism: ScramMechanism) -> Result<()> {
    let deletion = ScramCredentialDeletion::default()
        .with_name(text(name))
        .with_mechanism(mechanism.code());
    let request = AlterUserScramCredentialsRequest::default().with_deletions(vec![deletion]);
    alter(client, &request)
}

fn alter(client: &mut Client, request: &AlterUserScramCredentialsRequest) -> Result<()> {
    let response = client.any(VERSION, request)?;
    let result = response
        .results
        .first()
        .ok_or_else(ClientError::no_result)?;
    if result.error_code == ResponseError::ResourceNotFound.code() {
        return Ok(());
    }
    client.check_administration(
        result.error_code,
        result.error_message.as_ref(),
        Operation::Alter,
    )
}
