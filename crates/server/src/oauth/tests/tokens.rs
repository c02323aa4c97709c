//! Valid and invalid tokens, and keys that change or cannot be read.

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::*;

#[tokio::test(start_paused = true)]
async fn only_a_signed_and_current_token_for_this_cluster_is_accepted() {
    let (signer, now) = (Signer::new("a"), jsonwebtoken::get_current_timestamp());
    let tokens = signer.verifier();
    for (field, value, expected) in [
        ("aud", json!(["other", "kafka"]), "root"),
        ("kid", Value::Null, "root"),
        ("exp", json!(now - 10), "root"),
        ("nbf", json!(now + 10), "root"),
        ("exp", json!(now - 601), "expired"),
        ("nbf", json!(now + 6_000), "not valid yet"),
        ("exp", Value::Null, "no expiry"),
        ("iss", json!("other"), "oauth.issuer"),
        ("iss", Value::Null, "no issuer"),
        ("aud", json!("other"), "oauth.audience"),
        ("aud", Value::Null, "no audience"),
        ("name", json!(7), "no name"),
        ("name", json!("ANONYMOUS"), "reserved"),
        ("alg", json!("none"), "not a JWT"),
        ("alg", json!("HS256"), "not a JWT"),
        ("alg", json!("ES512"), "algorithm is not supported"),
        ("crit", json!(["x"]), "extension"),
    ] {
        let checked = tokens.check(&signer.token(&[(field, value)])).await;
        let found = checked.map_or_else(|error| error.to_string(), |token| token.user);
        assert!(found.contains(expected), "{field}: {found}");
    }
    let lifetime = tokens.check(&signer.token(&[])).await.unwrap().lifetime;
    assert!((601..=700).contains(&lifetime.as_secs()), "{lifetime:?}");
    let foreign = tokens.check(&Signer::new("a").token(&[])).await;
    assert_eq!(
        foreign,
        Err(TokenError::Invalid("the token's signature is wrong"))
    );
}

#[tokio::test(start_paused = true)]
async fn keys_rotate_at_once_and_outlast_a_broken_source() {
    let (dir, old, new) = (
        tempfile::tempdir().unwrap(),
        Signer::new("old"),
        Signer::new("new"),
    );
    let path = dir.path().join("keys.json");
    let tokens = verifier(Source::File(path.clone()));
    assert_eq!(
        tokens.check(&old.token(&[])).await,
        Err(TokenError::Unavailable)
    );
    tokio::spawn(
        tokens
            .clone()
            .keep_current(dir.path().to_owned(), |_, _| (), Default::default()),
    );
    let check_after = async |text: String, signer: &Signer| {
        std::fs::write(&path, text).unwrap();
        sleep(Duration::from_millis(1)).await;
        tokens.check(&signer.token(&[])).await
    };
    check_after(old.key_set(), &old).await.unwrap();
    let same_id = Signer::new("old");
    check_after(same_id.key_set(), &same_id).await.unwrap();
    check_after(new.key_set(), &new).await.unwrap();
    assert!(matches!(
        check_after(new.key_set(), &old).await,
        Err(TokenError::Invalid(_))
    ));
    assert_eq!(
        check_after("{".into(), &old).await,
        Err(TokenError::Unavailable)
    );
    check_after("{".into(), &new).await.unwrap();
}

#[tokio::test]
async fn a_node_that_restarts_beside_a_silent_provider_has_its_saved_keys() {
    let (dir, signer) = (tempfile::tempdir().unwrap(), Signer::new("a"));
    let provider = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = |path| Source::Url {
        url: format!("http://{}/{path}", provider.local_addr().unwrap())
            .parse()
            .unwrap(),
        ca_file: None,
    };
    let respond = async {
        let mut lines = BufReader::new(provider.accept().await.unwrap().0).lines();
        while !lines.next_line().await.unwrap().unwrap().is_empty() {}
        let response = format!("HTTP/1.0 200 OK\r\n\r\n{}", signer.key_set());
        lines
            .get_mut()
            .write_all(response.as_bytes())
            .await
            .unwrap();
    };
    let source = at("keys");
    let (text, ()) = tokio::join!(source.read(), respond);
    Cache::new(&source, dir.path()).save(&text.unwrap()).await;
    assert!(Cache::new(&at("other"), dir.path()).load().await.is_none());

    tokio::time::pause();
    let tokens = verifier(source);
    tokio::spawn(
        tokens
            .clone()
            .keep_current(dir.path().to_owned(), |_, _| (), Default::default()),
    );
    tokens.check(&signer.token(&[])).await.unwrap();
    assert_eq!(
        tokens.check(&Signer::new("b").token(&[])).await,
        Err(TokenError::Unavailable)
    );
}

#[test]
fn a_token_without_an_audience_needs_a_setting_that_admits_it() {
    let signer = Signer::new("a");
    let (mut rules, keys) = (
        signer.verifier().0.rules.clone(),
        Keys::parse(&signer.key_set()).unwrap(),
    );
    let of_cognito = |client| {
        let claims = [("client_id", json!(client)), ("token_use", json!("access"))];
        signer.token(&[&claims[..], &[("aud", Value::Null)]].concat())
    };
    let other = signer.token(&[("aud", json!("other"))]);
    let tokens = [of_cognito("kafka"), of_cognito("other"), other];
    let accepted = |rules: &Rules| tokens.each_ref().map(|t| rules.check(t, &keys).is_ok());
    assert_eq!(accepted(&rules), [true, false, false]);
    rules.allows_no_audience = true;
    assert_eq!(accepted(&rules), [true, true, false]);
}

#[test]
fn keys_are_read_as_providers_write_them_and_a_dropped_one_gives_its_reason() {
    use base64::engine::general_purpose::STANDARD;

    // The first coordinate of this key starts with a zero byte.
    let mut signers = std::iter::repeat_with(|| Signer::new("a"));
    let signer = signers.find(|s| s.1.public_key().as_ref()[1] == 0).unwrap();
    let rules = signer.verifier().0.rules.clone();
    let x = &signer.1.public_key().as_ref()[1..33];
    let short = STANDARD.encode([0x80; 128]);
    for (changes, expected) in [
        (json!({"x": STANDARD.encode(x)}), "root"),
        (json!({"x": STANDARD.encode(&x[1..])}), "root"),
        (json!({"x": STANDARD.encode([&[0], x].concat())}), "root"),
        (json!({"x": "?"}), "Base64"),
        (json!({"use": "enc"}), "not for signatures"),
        (json!({"crv": "P-521"}), "not of type"),
        (json!({"crv": "P-384"}), "another algorithm"),
        (json!({"alg": "ECDH-ES"}), "not supported"),
        (json!({"kty": "RSA", "n": short, "e": "AQAB"}), "2,048"),
    ] {
        let mut set: Value = serde_json::from_str(&signer.key_set()).unwrap();
        set["keys"][0] = set["keys"][1].clone();
        set["keys"][0]["kid"] = json!("other");
        for (name, value) in changes.as_object().unwrap() {
            set["keys"][1][name] = value.clone();
        }
        let checked = rules.check(&signer.token(&[]), &Keys::parse(&set.to_string()).unwrap());
        let found = checked.map_or_else(|(_, why)| why.to_owned(), |token| token.user);
        assert!(found.contains(expected), "{changes}: {found}");
    }
}

#[test]
fn a_token_may_be_signed_with_ed25519() {
    let key = ring::signature::Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
    let x = URL_SAFE_NO_PAD.encode(key.public_key());
    let set = json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": "a", "x": x}]});
    let signer = Signer::new("a");
    let token = signer.token(&[("alg", json!("EdDSA"))]);
    let message = token.rsplit_once('.').unwrap().0;
    let signature = URL_SAFE_NO_PAD.encode(key.sign(message.as_bytes()));
    let (tokens, keys) = (signer.verifier(), Keys::parse(&set.to_string()).unwrap());
    let check = |token: &str| tokens.0.rules.check(token, &keys).is_ok();
    assert!(check(&format!("{message}.{signature}")) && !check(&token));
}
