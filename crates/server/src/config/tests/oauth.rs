//! The section `oauth`, and logins without TLS.

use super::*;

const CLEAR: &str = "allow_cleartext: true";
const VALID: &str = "issuer: i, audience: a, jwks_url: 'https://idp.example/keys'";

/// The listener's mechanisms, or the error.
fn offered(listener: &str, oauth: &str) -> String {
    let listener =
        format!("{{ name: a, addr: '127.0.0.1:1', protocol: sasl_plaintext, {listener} }}");
    let text = format!(
        "cluster: {{ node_id: a, mode: standalone, listeners: [{listener}], oauth: {{ {oauth} }} }}"
    );
    layered(&text, &[], &[]).map_or_else(
        |error| error,
        |loaded| {
            loaded.access.listeners[0]
                .effective
                .sasl_mechanisms
                .join(" ")
        },
    )
}

#[test]
fn a_secret_crosses_the_network_in_clear_only_on_request() {
    assert!(offered("", "").ends_with("512"));
    assert!(offered(CLEAR, "").ends_with("512 PLAIN"));
    assert!(offered(CLEAR, VALID).ends_with("512 PLAIN OAUTHBEARER"));
    for mechanism in ["PLAIN", "OAUTHBEARER"] {
        let error = offered(&format!("sasl_mechanisms: {mechanism}"), VALID);
        assert!(error.contains("set allow_cleartext"), "{error}");
    }
}

#[test]
fn a_mistake_in_the_section_is_explained() {
    assert!(offered("", VALID).contains("no port takes tokens"));
    assert!(offered("sasl_mechanisms: OAUTHBEARER", "").contains("section `oauth`"));
    for (from, to, expected) in [
        ("issuer: i,", "", "oauth.issuer is missing"),
        ("audience: a,", "", "oauth.audience is missing"),
        ("https", "http", "allow_http"),
        ("https://", "", "expected https"),
        ("/keys", ":99999/keys", "expected https"),
        ("idp", "a:b@idp", "no user"),
        ("jwks_url", "jwks_file", "No such file"),
        ("i,", "i, jwks_file: f,", "combined"),
        ("i,", "i, ca_file: f,", "oauth.ca_file"),
        ("i,", "i, clock_skew_secs: 2h,", "not within"),
    ] {
        let error = offered(CLEAR, &VALID.replace(from, to));
        assert!(error.contains(expected), "{to}: {error}");
    }
}
