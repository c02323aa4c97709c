//! The checks and headers that all routes share.

use std::net::IpAddr;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, HOST, ORIGIN, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use tokio::time::timeout;

use super::connections::CONNECTION_TIMEOUT;
use super::reply::{Refusal, Reply};

/// The timeout for computing a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The header that every POST must have. A page of another origin cannot send it without a CORS
/// preflight, which this server never grants.
const ADMIN_HEADER: &str = "rivven-admin";
/// Maximum size of a request body, in bytes. Only an empty body or `{}` is accepted.
const MAX_BODY_BYTES: usize = 16;
/// The page loads only from this port, runs no inline code, and cannot turn a string into markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

/// Admits a request, bounds the time of its handler, and adds the common headers.
pub(super) async fn check(request: Request, next: Next) -> Response {
    let mut response = handle(request, next).await.into_response();
    for (name, value) in [
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (CACHE_CONTROL, "no-store"),
    ] {
        let headers = response.headers_mut();
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

async fn handle(mut request: Request, next: Next) -> Reply {
    if request.method() == Method::POST {
        check_sender(request.headers())?;
        check_no_body(std::mem::take(request.body_mut())).await?;
    }
    let late = "the cluster did not respond in time";
    let response = timeout(RESPONSE_TIMEOUT, next.run(request)).await;
    response.map_err(|_| Refusal::new(StatusCode::GATEWAY_TIMEOUT, late))
}

/// Refuses a change that a foreign web page may have sent.
///
/// With DNS rebinding, a page points its own host name at this port. Its `Origin` then equals
/// `Host` and no preflight protects the port. A browser sends `Origin` with every POST and other
/// clients do not, so only browsers are restricted to hosts that DNS cannot move.
fn check_sender(headers: &HeaderMap) -> Result<(), Refusal> {
    let forbidden = |text: String| Err(Refusal::new(StatusCode::FORBIDDEN, text));
    if !headers.contains_key(ADMIN_HEADER) {
        return forbidden("the header Rivven-Admin: 1 is missing".to_owned());
    }
    let Some(origin) = headers.get(ORIGIN) else {
        return Ok(());
    };
    let origin = String::from_utf8_lossy(origin.as_bytes());
    let host = headers.get(HOST).and_then(|host| host.to_str().ok());
    if host.is_some_and(|host| origin.strip_prefix("http://") == Some(host) && is_fixed(host)) {
        return Ok(());
    }
    forbidden(format!("a web page at {origin} may not change the cluster"))
}

/// Whether `host`, with an optional port, is an IP address or `localhost`.
fn is_fixed(host: &str) -> bool {
    host.parse::<Authority>().is_ok_and(|authority| {
        let name = authority.host().trim_matches(['[', ']']);
        name == "localhost" || name.parse::<IpAddr>().is_ok()
    })
}

/// Refuses a body, because parameters in it would have no effect.
async fn check_no_body(body: Body) -> Result<(), Refusal> {
    match timeout(CONNECTION_TIMEOUT, to_bytes(body, MAX_BODY_BYTES)).await {
        Ok(Ok(body)) if matches!(body.trim_ascii(), b"" | b"{}") => Ok(()),
        _ => Err(Refusal::bad(
            "parameters belong in the query string, not in the body",
        )),
    }
}

/// The response to a known path with another method. axum adds `Allow`.
pub(super) async fn wrong_method(method: Method, uri: Uri) -> Refusal {
    let text = format!("{} does not accept {method}", uri.path());
    Refusal::new(StatusCode::METHOD_NOT_ALLOWED, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_admitted(host: &'static str, origin: Option<&'static str>) -> bool {
        let mut headers = HeaderMap::new();
        headers.insert(ADMIN_HEADER, HeaderValue::from_static("1"));
        headers.insert(HOST, HeaderValue::from_static(host));
        headers.extend(origin.map(|origin| (ORIGIN, HeaderValue::from_static(origin))));
        check_sender(&headers).is_ok()
    }

    #[test]
    fn a_foreign_page_cannot_change_the_cluster_and_tools_can_use_any_host_name() {
        assert!(is_admitted("node-1.example:9094", None));
        assert!(is_admitted("127.0.0.1:9094", Some("http://127.0.0.1:9094")));
        assert!(is_admitted("[::1]:9094", Some("http://[::1]:9094")));
        assert!(is_admitted("localhost:9094", Some("http://localhost:9094")));
        for (host, origin) in [
            ("page.example:9094", "http://page.example:9094"),
            ("127.0.0.1.example", "http://127.0.0.1.example"),
            ("127.0.0.1:9094", "http://127.0.0.1:8080"),
            ("127.0.0.1:9094", "https://page.example"),
            ("127.0.0.1:9094", "null"),
        ] {
            assert!(!is_admitted(host, Some(origin)), "{origin} to {host}");
        }
    }
}
