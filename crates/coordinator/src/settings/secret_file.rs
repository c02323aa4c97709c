//! Secret files, which may be replaced while the node runs.

use std::fmt;
use std::path::{Path, PathBuf};

use rivven_swim::{SharedSecret, SwimError};
use rivven_transport::{Secret, TransportError};
use zeroize::Zeroizing;

/// Maximum size of a secret file, in bytes.
const MAX_SECRET_FILE_BYTES: u64 = 1024;

/// The secret files that the configuration names, with their last accepted contents.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct SecretFiles {
    /// The file of the preferred secret.
    pub(crate) primary: PathBuf,
    /// The file of the secret that is being rotated out or in. An empty file holds no secret.
    pub(crate) previous: Option<PathBuf>,
    /// The contents of the files.
    pub held: Secrets,
}

/// The contents of the secret files. Never printed, and wiped from memory when dropped.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq)]
pub struct Secrets {
    pub(super) primary: Zeroizing<Vec<u8>>,
    /// The second secret during a rotation.
    pub previous: Option<Zeroizing<Vec<u8>>>,
}

/// Secrets that `rivven-node` found in environment variables. Each replaces a file of the `security`
/// section. Never printed.
#[doc(hidden)]
#[derive(Clone, Default)]
pub struct SecretVariables(Vec<(&'static str, Zeroizing<Vec<u8>>)>);

impl SecretVariables {
    /// Adds the secret that replaces the file of `key`, such as `cluster.security.secret_file`. As
    /// in a file, trailing line breaks are not part of it.
    pub fn insert(&mut self, key: &'static str, secret: Vec<u8>) {
        self.0.push((key, without_line_breaks(secret)));
    }

    /// Like [`Secrets::has_stray_bytes`], for the secret that replaces the file of `key`.
    pub fn has_stray_bytes(&self, key: &str) -> bool {
        has_stray_bytes(self.get(key))
    }

    pub(super) fn get(&self, key: &str) -> Option<&Zeroizing<Vec<u8>>> {
        self.0
            .iter()
            .find(|(k, _)| *k == key)
            .map(|(_, secret)| secret)
    }
}

impl fmt::Debug for SecretVariables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretVariables(redacted)")
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secrets(redacted)")
    }
}

impl SecretFiles {
    /// Reads the files again.
    ///
    /// # Errors
    /// The message names the file and the problem.
    pub fn read(&self) -> Result<Secrets, String> {
        let previous = match &self.previous {
            Some(path) => Some(read(path)?).filter(|secret| !secret.is_empty()),
            None => None,
        };
        let primary = read(&self.primary)?;
        Ok(Secrets { primary, previous })
    }
}

impl Secrets {
    /// Whether the current secret, and whether the previous one, ends with a space or a tab or
    /// begins with a byte order mark. Those are part of the secret, which is rarely intended.
    pub fn has_stray_bytes(&self) -> [bool; 2] {
        [Some(&self.primary), self.previous.as_ref()].map(has_stray_bytes)
    }

    /// Converts the secrets for the transport.
    pub(crate) fn transport(&self) -> Result<Secret, TransportError> {
        let secret = Secret::new(&self.primary)?;
        match &self.previous {
            Some(previous) => secret.with_previous(previous),
            None => Ok(secret),
        }
    }

    /// Converts the secrets for SWIM.
    pub(crate) fn swim(&self) -> Result<SharedSecret, SwimError> {
        let secret = SharedSecret::new(self.primary.to_vec())?;
        match &self.previous {
            Some(previous) => secret.with_previous(previous.to_vec()),
            None => Ok(secret),
        }
    }
}

fn has_stray_bytes(secret: Option<&Zeroizing<Vec<u8>>>) -> bool {
    secret.is_some_and(|s| {
        matches!(
            s.as_slice(),
            [.., b' ' | b'\t'] | [0xef, 0xbb, 0xbf, ..] | [0xff, 0xfe, ..] | [0xfe, 0xff, ..]
        )
    })
}

/// Reads a secret file. Trailing line breaks are not part of the secret.
pub(super) fn read(path: &Path) -> Result<Zeroizing<Vec<u8>>, String> {
    let unreadable = |e: std::io::Error| format!("cannot read {}: {e}", path.display());
    let length = std::fs::metadata(path).map_err(unreadable)?.len();
    if length > MAX_SECRET_FILE_BYTES {
        let path = path.display();
        return Err(format!(
            "{path} has more than {MAX_SECRET_FILE_BYTES} bytes"
        ));
    }
    std::fs::read(path)
        .map(without_line_breaks)
        .map_err(unreadable)
}

/// Other white space stays: removing it would change the secret of a running cluster, and an
/// upgraded node could no longer talk to the others.
fn without_line_breaks(bytes: Vec<u8>) -> Zeroizing<Vec<u8>> {
    let mut bytes = Zeroizing::new(bytes);
    while matches!(bytes.last(), Some(b'\n' | b'\r')) {
        bytes.pop();
    }
    bytes
}
