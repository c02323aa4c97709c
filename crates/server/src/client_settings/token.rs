//! Bearer tokens, which come from a file or a variable.

use std::fmt;
use std::path::PathBuf;

use rivven_cluster::types::text;
use rivven_kafka_client::TokenSource;
use zeroize::Zeroizing;

const VARIABLE: &str = "RIVVEN_TOKEN";
/// Maximum size of a token file, in bytes. A node takes no longer login.
const MAX_FILE_BYTES: u64 = 64 << 10;

/// A bearer token. `Debug` hides it.
#[derive(Clone)]
#[non_exhaustive]
pub enum Token {
    /// It is read for each login, so that another program can renew it.
    File(PathBuf),
    /// The value of `RIVVEN_TOKEN`.
    Text(Zeroizing<String>),
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}

impl Token {
    /// Checks that there is a token. That of a pipe is kept, since it can be read only once.
    pub fn checked(&self) -> Result<Self, String> {
        let text = self.token()?;
        Ok(match self {
            Self::File(path) if path.is_file() => self.clone(),
            _ => Self::Text(text),
        })
    }
}

impl TokenSource for Token {
    fn token(&self) -> Result<Zeroizing<String>, String> {
        match self {
            Self::Text(text) => parse(text).map_err(|e| format!("{VARIABLE}: {e}")),
            Self::File(path) => {
                let text = text::read(path, MAX_FILE_BYTES).map_err(|e| e.to_string());
                text.and_then(|text| parse(&Zeroizing::new(text)))
                    .map_err(|e| format!("the token file {}: {e}", path.display()))
            }
        }
    }
}

/// Allows the characters of RFC 6750.
fn parse(text: &str) -> Result<Zeroizing<String>, String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._~+/=".contains(c);
    match text.trim() {
        "" => Err("the token is empty".to_owned()),
        token if token.chars().all(is_allowed) => Ok(token.to_owned().into()),
        _ => Err("expected the access token alone, without JSON, quotes or `Bearer`".to_owned()),
    }
}
