//! `rivven-node security acl`: lists, adds and removes ACLs over the Kafka protocol.

mod requests;
mod selection;

use std::collections::BTreeSet;

use rivven_cluster::types::Arrange as _;
use rivven_kafka::security::{Acl, Permission, Principal};
use serde_json::{Value, json};

use self::selection::{Comparison, Selection};
use super::confirm::Confirm;
use super::console::{Console, counted, or_dash, table};
use super::failure::Failure;
use super::kafka_client::{Client, KafkaArgs, Result as ClientResult};

/// List, add and remove the rules that give users their rights
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  rivven-node security acl add --principal shop --producer --topic orders
  rivven-node security acl add --principal billing --consumer --topic orders --group billing
  rivven-node security acl add --principal ops --admin-read
  rivven-node security acl list --topic orders
  rivven-node security acl remove --principal shop --yes")]
pub(super) struct AclArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    #[command(visible_alias = "ls")]
    List(ListArgs),
    Add(AddArgs),
    Remove(RemoveArgs),
}

/// List the ACLs, or those that apply to what the flags name
///
/// That includes the ACLs of every user, of every host, of a matching prefix or wildcard, and of the
/// operation All.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  rivven-node security acl list
  rivven-node security acl list --principal alice --topic orders
  rivven-node security acl list --topic eu- --prefixed --exact --json")]
struct ListArgs {
    #[command(flatten)]
    selection: Selection,
    /// Only the ACLs that name exactly these values
    #[arg(long)]
    exact: bool,
    /// Only the ACLs that allow
    #[arg(long, conflicts_with = "deny")]
    allow: bool,
    #[command(flatten)]
    kafka: KafkaArgs,
}

/// Add an ACL for each combination of the principals, hosts, operations and resources
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  rivven-node security acl add --principal shop --producer --topic orders
  rivven-node security acl add --principal shop --producer --topic orders --transactional-id shop-1
  rivven-node security acl add --principal eu --operation read,describe-configs --topic eu- --prefixed
  rivven-node security acl add --principal '*' --deny --host 192.0.2.7 --operation all --topic '*'")]
struct AddArgs {
    #[command(flatten)]
    selection: Selection,
    /// Only show the ACLs
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    kafka: KafkaArgs,
}

/// Remove the ACLs that name exactly what the flags name
///
/// The flags of a `security acl add` undo it. A flag that is left out matches every value, but an ACL that
/// denies is removed only with --deny.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  rivven-node security acl remove --principal shop --producer --topic orders
  rivven-node security acl remove --principal alice --yes")]
struct RemoveArgs {
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    confirm: Confirm,
    /// Succeed if no ACL matches
    #[arg(long)]
    if_exists: bool,
    /// Only show the ACLs
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    kafka: KafkaArgs,
}

pub(super) fn run(args: AclArgs, console: Console) -> Result<(), Failure> {
    match args.action {
        Action::List(args) => list(&args, console),
        Action::Add(args) => add(&args, console),
        Action::Remove(args) => remove(&args, console),
    }
}

/// The number of ACLs that name `principal`.
pub(super) fn count(client: &mut Client, principal: &Principal) -> ClientResult<usize> {
    Ok(requests::describe(client, Some(principal))?.len())
}

fn list(args: &ListArgs, console: Console) -> Result<(), Failure> {
    let comparison = if args.exact {
        Comparison::Exact
    } else {
        Comparison::Applies
    };
    let filter = args
        .selection
        .filter(comparison)
        .map_err(Failure::BadInput)?;
    let mut acls = requests::describe(&mut args.kafka.client()?, None)?;
    let only = match (args.allow, args.selection.deny) {
        (false, false) => None,
        _ => Some(args.selection.permission()),
    };
    acls.retain(|acl| filter.matches(acl) && only.is_none_or(|only| only == acl.permission()));
    console.print(&json!({ "acls": to_json(&acls) }), || render(&acls));
    Ok(())
}

fn add(args: &AddArgs, console: Console) -> Result<(), Failure> {
    let acls = args.selection.acls().map_err(Failure::BadInput)?;
    if !args.dry_run {
        requests::create(&mut args.kafka.client()?, &acls)?;
    }
    let verb = if args.dry_run { "Would add" } else { "Added" };
    let value = json!({"added": to_json(&acls), "dry_run": args.dry_run});
    console.print(&value, || {
        format!("{verb} {}:\n{}", counted(acls.len(), "ACL"), render(&acls))
    });
    Ok(())
}

fn remove(args: &RemoveArgs, console: Console) -> Result<(), Failure> {
    let filter = args
        .selection
        .filter(Comparison::Exact)
        .map_err(Failure::BadInput)?;
    if filter.is_empty() {
        let message = "name a principal, a host, an operation or a resource; see `rivven-node security acl remove --help`";
        return Err(Failure::BadInput(message.to_owned()));
    }
    let mut client = args.kafka.client()?;
    let found = requests::describe(&mut client, None)?.into_iter();
    let (acls, others): (BTreeSet<Acl>, BTreeSet<Acl>) = found
        .filter(|acl| filter.matches(acl))
        .partition(|acl| acl.permission() == args.selection.permission());
    if !others.is_empty() && !args.selection.deny {
        let count = others.len();
        console.note(&format!(
            "ACLs that match but deny: {count}. Only --deny removes them."
        ));
    }
    if acls.is_empty() && !args.if_exists {
        let message = "no ACL matches; `rivven-node security acl list` shows them, and a prefix needs --prefixed";
        return Err(Failure::BadInput(message.to_owned()));
    }
    let count = counted(acls.len(), "ACL");
    if !args.dry_run && !acls.is_empty() {
        args.confirm.require(
            console,
            &format!("{}Remove {count}?", render(&acls)),
            &format!("this removes {count}, which --dry-run shows"),
        )?;
        client.disconnect();
        // One exact filter each, so that an ACL that was added meanwhile stays.
        requests::delete(&mut client, &acls)?;
    }
    let value = json!({"removed": to_json(&acls), "dry_run": args.dry_run});
    console.print(&value, || match (acls.is_empty(), args.dry_run) {
        (true, _) => "No ACL matches".to_owned(),
        (false, true) => format!("Would remove {count}:\n{}", render(&acls)),
        (false, false) => format!("Removed {count}:\n{}", render(&acls)),
    });
    Ok(())
}

fn to_json(acls: &BTreeSet<Acl>) -> Vec<Value> {
    let one = |acl: &Acl| {
        json!({
            "principal": acl.principal().as_str(),
            "host": acl.host(),
            "permission": acl.permission().name(),
            "operation": acl.operation().name(),
            "resource_type": acl.resource_type().name(),
            "resource_name": acl.resource_name(),
            "pattern_type": acl.pattern_type().name(),
        })
    };
    acls.iter().map(one).collect()
}

/// A table, sorted by principal.
fn render(acls: &BTreeSet<Acl>) -> String {
    let mut acls: Vec<&Acl> = acls.iter().collect();
    acls.arrange_by_key(|acl| (acl.principal(), acl.permission() == Permission::Allow));
    let row = |acl: &Acl| {
        [
            acl.principal().as_str(),
            acl.host(),
            acl.permission().name(),
            acl.operation().name(),
            acl.resource_type().name(),
            acl.resource_name(),
            acl.pattern_type().name(),
        ]
        .map(or_dash)
        .to_vec()
    };
    let header = [
        "PRINCIPAL",
        "HOST",
        "PERMISSION",
        "OPERATION",
        "RESOURCE",
        "NAME",
        "PATTERN",
    ];
    table(&header, acls.into_iter().map(row))
}
