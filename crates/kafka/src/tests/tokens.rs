//! OAUTHBEARER, and PLAIN without TLS.

use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages as kp;

use super::secure::{Client, PASSWORD, skip, users, with_alice};
use crate::SaslMechanism::{OauthBearer, Plain};
use crate::{BoxFuture, Listener, TokenError, TokenVerifier, VerifiedToken};

/// Accepts `USER.SECONDS`.
#[derive(Debug)]
struct Verifier;

impl TokenVerifier for Verifier {
    fn verify(&self, token: &str) -> BoxFuture<'static, Result<VerifiedToken, TokenError>> {
        Box::pin(std::future::ready(match token.split_once('.') {
            Some((user, seconds)) => Ok(VerifiedToken::new(
                user,
                Duration::from_secs(seconds.parse().unwrap()),
            )),
            None if token == "unknown" => Err(TokenError::Unavailable),
            None => Err(TokenError::Invalid("no dot")),
        }))
    }
}

fn listener() -> Listener {
    let listener = Listener::default()
        .with_sasl([Plain, OauthBearer])
        .with_tokens(Arc::new(Verifier));
    listener
        .allow_cleartext()
        .with_session_lifetime(Duration::from_secs(500))
}

async fn show(
    client: &mut Client,
    header: &str,
    token: &str,
) -> Option<kp::SaslAuthenticateResponse> {
    assert_eq!(client.handshake(1, "OAUTHBEARER").await.error_code, 0);
    let message = format!("{header}\x01auth=Bearer {token}\x01extension=1\x01\x01");
    client
        .call(
            2,
            &kp::SaslAuthenticateRequest::default().with_auth_bytes(message.into()),
        )
        .await
}

#[tokio::test]
async fn a_session_ends_with_its_token_unless_it_is_renewed() {
    let (_server, address) = users().serve_one(listener());
    let mut client = Client::plain(address).await;
    for (token, millis) in [
        ("a,b.100", 100_000),
        ("a,b.9000", 500_000),
        ("a,b.100", 100_000),
    ] {
        assert_eq!(
            show(&mut client, "n,a=a=2Cb,", token)
                .await
                .unwrap()
                .session_lifetime_ms,
            millis
        );
        skip(Duration::from_secs(60)).await;
        assert!(client.can_produce().await);
    }
    skip(Duration::from_secs(40)).await;
    assert!(!client.can_produce().await);
}

#[tokio::test]
async fn a_refusal_has_its_reason_and_an_unchecked_token_only_ends_the_connection() {
    let (_server, address) = users().serve_one(listener());
    for (header, token, reason) in [
        ("n,,", "x", "no dot"),
        ("n,a=root,", "a.9", "authorization id"),
        ("p,,", "a.9", "RFC 7628"),
        ("n,,", "b.9", "cannot change"),
    ] {
        let mut client = Client::plain(address).await;
        show(&mut client, "n,,", "a.100").await.unwrap();
        let response = show(&mut client, header, token).await.unwrap();
        assert!(response.error_code == 58 && response.error_message.unwrap().contains(reason));
        assert!(client.is_closed().await);
    }
    assert!(
        show(&mut Client::plain(address).await, "n,,", "unknown")
            .await
            .is_none()
    );
}

#[tokio::test]
async fn plain_works_without_tls_once_it_is_allowed() {
    let (_server, address) = with_alice().await.serve_one(listener());
    let mut client = Client::plain(address).await;
    client.log_in_with((Plain, 2), "alice", PASSWORD).await;
    assert!(client.can_produce().await);
}
