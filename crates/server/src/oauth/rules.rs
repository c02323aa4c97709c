//! What makes a token valid.

use std::time::{Duration, UNIX_EPOCH};

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{AlgorithmFamily, Validation};
use rivven_kafka::VerifiedToken;
use rivven_kafka::security::{MAX_NAME_BYTES, Principal, WILDCARD};
use serde_json::Value;

use super::keys::Keys;

const MALFORMED: &str = "the token is not a JWT that is signed with RSA or ECDSA";
const EXPIRED: &str = "the token has expired";

#[derive(Debug, Clone)]
pub(crate) struct Rules {
    pub(crate) issuer: String,
    pub(crate) audience: Vec<String>,
    pub(crate) principal_claim: String,
    pub(crate) clock_skew: Duration,
}

impl Rules {
    /// Returns `None` if a newer key may have signed the token. The error is the reason for a
    /// refusal, and quotes nothing of the token.
    pub(super) fn check(
        &self,
        token: &str,
        keys: &Keys,
    ) -> Result<Option<VerifiedToken>, &'static str> {
        let header = jsonwebtoken::decode_header(token).map_err(|_| MALFORMED)?;
        if !matches!(
            header.alg.family(),
            AlgorithmFamily::Rsa | AlgorithmFamily::Ec
        ) {
            return Err(MALFORMED);
        }
        if header.crit.is_some() {
            return Err("the token needs an extension (crit)");
        }
        let mut validation = Validation::new(header.alg);
        validation.set_required_spec_claims(&["exp", "iss", "aud"]);
        validation.set_issuer(&[&self.issuer]);
        validation.set_audience(&self.audience);
        (validation.leeway, validation.validate_nbf) = (self.clock_skew.as_secs(), true);
        let mut outcome = Ok(None);
        for key in keys.candidates(&header) {
            let error = match jsonwebtoken::decode::<Value>(token, key, &validation) {
                Ok(decoded) => return self.accept(&decoded.claims).map(Some),
                Err(error) => error,
            };
            match error.kind() {
                ErrorKind::InvalidSignature if header.kid.is_none() => {}
                ErrorKind::InvalidSignature => outcome = Err("the token's signature is wrong"),
                other => return Err(reason(other)),
            }
        }
        outcome
    }

    fn accept(&self, claims: &Value) -> Result<VerifiedToken, &'static str> {
        let user = claims[&self.principal_claim]
            .as_str()
            .filter(|user| !user.trim().is_empty());
        let user = user.ok_or("the token has no name in the claim of oauth.principal_claim")?;
        if user.len() > MAX_NAME_BYTES || user == WILDCARD || user == Principal::anonymous().name()
        {
            return Err("the token's name is reserved or too long");
        }
        let expires = claims["exp"]
            .as_f64()
            .and_then(|at| Duration::try_from_secs_f64(at).ok());
        let ends = expires.ok_or(MALFORMED)?.saturating_add(self.clock_skew);
        let lifetime = ends.checked_sub(UNIX_EPOCH.elapsed().unwrap_or_default());
        Ok(VerifiedToken::new(user, lifetime.ok_or(EXPIRED)?))
    }
}

fn reason(error: &ErrorKind) -> &'static str {
    match error {
        ErrorKind::ExpiredSignature => EXPIRED,
        ErrorKind::ImmatureSignature => "the token is not valid yet",
        ErrorKind::InvalidIssuer => "the token's issuer is not that of oauth.issuer",
        ErrorKind::InvalidAudience => "the token's audience is not in oauth.audience",
        ErrorKind::MissingRequiredClaim(claim) => match claim.as_str() {
            "aud" => "the token has no audience (aud)",
            "iss" => "the token has no issuer (iss)",
            _ => "the token has no expiry (exp)",
        },
        _ => MALFORMED,
    }
}
