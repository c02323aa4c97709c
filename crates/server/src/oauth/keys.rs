//! A JSON Web Key Set (RFC 7517).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::Algorithm::{
    self, ES256, ES384, EdDSA, PS256, PS384, PS512, RS256, RS384, RS512,
};
use jsonwebtoken::{DecodingKey, Header};
use serde_json::Value;

/// Maximum number of keys that one token is checked against.
const MAX_CANDIDATES: usize = 8;
/// The lengths of a modulus of 2,048 to 8,192 bits.
const MODULUS_BYTES: std::ops::RangeInclusive<usize> = 256..=1_024;

/// The provider's keys.
#[derive(Debug, Default)]
pub(crate) struct Keys(Vec<Key>);

#[derive(Debug)]
struct Key {
    id: Option<String>,
    /// The algorithms that the key verifies, or why it verifies none.
    usable: Result<(Vec<Algorithm>, DecodingKey), &'static str>,
}

/// Reads a member in Base64, also in the standard alphabet or with padding, as some providers write it.
fn bytes(jwk: &Value, name: &str) -> Result<Vec<u8>, &'static str> {
    let text = jwk[name].as_str().map(|text| {
        let text = text.trim_end_matches('=').replace(char::is_whitespace, "");
        text.replace('+', "-").replace('/', "_")
    });
    let bytes = text.and_then(|text| URL_SAFE_NO_PAD.decode(text).ok());
    bytes.ok_or("the provider's key lacks a number, or has one that is not in Base64")
}

/// Reads a number without its leading zeros. Some providers add a sign byte, and some drop zeros.
fn number(jwk: &Value, name: &str) -> Result<Vec<u8>, &'static str> {
    let bytes = bytes(jwk, name)?.into_iter();
    Ok(bytes.skip_while(|byte| *byte == 0).collect())
}

/// An uncompressed point whose coordinates have `size` bytes.
fn point(jwk: &Value, size: usize) -> Result<DecodingKey, &'static str> {
    let mut point = vec![4];
    for name in ["x", "y"] {
        let coordinate = number(jwk, name)?;
        let zeros = size.checked_sub(coordinate.len());
        let zeros = zeros.ok_or("the provider's key is too long for its curve")?;
        point.extend(std::iter::repeat_n(0, zeros).chain(coordinate));
    }
    Ok(DecodingKey::from_ec_der(&point))
}

fn parse_key(jwk: &Value) -> Result<(Vec<Algorithm>, DecodingKey), &'static str> {
    let text = |name: &str| jwk[name].as_str();
    let operations = jwk["key_ops"].as_array();
    if text("use").is_some_and(|purpose| purpose != "sig")
        || operations.is_some_and(|all| all.iter().all(|operation| operation != "verify"))
    {
        return Err("the provider's key is not for signatures (use, key_ops)");
    }
    let (mut algorithms, public) = match (text("kty"), text("crv")) {
        (Some("RSA"), _) => {
            let (modulus, exponent) = (number(jwk, "n")?, number(jwk, "e")?);
            if !MODULUS_BYTES.contains(&modulus.len()) {
                return Err("the provider's RSA key does not have 2,048 to 8,192 bits");
            }
            let public = DecodingKey::from_rsa_raw_components(&modulus, &exponent);
            (vec![RS256, RS384, RS512, PS256, PS384, PS512], public)
        }
        (Some("EC"), Some("P-256")) => (vec![ES256], point(jwk, 32)?),
        (Some("EC"), Some("P-384")) => (vec![ES384], point(jwk, 48)?),
        (Some("OKP"), Some("Ed25519")) => {
            (vec![EdDSA], DecodingKey::from_ed_der(&bytes(jwk, "x")?))
        }
        _ => return Err("the provider's key is not of type RSA, P-256, P-384 or Ed25519"),
    };
    algorithms.retain(|known| text("alg").is_none_or(|only| only.parse().ok() == Some(*known)));
    if algorithms.is_empty() {
        return Err("the provider's key is for an algorithm (alg) that is not supported");
    }
    Ok((algorithms, public))
}

impl Keys {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let set: Value = serde_json::from_str(text).map_err(|e| format!("it is not JSON: {e}"))?;
        let Some(listed) = set["keys"].as_array() else {
            return Err(match set.get("jwks_uri") {
                Some(url) => format!("it describes the provider, whose keys are at {url}"),
                None => "it is no key set, since it has no list `keys`".to_owned(),
            });
        };
        let key = |jwk: &Value| Key {
            id: jwk["kid"].as_str().map(str::to_owned),
            usable: parse_key(jwk),
        };
        let keys = Self(listed.iter().map(key).collect());
        match keys.0.first().map(|key| &key.usable) {
            None => Err("it has no key".to_owned()),
            Some(Err(why)) if keys.len() == 0 => {
                Err(format!("it has no key for signatures: {why}"))
            }
            Some(_) => Ok(keys),
        }
    }

    /// The number of usable keys.
    pub(super) fn len(&self) -> usize {
        self.0.iter().filter(|key| key.usable.is_ok()).count()
    }

    pub(super) fn has_ids_of(&self, other: &Self) -> bool {
        self.0
            .iter()
            .map(|key| &key.id)
            .eq(other.0.iter().map(|key| &key.id))
    }

    /// The keys that may have signed a token with this header, or why there is none.
    pub(super) fn candidates(&self, header: &Header) -> Result<Vec<&DecodingKey>, &'static str> {
        let (mut found, mut why) = (Vec::new(), "no key of the provider has signed the token");
        let is_named = |key: &&Key| header.kid.is_none() || key.id == header.kid;
        for key in self.0.iter().filter(is_named) {
            match &key.usable {
                Ok((algorithms, public)) if algorithms.contains(&header.alg) => found.push(public),
                _ if header.kid.is_none() => {}
                Ok(_) => why = "the provider's key is for another algorithm than the token's",
                Err(reason) => why = reason,
            }
        }
        found.truncate(MAX_CANDIDATES);
        if found.is_empty() {
            Err(why)
        } else {
            Ok(found)
        }
    }
}
