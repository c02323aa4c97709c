//! A JSON Web Key Set (RFC 7517).

use jsonwebtoken::Algorithm::{self, ES256, ES384, PS256, PS384, PS512, RS256, RS384, RS512};
use jsonwebtoken::{DecodingKey, Header};
use serde_json::Value;

/// Maximum number of keys that one token is checked against.
const MAX_CANDIDATES: usize = 8;
/// The length of a modulus of 2,048 bits in Base64.
const MIN_MODULUS_CHARS: usize = 342;

/// The public keys that can verify a token.
#[derive(Debug, Default)]
pub(crate) struct Keys(Vec<Key>);

#[derive(Debug)]
struct Key {
    id: Option<String>,
    algorithms: Vec<Algorithm>,
    public: DecodingKey,
}

impl Key {
    /// Returns `None` for a key of another kind or purpose, which the RFC says to ignore.
    fn parse(jwk: &Value) -> Option<Self> {
        let text = |name| jwk.get(name).and_then(Value::as_str);
        let (mut algorithms, public) = match (text("kty")?, text("crv")) {
            ("RSA", _) if text("n")?.len() >= MIN_MODULUS_CHARS => (
                vec![RS256, RS384, RS512, PS256, PS384, PS512],
                DecodingKey::from_rsa_components(text("n")?, text("e")?),
            ),
            ("EC", Some(curve @ ("P-256" | "P-384"))) => (
                vec![if curve == "P-256" { ES256 } else { ES384 }],
                DecodingKey::from_ec_components(text("x")?, text("y")?),
            ),
            _ => return None,
        };
        algorithms.retain(|known| text("alg").is_none_or(|only| only.parse().ok() == Some(*known)));
        let verifies = text("use").is_none_or(|purpose| purpose == "sig")
            && jwk["key_ops"]
                .as_array()
                .is_none_or(|all| all.iter().any(|op| op == "verify"));
        let key = Self {
            id: text("kid").map(str::to_owned),
            algorithms,
            public: public.ok()?,
        };
        (verifies && !key.algorithms.is_empty()).then_some(key)
    }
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
        let keys: Vec<_> = listed.iter().filter_map(Key::parse).collect();
        if keys.is_empty() {
            return Err(
                "it has no key for signatures: RSA from 2,048 bits, P-256 or P-384".to_owned(),
            );
        }
        Ok(Self(keys))
    }

    pub(super) const fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn has_ids_of(&self, other: &Self) -> bool {
        self.0
            .iter()
            .map(|key| &key.id)
            .eq(other.0.iter().map(|key| &key.id))
    }

    /// The keys that may have signed a token with this header.
    pub(super) fn candidates(&self, header: &Header) -> impl Iterator<Item = &DecodingKey> {
        let named = self
            .0
            .iter()
            .filter(|key| header.kid.is_none() || key.id == header.kid);
        let fitting = named.filter(|key| key.algorithms.contains(&header.alg));
        fitting.map(|key| &key.public).take(MAX_CANDIDATES)
    }
}
