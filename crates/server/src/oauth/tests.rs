//! A provider that signs tokens.

mod tokens;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair as _};
use serde_json::{Value, json};

use super::*;

pub(crate) struct Signer(&'static str, EcdsaKeyPair);

impl Signer {
    pub(crate) fn new(id: &'static str) -> Self {
        let key = EcdsaKeyPair::generate_pkcs8(&ES256, &SystemRandom::new()).unwrap();
        Self(
            id,
            EcdsaKeyPair::from_pkcs8(&ES256, key.as_ref(), &SystemRandom::new()).unwrap(),
        )
    }

    pub(crate) fn key_set(&self) -> String {
        let [x, y] =
            [1..33, 33..65].map(|part| URL_SAFE_NO_PAD.encode(&self.1.public_key().as_ref()[part]));
        let key = json!({"kty": "EC", "crv": "P-256", "kid": self.0, "x": x, "y": y});
        json!({"keys": [{"kty": "oct", "k": "c2VjcmV0"}, key]}).to_string()
    }

    /// A token of `root` for 100 s. Each change replaces a field of its header or its claims.
    pub(crate) fn token(&self, changes: &[(&str, Value)]) -> String {
        let exp = jsonwebtoken::get_current_timestamp() + 100;
        let mut parts = [
            json!({"alg": "ES256", "kid": self.0}),
            json!({"iss": "idp", "aud": "kafka", "name": "root", "exp": exp}),
        ];
        for (name, value) in changes {
            parts[usize::from(!["alg", "kid", "crit"].contains(name))][name] = value.clone();
        }
        let message = parts
            .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
            .join(".");
        let signature = self
            .1
            .sign(&SystemRandom::new(), message.as_bytes())
            .unwrap();
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
    }

    /// A verifier that knows this key, and reads no others.
    pub(crate) fn verifier(&self) -> Tokens {
        let tokens = verifier(Source::File(PathBuf::new()));
        tokens.publish(Instant::now() - MIN_PAUSE, Keys::parse(&self.key_set()));
        tokens
    }
}

fn verifier(source: Source) -> Tokens {
    let rules = Rules {
        issuer: "idp".to_owned(),
        audience: vec!["kafka".to_owned()],
        allows_no_audience: false,
        principal_claim: "name".to_owned(),
        clock_skew: Duration::from_secs(600),
    };
    Tokens::new(rules, source, Duration::from_secs(300))
}
