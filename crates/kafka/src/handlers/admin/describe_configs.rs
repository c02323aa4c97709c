use kafka_protocol::messages::DescribeConfigsResponse;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::protocol::StrBytes;

use super::alter_configs::{BROKER, TOPIC};
use crate::broker::error::BrokerError;
use crate::broker::topic_config::{self, ConfigEntry};
use crate::handlers::{Context, Outcome, Pending, Reply};
use crate::protocol::api::Call;
use crate::protocol::reader::{DecodeError, Reader};
use crate::protocol::requests::{DescribeConfigsRequest, DescribeResource};
use crate::quote::Quoted;

/// The config sources, with the numbering of DescribeConfigs.
const DYNAMIC_TOPIC_CONFIG: i8 = 1;
const DEFAULT_CONFIG: i8 = 5;
/// Approximate size of one topic's configs in a response, in bytes.
const RESOURCE_BYTES: usize = 2_048;

pub(in crate::handlers) fn start(
    context: &Context,
    call: Call,
    reader: &mut Reader,
) -> Result<Pending, DecodeError> {
    let request = DescribeConfigsRequest::decode(reader, call.version)?;
    let (context, bytes) = (context.clone(), request.resources.len() * RESOURCE_BYTES);
    let builder = context.clone();
    let build = move || {
        let results: Vec<_> = request
            .resources
            .iter()
            .map(|resource| describe(&builder, &request, resource))
            .collect();
        let failed = results.iter().any(|result| result.error_code != 0);
        let response = DescribeConfigsResponse::default().with_results(results);
        Reply::encode(call, &response, Outcome::of(failed))
    };
    Ok(Box::pin(async move { context.respond(bytes, build).await }))
}

fn describe(
    context: &Context,
    request: &DescribeConfigsRequest,
    resource: &DescribeResource,
) -> DescribeConfigsResult {
    let result = DescribeConfigsResult::default()
        .with_resource_type(resource.kind)
        .with_resource_name(resource.name.clone());
    let refused = |error: BrokerError, message: String| {
        result
            .clone()
            .with_error_code(error.code())
            .with_error_message(Some(StrBytes::from_string(message)))
    };
    if resource.kind == BROKER {
        // A broker is configured only by its configuration file, so it reports no configs.
        return result.with_error_message(None);
    }
    if resource.kind != TOPIC {
        let message = format!("resources of type {} have no configuration", resource.kind);
        return refused(BrokerError::InvalidRequest, message);
    }
    let cluster = context.broker.cluster();
    let Some(topic) = cluster.topic(&resource.name) else {
        let message = format!("there is no topic {}", Quoted(resource.name.as_str()));
        return refused(BrokerError::UnknownPartition, message);
    };
    let wanted = |entry: &ConfigEntry| {
        let keys = resource.keys.as_ref();
        keys.is_none_or(|keys| keys.iter().any(|key| key.as_str() == entry.name))
    };
    let mut entries = topic_config::describe(&topic.settings, context.broker.default_min_isr());
    entries.extend(topic_config::describe_options(
        &cluster.topic_options(&topic.id),
    ));
    let configs = entries.into_iter().filter(wanted);
    result
        .with_error_message(None)
        .with_configs(configs.map(|entry| respond(request, entry)).collect())
}

fn respond(request: &DescribeConfigsRequest, entry: ConfigEntry) -> DescribeConfigsResourceResult {
    let source = if entry.is_default {
        DEFAULT_CONFIG
    } else {
        DYNAMIC_TOPIC_CONFIG
    };
    let name = StrBytes::from_static_str(entry.name);
    let value = Some(StrBytes::from_string(entry.value));
    let documentation = StrBytes::from_static_str(entry.documentation);
    let synonym = DescribeConfigsSynonym::default()
        .with_name(name.clone())
        .with_value(value.clone())
        .with_source(source);
    DescribeConfigsResourceResult::default()
        .with_name(name)
        .with_value(value)
        .with_read_only(entry.read_only)
        .with_config_source(source)
        .with_synonyms(
            request
                .include_synonyms
                .then_some(synonym)
                .into_iter()
                .collect(),
        )
        .with_config_type(entry.value_type as i8)
        .with_documentation(request.include_documentation.then_some(documentation))
}
