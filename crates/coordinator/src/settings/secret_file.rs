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
    let mut bytes = Zeroizing::new(std::fs::read(path).map_err(unreadable)?);
    while matches!(bytes.last(), Some(b'\n' | b'\r')) {
        bytes.pop();
    }
    Ok(bytes)
}
