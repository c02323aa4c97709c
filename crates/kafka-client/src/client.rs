//! A blocking client that sends one request at a time.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{FindCoordinatorRequest, MetadataResponse};
use kafka_protocol::protocol::Request;
use rivven_auth::Operation;
use rivven_core_types::{Address, Gather as _};
use tokio::runtime::{Builder, Runtime};

use crate::connection::{Connector, greet};
use crate::error::{ClientError, Fault, Result, check};
use crate::frame;
use crate::reach::{self, NoResponse, Probe};
use crate::requests::{self, FIND_COORDINATOR_VERSION, METADATA_VERSION, text};
use crate::rights::{self, Resource};
use crate::session::Session;

/// How long to wait for a group coordinator that is loading its state.
const LOAD_DEADLINE: Duration = Duration::from_secs(15);
/// How long requests to a node that was silent fail at once, so that a command waits for it once.
const SILENCE_REMEMBERED: Duration = Duration::from_secs(10);
/// Pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// One node coordinates all groups, so any group id finds it.
const ANY_GROUP: &str = "-";
const NO_COORDINATOR: &str = "no group coordinator";

/// Runs the work of a connection on the calling thread. One more thread serves the sockets and timers
/// of all clients.
pub(crate) fn block_on<T>(work: impl Future<Output = Result<T, Fault>>) -> Result<T, Fault> {
    static RUNTIME: LazyLock<std::io::Result<Runtime>> = LazyLock::new(|| {
        Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
    });
    let runtime = RUNTIME.as_ref().map_err(|e| Fault::Broken(e.to_string()))?;
    runtime.block_on(work)
}

fn unreachable(address: &Address, reason: impl ToString) -> ClientError {
    ClientError::Unreachable {
        address: address.clone(),
        reason: reason.to_string(),
    }
}

/// The connections to a cluster's nodes.
#[derive(Debug)]
pub struct Client {
    bootstrap: Vec<Address>,
    pub(crate) connector: Connector,
    notify: fn(&str),
    open: BTreeMap<String, Session>,
    /// Why the login failed. It is not tried again.
    refused_login: Option<String>,
    may_describe_any_group: bool,
    /// Until when a quota forbids requests to each node.
    throttled: BTreeMap<String, Instant>,
    /// When each silent node was given up.
    silent: BTreeMap<String, Instant>,
    issued: i32,
    /// Whether any part of the last request may have been sent.
    sent: bool,
    repeated: bool,
}

impl Client {
    /// A client of the cluster that has a node at each of these addresses. `notify` tells the user
    /// that a quota slows the client.
    pub const fn new(bootstrap: Vec<Address>, connector: Connector, notify: fn(&str)) -> Self {
        Self {
            bootstrap,
            connector,
            notify,
            refused_login: None,
            may_describe_any_group: true,
            throttled: BTreeMap::new(),
            open: BTreeMap::new(),
            silent: BTreeMap::new(),
            issued: 0,
            sent: false,
            repeated: false,
        }
    }

    /// Sends a request to one node and returns the response. Waits for a busy node, but not for a
    /// silent one.
    pub fn call<R: Request>(
        &mut self,
        to: &Address,
        version: i16,
        request: &R,
    ) -> Result<R::Response> {
        self.sent = false;
        self.issued = self.issued.wrapping_add(1);
        let request = frame::encode(self.connector.client_id, self.issued, version, request);
        let (session, response) = self.exchange(to, request.map_err(|e| unreachable(to, e))?)?;
        let response = frame::decode::<R>(response, self.issued, version);
        let response = response.map_err(|fault| unreachable(to, fault))?;
        self.open.insert(to.to_string(), session);
        Ok(response)
    }

    /// The part of [`Self::call`] that is compiled once for all requests.
    fn exchange(&mut self, to: &Address, frame: BytesMut) -> Result<(Session, Bytes)> {
        if let Some(refusal) = &self.refused_login {
            return Err(ClientError::Denied(refusal.clone()));
        }
        if self.is_silent(to) {
            return Err(unreachable(to, NoResponse::Silent));
        }
        self.wait_for_quota(to);
        let key = to.to_string();
        let open = self.open.remove(&key).filter(Session::is_current);
        let (address, connector) = (to.clone(), self.connector.clone());
        let send = move || {
            let connect = || block_on(Session::open(&connector, &address));
            let mut session = match open.map_or_else(connect, Ok) {
                Ok(session) => session,
                Err(fault) => return Ok(Err(fault)),
            };
            match block_on(session.exchange(&connector, &frame)) {
                Ok(response) => Ok(Ok((session, response))),
                Err(Fault::Broken(reason) | Fault::Malformed(reason)) => Err(reason),
                Err(refusal) => Ok(Err(refusal)),
            }
        };
        let outcome = reach::while_alive(to, self.probe(), send);
        self.sent = !matches!(outcome, Ok(Err(_)));
        if matches!(outcome, Err(NoResponse::Silent)) {
            self.silent.insert(key, Instant::now());
        }
        let connected = outcome.map_err(|reason| unreachable(to, reason))?;
        connected.map_err(|fault| match fault {
            Fault::Broken(reason) | Fault::Malformed(reason) => unreachable(to, reason),
            Fault::Tls(text) => ClientError::Denied(text),
            Fault::Login(text) => ClientError::Denied(self.refused_login.insert(text).clone()),
        })
    }

    fn probe(&self) -> impl Probe + use<> {
        let connector = self.connector.clone();
        move |address: &Address| Fault::of_probe(block_on(greet(&connector, address)))
    }

    /// Adds nodes to ask when the given ones fail.
    pub(crate) fn add_bootstrap<'a>(&mut self, addresses: impl Iterator<Item = &'a Address>) {
        for address in addresses {
            if !self.bootstrap.contains(address) {
                self.bootstrap.push(address.clone());
            }
        }
    }

    /// Closes the connections. Call it after a wait for a person, which a node may not outlast.
    pub fn disconnect(&mut self) {
        self.open.clear();
    }

    /// Holds back requests to a node for the throttle time of its response (KIP-219). It says so the
    /// first time.
    pub fn throttle(&mut self, node: &Address, millis: i32) {
        let Ok(millis @ 1..) = u64::try_from(millis) else {
            return;
        };
        let time = Duration::from_millis(millis);
        if self.throttled.is_empty() {
            let time = humantime::format_duration(time);
            (self.notify)(&format!(
                "A quota slows this command: {node} pauses it for {time}."
            ));
        }
        self.throttled
            .insert(node.to_string(), Instant::now() + time);
    }

    /// Waits until the throttle time of a node has passed.
    pub(crate) fn wait_for_quota(&self, node: &Address) {
        let until = self.throttled.get(&node.to_string());
        while let Some(left) = until.and_then(|at| at.checked_duration_since(Instant::now())) {
            std::thread::park_timeout(left);
        }
    }

    fn is_silent(&self, address: &Address) -> bool {
        let since = self.silent.get(&address.to_string());
        since.is_some_and(|since| since.elapsed() < SILENCE_REMEMBERED)
    }

    /// Finds out which of these nodes are silent. Call it before sending requests to several nodes,
    /// so that the waits for them overlap.
    pub fn probe_all<'a>(&mut self, addresses: impl IntoIterator<Item = &'a Address>) {
        let unknown = addresses.into_iter().map(|a| (a.to_string(), a));
        let unknown: BTreeMap<String, &Address> = unknown
            .filter(|(key, address)| !self.open.contains_key(key) && !self.is_silent(address))
            .gather();
        for address in reach::silent(unknown.into_values().cloned().collect(), self.probe()) {
            self.silent.insert(address.to_string(), Instant::now());
        }
    }

    /// Sends a request to a bootstrap node that responds, and to another one if that fails.
    pub fn any<R: Request>(&mut self, version: i16, request: &R) -> Result<R::Response> {
        let mut last = ClientError::Failed("no address is given".to_owned());
        let mut left = self.bootstrap.clone();
        while let Some(first) = left.first() {
            let mut index = 0;
            if left.len() > 1 && !self.open.contains_key(&first.to_string()) {
                let alive = reach::first_alive(&left, self.probe());
                index =
                    alive.map_err(|reasons| unreachable(first, reach::explain(&left, &reasons)))?;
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
            if self.refused_login.is_some() {
                break;
            }
        }
        Err(last)
    }

    /// Fetches the metadata of all brokers and of the named topics.
    pub fn metadata(&mut self, topics: &[String]) -> Result<MetadataResponse> {
        let request = requests::metadata(topics.iter().map(String::as_str));
        self.any(METADATA_VERSION, &request)
    }

    /// Finds the coordinator of a group.
    fn coordinator(&mut self, group: &str) -> Result<Address> {
        let request = FindCoordinatorRequest::default().with_key(text(group));
        let found = self.any(FIND_COORDINATOR_VERSION, &request)?;
        self.require(
            found.error_code,
            Operation::Describe,
            Resource::Group(group),
        )?;
        check(found.error_code, || NO_COORDINATOR.to_owned())?;
        address(&found.host, found.port)
    }

    /// Finds the node that coordinates all groups. A client that may not describe every group falls
    /// back on the controller in the metadata, which is the same node but may be out of date.
    fn coordinator_of_all(&mut self) -> Result<Address> {
        if self.may_describe_any_group {
            match self.coordinator(ANY_GROUP) {
                Err(ClientError::Denied(_)) => self.may_describe_any_group = false,
                found => return found,
            }
        }
        let metadata = self.metadata(&[])?;
        let mut brokers = metadata.brokers.iter();
        match brokers.find(|broker| broker.node_id == metadata.controller_id) {
            Some(broker) => address(&broker.host, broker.port),
            None => Err(ClientError::Refused {
                what: NO_COORDINATOR.to_owned(),
                code: ResponseError::CoordinatorNotAvailable.code(),
            }),
        }
    }

    /// Whether the last request to the coordinator was resent after a lost response. The first
    /// attempt may then have taken effect.
    pub const fn was_repeated(&self) -> bool {
        self.repeated
    }

    /// Sends a request to the group coordinator, and retries while one is being elected. `code`
    /// extracts the error code from a response. See [`Self::was_repeated`].
    pub fn at_coordinator<R: Request>(
        &mut self,
        group: &str,
        version: i16,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response> {
        let response = self.at_coordinator_of(Some(group), version, request, &code)?;
        self.require(
            code(&response),
            rights::on_group(R::KEY),
            Resource::Group(group),
        )?;
        Ok(response)
    }

    /// Like [`Self::at_coordinator`], but a missing right is left in the response. Without a group,
    /// the request is about all groups.
    pub fn at_coordinator_of<R: Request>(
        &mut self,
        group: Option<&str>,
        version: i16,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response> {
        let started = Instant::now();
        self.repeated = false;
        let mut is_lost = false;
        let mut is_first = true;
        loop {
            let coordinator = match group {
                Some(group) => self.coordinator(group),
                None => self.coordinator_of_all(),
            };
            let asked = match coordinator {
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
                Err(_) => None,
            };
            // Always retry after the first attempt. A silent coordinator uses up the time, but may
            // have a successor by then.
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

/// The address of a broker that a response names.
pub fn address(host: &str, port: i32) -> Result<Address> {
    let invalid = |reason: String| ClientError::Failed(format!("{host}:{port}: {reason}"));
    let port = u16::try_from(port).map_err(|e| invalid(e.to_string()))?;
    Address::new(host, port).map_err(|e| invalid(e.to_string()))
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};

    use kafka_protocol::messages::{FindCoordinatorResponse, ResponseHeader};
    use kafka_protocol::protocol::{Encodable as _, HeaderVersion as _};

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
        let bootstrap = vec![Address::new("127.0.0.1", own).unwrap()];
        let mut client = Client::new(bootstrap, Connector::default(), |_| ());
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
