//! A source's ACLs and quotas.

use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::describe_client_quotas_response::{EntityData, ValueData};
use kafka_protocol::messages::{DescribeAclsRequest, DescribeClientQuotasRequest};
use rivven_cluster::coordinator::mirroring::{LinkSettings, acl_rule, quota_rule};
use rivven_cluster::metadata::security::{
    Acl, Operation, PatternType, Permission, QuotaChange, QuotaEntity, QuotaKey, QuotaName,
    ResourceType,
};
use rivven_cluster::mirror::{MirrorError, Rule, RuleKind};

use super::connections::{Result, check};
use super::routes::Cluster;

pub(super) async fn list(cluster: &Cluster, settings: &LinkSettings) -> Result<Vec<Rule>> {
    let (routes, mut rules) = (cluster.known().await?, Vec::new());
    let unsupported = |what: String| Rule::new(RuleKind::Unsupported, what, "");
    if settings.acls {
        let request = DescribeAclsRequest::default()
            .with_resource_type_filter(ResourceType::Any.code())
            .with_resource_name_filter(None)
            .with_pattern_type_filter(PatternType::Any.code())
            .with_principal_filter(None)
            .with_host_filter(None)
            .with_operation(Operation::Any.code())
            .with_permission_type(Permission::Any.code());
        let response = cluster
            .connections
            .call(&routes.from, 2..=3, request)
            .await?;
        check(response.error_code, "Describe on the cluster")?;
        for resource in &response.resources {
            for entry in &resource.acls {
                let what = format!(
                    "the ACL of {} on {}",
                    entry.principal, resource.resource_name
                );
                rules.push(match acl(resource, entry) {
                    Some(acl) => acl_rule(acl)?,
                    // Without it, the other ACLs would allow more than they do at the source.
                    None if entry.permission_type == Permission::Deny.code() => {
                        return Err(MirrorError::new(format!(
                            "{what} is a denial that this cluster cannot express"
                        )));
                    }
                    None => unsupported(what),
                });
            }
        }
    }
    if settings.quotas {
        let response = cluster
            .connections
            .call(&routes.from, 0..=1, DescribeClientQuotasRequest::default())
            .await?;
        check(response.error_code, "DescribeConfigs on the cluster")?;
        for entry in response.entries.iter().flatten() {
            let names: Vec<&str> = entry
                .entity
                .iter()
                .map(|part| part.entity_name.as_deref().unwrap_or("the default"))
                .collect();
            for value in &entry.values {
                rules.push(match quota(&entry.entity, value) {
                    Some(quota) => quota_rule(quota)?,
                    None => unsupported(format!(
                        "the quota {} of {}",
                        value.key,
                        names.join(" and ")
                    )),
                });
            }
        }
    }
    Ok(rules)
}

fn acl(resource: &DescribeAclsResource, entry: &AclDescription) -> Option<Acl> {
    let acl = Acl::new(
        ResourceType::from_code(resource.resource_type)?,
        &resource.resource_name,
        PatternType::from_code(resource.pattern_type)?,
        entry.principal.parse().ok()?,
        &entry.host,
        Operation::from_code(entry.operation)?,
        Permission::from_code(entry.permission_type)?,
    );
    acl.ok()
}

fn entity(parts: &[EntityData]) -> Option<QuotaEntity> {
    let (mut user, mut client_id) = (QuotaName::Absent, QuotaName::Absent);
    for part in parts {
        let name = part.entity_name.as_deref();
        let named = name.map_or(QuotaName::Default, |name| QuotaName::Named(name.into()));
        match part.entity_type.as_str() {
            "user" => user = named,
            "client-id" => client_id = named,
            "ip" => return Some(QuotaEntity::of_ip(name.map(str::parse).transpose().ok()?)),
            _ => return None,
        }
    }
    QuotaEntity::new(user, client_id).ok()
}

#[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
fn quota(parts: &[EntityData], value: &ValueData) -> Option<QuotaChange> {
    let key: QuotaKey = value.key.parse().ok()?;
    let rate = u64::try_from((value.value * key.scale() as f64).round() as i64).ok()?;
    QuotaChange::new(entity(parts)?, key, Some(rate)).ok()
}
