//! Valid and invalid tokens, and keys that change or cannot be read.

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::*;

#[tokio::test]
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
            .keep_current(dir.path().to_owned(), |_, _| ()),
    );
    let check_after = async |text: String, signer: &Signer| {
        std::fs::write(&path, text).unwrap();
        sleep(Duration::from_millis(1)).await;
        tokens.check(&signer.token(&[])).await
    };
    check_after(old.key_set(), &old).await.unwrap();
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
            .keep_current(dir.path().to_owned(), |_, _| ()),
    );
    tokens.check(&signer.token(&[])).await.unwrap();
    assert_eq!(
        tokens.check(&Signer::new("b").token(&[])).await,
        Err(TokenError::Unavailable)
    );
}
