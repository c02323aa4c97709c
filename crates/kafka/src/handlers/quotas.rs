//! DescribeClientQuotas and AlterClientQuotas (KIP-546).

use std::collections::{BTreeMap, HashSet};

use kafka_protocol::ResponseError as Kafka;
use kafka_protocol::protocol::StrBytes;
use rivven_auth::{Operation, QuotaChange, QuotaEntity, QuotaKey, QuotaName, SecurityCommand};

use super::authorized::Refused;
use super::{Context, Handled, Outcome, Reply};
use super::{security_change, throttle};
use crate::access::Resource;
use crate::protocol::api::Call;
use crate::protocol::requests::{AlterQuotasRequest, DescribeQuotasRequest, QuotaEntry};
use crate::protocol::writer::Writer;
use crate::quote::Quoted;

const USER: &str = "user";
const CLIENT_ID: &str = "client-id";
const IP: &str = "ip";
const MATCH_EXACT: i8 = 0;
const MATCH_DEFAULT: i8 = 1;
const MATCH_ANY: i8 = 2;
/// The estimated size of an entity in a response, without its names, in bytes.
const ENTITY_BYTES: usize = 96;

fn invalid(message: String) -> Refused {
    Refused::new(Kafka::InvalidRequest, message)
}

/// The entity types that a filter names, each with the name that it must have, if any.
struct Filter {
    types: BTreeMap<&'static str, Option<QuotaName>>,
    strict: bool,
}

impl Filter {
    fn new(request: &DescribeQuotasRequest) -> Result<Self, Refused> {
        let mut types = BTreeMap::new();
        for component in &request.components {
            let asked = component.entity_type.as_str();
            let Some(entity_type) = [USER, CLIENT_ID, IP].into_iter().find(|t| *t == asked) else {
                let code = if asked.is_empty() {
                    Kafka::InvalidRequest
                } else {
                    Kafka::UnsupportedVersion
                };
                return Err(Refused::new(code, unknown_type(asked)));
            };
            let name = match (component.match_type, &component.name) {
                (MATCH_EXACT, Some(name)) if entity_type == IP => {
                    Some(address(Some(name)).map_or_else(
                        |_| QuotaName::Named(name.as_str().into()),
                        |entity| entity.ip().clone(),
                    ))
                }
                (MATCH_EXACT, Some(name)) => Some(QuotaName::Named(name.as_str().into())),
                (MATCH_DEFAULT, None) => Some(QuotaName::Default),
                (MATCH_ANY, None) => None,
                (match_type, _) => {
                    return Err(invalid(format!(
                        "match type {match_type} does not fit: 0 takes a name, and 1 and 2 take none"
                    )));
                }
            };
            if types.insert(entity_type, name).is_some() {
                return Err(invalid(format!("the filter names {entity_type} twice")));
            }
        }
        if types.contains_key(IP) && types.len() > 1 {
            return Err(invalid(
                "a filter cannot combine ip with user or client-id".to_owned(),
            ));
        }
        Ok(Self {
            types,
            strict: request.strict,
        })
    }

    fn matches(&self, entity: &QuotaEntity) -> bool {
        let fits = |(entity_type, name): (&str, &QuotaName)| match self.types.get(entity_type) {
            Some(Some(wanted)) => wanted == name,
            Some(None) => *name != QuotaName::Absent,
            None => !self.strict || *name == QuotaName::Absent,
        };
        parts(entity).into_iter().all(fits)
    }
}

const fn parts(entity: &QuotaEntity) -> [(&'static str, &QuotaName); 3] {
    [
        (USER, entity.user()),
        (CLIENT_ID, entity.client_id()),
        (IP, entity.ip()),
    ]
}

/// The entity as the protocol writes it, where `None` is the default.
fn named_parts(entity: &QuotaEntity) -> Vec<(&str, Option<&str>)> {
    let parts = parts(entity).into_iter();
    let named = parts.filter_map(|(entity_type, name)| match name {
        QuotaName::Absent => None,
        QuotaName::Default => Some((entity_type, None)),
        QuotaName::Named(name) => Some((entity_type, Some(&**name))),
    });
    named.collect()
}

fn unknown_type(entity_type: &str) -> String {
    let entity_type = Quoted(entity_type);
    format!("the entity type {entity_type} is not supported; use {USER}, {CLIENT_ID} or {IP}")
}

pub(super) async fn describe(
    context: Context,
    call: Call,
    request: DescribeQuotasRequest,
) -> Handled {
    let allowed = context
        .rights(call)
        .require(Operation::DescribeConfigs, Resource::Cluster);
    let mut out = Writer::new(call);
    out.not_throttled();
    let filter = match allowed
        .map_err(Refused::from)
        .and_then(|()| Filter::new(&request))
    {
        Ok(filter) => filter,
        Err(refusal) => {
            out.error(refusal.code, &refusal.message).count(0);
            return Ok(Reply::write(out.finish()?, Outcome::Error));
        }
    };
    let security = context.broker.security();
    let found = security
        .quotas()
        .iter()
        .filter(|(entity, _)| filter.matches(entity));
    let found: Vec<_> = found
        .map(|(entity, rates)| (entity.clone(), rates))
        .collect();
    let names = found.iter().flat_map(|(entity, _)| named_parts(entity));
    let bytes = names
        .map(|(_, name)| ENTITY_BYTES + name.map_or(0, str::len))
        .sum();
    let build = move || {
        out.error(0, "").structs(&found, |out, (entity, rates)| {
            out.structs(named_parts(entity), |out, (entity_type, name)| {
                out.string(entity_type).nullable_string(name);
            });
            out.structs(Vec::from_iter(rates.iter()), |out, (key, rate)| {
                out.string(key.name())
                    .raw(&throttle::value(key, rate).to_be_bytes());
            });
        });
        Ok(Reply::write(out.finish()?, Outcome::Ok))
    };
    context.respond(bytes, build).await
}

pub(super) async fn alter(context: Context, call: Call, request: AlterQuotasRequest) -> Handled {
    let results = match context
        .rights(call)
        .require(Operation::AlterConfigs, Resource::Cluster)
    {
        Ok(()) => apply(&context, &request).await,
        Err(denied) => vec![Err(denied.into()); request.entries.len()],
    };
    let mut out = Writer::new(call);
    let entries = request.entries.iter().zip(&results);
    out.not_throttled()
        .structs(entries, |out, (entry, result)| {
            security_change::write_result(out, result);
            out.structs(&entry.entity, |out, (entity_type, name)| {
                out.string(entity_type).nullable_string(name.as_deref());
            });
        });
    let outcome = Outcome::of_results(&results);
    Ok(Reply::write(out.finish()?, outcome))
}

/// Makes the changes of all valid entries in one command. Returns the result of each entry.
async fn apply(context: &Context, request: &AlterQuotasRequest) -> Vec<Result<(), Refused>> {
    let entities: Vec<_> = request.entries.iter().map(|e| entity(&e.entity)).collect();
    let mut seen = HashSet::new();
    let repeated: HashSet<_> = entities
        .iter()
        .flatten()
        .filter(|e| !seen.insert(*e))
        .collect();
    let (mut results, mut all, mut audits) = (Vec::new(), Vec::new(), Vec::new());
    for (entry, entity) in request.entries.iter().zip(&entities) {
        let checked = entity.as_ref().map_err(Refused::clone).and_then(|entity| {
            if repeated.contains(entity) {
                return Err(invalid("the request names this entity twice".to_owned()));
            }
            Ok((entity, storable(context, changes(entity, entry)?)?))
        });
        results.push(checked.map(|(entity, changes)| {
            if !request.validate_only && !changes.is_empty() {
                audits.push(context.begin_change("alter_quotas", entity, detail(&changes)));
                all.extend(changes);
            }
        }));
    }
    if all.is_empty() {
        return results;
    }
    let applied = security_change::run(context, SecurityCommand::AlterQuotas(all), audits).await;
    let results = results.into_iter();
    results
        .map(|result| result.and_then(|()| applied.clone()))
        .collect()
}

/// Handles the quota keys that the metadata level cannot store yet. A removal of such a key is
/// dropped, and an attempt to set one is refused.
fn storable(context: &Context, mut changes: Vec<QuotaChange>) -> Result<Vec<QuotaChange>, Refused> {
    let active = context
        .broker
        .node()
        .map_or(u16::MAX, |node| node.cluster_state().level().get());
    // The node itself waits for the level of the first quotas.
    let is_early = |key: QuotaKey| key.level() > active.max(QuotaKey::ProducerByteRate.level());
    changes.retain(|change| change.rate().is_some() || !is_early(change.key()));
    let Some(key) = changes
        .iter()
        .map(QuotaChange::key)
        .find(|key| is_early(*key))
    else {
        return Ok(changes);
    };
    let message = format!(
        "{key} needs metadata level {}; upgrade all nodes first",
        key.level()
    );
    Err(Refused::new(Kafka::UnsupportedVersion, message))
}

fn address(name: Option<&StrBytes>) -> Result<QuotaEntity, Refused> {
    let parse = |name: &StrBytes| {
        name.parse()
            .map_err(|_| invalid(format!("{} is not an IP address", Quoted(name))))
    };
    Ok(QuotaEntity::of_ip(name.map(parse).transpose()?))
}

fn entity(parts: &[(StrBytes, Option<StrBytes>)]) -> Result<QuotaEntity, Refused> {
    let (mut user, mut client_id) = (QuotaName::Absent, QuotaName::Absent);
    for (entity_type, name) in parts {
        let part = match entity_type.as_str() {
            USER => &mut user,
            CLIENT_ID => &mut client_id,
            IP if parts.len() == 1 => return address(name.as_ref()),
            IP => return Err(invalid("an entity with ip has no other part".to_owned())),
            other => return Err(invalid(unknown_type(other))),
        };
        if *part != QuotaName::Absent {
            return Err(invalid(format!("the entity names {entity_type} twice")));
        }
        *part = name
            .as_deref()
            .map_or(QuotaName::Default, |name| QuotaName::Named(name.into()));
    }
    Ok(QuotaEntity::new(user, client_id)?)
}

fn changes(entity: &QuotaEntity, entry: &QuotaEntry) -> Result<Vec<QuotaChange>, Refused> {
    let (mut seen, mut changes) = (HashSet::new(), Vec::new());
    for (name, value) in &entry.values {
        if !seen.insert(name) {
            return Err(invalid(format!(
                "the quota {} is changed twice",
                Quoted(name)
            )));
        }
        match (
            QuotaKey::VARIANTS
                .iter()
                .find(|key| key.name() == name.as_str()),
            value,
        ) {
            (Some(&key), value) => {
                let rate = value.map(|value| rate(key, value)).transpose()?;
                match QuotaChange::new(entity.clone(), key, rate) {
                    Err(_) if rate.is_none() => {}
                    change => changes.push(change?),
                }
            }
            // As in Kafka, removing what is not set succeeds.
            (None, None) => {}
            (None, Some(_)) => {
                return Err(invalid(format!(
                    "the quota {} is not supported; the keys are {}",
                    Quoted(name),
                    Vec::from_iter(QuotaKey::VARIANTS.iter().map(|key| key.name())).join(", ")
                )));
            }
        }
    }
    Ok(changes)
}

/// Converts a value to the key's scale. A whole number has Kafka's tolerance.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_precision_loss,
    reason = "the conversion saturates, and is checked by converting back"
)]
fn rate(key: QuotaKey, value: f64) -> Result<u64, Refused> {
    let whole = (value * key.scale() as f64).round() as i64;
    if key.scale() > 1 {
        let rate = (value > 0.0).then_some(whole.max(1).unsigned_abs());
        return rate.ok_or_else(|| invalid(format!("{key} must be above 0, not {value:?}")));
    }
    let max = match key {
        QuotaKey::ConnectionCreationRate => i32::MAX.into(),
        _ => i64::MAX,
    };
    if (1..=max).contains(&whole) && (whole as f64 - value).abs() <= 1e-6 {
        return Ok(whole.unsigned_abs());
    }
    Err(invalid(format!(
        "{key} must be a whole number from 1 to {max}, not {value:?}"
    )))
}

fn detail(changes: &[QuotaChange]) -> String {
    let texts = changes.iter().map(|change| match change.rate() {
        Some(rate) => format!(
            "set {}={}",
            change.key(),
            throttle::value(change.key(), rate)
        ),
        None => format!("delete {}", change.key()),
    });
    Vec::from_iter(texts).join(", ")
}
