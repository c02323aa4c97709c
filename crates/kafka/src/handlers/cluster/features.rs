//! The features that ApiVersions reports, and UpdateFeatures (KIP-584).
//!
//! No request can change a feature. Kafka's `metadata.version` is not reported, because its levels
//! name Kafka releases.

use std::ops::RangeInclusive;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::ApiVersionsResponse;
use kafka_protocol::messages::api_versions_response::{FinalizedFeatureKey, SupportedFeatureKey};
use kafka_protocol::protocol::StrBytes;
use rivven_auth::Operation;
use rivven_coordinator::metadata::{LevelRange, MetadataLevel};

use super::{reply, require, signed};
use crate::handlers::{Context, Handled, transactions};
use crate::protocol::api::Call;
use crate::protocol::writer::Writer;
use crate::quote::Quoted;

const METADATA_LEVEL: &str = "rivven.metadata.level";

struct Feature {
    name: &'static str,
    supported: RangeInclusive<i16>,
    level: i16,
}

/// The enabled features, and their epoch: the last metadata entry that this broker has applied.
fn features(context: &Context) -> (Vec<Feature>, i64) {
    let Some(node) = context.broker.node() else {
        return (Vec::new(), -1);
    };
    let state = node.cluster_state();
    let number = |level: MetadataLevel| i16::try_from(level.get()).unwrap_or(i16::MAX);
    let always = |name| Feature {
        name,
        supported: 1..=1,
        level: 1,
    };
    let mut features = vec![
        // KIP-966.
        always("eligible.leader.replicas.version"),
        // KIP-848.
        always("group.version"),
        Feature {
            name: METADATA_LEVEL,
            supported: number(LevelRange::SUPPORTED.min)..=number(LevelRange::SUPPORTED.max),
            level: number(state.level()),
        },
    ];
    if node.share_groups().is_enabled() {
        // KIP-932.
        features.push(always("share.version"));
    }
    if transactions::service(context).is_ok() {
        // KIP-890.
        features.push(Feature {
            name: "transaction.version",
            supported: 2..=2,
            level: 2,
        });
    }
    (features, signed(state.applied().get()))
}

/// Adds the features to a response of version 3 or later.
pub(in crate::handlers) fn add_to(response: &mut ApiVersionsResponse, context: &Context) {
    let (features, epoch) = features(context);
    response.finalized_features_epoch = epoch;
    for feature in features {
        let name = StrBytes::from_static_str(feature.name);
        let supported = SupportedFeatureKey::default()
            .with_name(name.clone())
            .with_min_version(*feature.supported.start())
            .with_max_version(*feature.supported.end());
        response.supported_features.push(supported);
        let finalized = FinalizedFeatureKey::default()
            .with_name(name)
            .with_min_version_level(feature.level)
            .with_max_version_level(feature.level);
        response.finalized_features.push(finalized);
    }
}

/// Succeeds if each feature already has the requested level. As in Kafka 4, one refused update fails
/// the whole request.
pub(in crate::handlers) async fn update(
    context: Context,
    call: Call,
    updates: Vec<(StrBytes, i16)>,
) -> Handled {
    let (features, _) = features(&context);
    let mut refusals = updates.iter();
    let refusal = match require(&context, call, Operation::Alter) {
        Err(denied) => Some((denied.code(), denied.message())),
        Ok(()) => refusals
            .find_map(|(name, level)| refusal(&features, name, *level))
            .map(|message| (ResponseError::InvalidUpdateVersion.code(), message)),
    };
    let mut out = Writer::new(call);
    match &refusal {
        Some((code, message)) => out.not_throttled().error(*code, message),
        None => out.not_throttled().error(0, ""),
    };
    if call.version < 2 {
        let updated = if refusal.is_some() { &[] } else { &updates[..] };
        out.structs(updated, |out, (name, _)| {
            out.string(name).error(0, "");
        });
    }
    reply(out, refusal.is_some())
}

fn refusal(features: &[Feature], name: &str, wanted: i16) -> Option<String> {
    let feature = features.iter().find(|feature| feature.name == name);
    let level = feature.map_or(0, |feature| feature.level);
    let reason = match feature {
        _ if wanted == level => return None,
        None => "this cluster does not have the feature".to_owned(),
        Some(_) if name == METADATA_LEVEL => format!(
            "it is {level}, rises by itself once all nodes support a higher level, and never falls"
        ),
        Some(_) => format!("it is always {level}"),
    };
    Some(format!("cannot set {} to {wanted}: {reason}", Quoted(name)))
}
