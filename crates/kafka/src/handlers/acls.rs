//! DescribeAcls, CreateAcls and DeleteAcls.

use kafka_protocol::ResponseError;
use rivven_auth::{
    Acl, AclFilter, MAX_CHANGES, MAX_FILTERS, Operation, PatternType, Permission, ResourceType,
    SecurityCommand, SecurityError, SecurityResult,
};

use super::authorized::Refused;
use super::{Context, DEFAULT_TIMEOUT, Handled, Outcome, Reply, within};
use crate::access::Resource;
use crate::audit::Change;
use crate::broker::TopicFailure;
use crate::broker::error::BrokerError;
use crate::protocol::api::Call;
use crate::protocol::requests::AclFields;
use crate::protocol::writer::Writer;

/// Approximate size of one ACL in a response, in bytes.
const ACL_BYTES: usize = 96;

/// Checks that the broker uses ACLs, and that the client has `operation` on the cluster.
fn admit(context: &Context, call: Call, operation: Operation) -> Result<(), Refused> {
    if context.access.is_open() {
        return Err(Refused {
            code: ResponseError::SecurityDisabled.code(),
            message: "this broker has no authorizer, so it has no ACLs".to_owned(),
        });
    }
    Ok(context.rights(call).require(operation, Resource::Cluster)?)
}

/// Admits a change, and parses each of its entries.
fn read<T>(
    context: &Context,
    call: Call,
    (entries, max): (&[AclFields], usize),
    parse: fn(&AclFields) -> Result<T, Refused>,
) -> Vec<Result<T, Refused>> {
    let admitted = admit(context, call, Operation::Alter).and_then(|()| match entries.len() {
        count if count > max => {
            let message = format!("{count} entries in one request; at most {max} are allowed");
            Err(TopicFailure::new(BrokerError::PolicyViolation, message).into())
        }
        _ => Ok(()),
    });
    let one = |fields| admitted.clone().and_then(|()| parse(fields));
    entries.iter().map(one).collect()
}

fn invalid(message: String) -> Refused {
    TopicFailure::new(BrokerError::InvalidRequest, message).into()
}

fn known<T>(what: &str, code: i8, from_code: fn(i8) -> Option<T>) -> Result<T, Refused> {
    from_code(code).ok_or_else(|| invalid(format!("unknown {what} {code}")))
}

fn filter(fields: &AclFields) -> Result<AclFilter, Refused> {
    Ok(AclFilter::new(
        known(
            "resource type",
            fields.resource_type,
            ResourceType::from_code,
        )?,
        fields.resource_name.as_deref(),
        known("pattern type", fields.pattern_type, PatternType::from_code)?,
        fields.principal.as_deref(),
        fields.host.as_deref(),
        known("operation", fields.operation, Operation::from_code)?,
        known("permission type", fields.permission, Permission::from_code)?,
    ))
}

fn acl(fields: &AclFields) -> Result<Acl, Refused> {
    let refused = |error: SecurityError| invalid(error.to_string());
    let given = filter(fields)?;
    let principal = given.principal.unwrap_or_default().parse();
    let acl = Acl::new(
        given.resource_type,
        &given.resource_name.unwrap_or_default(),
        given.pattern_type,
        principal.map_err(refused)?,
        &given.host.unwrap_or_default(),
        given.operation,
        given.permission,
    );
    acl.map_err(refused)
}

pub(super) async fn describe(context: Context, call: Call, fields: AclFields) -> Handled {
    let mut out = Writer::new(call);
    let filter = match admit(&context, call, Operation::Describe).and_then(|()| filter(&fields)) {
        Ok(filter) => filter,
        Err(Refused { code, message }) => {
            out.not_throttled().error(code, &message).count(0);
            return Ok(Reply::write(out.finish()?, Outcome::Error));
        }
    };
    let state = context.broker.security();
    let bytes = state.acls().len() * ACL_BYTES;
    let build = move || {
        // The ACLs of one pattern are adjacent.
        let acls: Vec<&Acl> = state.acls().matching(&filter).collect();
        let patterns: Vec<&[&Acl]> = acls.chunk_by(|a, b| pattern(a) == pattern(b)).collect();
        out.not_throttled().error(0, "");
        out.structs(patterns, |out, acls| {
            if let Some(first) = acls.first() {
                write_pattern(out, first);
            }
            out.structs(acls, |out, acl| write_entry(out, acl));
        });
        Ok(Reply::write(out.finish()?, Outcome::Ok))
    };
    context.respond(bytes, build).await
}

pub(super) async fn create(context: Context, call: Call, entries: Vec<AclFields>) -> Handled {
    let checked = read(&context, call, (&entries, MAX_CHANGES), acl);
    let acls: Vec<Acl> = checked.iter().flatten().cloned().collect();
    let begin = |acl| begin_change(&context, "create_acl", acl);
    let changes: Vec<Change> = acls.iter().map(begin).collect();
    let mut failure = None;
    if !acls.is_empty() {
        failure = apply(&context, SecurityCommand::CreateAcls(acls))
            .await
            .err();
    }
    for change in changes {
        change.finish(failure.as_ref().map(|failure| failure.error));
    }
    let failure = failure.map(Refused::from);
    let (mut out, mut outcome) = (Writer::new(call), Outcome::Ok);
    out.not_throttled().structs(&checked, |out, checked| {
        let refused = checked.as_ref().err().or(failure.as_ref());
        outcome.add_refused(refused);
        write_error(out, refused);
    });
    Ok(Reply::write(out.finish()?, outcome))
}

pub(super) async fn delete(context: Context, call: Call, entries: Vec<AclFields>) -> Handled {
    let checked = read(&context, call, (&entries, MAX_FILTERS), filter);
    let filters: Vec<AclFilter> = checked.iter().flatten().cloned().collect();
    let (deleted, failure) = match delete_matching(&context, filters).await {
        Ok(deleted) => (deleted, None),
        Err(failure) => (Vec::new(), Some(Refused::from(failure))),
    };
    let bytes = deleted.iter().map(Vec::len).sum::<usize>() * ACL_BYTES;
    let build = move || {
        let (mut out, mut outcome) = (Writer::new(call), Outcome::Ok);
        let mut deleted = deleted.into_iter();
        out.not_throttled().structs(&checked, |out, checked| {
            let refused = checked.as_ref().err().or(failure.as_ref());
            outcome.add_refused(refused);
            write_error(out, refused);
            let acls = checked.as_ref().ok().and_then(|_| deleted.next());
            out.structs(acls.unwrap_or_default(), |out, acl| {
                write_error(out, None);
                write_pattern(out, &acl);
                write_entry(out, &acl);
            });
        });
        Ok(Reply::write(out.finish()?, outcome))
    };
    context.respond(bytes, build).await
}

/// Returns the ACLs that each filter has deleted. Each of them gets an audit event. If the outcome
/// is unknown, each filter gets one instead.
async fn delete_matching(
    context: &Context,
    filters: Vec<AclFilter>,
) -> Result<Vec<Vec<Acl>>, TopicFailure> {
    if filters.is_empty() {
        return Ok(Vec::new());
    }
    let begin = |filter| context.begin_change("delete_acl", "", describe_filter(filter));
    let changes: Vec<Change> = filters.iter().map(begin).collect();
    let deleted = match apply(context, SecurityCommand::DeleteAcls(filters)).await {
        Ok(SecurityResult::AclsDeleted(deleted)) => deleted,
        Ok(_) => {
            let message = "the cluster did not report which ACLs it deleted";
            return Err(TopicFailure::new(BrokerError::Internal, message));
        }
        Err(failure) => {
            for change in changes {
                change.finish(Some(failure.error));
            }
            return Err(failure);
        }
    };
    changes.into_iter().for_each(Change::refused);
    for acl in deleted.iter().flatten() {
        begin_change(context, "delete_acl", acl).succeeded();
    }
    Ok(deleted)
}

async fn apply(
    context: &Context,
    command: SecurityCommand,
) -> Result<SecurityResult, TopicFailure> {
    let applied = within(DEFAULT_TIMEOUT, context.broker.change_security(command)).await;
    applied.unwrap_or_else(|| Err(TopicFailure::timed_out()))
}

/// A filter in the form of an ACL. A part that matches everything is `Any`.
fn describe_filter(filter: &AclFilter) -> String {
    let [principal, host, name] = [&filter.principal, &filter.host, &filter.resource_name]
        .map(|part| part.as_deref().unwrap_or("Any"));
    let (permission, operation) = (filter.permission, filter.operation);
    let (kind, pattern) = (filter.resource_type, filter.pattern_type);
    format!("{permission} {principal} from {host} to {operation} {kind}:{pattern}:{name}")
}

fn begin_change(context: &Context, operation: &str, acl: &Acl) -> Change {
    let (resource_type, name, _) = pattern(acl);
    context.begin_change(operation, format_args!("{resource_type}:{name}"), acl)
}

fn pattern(acl: &Acl) -> (ResourceType, &str, PatternType) {
    (acl.resource_type(), acl.resource_name(), acl.pattern_type())
}

fn write_pattern(out: &mut Writer, acl: &Acl) {
    let (resource_type, name, pattern_type) = pattern(acl);
    out.i8(resource_type.code()).string(name);
    out.i8(pattern_type.code());
}

fn write_entry(out: &mut Writer, acl: &Acl) {
    out.string(acl.principal().as_str()).string(acl.host());
    out.i8(acl.operation().code()).i8(acl.permission().code());
}

fn write_error(out: &mut Writer, refused: Option<&Refused>) {
    let (code, message) = refused.map_or((0, ""), |refused| (refused.code, &refused.message));
    out.error(code, message);
}
