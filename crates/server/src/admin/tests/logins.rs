//! HTTP Basic and bearer tokens.

use super::{Security, basic, enforced, send};
use crate::config::AdminAccess;
use crate::oauth::tests::Signer;

#[tokio::test]
async fn an_unknown_user_and_a_wrong_password_look_the_same() {
    let security = Security::default();
    security.set_password("root", Some("pa:ss wörd"));
    let router = security.router(true, enforced());
    let get = async |user, header: &str| {
        let headers = [("authorization", header)];
        send(&router, "GET /api/whoami", user, &headers).await
    };
    let right = get(Some("eve"), &basic("root:pa:ss wörd")).await;
    assert!(right.body.contains(r#""User:root""#), "{right:?}");

    let wrong = get(None, &basic("root:guess")).await;
    assert_eq!(wrong.code, 401);
    let challenge = wrong.headers["www-authenticate"].to_str().unwrap();
    assert!(challenge.starts_with("Basic realm="), "{challenge}");
    assert_eq!(get(None, &basic("nobody:guess")).await, wrong);
    assert_eq!(get(Some("root"), &basic("root:guess")).await, wrong);

    for header in [
        "Bearer token",
        "Basic",
        "Basic !",
        "Basic /w==",
        &basic("root"),
    ] {
        let response = get(None, header).await;
        assert_eq!(response.code, 401, "{header}");
        assert!(response.body.contains("USER:PASSWORD"), "{response:?}");
    }
}

#[tokio::test]
async fn neither_another_site_nor_the_pages_own_requests_open_a_password_dialog() {
    let security = Security::default();
    security.set_password("root", Some("new"));
    let router = security.router(true, enforced());
    let foreign = [("sec-fetch-site", "cross-site")];
    assert_eq!(send(&router, "GET /status", None, &foreign).await.code, 403);

    let old = basic("root:old");
    let polled = [("authorization", old.as_str()), ("sec-fetch-dest", "empty")];
    let response = send(&router, "GET /api/overview", None, &polled).await;
    let challenge = response.headers["www-authenticate"].to_str().unwrap();
    assert!(!challenge.starts_with("Basic"), "{challenge}");
}

#[tokio::test(start_paused = true)]
async fn a_token_has_the_rights_of_its_user() {
    let (security, signer) = (Security::default(), Signer::new("a"));
    security.set_password("other", Some("password"));
    let router = security.router_with(&AdminAccess {
        requires_login: true,
        control: enforced(),
        tokens: Some(signer.verifier()),
        ..AdminAccess::default()
    });
    for (token, code) in [
        (signer.token(&[]), 200),
        (signer.token(&[("name", "eve".into())]), 403),
        (signer.token(&[("exp", 1.into())]), 401),
        (Signer::new("b").token(&[]), 503),
    ] {
        let header = format!("Bearer {token}");
        let response = send(&router, "GET /status", None, &[("authorization", &header)]).await;
        assert_eq!(response.code, code, "{response:?}");
    }
}
