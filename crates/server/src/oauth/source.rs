//! Reads a key set from a file or a URL, and keeps a copy of the latter.

use std::fmt::{self, Display};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::header::{ACCEPT, HOST, LOCATION, USER_AGENT};
use hyper::{Request, Uri};
use hyper_util::rt::TokioIo;
use rivven_cluster::transport::pem_files::read_certificates;
use rivven_core_types::{Bytes, text};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::spawn_blocking;
use tokio_rustls::TlsConnector;

use super::LOG;
use super::keys::Keys;

/// Maximum size of a key set, in bytes.
const MAX_BYTES: usize = 1 << 20;
/// The copy's name in the data directory. It has the URL in its first line, and then the key set.
const CACHE_FILE: &str = "OAUTH_KEYS";

#[derive(Debug, Clone)]
pub(crate) enum Source {
    File(PathBuf),
    Url { url: Uri, ca_file: Option<PathBuf> },
}

impl Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => path.display().fmt(f),
            // The query may hold a key.
            Self::Url { url, .. } => match url.to_string().split_once('?') {
                Some((shown, _)) => write!(f, "{shown}?..."),
                None => url.fmt(f),
            },
        }
    }
}

fn failed(error: impl Display) -> String {
    error.to_string()
}

pub(crate) fn read_file(path: &Path) -> Result<String, String> {
    text::read(path, MAX_BYTES as u64).map_err(failed)
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

impl Source {
    pub(super) async fn read(&self) -> Result<String, String> {
        let (url, ca_file) = match self.clone() {
            Self::File(path) => {
                return spawn_blocking(move || read_file(&path))
                    .await
                    .map_err(failed)?;
            }
            Self::Url { url, ca_file } => (url, ca_file),
        };
        let has_tls = url.scheme_str() != Some("http");
        let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
        let port = url.port_u16().unwrap_or(if has_tls { 443 } else { 80 });
        let stream = TcpStream::connect((host, port)).await.map_err(failed)?;
        if !has_tls {
            return get(Box::new(stream), &url).await;
        }
        // The CAs are read each time, so that they can be replaced too.
        let tls = spawn_blocking(move || tls_config(ca_file.as_deref()))
            .await
            .map_err(failed)??;
        let name = ServerName::try_from(host.to_owned()).map_err(failed)?;
        let stream = TlsConnector::from(Arc::new(tls))
            .connect(name, stream)
            .await
            .map_err(|e| format!("TLS: {e}; see oauth.ca_file"))?;
        get(Box::new(stream), &url).await
    }
}

/// TLS that trusts the CAs in a file, or else those of the system.
#[expect(deprecated, reason = "decision 0002 keeps ring")]
pub(crate) fn tls_config(ca_file: Option<&Path>) -> Result<ClientConfig, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(match ca_file {
        Some(path) => read_certificates(path).map_err(failed)?,
        None => rustls_native_certs::load_native_certs().certs,
    });
    let builder =
        ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let builder = builder
        .with_safe_default_protocol_versions()
        .map_err(failed)?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}

async fn get(stream: Box<dyn Stream>, url: &Uri) -> Result<String, String> {
    let request = Request::get(url.path_and_query().map_or("/", |path| path.as_str()))
        .header(HOST, url.authority().map_or("", |host| host.as_str()))
        .header(ACCEPT, "application/json, application/jwk-set+json")
        .header(USER_AGENT, "rivven-node")
        .body(Empty::<Bytes>::new())
        .map_err(failed)?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(failed)?;
    let exchange = async {
        let (head, body) = sender
            .send_request(request)
            .await
            .map_err(failed)?
            .into_parts();
        if !head.status.is_success() {
            return Err(match head.headers.get(LOCATION) {
                Some(target) => format!("it redirects to {target:?}; name the final URL"),
                None => format!("it responds with {}", head.status),
            });
        }
        let body = Limited::new(body, MAX_BYTES)
            .collect()
            .await
            .map_err(failed)?;
        Ok(String::from_utf8_lossy(&body.to_bytes()).into_owned())
    };
    // The exchange reports the errors of its connection.
    let drive = async {
        drop(connection.await);
        std::future::pending().await
    };
    tokio::select! {
        text = exchange => text,
        never = drive => never,
    }
}

/// The saved copy of a URL's keys.
pub(super) struct Cache {
    path: PathBuf,
    /// `None` for a source that needs no copy.
    first_line: Option<String>,
    saved: String,
}

impl Cache {
    pub(super) fn new(source: &Source, data_dir: &Path) -> Self {
        Self {
            path: data_dir.join(CACHE_FILE),
            first_line: match source {
                Source::Url { url, .. } => Some(format!("{url}\n")),
                Source::File(_) => None,
            },
            saved: String::new(),
        }
    }

    /// A copy that is missing, damaged or of another URL has no keys.
    pub(super) async fn load(&mut self) -> Option<Keys> {
        let (first_line, path) = (self.first_line.as_ref()?, self.path.clone());
        self.saved = spawn_blocking(move || read_file(&path)).await.ok()?.ok()?;
        Keys::parse(self.saved.strip_prefix(first_line)?).ok()
    }

    pub(super) async fn save(&mut self, keys: &str) {
        let text = self.first_line.clone().map(|line| line + keys);
        let Some(text) = text.filter(|text| *text != self.saved) else {
            return;
        };
        let path = self.path.clone();
        let written = spawn_blocking(move || replace(&path, &text).map(|()| text)).await;
        match written.unwrap_or_else(|error| Err(error.into())) {
            Ok(text) => self.saved = text,
            Err(error) => tracing::warn!(target: LOG, %error, "cannot save the provider's keys"),
        }
    }
}

fn replace(path: &Path, text: &str) -> io::Result<()> {
    let new = path.with_extension("tmp");
    let mut file = std::fs::File::create(&new)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    std::fs::rename(new, path)
}
