//! Whether a node's datagrams are encrypted as well as authenticated.

use std::fmt;
use std::str::FromStr;

use crate::error::SwimError;

/// Whether a node encrypts its datagrams. Nodes with different settings work together, so the
/// setting can change node by node.
///
/// Every node reads encrypted datagrams, and encrypts for members that have encryption turned on.
/// The exception is a build from before this setting existed, which can do neither.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[non_exhaustive]
pub enum SwimEncryption {
    /// The node does not ask for encryption.
    #[default]
    Off,
    /// The node asks for encryption, and uses cleartext with members that do not. It works with
    /// builds that cannot encrypt.
    Preferred,
    /// The node encrypts everything that it sends, and drops cleartext. It cannot exchange
    /// datagrams with builds that cannot encrypt.
    Required,
}

impl SwimEncryption {
    /// Returns `off`, `preferred` or `required`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Preferred => "preferred",
            Self::Required => "required",
        }
    }

    pub(crate) const fn is_on(self) -> bool {
        !matches!(self, Self::Off)
    }
}

impl fmt::Display for SwimEncryption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for SwimEncryption {
    type Err = SwimError;

    fn from_str(text: &str) -> Result<Self, SwimError> {
        let all = [Self::Off, Self::Preferred, Self::Required];
        let found = all.into_iter().find(|mode| mode.as_str() == text);
        found.ok_or_else(|| {
            let reason = format!("{text:?} is not one of off, preferred and required");
            SwimError::config("encryption", reason)
        })
    }
}
