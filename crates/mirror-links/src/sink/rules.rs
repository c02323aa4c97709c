//! ACLs and quotas as the rules of a link.

use rivven_core_types::{limits, wire};
use rivven_metadata::LinkAction;
use rivven_metadata::security::{
    Acl, PatternType, Permission, QuotaChange, ResourceType, SecurityCommand, SecurityRequest,
};
use rivven_mirror::{MirrorError, Rule, RuleKind};
use serde::{Deserialize, Serialize};

use super::{NodeSink, User};
use crate::shared::{Result, act};

const VERSION: u8 = 1;
/// The `tracing` target that `rivven-node` writes to its audit file.
const AUDIT: &str = "rivven::audit";

#[derive(Serialize, Deserialize)]
enum Encoded {
    Acl(Acl),
    Quota(QuotaChange),
}

impl Encoded {
    /// Identifies the rule in the metadata, so it must not change between releases.
    fn digest(&self) -> u64 {
        match self {
            Self::Acl(acl) => wire::hash(0, acl),
            Self::Quota(quota) => wire::hash(1, &(quota.entity(), quota.key())),
        }
    }

    fn to_rule(&self) -> Result<Rule> {
        let mut rule = match self {
            Self::Acl(acl) => {
                let kind = if acl.permission() == Permission::Deny {
                    RuleKind::Deny
                } else {
                    RuleKind::Allow
                };
                let mut rule = Rule::new(kind, format!("the ACL \"{acl}\""), "");
                let mut pattern = acl.resource_name().to_owned();
                pattern.extend((acl.pattern_type() == PatternType::Prefixed).then_some('*'));
                match acl.resource_type() {
                    ResourceType::Topic => rule.topics = Some(pattern),
                    ResourceType::Group => rule.groups = Some(pattern),
                    _ => {}
                }
                rule
            }
            Self::Quota(quota) => Rule::new(
                RuleKind::Quota,
                format!("{} of {}", quota.key(), quota.entity()),
                format!("{:?}", quota.rate()),
            ),
        };
        rule.encoded =
            wire::encode(VERSION, self, limits::MAX_COMMAND_BYTES).map_err(MirrorError::new)?;
        Ok(rule)
    }
}

/// An ACL of a source, in the form that a node takes.
pub fn acl_rule(acl: Acl) -> Result<Rule> {
    Encoded::Acl(acl).to_rule()
}

/// A quota of a source, in the form that a node takes.
pub fn quota_rule(quota: QuotaChange) -> Result<Rule> {
    Encoded::Quota(quota).to_rule()
}

/// Lists only the kinds that the link copies, so that it removes no others.
pub(super) fn list(sink: &NodeSink) -> Result<Vec<Rule>> {
    let User::Coordinator(_, settings) = &sink.user else {
        return Ok(Vec::new());
    };
    let state = sink.node.cluster_state();
    let acls = state
        .security()
        .acls()
        .iter()
        .filter(|_| settings.acls)
        .cloned();
    let quotas = state.security().quotas().iter().filter(|_| settings.quotas);
    let quotas = quotas.flat_map(|(entity, rates)| {
        rates
            .iter()
            .filter_map(|(key, rate)| QuotaChange::new(entity.clone(), key, Some(rate)).ok())
    });
    let rule = |encoded: Encoded| {
        let mut rule = encoded.to_rule()?;
        rule.is_mirrored = state.mirrors().owns_rule(sink.link, encoded.digest());
        Ok(rule)
    };
    acls.map(Encoded::Acl)
        .chain(quotas.map(Encoded::Quota))
        .map(rule)
        .collect()
}

pub(super) fn is_owned(sink: &NodeSink, rule: &Rule) -> bool {
    let decoded = wire::decode::<Encoded>(VERSION, &rule.encoded, limits::MAX_COMMAND_BYTES);
    decoded.is_ok_and(|it| {
        sink.node
            .cluster_state()
            .mirrors()
            .owns_rule(sink.link, it.digest())
    })
}

/// Creates the rule if `is_owned`, and removes it otherwise.
pub(super) async fn change(sink: &NodeSink, rule: Rule, is_owned: bool) -> Result<()> {
    let encoded: Encoded = wire::decode(VERSION, &rule.encoded, limits::MAX_COMMAND_BYTES)
        .map_err(MirrorError::new)?;
    let digest = encoded.digest();
    let (operation, detail, command) = match encoded {
        Encoded::Acl(acl) if is_owned => (
            "create_acl",
            acl.to_string(),
            SecurityCommand::CreateAcls(vec![acl]),
        ),
        Encoded::Acl(acl) => (
            "delete_acl",
            acl.to_string(),
            SecurityCommand::DeleteAcls(vec![(&acl).into()]),
        ),
        Encoded::Quota(quota) => {
            let quota = QuotaChange::new(
                quota.entity().clone(),
                quota.key(),
                quota.rate().filter(|_| is_owned),
            );
            (
                "alter_quotas",
                rule.key,
                SecurityCommand::AlterQuotas(vec![quota.map_err(MirrorError::new)?]),
            )
        }
    };
    let request = SecurityRequest::new(command, sink.node.entropy());
    let changed = act(
        &sink.node,
        sink.link,
        LinkAction::Rule {
            digest,
            is_owned,
            request,
        },
    )
    .await;
    let (event, principal, resource) = ("change", "mirror", "Cluster:kafka-cluster");
    let outcome = if changed.is_ok() {
        "succeeded"
    } else {
        "unknown"
    };
    tracing::info!(target: AUDIT, event, principal, operation, resource, outcome, detail);
    changed
}
