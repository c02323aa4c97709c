//! The enumerations of Kafka's security model, with their codes on the wire and their names.

/// Defines an enum with Kafka's codes and names. The stored encoding is the position of a variant,
/// so variants may only be appended.
macro_rules! kafka_enum {
    (
        $(#[$doc:meta])*
        $name:ident, $what:literal {
            $($(#[$variant_doc:meta])* $variant:ident = $code:literal, $text:literal;)+
        }
    ) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[derive(serde::Serialize, serde::Deserialize)]
        #[non_exhaustive]
        pub enum $name {
            $($(#[$variant_doc])* $variant,)+
        }

        impl $name {
            /// All variants, in the order of their codes.
            pub const VARIANTS: &[Self] = &[$(Self::$variant),+];

            /// Returns the code in Kafka's protocol.
            pub const fn code(self) -> i8 {
                match self {
                    $(Self::$variant => $code,)+
                }
            }

            /// Returns the variant that has this code in Kafka's protocol.
            pub const fn from_code(code: i8) -> Option<Self> {
                match code {
                    $($code => Some(Self::$variant),)+
                    _ => None,
                }
            }

            /// Returns the name that Kafka's tools accept.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)+
                }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(self.name())
            }
        }

        /// Parses a name, ignoring case, `-` and `_`.
        impl std::str::FromStr for $name {
            type Err = $crate::error::SecurityError;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                $crate::kinds::parse($what, text, Self::VARIANTS, Self::name)
            }
        }
    };
}

pub(crate) use kafka_enum;

use crate::error::SecurityError;

pub(crate) fn parse<T: Copy>(
    what: &str,
    text: &str,
    variants: &[T],
    name: fn(T) -> &'static str,
) -> Result<T, SecurityError> {
    let plain = |text: &str| text.replace(['-', '_'], "").to_ascii_lowercase();
    let variants = variants.iter().copied();
    let found = variants.clone().find(|v| plain(name(*v)) == plain(text));
    found.ok_or_else(|| {
        let names = variants.map(name).collect::<Vec<_>>().join(", ");
        SecurityError::invalid(format!("unknown {what} {text:?}; expected one of {names}"))
    })
}

kafka_enum! {
    /// The kind of resource that an ACL protects.
    ResourceType, "resource type" {
        /// Every kind. For filters only.
        Any = 1, "Any";
        /// A topic.
        Topic = 2, "Topic";
        /// A consumer group.
        Group = 3, "Group";
        /// The cluster, whose name is [`crate::CLUSTER_NAME`].
        Cluster = 4, "Cluster";
        /// A transactional id.
        TransactionalId = 5, "TransactionalId";
        /// A delegation token.
        DelegationToken = 6, "DelegationToken";
        /// A user, as the owner of delegation tokens.
        User = 7, "User";
    }
}

kafka_enum! {
    /// How an ACL's resource name is compared (KIP-290).
    PatternType, "pattern type" {
        /// Literal and prefixed patterns with exactly the filter's name. For filters only.
        Any = 1, "Any";
        /// All patterns that cover the filter's name. For filters only.
        Match = 2, "Match";
        /// The whole name, or [`crate::WILDCARD`] for every name.
        Literal = 3, "Literal";
        /// Every name that starts with the pattern.
        Prefixed = 4, "Prefixed";
    }
}

kafka_enum! {
    /// What a principal does with a resource.
    Operation, "operation" {
        /// ACLs of every operation. For filters only.
        Any = 1, "Any";
        /// Every operation.
        All = 2, "All";
        /// Consumes records, or takes part in a group. Allowing it also allows `Describe`.
        Read = 3, "Read";
        /// Produces records. Allowing it also allows `Describe`.
        Write = 4, "Write";
        /// Creates topics.
        Create = 5, "Create";
        /// Deletes the resource or its contents. Allowing it also allows `Describe`.
        Delete = 6, "Delete";
        /// Changes the resource. Allowing it also allows `Describe`.
        Alter = 7, "Alter";
        /// Sees the resource.
        Describe = 8, "Describe";
        /// Sends the requests that brokers send to each other.
        ClusterAction = 9, "ClusterAction";
        /// Reads configs.
        DescribeConfigs = 10, "DescribeConfigs";
        /// Changes configs. Allowing it also allows `DescribeConfigs`.
        AlterConfigs = 11, "AlterConfigs";
        /// Obtains a producer id.
        IdempotentWrite = 12, "IdempotentWrite";
        /// Creates delegation tokens for a user.
        CreateTokens = 13, "CreateTokens";
        /// Lists a user's delegation tokens.
        DescribeTokens = 14, "DescribeTokens";
        /// Takes part in a two-phase commit (KIP-939).
        TwoPhaseCommit = 15, "TwoPhaseCommit";
    }
}

kafka_enum! {
    /// Whether an ACL allows or denies.
    Permission, "permission" {
        /// Matches both `Allow` and `Deny`. For filters only.
        Any = 1, "Any";
        /// Denies the operation, whatever other ACLs allow.
        Deny = 2, "Deny";
        /// Allows the operation, unless another ACL denies it.
        Allow = 3, "Allow";
    }
}
