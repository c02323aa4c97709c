//! A description of each key of [`ClusterConfig`], for programs that offer flags, variables or help.

use std::sync::LazyLock;
use std::time::Duration;

use super::declare::Declared as _;
use super::{ClusterConfig, Preset};

/// The type of a key's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// A name.
    Text,
    /// A `host:port`.
    Address,
    /// A file or directory. A relative path in a configuration file is relative to that file.
    Path,
    /// True or false.
    Switch,
    /// A whole number.
    Count,
    /// A number of bytes, or of bytes per second.
    Bytes,
    /// A duration, held as a number of this unit, which has this name.
    Time(Duration, &'static str),
    /// One of these names.
    Choice(&'static [&'static str]),
    /// A list of addresses.
    Addresses,
    /// A list of [`super::MemberSettings`].
    Members,
    /// A list of texts: how help shows it, and what separates the items in one text.
    List(&'static str, &'static [char]),
    /// A list of [`super::ListenerSettings`].
    Listeners,
}

impl Kind {
    /// A duration in milliseconds.
    pub const MILLIS: Self = Self::Time(Duration::from_millis(1), "milliseconds");
    pub(super) const SECONDS: Self = Self::Time(Duration::from_secs(1), "seconds");
    pub(super) const MINUTES: Self = Self::Time(Duration::from_secs(60), "minutes");
    /// Principal mapping rules. Commas are part of a rule, and Kafka's own syntax joins rules with them.
    pub const RULES: Self = Self::List("RULE,...", &[]);

    /// Whether the value has items.
    pub const fn is_list(self) -> bool {
        matches!(
            self,
            Self::Addresses | Self::Members | Self::List(..) | Self::Listeners
        )
    }
}

/// A key below `cluster`.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Key {
    /// The name with its section, such as `raft.voters`.
    pub name: &'static str,
    /// The type of its value.
    pub kind: Kind,
    /// What it sets, in a few words.
    pub help: &'static str,
    /// The lowest and the highest number that it takes, if those are fixed. A rule between keys may
    /// allow less.
    pub range: Option<(u64, u64)>,
    /// The presets that change its default.
    pub presets: &'static [Preset],
}

impl Key {
    /// All keys, those of one section together.
    pub fn all() -> &'static [Self] {
        static ALL: LazyLock<Vec<Key>> = LazyLock::new(ClusterConfig::keys);
        &ALL
    }

    /// The key with this name.
    pub fn find(name: &str) -> Option<&'static Self> {
        Self::all().iter().find(|key| key.name == name)
    }

    /// The environment variable of `rivven-node`, such as `RIVVEN_RAFT_VOTERS`.
    pub fn variable(&self) -> String {
        format!(
            "RIVVEN_{}",
            self.name.replace('.', "_").to_ascii_uppercase()
        )
    }

    /// The flag of `rivven-node` without its dashes, such as `raft-voters`.
    pub fn flag(&self) -> String {
        self.name.replace(['.', '_'], "-")
    }
}
