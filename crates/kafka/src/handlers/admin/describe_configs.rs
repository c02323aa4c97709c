//! DescribeConfigs.

use kafka_protocol::messages::DescribeConfigsResponse;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::protocol::StrBytes;
use rivven_auth::Operation;
use rivven_coordinator::metadata::{ConfigType, Configs, MirrorState};
use rivven_coordinator::mirroring::{MirrorError, Mirroring};

use super::config_entries::{self, Entry, Source, Synonym};
use super::config_resources::{BROKER, Resource, View, protected_by};
use super::message;
use crate::access::{self, Rights};
use crate::broker::TopicFailure;
use crate::broker::error::BrokerError;
use crate::handlers::authorized::Refused;
use crate::handlers::{Context, Outcome, Pending, Reply};
use crate::protocol::api::Call;
use crate::protocol::requests::{DescribeConfigsRequest, DescribeResource};

/// Approximate size of one resource's configs in a response, in bytes.
pub(super) const RESOURCE_BYTES: usize = 4_096;
/// Maximum memory of a response while it is built, in bytes. It holds all configs of more than
/// 10,000 topics. Further resources get an error.
const MAX_RESPONSE_BYTES: usize = 192 << 20;
/// Earlier versions limit a value to 32 KiB.
const FIRST_WITH_LONG_VALUES: i16 = 4;

pub(in crate::handlers) fn start(
    context: &Context,
    call: Call,
    request: DescribeConfigsRequest,
) -> Pending {
    let (context, bytes) = (context.clone(), request.resources.len() * RESOURCE_BYTES);
    let builder = context.clone();
    let asks_for_cut =
        call.version >= FIRST_WITH_LONG_VALUES && request.resources.iter().any(asks_for_cut);
    let build = move |cut: Cut| {
        let (view, node) = (
            View::new(&builder),
            config_entries::static_configs(&builder),
        );
        let (rights, mut used) = (builder.rights(call), 0);
        let describe = |resource: &DescribeResource| {
            let result = DescribeConfigsResult::default()
                .with_resource_type(resource.kind)
                .with_resource_name(resource.name.clone());
            let entries = if used < MAX_RESPONSE_BYTES {
                entries(&view, &rights, &node, resource, &cut)
            } else {
                let message = "the response is full; describe fewer resources per request";
                Err(TopicFailure::new(BrokerError::PolicyViolation, message).into())
            };
            match entries {
                Ok(entries) => {
                    let configs: Vec<_> = entries
                        .into_iter()
                        .map(|entry| respond(&request, entry))
                        .collect();
                    used += configs.iter().map(memory).sum::<usize>();
                    result.with_error_message(None).with_configs(configs)
                }
                Err(refused) => result
                    .with_error_code(refused.code)
                    .with_error_message(message(refused)),
            }
        };
        let results: Vec<_> = request.resources.iter().map(describe).collect();
        let failed = results.iter().any(|result| result.error_code != 0);
        let response = DescribeConfigsResponse::default().with_results(results);
        Reply::encode(call, &response, Outcome::of(failed))
    };
    Box::pin(async move {
        let mut cut = Ok(None);
        if asks_for_cut {
            cut = take_cut(&context, call).await;
        }
        context.respond(bytes, move || build(cut)).await
    })
}

/// The text of a cut, if one was asked for and the cluster offers them.
type Cut = Result<Option<String>, MirrorError>;

fn asks_for(resource: &DescribeResource, name: &str) -> bool {
    resource
        .keys
        .iter()
        .flatten()
        .any(|key| key.as_str() == name)
}

fn asks_for_cut(resource: &DescribeResource) -> bool {
    resource.kind == BROKER
        && resource.name.is_empty()
        && asks_for(resource, MirrorState::CUT_CONFIG)
}

/// A cut holds back the markers of transactions for a moment, so the right is checked first.
async fn take_cut(context: &Context, call: Call) -> Cut {
    let rights = context.rights(call);
    let is_allowed = rights.allows(Operation::DescribeConfigs, access::Resource::Cluster);
    let Some(node) = context.broker.node().filter(|_| is_allowed) else {
        return Ok(None);
    };
    let sees_group = |name: &str| rights.allows(Operation::Describe, access::Resource::Group(name));
    Mirroring::of(node)
        .offer_cut(|name| rights.sees_topic(name), sees_group)
        .await
}

fn entries(
    view: &View,
    rights: &Rights,
    node: &Configs,
    resource: &DescribeResource,
    cut: &Cut,
) -> Result<Vec<Entry>, Refused> {
    if let Some(protected) = protected_by(resource.kind, &resource.name) {
        rights.require(Operation::DescribeConfigs, protected)?;
    }
    let store = view.cluster.configs();
    let mut entries = match view.find(resource.kind, &resource.name)? {
        Resource::Topic(topic) => {
            let origin = asks_for(resource, MirrorState::ORIGIN_CONFIG)
                .then(|| view.cluster.mirrors.origin(topic.id))
                .flatten();
            let topic = view.topic(topic);
            let mut entries =
                config_entries::of_topic(store, &topic.overrides, topic.default_min_isr);
            let about = "The topic from which this one was mirrored, and its cut-over offsets.";
            entries.extend(
                origin.map(|text| hidden(MirrorState::ORIGIN_CONFIG, text, Source::Topic, about)),
            );
            entries
        }
        Resource::Broker(id) => {
            if let Some(own) = node.get("node.id").filter(|own| **own != id.to_string()) {
                let message = format!("this is broker {own}; ask broker {id} for its configs");
                return Err(TopicFailure::new(BrokerError::InvalidRequest, message).into());
            }
            config_entries::of_broker(store, id, node, view.default_min_isr)
        }
        Resource::Cluster if asks_for_cut(resource) => {
            let failed = |error: MirrorError| {
                TopicFailure::new(BrokerError::PolicyViolation, error.to_string())
            };
            let about = "The ends of all logs and the offsets of all groups, at which each transaction is whole.";
            let cut = cut.clone().map_err(failed)?;
            let mut entries = config_entries::of_cluster(store);
            entries.extend(
                cut.map(|text| hidden(MirrorState::CUT_CONFIG, text, Source::Default, about)),
            );
            entries
        }
        Resource::Cluster => config_entries::of_cluster(store),
        Resource::Logger => config_entries::of_logger(),
        Resource::Group(id) => config_entries::of_group(store, id, node),
    };
    // As in Kafka, an empty list asks for all keys.
    if let Some(keys) = resource.keys.as_ref().filter(|keys| !keys.is_empty()) {
        entries.retain(|entry| keys.contains(&entry.name));
        entries.shrink_to_fit();
    }
    Ok(entries)
}

/// A config that only a mirror link asks for. Tools that copy all configs never see it.
fn hidden(name: &'static str, value: String, source: Source, documentation: &'static str) -> Entry {
    Entry {
        name: StrBytes::from_static_str(name),
        value: Some(StrBytes::from_string(value)),
        source,
        synonyms: Vec::new(),
        read_only: true,
        value_type: ConfigType::String,
        documentation,
    }
}

fn respond(request: &DescribeConfigsRequest, entry: Entry) -> DescribeConfigsResourceResult {
    let synonym = |synonym: Synonym| {
        DescribeConfigsSynonym::default()
            .with_name(synonym.name)
            .with_value(Some(synonym.value))
            .with_source(synonym.source as i8)
    };
    let synonyms = request
        .include_synonyms
        .then(|| entry.synonyms.into_iter().map(synonym).collect());
    let documentation = StrBytes::from_static_str(entry.documentation);
    DescribeConfigsResourceResult::default()
        .with_name(entry.name)
        .with_value(entry.value)
        .with_read_only(entry.read_only)
        .with_config_source(entry.source as i8)
        .with_synonyms(synonyms.unwrap_or_default())
        .with_config_type(entry.value_type as i8)
        .with_documentation(request.include_documentation.then_some(documentation))
}

/// The approximate memory of a described config, in bytes.
fn memory(config: &DescribeConfigsResourceResult) -> usize {
    let length = |text: &Option<StrBytes>| text.as_ref().map_or(0, |text| text.len());
    let synonyms = config.synonyms.iter();
    let synonyms = synonyms.map(|synonym| size_of_val(synonym) + length(&synonym.value));
    size_of_val(config)
        + length(&config.value)
        + length(&config.documentation)
        + synonyms.sum::<usize>()
}
