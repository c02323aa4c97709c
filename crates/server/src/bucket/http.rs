//! The HTTP client of `object_store`, on the hyper and rustls that the node has anyway.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http_body_util::BodyExt as _;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::{Client, connect};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
};
use rivven_core_types::BoxFuture;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// S3 closes an idle connection after about 20 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
const BUFFER_BYTES: usize = 128 << 10;

/// The addresses of the cloud's metadata services, which no proxy can reach.
const LINK_LOCAL: &str = "169.254.0.0/16,fd00:ec2::/32";

type Tcp = connect::HttpConnector<Resolver>;
type HttpsClient<C> = Client<HttpsConnector<C>, HttpRequestBody>;

#[derive(Debug, Clone)]
pub(crate) struct Http {
    direct: HttpsClient<Tcp>,
    proxied: Option<(Arc<Matcher>, HttpsClient<Tunnel<Tcp>>)>,
}

/// An HTTP proxy that takes `CONNECT`.
pub(crate) struct Proxy {
    target: Intercept,
    matcher: Matcher,
}

impl Proxy {
    /// Returns `None` unless `url` names such a proxy. `exceptions` has the form of `NO_PROXY`.
    pub(crate) fn new(url: &str, exceptions: &str, takes_http: bool) -> Option<Self> {
        let anywhere = hyper::Uri::from_static("https://bucket.invalid");
        let target = Matcher::builder()
            .https(url)
            .build_lossy()
            .intercept(&anywhere)?;
        let mut matcher = Matcher::builder().https(url);
        if takes_http {
            matcher = matcher.http(url);
        }
        let matcher = matcher
            .no(format!("{LINK_LOCAL},{exceptions}"))
            .build_lossy();
        (target.uri().scheme_str() == Some("http")).then_some(Self { target, matcher })
    }
}

/// Looks names up on the bucket's own threads.
#[derive(Debug, Clone)]
struct Resolver;

impl tower_service::Service<Name> for Resolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = std::io::Error;
    type Future = BoxFuture<'static, std::io::Result<Self::Response>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        Box::pin(
            async move { super::threads::run(move || (name.as_str(), 0).to_socket_addrs()).await? },
        )
    }
}

fn client<C>(tls: rustls::ClientConfig, transport: C) -> HttpsClient<C>
where
    HttpsConnector<C>: connect::Connect + Clone,
{
    let connector = HttpsConnectorBuilder::new()
        .with_tls_config(tls)
        .https_or_http()
        .enable_http1()
        .wrap_connector(transport);
    Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(IDLE_TIMEOUT)
        .http1_max_buf_size(BUFFER_BYTES)
        .build(connector)
}

impl Http {
    pub(crate) fn new(tls: rustls::ClientConfig, proxy: Option<Proxy>) -> Self {
        let mut tcp = Tcp::new_with_resolver(Resolver);
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let proxied = proxy.map(|Proxy { target, matcher }| {
            let mut tunnel = Tunnel::new(target.uri().clone(), tcp.clone());
            if let Some(login) = target.basic_auth() {
                tunnel = tunnel.with_auth(login.clone());
            }
            (Arc::new(matcher), client(tls.clone(), tunnel))
        });
        Self {
            direct: client(tls, tcp),
            proxied,
        }
    }
}

impl HttpConnector for Http {
    fn connect(&self, _options: &object_store::ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Http {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let sent = match &self.proxied {
            Some((matcher, client)) if matcher.intercept(request.uri()).is_some() => {
                client.request(request)
            }
            _ => self.direct.request(request),
        };
        // Every request of the node is safe to repeat.
        let response = sent
            .await
            .map_err(|error| HttpError::new(HttpErrorKind::Request, error))?;
        Ok(response.map(|body| {
            HttpResponseBody::new(
                body.map_err(|error| HttpError::new(HttpErrorKind::Interrupted, error)),
            )
        }))
    }
}
