//! What makes a token valid.

use std::time::{Duration, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{AlgorithmFamily, Header, Validation};
use rivven_kafka::VerifiedToken;
use rivven_kafka::security::{MAX_NAME_BYTES, Principal, WILDCARD};
use serde_json::Value;

use super::keys::Keys;

const MALFORMED: &str = "the token is not a JWT that is signed with a private key";
const EXPIRED: &str = "the token has expired";
const UNSUPPORTED: &str = "the token's algorithm is not supported; use RS256, RS384, RS512, \
    PS256, PS384, PS512, ES256, ES384 or EdDSA with Ed25519";

#[derive(Debug, Clone)]
pub(crate) struct Rules {
    pub(crate) issuer: String,
    pub(crate) audience: Vec<String>,
    pub(crate) allows_no_audience: bool,
    pub(crate) principal_claim: String,
    pub(crate) clock_skew: Duration,
}

/// The first check that a token fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Form,
    Algorithm,
    /// No known key fits it. A newer one may.
    Key,
    /// A newer key with the same id may have made it.
    Signature,
    /// It is not valid now.
    Time,
    /// Its claims do not fit the settings.
    Claims,
}

/// Why a token is refused. The text quotes nothing of the token.
pub(super) type Refusal = (Stage, &'static str);

/// Decodes the header (0) or the claims (1), without any check.
pub(super) fn unchecked_part(token: &str, index: usize) -> Value {
    let part = token.split('.').nth(index);
    let json = part.and_then(|part| URL_SAFE_NO_PAD.decode(part).ok());
    json.and_then(|json| serde_json::from_slice(&json).ok())
        .unwrap_or_default()
}

fn header(token: &str) -> Result<Header, Refusal> {
    match jsonwebtoken::decode_header(token) {
        Ok(header) if header.alg.family() == AlgorithmFamily::Hmac => Err((Stage::Form, MALFORMED)),
        Ok(header) if header.crit.is_some() => {
            Err((Stage::Form, "the token needs an extension (crit)"))
        }
        Ok(header) => Ok(header),
        Err(_) => Err(match unchecked_part(token, 0)["alg"].as_str() {
            Some(name) if name != "none" && name.parse::<jsonwebtoken::Algorithm>().is_err() => {
                (Stage::Algorithm, UNSUPPORTED)
            }
            _ => (Stage::Form, MALFORMED),
        }),
    }
}

impl Rules {
    pub(super) fn check(&self, token: &str, keys: &Keys) -> Result<VerifiedToken, Refusal> {
        let header = header(token)?;
        let mut validation = Validation::new(header.alg);
        validation.set_required_spec_claims(&["exp", "iss"]);
        validation.set_issuer(&[&self.issuer]);
        (validation.leeway, validation.validate_nbf) = (self.clock_skew.as_secs(), true);
        validation.validate_aud = false;
        for key in keys.candidates(&header).map_err(|why| (Stage::Key, why))? {
            match jsonwebtoken::decode::<Value>(token, key, &validation) {
                Ok(decoded) => return self.accept(&decoded.claims),
                Err(error) if *error.kind() == ErrorKind::InvalidSignature => {}
                Err(error) => return Err(refusal(error.kind())),
            }
        }
        Err((Stage::Signature, "the token's signature is wrong"))
    }

    /// The user whom the claims name.
    pub(super) fn user<'a>(&self, claims: &'a Value) -> Result<&'a str, &'static str> {
        let user = claims[&self.principal_claim]
            .as_str()
            .filter(|user| !user.trim().is_empty());
        let user = user.ok_or("the token has no name in the claim of oauth.principal_claim")?;
        if user.len() > MAX_NAME_BYTES || user == WILDCARD || user == Principal::anonymous().name()
        {
            return Err("the token's name is reserved or too long");
        }
        Ok(user)
    }

    fn check_audience(&self, claims: &Value) -> Result<(), &'static str> {
        let is_listed = |value: &Value| self.audience.iter().any(|name| value == name);
        let named = match &claims["aud"] {
            Value::Array(list) => list.as_slice(),
            Value::Null => &[],
            one => std::slice::from_ref(one),
        };
        // Amazon Cognito's access tokens name their client in place of an audience.
        let names_client = claims["token_use"] == "access" && is_listed(&claims["client_id"]);
        match named {
            [] if names_client || self.allows_no_audience => Ok(()),
            [] => Err(
                "the token has no audience (aud); let the provider add one, or set oauth.allow_no_audience",
            ),
            _ if named.iter().any(is_listed) => Ok(()),
            _ => Err("the token's audience is not in oauth.audience"),
        }
    }

    fn accept(&self, claims: &Value) -> Result<VerifiedToken, Refusal> {
        let user = self.check_audience(claims).and_then(|()| self.user(claims));
        let user = user.map_err(|why| (Stage::Claims, why))?;
        let expires = claims["exp"]
            .as_f64()
            .and_then(|at| Duration::try_from_secs_f64(at).ok());
        let ends = expires.ok_or((Stage::Form, MALFORMED))?;
        let ends = ends.saturating_add(self.clock_skew);
        let lifetime = ends.checked_sub(UNIX_EPOCH.elapsed().unwrap_or_default());
        Ok(VerifiedToken::new(
            user,
            lifetime.ok_or((Stage::Time, EXPIRED))?,
        ))
    }
}

fn refusal(error: &ErrorKind) -> Refusal {
    match error {
        ErrorKind::ExpiredSignature => (Stage::Time, EXPIRED),
        ErrorKind::ImmatureSignature => (Stage::Time, "the token is not valid yet"),
        ErrorKind::InvalidIssuer => (
            Stage::Claims,
            "the token's issuer is not that of oauth.issuer",
        ),
        ErrorKind::MissingRequiredClaim(claim) if claim == "iss" => {
            (Stage::Claims, "the token has no issuer (iss)")
        }
        ErrorKind::MissingRequiredClaim(_) => (Stage::Claims, "the token has no expiry (exp)"),
        _ => (Stage::Form, MALFORMED),
    }
}
