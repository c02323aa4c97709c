//! What a link copies, and from where.

use std::fmt;
use std::num::NonZeroU64;

use rivven_core_types::{Bytes, wire};
use rivven_metadata::MirrorLink;
use rivven_mirror::{LinkConfig, MirrorError};
use serde::{Deserialize, Serialize};

const VERSION: u8 = 1;
const MAX_BYTES: usize = 32 << 10;
/// The lowest rate, in bytes per second.
const MIN_RATE: u64 = 1 << 10;

/// How the nodes reach a source. It is stored in the metadata, so it holds no secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum SourceLocation {
    /// Addresses, separated by commas, that need neither TLS nor a login.
    Addresses(String),
    /// The path of a file on every node, which has the addresses and the login.
    File(String),
}

impl fmt::Display for SourceLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Addresses(text) | Self::File(text)) = self;
        f.write_str(text)
    }
}

/// The settings of a link. A pattern is a name, or the beginning of names followed by `*`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LinkSettings {
    /// How to reach the source.
    pub source: SourceLocation,
    /// The patterns of the topics to copy.
    pub topics: Vec<String>,
    /// The patterns of the topics to leave out.
    pub excluded_topics: Vec<String>,
    /// The patterns of the groups to leave out.
    pub excluded_groups: Vec<String>,
    /// Whether to copy the ACLs.
    pub acls: bool,
    /// Whether to copy the client quotas.
    pub quotas: bool,
    /// The most bytes per second. The nodes that lead its partitions get equal shares.
    pub max_rate: Option<NonZeroU64>,
    /// Whether the link, when it is added, takes over the local topics that the source once mirrored.
    /// Their records beyond the cut-over are set aside.
    pub is_reverse: bool,
}

impl LinkSettings {
    /// Copies all topics and groups without a limit, and no ACLs or quotas.
    pub fn new(source: SourceLocation) -> Self {
        Self {
            source,
            topics: vec!["*".to_owned()],
            excluded_topics: Vec::new(),
            excluded_groups: Vec::new(),
            acls: false,
            quotas: false,
            max_rate: None,
            is_reverse: false,
        }
    }

    /// The selection of topics and groups.
    pub fn config(&self) -> LinkConfig {
        let mut config = LinkConfig::default();
        config.topics.clone_from(&self.topics);
        config.excluded_topics.clone_from(&self.excluded_topics);
        config.excluded_groups.clone_from(&self.excluded_groups);
        config.copies_rules = self.acls || self.quotas;
        config.is_reverse = self.is_reverse;
        config
    }

    /// Checks what needs no source.
    pub fn validate(&self) -> Result<(), MirrorError> {
        let mut patterns = self
            .topics
            .iter()
            .chain(&self.excluded_topics)
            .chain(&self.excluded_groups);
        let is_bad = |text: &&String| {
            text.is_empty() || text.strip_suffix('*').unwrap_or(text).contains('*')
        };
        Err(match patterns.find(is_bad) {
            Some(bad) => MirrorError::new(format!(
                "{bad:?} is no pattern; give a name, or a prefix followed by *"
            )),
            None if self.topics.is_empty() => MirrorError::new("the link would select no topic"),
            None if self.max_rate.is_some_and(|rate| rate.get() < MIN_RATE) => {
                MirrorError::new("the rate must be at least 1 KiB per second")
            }
            None => return Ok(()),
        })
    }

    pub(crate) fn encode(&self) -> Result<Bytes, MirrorError> {
        self.validate()?;
        wire::encode(VERSION, self, MAX_BYTES)
            .map_err(|_| MirrorError::new("a link's patterns may take 32 KiB"))
    }

    pub(crate) fn of(link: &MirrorLink) -> Result<Self, MirrorError> {
        wire::decode(VERSION, &link.settings, MAX_BYTES).map_err(MirrorError::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_bytes_do_not_change() {
        let mut settings = LinkSettings::new(SourceLocation::File("f".to_owned()));
        (settings.excluded_groups, settings.acls) = (vec!["g".to_owned()], true);
        settings.max_rate = NonZeroU64::new(1_024);
        assert_eq!(
            settings.encode().unwrap()[..],
            [1, 1, 1, b'f', 1, 1, b'*', 0, 1, 1, b'g', 1, 0, 1, 128, 8, 0]
        );
    }
}
