//! DescribeUserScramCredentials and AlterUserScramCredentials (KIP-554).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use kafka_protocol::ResponseError as Kafka;
use rivven_auth::{
    MAX_ITERATIONS, MIN_ITERATIONS, Operation, Principal, ScramCredential, ScramMechanism,
    SecurityCommand, SecurityState, User,
};
use tokio::time::Instant;

use super::authorized::Refused;
use super::security_change;
use super::{Context, DEFAULT_TIMEOUT, Handled, Outcome, Reply};
use crate::access::Resource;
use crate::protocol::api::Call;
use crate::protocol::requests::{
    AlterCredentialsRequest, CredentialChange, DescribeCredentialsRequest, Upsertion,
};
use crate::protocol::writer::Writer;
use crate::scram;

/// The estimated size of a user in a response, without the name, in bytes.
const USER_BYTES: usize = 64;

/// Keys `items` by user. A user who appears twice gets an error, as in Kafka.
fn by_user<'a, T>(
    items: impl Iterator<Item = (&'a str, Result<T, Refused>)>,
) -> BTreeMap<&'a str, Result<T, Refused>> {
    let mut users = BTreeMap::new();
    for (user, item) in items {
        match users.entry(user) {
            Entry::Vacant(entry) => drop(entry.insert(item)),
            Entry::Occupied(mut entry) if entry.get().is_ok() => {
                let message =
                    "a request can name each user only once, also for different mechanisms";
                *entry.get_mut() = Err(Refused::new(Kafka::DuplicateResource, message));
            }
            Entry::Occupied(_) => {}
        }
    }
    users
}

pub(super) async fn describe(
    context: Context,
    call: Call,
    request: DescribeCredentialsRequest,
) -> Handled {
    let mut out = Writer::new(call);
    out.not_throttled();
    if let Err(denied) = context
        .rights(call)
        .require(Operation::Describe, Resource::Cluster)
    {
        let Refused { code, message } = denied.into();
        out.error(code, &message)
            .structs(&request.users, |out, user| {
                out.string(user).error(code, &message).count(0);
            });
        return Ok(Reply::write(out.finish()?, Outcome::Error));
    }
    let security = context.broker.security();
    let bytes = names(&security, &request)
        .map(|name| USER_BYTES + name.len())
        .sum();
    let build = move || {
        let users = by_user(names(&security, &request).map(|name| (name, Ok(()))));
        let mut failed = false;
        out.error(0, "").structs(users, |out, (name, once)| {
            let unknown =
                || Refused::new(Kafka::ResourceNotFound, "the user has no SCRAM credential");
            let user = once.and_then(|()| security.user(name).ok_or_else(unknown));
            failed |= user.is_err();
            security_change::write_result(out.string(name), &user);
            let credentials = Vec::from_iter(user.into_iter().flat_map(User::credentials));
            out.structs(credentials, |out, credential| {
                out.i8(credential.mechanism().code())
                    .i32(credential.iterations().cast_signed());
            });
        });
        Ok(Reply::write(out.finish()?, Outcome::of(failed)))
    };
    context.respond(bytes, build).await
}

/// The users that `request` asks for.
fn names<'a>(
    security: &'a SecurityState,
    request: &'a DescribeCredentialsRequest,
) -> impl Iterator<Item = &'a str> {
    let all = request
        .users
        .is_empty()
        .then(|| security.users().map(User::name));
    let named = request.users.iter().map(|name| name.as_str());
    named.chain(all.into_iter().flatten())
}

pub(super) async fn alter(
    context: Context,
    call: Call,
    request: AlterCredentialsRequest,
) -> Handled {
    let allowed = context
        .rights(call)
        .require(Operation::Alter, Resource::Cluster);
    let allowed = allowed.map_err(Refused::from);
    let allowed = allowed.and_then(|()| require_identity(&context));
    let changes = request.changes.iter();
    let commands = by_user(changes.map(|change| {
        (
            change.user.as_str(),
            allowed.clone().and_then(|()| command(change)),
        )
    }));
    let deadline = Instant::now() + DEFAULT_TIMEOUT;
    let mut results = Vec::with_capacity(commands.len());
    for (user, command) in commands {
        let result = match command {
            Ok(_) if Instant::now() >= deadline => {
                let message = "the request timed out before this user was changed";
                Err(Refused::new(Kafka::RequestTimedOut, message))
            }
            Ok((command, detail)) => {
                let audit = context.begin_change("alter_user", format!("User:{user}"), detail);
                security_change::run(&context, command, vec![audit]).await
            }
            Err(refusal) => Err(refusal),
        };
        results.push((user, result));
    }
    let mut out = Writer::new(call);
    out.not_throttled()
        .structs(&results, |out, (user, result)| {
            security_change::write_result(out.string(user), result);
        });
    let outcome = Outcome::of_results(results.iter().map(|(_, result)| result));
    Ok(Reply::write(out.finish()?, outcome))
}

/// Users are valid on all nodes and ports. Without this check, one open port would let anyone set
/// the password of a super user.
fn require_identity(context: &Context) -> Result<(), Refused> {
    let is_anonymous = *context.client.identity().principal() == Principal::anonymous();
    if is_anonymous && context.access.is_open() {
        let message = "log in to change users; the first one comes from access.admin_user_file";
        return Err(Refused::new(Kafka::ClusterAuthorizationFailed, message));
    }
    Ok(())
}

/// Validates a change. Returns its command, and its description for the audit log.
fn command(change: &CredentialChange) -> Result<(SecurityCommand, String), Refused> {
    let alter = |set, delete| SecurityCommand::AlterUser {
        name: change.user.to_string(),
        set,
        delete,
    };
    // As in Kafka, the name is checked before the mechanism.
    alter(Vec::new(), Vec::new()).validate()?;
    let code = change.mechanism;
    let mechanism = ScramMechanism::from_code(code).ok_or_else(|| {
        let message =
            format!("mechanism {code} is neither 1 (SCRAM-SHA-256) nor 2 (SCRAM-SHA-512)");
        Refused::new(Kafka::UnsupportedSaslMechanism, message)
    })?;
    Ok(match &change.upsertion {
        Some(upsertion) => {
            let set = vec![credential(mechanism, upsertion)?];
            (alter(set, Vec::new()), format!("set {mechanism}"))
        }
        None => (
            alter(Vec::new(), vec![mechanism]),
            format!("delete {mechanism}"),
        ),
    })
}

fn credential(
    mechanism: ScramMechanism,
    upsertion: &Upsertion,
) -> Result<ScramCredential, Refused> {
    let unacceptable = |message| Refused::new(Kafka::UnacceptableCredential, message);
    let Upsertion {
        iterations,
        salt,
        salted_password,
    } = upsertion;
    let iterations = u32::try_from(*iterations).map_err(|_| {
        unacceptable(format!(
            "{iterations} iterations are out of range {MIN_ITERATIONS}..={MAX_ITERATIONS}"
        ))
    })?;
    let credential = scram::from_salted_password(mechanism, salted_password, salt, iterations);
    credential.map_err(|error| unacceptable(error.to_string()))
}
