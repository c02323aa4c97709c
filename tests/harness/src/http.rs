//! A minimal HTTP client for the admin port.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::failure::{Doing, Failure};

/// How long one request may take in all.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum size of a response, in bytes.
const MAX_RESPONSE_BYTES: u64 = 4 << 20;

/// The response to a GET.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HttpResponse {
    /// The status code.
    pub code: u16,
    /// The body.
    pub body: String,
}

/// `GET path` from a server that closes the connection after its response.
pub async fn get(address: SocketAddr, path: &str) -> Result<HttpResponse, Failure> {
    let what = || format!("GET http://{address}{path}");
    let response = tokio::time::timeout(TIMEOUT, exchange(address, path)).await;
    response.doing(what)?.doing(what)
}

async fn exchange(address: SocketAddr, path: &str) -> Result<HttpResponse, Failure> {
    let mut stream = TcpStream::connect(address).await?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut bytes = Vec::new();
    stream
        .take(MAX_RESPONSE_BYTES)
        .read_to_end(&mut bytes)
        .await?;
    let text = String::from_utf8_lossy(&bytes);
    let (head, body) = text
        .split_once("\r\n\r\n")
        .ok_or_else(|| Failure::new("the response has no end of its header"))?;
    let code = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    let code = code.ok_or_else(|| Failure::new(format!("no status code in {head:?}")))?;
    Ok(HttpResponse {
        code,
        body: body.to_owned(),
    })
}
