//! A minimal blocking Kafka client that sends one request at a time.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::{BufMut as _, Bytes, BytesMut};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    ApiVersionsRequest, FindCoordinatorRequest, MetadataRequest, MetadataResponse, RequestHeader,
    ResponseHeader,
};
use kafka_protocol::protocol::{Decodable as _, Encodable as _, HeaderVersion, Request, StrBytes};
use rivven_cluster::types::Address;

use super::failure::Failure;
use super::reach::{self, NoResponse};

/// How long to wait for a group coordinator that is loading its state.
const LOAD_DEADLINE: Duration = Duration::from_secs(15);
/// How long requests to a node that was silent fail at once, so that a command waits for it once.
const SILENCE_REMEMBERED: Duration = Duration::from_secs(10);
/// Pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Maximum size of a response, in bytes. From a compacted topic, a fetch may return two batches of
/// the largest size.
const MAX_RESPONSE_BYTES: usize = 144 << 20;
const METADATA_VERSION: i16 = 12;
const FIND_COORDINATOR_VERSION: i16 = 3;

/// The environment variable that replaces `--bootstrap`.
const VARIABLE: &str = "RIVVEN_BOOTSTRAP";
/// The Kafka port of `rivven-node dev`.
const DEFAULT: &str = "127.0.0.1:9092";

/// The flags that name a Kafka port.
#[derive(Debug, Clone, clap::Args)]
#[command(about = None, long_about = None)]
pub(super) struct KafkaArgs {
    /// The Kafka port of any node, or several separated by commas
    /// [default: $RIVVEN_BOOTSTRAP, or 127.0.0.1:9092]
    #[arg(
        verbatim_doc_comment,
        long,
        value_name = "HOST:PORT",
        help_heading = "Connection"
    )]
    #[arg(value_delimiter = ',', value_parser = reach::address, action = clap::ArgAction::Set)]
    bootstrap: Vec<Address>,
    /// Take the Kafka port from a node's configuration
    #[arg(short, long, value_name = "FILE", help_heading = "Connection")]
    #[arg(overrides_with = "bootstrap")]
    pub(super) config: Option<PathBuf>,
}

impl KafkaArgs {
    /// The addresses of the flags, else the variable, else `dev`.
    pub(super) fn addresses(&self) -> std::result::Result<Vec<Address>, Failure> {
        match &self.config {
            Some(path) => configured(path),
            None if self.bootstrap.is_empty() => reach::from_environment(VARIABLE, DEFAULT),
            None => Ok(self.bootstrap.clone()),
        }
    }

    pub(super) fn client(&self) -> std::result::Result<Client, Failure> {
        self.addresses().map(Client::new)
    }
}

/// The Kafka port of the node that the file at `path` configures.
pub(super) fn configured(path: &Path) -> std::result::Result<Vec<Address>, Failure> {
    let (_, kafka) =
        crate::config::addresses(path).map_err(|e| Failure::BadInput(e.to_string()))?;
    Ok(vec![kafka])
}

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClientError {
    /// There was no response. Whether a change was made is unknown.
    #[error("no response from the Kafka port {address}: {reason}")]
    Unreachable { address: Address, reason: String },
    /// The cluster returned an error code.
    #[error("{what}: {}", describe_code(*.code))]
    Refused { what: String, code: i16 },
    /// The input is wrong, and nothing was changed.
    #[error("{0}")]
    BadInput(String),
    /// Any other failure, with its description.
    #[error("{0}")]
    Failed(String),
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::BadInput(text) => Self::BadInput(text),
            ClientError::Refused { code, .. } if is_bad_input(code) => {
                Self::BadInput(error.to_string())
            }
            _ => Self::Failed(error.to_string()),
        }
    }
}

/// Whether the error code blames a name or a value in the request.
fn is_bad_input(code: i16) -> bool {
    [
        ResponseError::GroupIdNotFound,
        ResponseError::InvalidConfig,
        ResponseError::InvalidGroupId,
        ResponseError::InvalidPartitions,
        ResponseError::InvalidReplicationFactor,
        ResponseError::InvalidTopicException,
        ResponseError::TopicAlreadyExists,
        ResponseError::UnknownTopicOrPartition,
    ]
    .iter()
    .any(|error| error.code() == code)
}

pub(crate) type Result<T> = std::result::Result<T, ClientError>;

pub(super) fn describe_code(code: i16) -> String {
    match ResponseError::try_from_code(code) {
        Some(error) => error.to_string(),
        None => format!("error code {code}"),
    }
}

/// Converts a non-zero error code into an error.
pub(super) fn check(code: i16, what: impl FnOnce() -> String) -> Result<()> {
    if code == 0 {
        return Ok(());
    }
    Err(ClientError::Refused { what: what(), code })
}

pub(super) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// The connections to a cluster's nodes.
#[derive(Debug)]
pub(super) struct Client {
    bootstrap: Vec<Address>,
    open: BTreeMap<String, TcpStream>,
    /// When each silent node was given up.
    silent: BTreeMap<String, Instant>,
    issued: i32,
    /// Whether any part of the last request may have been sent.
    sent: bool,
    repeated: bool,
}

impl Client {
    pub(super) const fn new(bootstrap: Vec<Address>) -> Self {
        Self {
            bootstrap,
            open: BTreeMap::new(),
            silent: BTreeMap::new(),
            issued: 0,
            sent: false,
            repeated: false,
        }
    }

    /// Sends a request to one node and returns the response. Waits for a busy node, but not for a
    /// silent one.
    pub(super) fn call<R: Request>(
        &mut self,
        to: &Address,
        version: i16,
        request: &R,
    ) -> Result<R::Response> {
        let unreachable = |reason: String| ClientError::Unreachable {
            address: to.clone(),
            reason,
        };
        self.sent = false;
        self.issued = self.issued.wrapping_add(1);
        let frame = encode(self.issued, version, request).map_err(unreachable)?;
        let key = to.to_string();
        if self.is_silent(to) {
            return Err(unreachable(NoResponse::Silent.to_string()));
        }
        let (open, address) = (self.open.remove(&key), to.clone());
        let send = move || {
            let timeout = reach::BUSY + reach::SILENCE;
            let mut stream = match open.map_or_else(|| connect(&address, timeout), Ok) {
                Ok(stream) => stream,
                Err(error) => return Ok(Err(error.to_string())),
            };
            let response = exchange(&mut stream, &frame)?;
            Ok(Ok((stream, response)))
        };
        let outcome = reach::while_alive(to, probe, send);
        self.sent = !matches!(outcome, Ok(Err(_)));
        if matches!(outcome, Err(NoResponse::Silent)) {
            self.silent.insert(key.clone(), Instant::now());
        }
        let connected = outcome.map_err(|reason| unreachable(reason.to_string()))?;
        let (stream, response) = connected.map_err(unreachable)?;
        let response = decode::<R>(response, self.issued, version).map_err(unreachable)?;
        self.open.insert(key, stream);
        Ok(response)
    }

    fn is_silent(&self, address: &Address) -> bool {
        let since = self.silent.get(&address.to_string());
        since.is_some_and(|since| since.elapsed() < SILENCE_REMEMBERED)
    }

    /// Finds out which of these nodes are silent. Call it before sending requests to several nodes,
    /// so that the waits for them overlap.
    pub(super) fn probe_all<'a>(&mut self, addresses: impl IntoIterator<Item = &'a Address>) {
        let unknown = addresses.into_iter().map(|a| (a.to_string(), a));
        let unknown: BTreeMap<String, &Address> = unknown
            .filter(|(key, address)| !self.open.contains_key(key) && !self.is_silent(address))
            .collect();
        for address in reach::silent(unknown.into_values().cloned().collect(), probe) {
            self.silent.insert(address.to_string(), Instant::now());
        }
    }

    /// Sends a request to a bootstrap node that responds, and to another one if that fails.
    pub(super) fn any<R: Request>(&mut self, version: i16, request: &R) -> Result<R::Response> {
        let mut last = ClientError::Failed("no address is given".to_owned());
        let mut left = self.bootstrap.clone();
        while let Some(first) = left.first() {
            let mut index = 0;
            if left.len() > 1 && !self.open.contains_key(&first.to_string()) {
                let alive = reach::first_alive(&left, probe);
                index = alive.map_err(|reasons| ClientError::Unreachable {
                    address: first.clone(),
                    reason: reach::explain(&left, &reasons),
                })?;
            }
            let address = left.remove(index);
            match self.call(&address, version, request) {
                Ok(response) => {
                    let at = self.bootstrap.iter().position(|other| *other == address);
                    self.bootstrap.rotate_left(at.unwrap_or(0));
                    return Ok(response);
                }
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Fetches the metadata of all brokers and of the named topics.
    pub(super) fn metadata(&mut self, topics: &[String]) -> Result<MetadataResponse> {
        use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
        let one =
            |name: &String| MetadataRequestTopic::default().with_name(Some(text(name).into()));
        let request = MetadataRequest::default()
            .with_topics(Some(topics.iter().map(one).collect()))
            .with_allow_auto_topic_creation(false);
        self.any(METADATA_VERSION, &request)
    }

    /// Finds the group coordinator.
    fn coordinator(&mut self, group: &str) -> Result<Address> {
        let request = FindCoordinatorRequest::default().with_key(text(group));
        let found = self.any(FIND_COORDINATOR_VERSION, &request)?;
        check(found.error_code, || "no group coordinator".to_owned())?;
        address(&found.host, found.port)
    }

    /// Whether the last request to the coordinator was resent after a lost response. The first
    /// attempt may then have taken effect.
    pub(super) const fn was_repeated(&self) -> bool {
        self.repeated
    }

    /// Sends a request to the group coordinator, and retries while one is being elected. `code`
    /// extracts the error code from a response. See [`Self::was_repeated`].
    pub(super) fn at_coordinator<R: Request>(
        &mut self,
        group: &str,
        version: i16,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response> {
        let started = Instant::now();
        self.repeated = false;
        let mut is_lost = false;
        let mut is_first = true;
        loop {
            let asked = match self.coordinator(group) {
                Ok(coordinator) => {
                    self.repeated |= is_lost;
                    let asked = self.call(&coordinator, version, request);
                    // If the connection could not be opened, the request had no effect.
                    is_lost |= asked.is_err() && self.sent;
                    asked
                }
                // No bootstrap node responds.
                Err(error @ ClientError::Unreachable { .. })
                    if !is_lost || !self.silent.is_empty() =>
                {
                    return Err(error);
                }
                Err(error) => Err(error),
            };
            let patience = match &asked {
                Ok(response) => patience(code(response)),
                Err(ClientError::Refused { code, .. }) => patience(*code),
                // The node may have named a coordinator that has since failed.
                Err(ClientError::Unreachable { .. }) => Some(reach::SILENCE),
                Err(ClientError::BadInput(_) | ClientError::Failed(_)) => None,
            };
            // A silent coordinator uses up the time, but may have a successor by then.
            if !patience.is_some_and(|patience| is_first || started.elapsed() < patience) {
                return asked;
            }
            is_first = false;
            // A partitioned node knows no coordinator, so ask the next bootstrap address.
            self.bootstrap.rotate_left(1);
            // A spurious wake-up only costs one extra request.
            std::thread::park_timeout(RETRY_PAUSE);
        }
    }
}

/// For how long a request is repeated if the coordinator is loading, is unavailable or has moved.
fn patience(code: i16) -> Option<Duration> {
    match ResponseError::try_from_code(code)? {
        ResponseError::CoordinatorLoadInProgress => Some(LOAD_DEADLINE),
        ResponseError::CoordinatorNotAvailable | ResponseError::NotCoordinator => {
            Some(reach::SILENCE)
        }
        _ => None,
    }
}

pub(super) fn address(host: &str, port: i32) -> Result<Address> {
    let invalid = |reason: String| ClientError::Failed(format!("{host}:{port}: {reason}"));
    let port = u16::try_from(port).map_err(|e| invalid(e.to_string()))?;
    Address::new(host, port).map_err(|e| invalid(e.to_string()))
}

fn probe(address: &Address) -> std::result::Result<(), String> {
    let frame = encode(0, 0, &ApiVersionsRequest::default())?;
    let mut stream = connect(address, reach::SILENCE * 2).map_err(|e| e.to_string())?;
    exchange(&mut stream, &frame).map(drop)
}

fn connect(to: &Address, timeout: Duration) -> std::io::Result<TcpStream> {
    let mut last = std::io::Error::other("the name has no address");
    for resolved in (to.host(), to.port()).to_socket_addrs()? {
        match TcpStream::connect_timeout(&resolved, reach::SILENCE * 2) {
            Ok(stream) => {
                stream.set_read_timeout(Some(timeout))?;
                stream.set_write_timeout(Some(timeout))?;
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}

fn exchange(stream: &mut TcpStream, frame: &[u8]) -> std::result::Result<Bytes, String> {
    let broken = |error: std::io::Error| match error.kind() {
        std::io::ErrorKind::UnexpectedEof => "it closed the connection".to_owned(),
        _ => error.to_string(),
    };
    stream.write_all(frame).map_err(broken)?;
    let mut length = [0; 4];
    stream.read_exact(&mut length).map_err(broken)?;
    let length = usize::try_from(i32::from_be_bytes(length)).unwrap_or(usize::MAX);
    if length > MAX_RESPONSE_BYTES {
        return Err("it does not speak Kafka's protocol".to_owned());
    }
    let mut response = vec![0; length];
    stream.read_exact(&mut response).map_err(broken)?;
    Ok(response.into())
}

fn encode<R: Request>(
    correlation: i32,
    version: i16,
    request: &R,
) -> std::result::Result<BytesMut, String> {
    let header = RequestHeader::default()
        .with_request_api_key(R::KEY)
        .with_request_api_version(version)
        .with_correlation_id(correlation)
        .with_client_id(Some(StrBytes::from_static_str("rivven-node")));
    let mut body = BytesMut::new();
    header
        .encode(&mut body, R::header_version(version))
        .and_then(|()| request.encode(&mut body, version))
        .map_err(|e| e.to_string())?;
    let mut frame = BytesMut::with_capacity(body.len() + 4);
    frame.put_u32(u32::try_from(body.len()).map_err(|e| e.to_string())?);
    frame.put(body);
    Ok(frame)
}

fn decode<R: Request>(
    mut response: Bytes,
    correlation: i32,
    version: i16,
) -> std::result::Result<R::Response, String> {
    let header = ResponseHeader::decode(&mut response, R::Response::header_version(version))
        .map_err(|e| e.to_string())?;
    if header.correlation_id != correlation {
        return Err("the response has the wrong correlation id".to_owned());
    }
    R::Response::decode(&mut response, version).map_err(|e| e.to_string())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use kafka_protocol::messages::FindCoordinatorResponse;

    use super::*;

    fn read_frame(stream: &mut TcpStream) -> Vec<u8> {
        let mut length = [0; 4];
        stream.read_exact(&mut length).unwrap();
        let mut frame = vec![0; usize::try_from(i32::from_be_bytes(length)).unwrap()];
        stream.read_exact(&mut frame).unwrap();
        frame
    }

    /// Answers that the coordinator is at these ports in turn; for none it hangs up instead.
    fn serve(listener: &TcpListener, ports: &[Option<u16>]) {
        let mut stream = listener.accept().unwrap().0;
        for port in ports {
            let frame = read_frame(&mut stream);
            let Some(port) = port else {
                drop(stream);
                stream = listener.accept().unwrap().0;
                continue;
            };
            let correlation = i32::from_be_bytes(frame[4..8].try_into().unwrap());
            let version = FIND_COORDINATOR_VERSION;
            let mut body = BytesMut::new();
            let header = ResponseHeader::default().with_correlation_id(correlation);
            let response = FindCoordinatorResponse::default()
                .with_host(text("127.0.0.1"))
                .with_port((*port).into());
            let header_version = FindCoordinatorResponse::header_version(version);
            header.encode(&mut body, header_version).unwrap();
            response.encode(&mut body, version).unwrap();
            let length = i32::try_from(body.len()).unwrap().to_be_bytes();
            stream.write_all(&[&length, &body[..]].concat()).unwrap();
        }
    }

    /// Asks the coordinator something; whether the request was repeated.
    fn is_repeated(ports: impl FnOnce(u16, u16) -> Vec<Option<u16>>) -> bool {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let own = listener.local_addr().unwrap().port();
        let other = TcpListener::bind("127.0.0.1:0").unwrap();
        let closed = other.local_addr().unwrap().port();
        drop(other);
        let ports = ports(own, closed);
        let server = std::thread::spawn(move || serve(&listener, &ports));
        let mut client = Client::new(vec![Address::new("127.0.0.1", own).unwrap()]);
        let request = FindCoordinatorRequest::default().with_key(text("g"));
        let asked =
            client.at_coordinator("g", FIND_COORDINATOR_VERSION, &request, |a| a.error_code);
        asked.unwrap();
        server.join().unwrap();
        client.was_repeated()
    }

    #[test]
    fn only_a_request_that_was_sent_may_have_been_carried_out() {
        let refused = |own, closed| vec![Some(closed), Some(own), Some(own)];
        assert!(!is_repeated(refused));
        let lost = |own, _| vec![Some(own), None, Some(own), Some(own)];
        assert!(is_repeated(lost));
    }
}
