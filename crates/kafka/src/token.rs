//! Bearer tokens: who verifies them, and the SASL message that carries one (RFC 7628).

use std::fmt::Debug;
use std::time::Duration;

use rivven_core_types::BoxFuture;

/// Verifies the tokens of OAUTHBEARER. See [`Listener::with_tokens`](crate::Listener::with_tokens).
pub trait TokenVerifier: Debug + Send + Sync + 'static {
    /// Checks a token. The server polls the future on a thread for cryptography, and gives up on it
    /// after 5 seconds.
    fn verify(&self, token: &str) -> BoxFuture<'static, Result<VerifiedToken, TokenError>>;
}

/// What a valid token proves.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct VerifiedToken {
    /// The name of the principal, without `User:`.
    pub user: String,
    /// How much longer the token is valid. Its session ends then.
    pub lifetime: Duration,
}

impl VerifiedToken {
    /// A token of `user` that is valid for `lifetime` from now.
    pub fn new(user: impl Into<String>, lifetime: Duration) -> Self {
        Self {
            user: user.into(),
            lifetime,
        }
    }
}

/// Why a token was not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TokenError {
    /// The token is not valid. The client and the audit log get this reason.
    #[error("{0}")]
    Invalid(&'static str),
    /// The token may be valid. The server closes the connection, because clients retry after that
    /// but not after a failed login.
    #[error("the token cannot be checked, because the identity provider's keys are not available")]
    Unavailable,
}

/// Returns the authorization id, if any, and the token of a client's first message. Extensions
/// (KIP-342) are ignored.
pub(crate) fn decode(message: &[u8]) -> Option<(Option<String>, &str)> {
    let mut fields = str::from_utf8(message)
        .ok()?
        .strip_suffix("\x01\x01")?
        .split('\x01');
    let acts_as = match fields.next()?.strip_prefix("n,")?.strip_suffix(',')? {
        "" => None,
        named => Some(
            named
                .strip_prefix("a=")?
                .replace("=2C", ",")
                .replace("=3D", "="),
        ),
    };
    let (scheme, token) = fields
        .find_map(|field| field.strip_prefix("auth="))?
        .split_once(' ')?;
    scheme
        .eq_ignore_ascii_case("bearer")
        .then(|| (acts_as, token.trim()))
}
