//! The command line's client for the admin port of a running node.

use std::fmt;
use std::io::{Read as _, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::time::Duration;

use rivven_cluster::types::Address;

/// How long connecting may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for a response. It is long because removing a node waits for the Raft group.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(40);
/// Maximum size of a response, in bytes.
const MAX_RESPONSE_BYTES: u64 = 16 * 1024 * 1024;

/// The HTTP method of a request to an admin port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Method {
    /// Changes nothing.
    Get,
    /// Changes the cluster.
    Post,
}

/// Why a request failed.
#[derive(Debug)]
pub(crate) enum AdminError {
    /// There was no response. Whether a change was made is unknown.
    Unreachable { address: Address, reason: String },
    /// The node rejected the request with this text.
    Refused(String),
}

impl fmt::Display for AdminError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable { address, reason } => {
                write!(f, "no response from the admin port {address}: {reason}")
            }
            Self::Refused(text) => f.write_str(text.trim_end()),
        }
    }
}

/// Sends one request and returns the body of the response.
pub(crate) fn request(address: &Address, method: Method, path: &str) -> Result<String, AdminError> {
    let unreachable = |reason: String| AdminError::Unreachable {
        address: address.clone(),
        reason,
    };
    let response = exchange(address, method, path).map_err(|e| unreachable(e.to_string()))?;
    let (head, body) = response
        .split_once("\r\n\r\n")
        .ok_or_else(|| unreachable("it does not speak HTTP".to_owned()))?;
    let status: u16 = head
        .split(' ')
        .nth(1)
        .and_then(|status| status.parse().ok())
        .ok_or_else(|| unreachable("it does not speak HTTP".to_owned()))?;
    if (200..300).contains(&status) {
        return Ok(body.to_owned());
    }
    Err(AdminError::Refused(body.to_owned()))
}

fn exchange(address: &Address, method: Method, path: &str) -> std::io::Result<String> {
    let mut last = std::io::Error::other("the name has no address");
    for resolved in (address.host(), address.port()).to_socket_addrs()? {
        let mut stream = match TcpStream::connect_timeout(&resolved, CONNECT_TIMEOUT) {
            Ok(stream) => stream,
            Err(error) => {
                last = error;
                continue;
            }
        };
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        stream.set_write_timeout(Some(CONNECT_TIMEOUT))?;
        let (method, header) = match method {
            Method::Get => ("GET", ""),
            Method::Post => ("POST", "Rivven-Admin: 1\r\nContent-Length: 0\r\n"),
        };
        let request = format!("{method} {path} HTTP/1.1\r\nHost: {address}\r\n{header}\r\n");
        stream.write_all(request.as_bytes())?;
        let mut response = Vec::new();
        stream.take(MAX_RESPONSE_BYTES).read_to_end(&mut response)?;
        return Ok(String::from_utf8_lossy(&response).into_owned());
    }
    Err(last)
}
