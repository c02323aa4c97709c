//! The flags that describe ACLs. They mean the same to `add`, `list` and `remove`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use rivven_cluster::types::TopicName;
use rivven_kafka::security::{
    Acl, CLUSTER_NAME, Operation, PatternType, Permission, Principal, ResourceType, WILDCARD,
};

const WHO: &str = "Who";
const WHAT: &str = "What";
const WHERE: &str = "On which resources";

#[derive(Debug, clap::Args)]
#[command(about = None, long_about = None)]
pub(super) struct Selection {
    /// A user, as alice or User:alice; '*' is every user. May be repeated
    #[arg(long = "principal", value_name = "NAME", help_heading = WHO, value_parser = principal)]
    principals: Vec<Principal>,
    /// The client's IP address, or '*' for every address, which is the default of add. May be repeated
    #[arg(long = "host", value_name = "IP", help_heading = WHO, value_parser = host)]
    hosts: Vec<String>,
    /// read, write, create, delete, alter, describe, describe-configs, alter-configs or all;
    /// several are separated by commas
    #[arg(verbatim_doc_comment)]
    #[arg(long = "operation", value_name = "NAME", help_heading = WHAT, value_delimiter = ',')]
    operations: Vec<Operation>,
    /// What a producer needs: Write, Describe and Create on the topics, and Write and Describe on the
    /// transactional ids
    #[arg(long, help_heading = WHAT, conflicts_with = "operations")]
    producer: bool,
    /// What a consumer needs: Read and Describe on the topics, and Read on the groups
    #[arg(long, help_heading = WHAT, conflicts_with = "operations")]
    consumer: bool,
    /// Describe on the cluster: read the admin port and the status page; list users, ACLs and groups
    #[arg(long, help_heading = WHAT)]
    admin_read: bool,
    /// Alter on the cluster: change it through the admin port, and manage users and ACLs, which
    /// lets the user take any right
    #[arg(verbatim_doc_comment)]
    #[arg(long, help_heading = WHAT)]
    admin_change: bool,
    /// ACLs that deny; they win over those that allow
    #[arg(long, help_heading = WHAT)]
    #[arg(conflicts_with_all = ["producer", "consumer", "admin_read", "admin_change"])]
    pub(super) deny: bool,
    /// A topic; '*' is every topic. May be repeated
    #[arg(long = "topic", value_name = "NAME", help_heading = WHERE)]
    topics: Vec<String>,
    /// A consumer group; '*' is every group. May be repeated
    #[arg(long = "group", value_name = "NAME", help_heading = WHERE)]
    groups: Vec<String>,
    /// A transactional id; '*' is every id. May be repeated
    #[arg(long = "transactional-id", value_name = "ID", help_heading = WHERE)]
    transactional_ids: Vec<String>,
    /// The cluster
    #[arg(long, help_heading = WHERE)]
    cluster: bool,
    /// The names of the topics, groups and transactional ids are prefixes
    #[arg(long, help_heading = WHERE)]
    prefixed: bool,
}

fn principal(text: &str) -> Result<Principal, String> {
    match text.strip_prefix("User:") {
        Some("") => Err("the name is empty".to_owned()),
        Some(name) => Ok(Principal::user(name)),
        None if text.is_empty() => Err("the name is empty".to_owned()),
        // Any other type, even `user`, would apply to nobody.
        None if text.contains(':') => Err("expected NAME or User:NAME".to_owned()),
        None => Ok(Principal::user(text)),
    }
}

fn host(text: &str) -> Result<String, String> {
    match text.parse::<IpAddr>() {
        Ok(address) => Ok(address.to_canonical().to_string()),
        Err(_) if text == WILDCARD => Ok(text.to_owned()),
        Err(_) => Err("expected one IP address or '*'; an ACL takes no name or network".to_owned()),
    }
}

/// The operations that some request needs on this type of resource.
fn operations_on(resource_type: ResourceType) -> &'static [Operation] {
    use Operation::{
        All, Alter, AlterConfigs, ClusterAction, Create, Delete, Describe, DescribeConfigs,
        IdempotentWrite, Read, Write,
    };
    match resource_type {
        ResourceType::Topic => &[
            Read,
            Write,
            Create,
            Delete,
            Alter,
            Describe,
            DescribeConfigs,
            AlterConfigs,
            All,
        ],
        ResourceType::Group => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs, All],
        ResourceType::TransactionalId => &[Write, Describe, All],
        _ => &[
            Create,
            Alter,
            Describe,
            DescribeConfigs,
            AlterConfigs,
            ClusterAction,
            IdempotentWrite,
            All,
        ],
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Pattern<'a> {
    resource_type: ResourceType,
    name: &'a str,
    pattern_type: PatternType,
}

const CLUSTER: Pattern<'static> = Pattern {
    resource_type: ResourceType::Cluster,
    name: CLUSTER_NAME,
    pattern_type: PatternType::Literal,
};

impl Pattern<'_> {
    /// Refuses an ACL that could never apply.
    fn check(self, operation: Operation) -> Result<(), String> {
        let kind = match self.resource_type {
            ResourceType::TransactionalId => "transactional id".to_owned(),
            other => other.name().to_lowercase(),
        };
        let (flag, name) = (kind.replace(' ', "-"), self.name);
        let is_wildcard = name == WILDCARD && self.pattern_type == PatternType::Literal;
        if name.ends_with('*') && !is_wildcard {
            return Err(format!(
                "--{flag} {name:?}: * stands only alone, for every {kind}. For a prefix, leave it out \
                 and add --prefixed"
            ));
        }
        if self.resource_type == ResourceType::Topic && !is_wildcard {
            TopicName::new(name).map_err(|e| format!("--topic: {e}"))?;
        }
        let known = operations_on(self.resource_type);
        if !known.contains(&operation) {
            let known: Vec<&str> = known.iter().map(|known| known.name()).collect();
            return Err(format!(
                "{operation} is no operation on a {kind}; these are: {}",
                known.join(", ")
            ));
        }
        Ok(())
    }
}

/// An operation on a pattern. `None` stands for a flag that is left out.
type Right<'a> = (Option<Pattern<'a>>, Option<Operation>);

impl Selection {
    pub(super) const fn permission(&self) -> Permission {
        if self.deny {
            Permission::Deny
        } else {
            Permission::Allow
        }
    }

    fn patterns<'a>(&self, resource_type: ResourceType, names: &'a [String]) -> Vec<Pattern<'a>> {
        let pattern_type = if self.prefixed {
            PatternType::Prefixed
        } else {
            PatternType::Literal
        };
        let pattern = |name: &'a String| Pattern {
            resource_type,
            name,
            pattern_type,
        };
        names.iter().map(pattern).collect()
    }

    fn rights(&self) -> Result<Vec<Right<'_>>, String> {
        use Operation::{Alter, Create, Describe, Read, Write};
        let topics = self.patterns(ResourceType::Topic, &self.topics);
        let groups = self.patterns(ResourceType::Group, &self.groups);
        let ids = self.patterns(ResourceType::TransactionalId, &self.transactional_ids);
        let is_role = self.producer || self.consumer;
        let mistakes = [
            (
                self.prefixed && topics.is_empty() && groups.is_empty() && ids.is_empty(),
                "--prefixed needs --topic, --group or --transactional-id",
            ),
            (
                is_role && topics.is_empty() && (self.consumer || ids.is_empty()),
                "--producer and --consumer need --topic",
            ),
            (
                is_role && self.cluster,
                "--cluster takes --operation, not --producer or --consumer",
            ),
            (
                is_role && !self.consumer && !groups.is_empty(),
                "--producer has no use for --group",
            ),
            (
                is_role && !self.producer && !ids.is_empty(),
                "--consumer has no use for --transactional-id",
            ),
        ];
        if let Some((_, mistake)) = mistakes.into_iter().find(|(is_made, _)| *is_made) {
            return Err(mistake.to_owned());
        }
        let shorthands: [(bool, &[Pattern<'_>], &[Operation]); 6] = [
            (self.producer, &topics, &[Write, Describe, Create]),
            (self.producer, &ids, &[Write, Describe]),
            (self.consumer, &topics, &[Read, Describe]),
            (self.consumer, &groups, &[Read]),
            (self.admin_read, &[CLUSTER], &[Describe]),
            (self.admin_change, &[CLUSTER], &[Alter]),
        ];
        let chosen = shorthands.into_iter().filter(|(is_chosen, ..)| *is_chosen);
        let mut rights: Vec<Right<'_>> =
            chosen.flat_map(|(_, on, what)| product(on, what)).collect();
        let mut all = [topics, groups, ids].concat();
        all.extend(self.cluster.then_some(CLUSTER));
        let is_named = !all.is_empty() || !self.operations.is_empty();
        if is_named && !is_role {
            let operations = || or_none(self.operations.iter().copied());
            let patterns = or_none(all.into_iter());
            rights.extend(patterns.flat_map(|on| operations().map(move |what| (on, what))));
        }
        Ok(rights)
    }

    /// The ACLs to add.
    pub(super) fn acls(&self) -> Result<BTreeSet<Acl>, String> {
        let rights = self.rights()?;
        if self.principals.is_empty() {
            return Err("name the user with --principal NAME".to_owned());
        }
        let what =
            "say what with --operation, --producer, --consumer, --admin-read or --admin-change";
        if rights.is_empty() {
            return Err(what.to_owned());
        }
        let mut acls = BTreeSet::new();
        for (pattern, operation) in rights {
            let pattern = pattern.ok_or(
                "name the resource with --topic, --group, --transactional-id or --cluster",
            )?;
            let operation = operation.ok_or(what)?;
            pattern.check(operation)?;
            for principal in &self.principals {
                for host in or_none(self.hosts.iter()) {
                    let acl = Acl::new(
                        pattern.resource_type,
                        pattern.name,
                        pattern.pattern_type,
                        principal.clone(),
                        host.map_or(WILDCARD, String::as_str),
                        operation,
                        self.permission(),
                    );
                    acls.insert(acl.map_err(|e| e.to_string())?);
                }
            }
        }
        Ok(acls)
    }

    pub(super) fn filter(&self, comparison: Comparison) -> Result<Filter<'_>, String> {
        Ok(Filter {
            selection: self,
            rights: self.rights()?,
            comparison,
        })
    }
}

fn product<'a>(patterns: &[Pattern<'a>], operations: &[Operation]) -> Vec<Right<'a>> {
    let rights = patterns
        .iter()
        .flat_map(|on| operations.iter().map(|what| (Some(*on), Some(*what))));
    rights.collect()
}

/// The items, or one `None` if there is none.
fn or_none<T>(items: impl ExactSizeIterator<Item = T>) -> impl Iterator<Item = Option<T>> {
    let none = (items.len() == 0).then_some(None);
    items.map(Some).chain(none)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    /// The ACL names the value.
    Exact,
    /// The ACL names the value, or covers it with a wildcard, a prefix or a wider operation.
    Applies,
}

/// Selects ACLs of either permission.
#[derive(Debug)]
pub(super) struct Filter<'a> {
    selection: &'a Selection,
    rights: Vec<Right<'a>>,
    comparison: Comparison,
}

impl Filter<'_> {
    /// Whether it selects every ACL.
    pub(super) const fn is_empty(&self) -> bool {
        let selection = self.selection;
        self.rights.is_empty() && selection.principals.is_empty() && selection.hosts.is_empty()
    }

    pub(super) fn matches(&self, acl: &Acl) -> bool {
        let is_wide = self.comparison == Comparison::Applies;
        let Selection {
            principals, hosts, ..
        } = self.selection;
        let is_principal = principals.is_empty()
            || principals.contains(acl.principal())
            || is_wide && *acl.principal() == Principal::user(WILDCARD);
        // Another tool may have spelled the address differently.
        let named = host(acl.host());
        let is_host = hosts.is_empty()
            || named.is_ok_and(|named| hosts.contains(&named) || is_wide && named == WILDCARD);
        let is_right = |(pattern, operation): &Right<'_>| {
            pattern.is_none_or(|p| names(acl, p) || is_wide && covers(acl, p))
                && operation.is_none_or(|o| o == acl.operation() || is_wide && implies(acl, o))
        };
        is_principal && is_host && (self.rights.is_empty() || self.rights.iter().any(is_right))
    }
}

fn names(acl: &Acl, pattern: Pattern<'_>) -> bool {
    acl.resource_type() == pattern.resource_type
        && acl.resource_name() == pattern.name
        && acl.pattern_type() == pattern.pattern_type
}

/// Whether the ACL applies to some resource of the pattern.
fn covers(acl: &Acl, pattern: Pattern<'_>) -> bool {
    let includes = |pattern_type, name: &str, other: &str| match pattern_type {
        PatternType::Prefixed => other.starts_with(name),
        _ => name == WILDCARD,
    };
    acl.resource_type() == pattern.resource_type
        && (includes(acl.pattern_type(), acl.resource_name(), pattern.name)
            || includes(pattern.pattern_type, pattern.name, acl.resource_name()))
}

/// Whether the ACL decides `operation` without naming it.
fn implies(acl: &Acl, operation: Operation) -> bool {
    use Operation::{All, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
    match (acl.operation(), operation) {
        (All, _) => true,
        (Read | Write | Delete | Alter, Describe) | (AlterConfigs, DescribeConfigs) => {
            acl.permission() == Permission::Allow
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        selection: Selection,
    }

    fn parse(flags: &str) -> Result<Selection, String> {
        let line = Line::try_parse_from(["x"].into_iter().chain(flags.split_whitespace()));
        line.map(|line| line.selection).map_err(|e| e.to_string())
    }

    fn acls(flags: &str) -> Result<BTreeSet<Acl>, String> {
        parse(flags)?.acls()
    }

    #[test]
    fn shorthands_stand_for_the_rights_of_kafkas_tool() {
        let all = |lines: &[&str]| -> BTreeSet<Acl> {
            let each = lines
                .iter()
                .map(|line| acls(&format!("--principal a {line}")));
            each.flat_map(Result::unwrap).collect()
        };
        assert_eq!(
            all(&["--producer --topic t --prefixed"]),
            all(&["--operation write,describe,create --topic t --prefixed"])
        );
        assert_eq!(
            all(&["--consumer --topic t --group g --admin-read"]),
            all(&[
                "--operation read --topic t --group g",
                "--operation describe --topic t --cluster"
            ])
        );
        assert_eq!(
            all(&["--admin-change"]),
            all(&["--operation alter --cluster"])
        );
        assert_eq!(
            all(&["--producer --topic t --transactional-id x"]),
            all(&[
                "--producer --topic t",
                "--operation write,describe --transactional-id x"
            ])
        );
        let flags = "--principal a --principal User:b --host ::ffff:10.0.0.1 --deny --operation all --group *";
        let shown: Vec<String> = acls(flags).unwrap().iter().map(Acl::to_string).collect();
        let expected =
            ["a", "b"].map(|u| format!("Deny User:{u} from 10.0.0.1 to All Group:Literal:*"));
        assert_eq!(shown, expected);
    }

    #[test]
    fn an_acl_that_could_never_apply_is_refused() {
        for (flags, expected) in [
            ("--producer --topic t", "--principal"),
            ("--principal user:a --producer --topic t", "User:NAME"),
            ("--principal a", "--operation"),
            (
                "--principal a --operation read --transactional-id x",
                "no operation on a transactional id",
            ),
            (
                "--principal a --producer --transactional-id x-*",
                "--transactional-id \"x-*\"",
            ),
            (
                "--principal a --consumer --topic t --transactional-id x",
                "no use for --transactional-id",
            ),
            ("--principal a --topic t", "--operation"),
            ("--principal a --admin-read --topic t", "--operation"),
            ("--principal a --operation read", "--topic"),
            ("--principal a --operation any --topic t", "no operation"),
            (
                "--principal a --operation write --group g",
                "no operation on a group",
            ),
            ("--principal a --producer --topic eu-*", "--prefixed"),
            (
                "--principal a --producer --topic * --prefixed",
                "stands only alone",
            ),
            ("--principal a --producer --topic a,b", "a,b"),
            ("--principal a --producer --topic t --group g", "--group"),
            ("--principal a --consumer --group g", "need --topic"),
            ("--principal a --producer --topic t --deny", "--deny"),
            (
                "--principal a --admin-read --host 10.0.0.0/8",
                "one IP address",
            ),
        ] {
            let refusal = acls(flags).unwrap_err();
            assert!(refusal.contains(expected), "{flags}: {refusal}");
        }
    }

    #[test]
    fn a_list_shows_what_applies_and_a_removal_takes_only_what_is_named() {
        let stored = [
            "--principal a --operation read --topic eu-1",
            "--principal * --operation all --topic eu- --prefixed",
            "--principal a --operation write --topic * --host 10.0.0.1",
            "--principal b --operation read --group eu-1",
        ];
        let stored = stored.map(|flags| acls(flags).unwrap().pop_first().unwrap());
        let found = |flags, comparison| -> Vec<usize> {
            let selection = parse(flags).unwrap();
            let filter = selection.filter(comparison).unwrap();
            (0..stored.len())
                .filter(|i| filter.matches(&stored[*i]))
                .collect()
        };
        for (flags, applies, exact) in [
            ("--topic eu-1", &[0, 1, 2][..], &[0][..]),
            ("--topic us-1", &[2], &[]),
            ("--topic eu- --prefixed", &[0, 1, 2], &[1]),
            ("--principal a", &[0, 1, 2], &[0, 2]),
            ("--host 10.0.0.2", &[0, 1, 3], &[]),
            ("--operation read", &[0, 1, 3], &[0, 3]),
            ("--operation describe --group eu-1", &[3], &[]),
            (
                "--consumer --topic eu-1 --group eu-1",
                &[0, 1, 2, 3],
                &[0, 3],
            ),
        ] {
            assert_eq!(found(flags, Comparison::Applies), applies, "{flags}");
            assert_eq!(found(flags, Comparison::Exact), exact, "{flags}");
        }
    }
}
