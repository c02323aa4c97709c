//! IncrementalAlterConfigs, and AlterConfigs, which replaces all overrides of a resource.

use std::collections::{HashMap, HashSet};
use std::future::ready;

use kafka_protocol::messages::{
    AlterConfigsResponse, IncrementalAlterConfigsResponse, alter_configs_response,
    incremental_alter_configs_response,
};
use rivven_coordinator::metadata::{
    ConfigChange, ConfigKey, ConfigOperation, ConfigResource, Configs, MetadataLevel, security,
};
use rivven_core_types::BoxFuture;

use super::config_resources::{Resource, View, protected_by};
use super::{compat, message, too_many};
use crate::access;
use crate::audit::Change;
use crate::broker::TopicFailure;
use crate::broker::error::BrokerError;
use crate::broker::error_mapping::{Operation, admin_failure};
use crate::broker::snapshot::TopicInfo;
use crate::handlers::authorized::{Refused, audited};
use crate::handlers::{Context, DEFAULT_TIMEOUT, Handled, Outcome, Reply, all_within};
use crate::protocol::api::Call;
use crate::protocol::requests::{AlterConfigsRequest, AlterResource};
use crate::quote::{Quoted, shorten};

const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;
const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
const DEAD_LETTER_COPIES: &str = "errors.deadletterqueue.copy.record.enable";

type Altered = BoxFuture<'static, Result<(), Refused>>;
type Altering = BoxFuture<'static, Result<(), TopicFailure>>;

pub(in crate::handlers) async fn start(
    context: Context,
    call: Call,
    request: AlterConfigsRequest,
) -> Handled {
    let mut repeats: HashMap<(i8, &str), usize> = HashMap::new();
    for resource in &request.resources {
        *repeats.entry((resource.kind, &resource.name)).or_default() += 1;
    }
    let view = View::new(&context);
    let rights = context.rights(call);
    let begin = |resource: &AlterResource| -> Result<Altered, Refused> {
        too_many(request.resources.len(), "resources")?;
        if repeats.get(&(resource.kind, resource.name.as_str())) != Some(&1) {
            return Err(invalid("the resource is named more than once in the request").into());
        }
        let change = read(resource, request.replace)?;
        if let Some(protected) = protected_by(resource.kind, &resource.name) {
            rights.require(security::Operation::AlterConfigs, protected)?;
        }
        // Setting a dead-letter topic needs the right to write to it, because the nodes write there
        // on this client's behalf.
        if let Some(topic) = dead_letter_topic(resource) {
            rights.require(security::Operation::Write, access::Resource::Topic(topic))?;
        }
        let altering = alter(&context, &view, resource, change, request.validate_only)?;
        // Only a validated change gets here, so the event holds only known configs.
        let audit =
            (!request.validate_only).then(|| begin_change(&context, resource, request.replace));
        Ok(Box::pin(async move { Ok(audited(audit, altering.await)?) }))
    };
    let refuse = |failure| -> Altered { Box::pin(ready(Err(failure))) };
    let changes = request
        .resources
        .iter()
        .map(|resource| begin(resource).unwrap_or_else(refuse))
        .collect();
    drop(view);
    let results = all_within(
        DEFAULT_TIMEOUT,
        changes,
        Err(TopicFailure::timed_out().into()),
    )
    .await;
    respond(call, &request, results)
}

fn begin_change(context: &Context, resource: &AlterResource, replace: bool) -> Change {
    let kind = match protected_by(resource.kind, "") {
        Some(access::Resource::Topic(_)) => "Topic",
        Some(access::Resource::Group(_)) => "Group",
        _ => "Broker",
    };
    let changes = resource.changes.iter().map(|(key, operation, value)| {
        let (key, value) = (key.as_str(), value.as_deref().unwrap_or_default());
        match *operation {
            SET => format!("{key}={value}"),
            APPEND => format!("{key}+={value}"),
            SUBTRACT => format!("{key}-={value}"),
            _ => format!("delete {key}"),
        }
    });
    let others = replace.then(|| "delete all others".to_owned());
    let detail = changes.chain(others).collect::<Vec<_>>().join(", ");
    let name = resource.name.as_str();
    let resource = format_args!("{kind}:{name}");
    context.begin_change("alter_configs", resource, detail)
}

fn invalid(message: impl Into<String>) -> TopicFailure {
    TopicFailure::new(BrokerError::InvalidRequest, message)
}

/// Validates the configs for which the metadata accepts any text. The check is made here because
/// the metadata's rules must not change.
fn check_text(key: &str, value: &str) -> Result<(), String> {
    let value = value.trim();
    match key {
        "share.auto.offset.reset" | "group.share.auto.offset.reset" => {
            let parsed = value.parse::<rivven_coordinator::share_groups::OffsetReset>();
            parsed.map(drop).map_err(|error| error.to_string())
        }
        DEAD_LETTER_TOPIC if value.starts_with("__") => {
            Err(format!("{key} cannot name an internal topic"))
        }
        DEAD_LETTER_TOPIC if !value.is_empty() => {
            let name = rivven_core_types::TopicName::new(value);
            name.map(drop).map_err(|error| format!("{key}: {error}"))
        }
        _ => Ok(()),
    }
}

/// The dead-letter topic that a change sets.
fn dead_letter_topic(resource: &AlterResource) -> Option<&str> {
    let mut changes = resource.changes.iter();
    let (.., topic) =
        changes.find(|(key, how, _)| (key.as_str(), *how) == (DEAD_LETTER_TOPIC, SET))?;
    Some(topic.as_deref()?.trim()).filter(|topic| !topic.is_empty())
}

/// Whether a change, which results in the overrides `new`, says where dead letters go or what they hold.
fn directs_dead_letters(change: &ConfigChange, new: &Configs) -> bool {
    let mut keys = change.operations.iter().map(|(key, _)| key.as_str());
    let has_topic = new
        .get(DEAD_LETTER_TOPIC)
        .is_some_and(|name| !name.is_empty());
    has_topic && keys.any(|key| matches!(key, DEAD_LETTER_TOPIC | DEAD_LETTER_COPIES))
}

fn read(resource: &AlterResource, replace: bool) -> Result<ConfigChange, TopicFailure> {
    let (mut change, mut seen) = (ConfigChange::default(), HashSet::new());
    change.replace = replace;
    for (key, operation, value) in &resource.changes {
        let name = Quoted(key.as_str());
        if !seen.insert(key.as_str()) {
            return Err(invalid(format!(
                "the config {name} is named more than once"
            )));
        }
        if key.as_str() == ConfigKey::DEAD_LETTER_OWNER {
            let reason = format!("only the broker sets {name}");
            return Err(TopicFailure::new(BrokerError::InvalidConfig, reason));
        }
        if let (SET, Some(value)) = (*operation, value) {
            check_text(key, value)
                .map_err(|reason| TopicFailure::new(BrokerError::InvalidConfig, reason))?;
        }
        let operation = match (*operation, value.as_ref().map(ToString::to_string)) {
            (DELETE, _) => ConfigOperation::Delete,
            (SET, Some(value)) => ConfigOperation::Set(value),
            (APPEND, Some(value)) => ConfigOperation::Append(value),
            (SUBTRACT, Some(value)) => ConfigOperation::Subtract(value),
            (SET | APPEND | SUBTRACT, None) => {
                return Err(invalid(format!("the config {name} has no value")));
            }
            (other, _) => return Err(invalid(format!("unknown operation {other} on {name}"))),
        };
        // Shortening affects only unknown keys, because no real config has such a long name.
        change = change.with(shorten(key), operation);
    }
    Ok(change)
}

/// Validates the change of one resource, and starts it.
fn alter(
    context: &Context,
    view: &View,
    resource: &AlterResource,
    mut change: ConfigChange,
    validate_only: bool,
) -> Result<Altering, TopicFailure> {
    let target = match view.find(resource.kind, &resource.name)? {
        Resource::Topic(topic) => return alter_topic(context, view, topic, change, validate_only),
        Resource::Broker(id) => ConfigResource::Broker(id),
        Resource::Cluster => ConfigResource::Cluster,
        Resource::Group(id) => ConfigResource::Group(id.to_owned()),
        Resource::Logger => {
            return Err(invalid(
                "log levels cannot be changed at run time; a node reads them at its start",
            ));
        }
    };
    let store = view.cluster.configs();
    let changed = store.changed(&target, store.get(&target).clone(), &change);
    let new = changed.map_err(|rejection| {
        let failure = admin_failure(&rejection.into(), Operation::Change);
        // Kafka reports a bad broker config as an invalid request.
        let is_group = matches!(target, ConfigResource::Group(_));
        if is_group {
            failure
        } else {
            invalid(failure.message)
        }
    })?;
    let records_owners = store.level() >= MetadataLevel::SIXTEENTH && !context.access.is_open();
    if records_owners && directs_dead_letters(&change, &new) {
        let owner = access::dead_letters::owner_text(context.client.identity());
        change = change.with(ConfigKey::DEAD_LETTER_OWNER, ConfigOperation::Set(owner));
    }
    Ok(context
        .broker
        .alter_configs(target, change, validate_only, DEFAULT_TIMEOUT))
}

fn alter_topic(
    context: &Context,
    view: &View,
    topic: &TopicInfo,
    change: ConfigChange,
    validate_only: bool,
) -> Result<Altering, TopicFailure> {
    super::changeable(topic)?;
    let (target, current) = (ConfigResource::Topic(topic.id), view.topic(topic));
    let store = view.cluster.configs();
    let checked = store.changed(&target, current.overrides.clone(), &change);
    checked.map_err(|rejection| admin_failure(&rejection.into(), Operation::Change))?;
    let broker = &*context.broker;
    if !view.cluster.stores_overrides()
        && let Some(altering) = compat::alter_topic(broker, topic, &current, &change, validate_only)
    {
        return Ok(altering);
    }
    Ok(broker.alter_configs(target, change, validate_only, DEFAULT_TIMEOUT))
}

fn respond(
    call: Call,
    request: &AlterConfigsRequest,
    results: Vec<Result<(), Refused>>,
) -> Handled {
    let outcome = Outcome::of_results(&results);
    // The two APIs have the same response under different types.
    macro_rules! encode {
        ($response:ident, $module:ident) => {{
            let one = |(resource, result): (&AlterResource, Result<(), Refused>)| {
                let failure = result.err();
                $module::AlterConfigsResourceResponse::default()
                    .with_resource_type(resource.kind)
                    .with_resource_name(resource.name.clone())
                    .with_error_code(failure.as_ref().map_or(0, |f| f.code))
                    .with_error_message(failure.and_then(message))
            };
            let responses = request.resources.iter().zip(results).map(one).collect();
            Reply::encode(
                call,
                &$response::default().with_responses(responses),
                outcome,
            )
        }};
    }
    if request.replace {
        encode!(AlterConfigsResponse, alter_configs_response)
    } else {
        encode!(
            IncrementalAlterConfigsResponse,
            incremental_alter_configs_response
        )
    }
}
