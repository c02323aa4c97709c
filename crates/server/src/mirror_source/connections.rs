//! The connections to a source's brokers. Each has one request in flight, so a long fetch delays no other.

use std::ops::RangeInclusive;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use kafka_protocol::ResponseError;
use kafka_protocol::messages::ApiKey;
use kafka_protocol::protocol::Request;
use rivven_cluster::coordinator::mirroring::{MirrorError, SourceLocation};
use rivven_cluster::types::{Address, BoxFuture, Unpoisoned};
use rivven_kafka_client::{Fault, Negotiated, is_denial, reason};
use tokio::time::timeout;

use super::access::{self, Access};

pub(super) type Result<T> = std::result::Result<T, MirrorError>;

/// The deadline of a connection with its login.
const CONNECT_DEADLINE: Duration = Duration::from_secs(6);
/// The deadline of a request other than a fetch.
const DEADLINE: Duration = Duration::from_secs(15);
/// After a failed connection or login, calls to that broker fail at once for this long.
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);
/// A connection that was unused for this long is closed, before a firewall forgets it.
const MAX_IDLE: Duration = Duration::from_secs(20);

pub(super) struct Connections {
    location: SourceLocation,
    idle: Mutex<Vec<(Address, Instant, Negotiated)>>,
    failed: Mutex<Vec<(Address, Instant, MirrorError)>>,
}

impl Connections {
    pub(super) fn new(location: SourceLocation) -> Self {
        Self {
            location,
            idle: Mutex::default(),
            failed: Mutex::default(),
        }
    }

    /// Reads the settings again, so that a new password or certificate needs no command.
    pub(super) async fn access(&self) -> Result<Access> {
        let location = self.location.clone();
        let read = tokio::task::spawn_blocking(move || access::read(&location)).await;
        read.map_err(MirrorError::new)?.map_err(MirrorError::new)
    }

    /// Sends a request in the highest of `versions` that the broker takes.
    pub(super) async fn call<R: Request>(
        &self,
        to: &Address,
        versions: RangeInclusive<i16>,
        request: R,
    ) -> Result<R::Response> {
        self.call_within(DEADLINE, to, versions, request).await
    }

    pub(super) async fn call_within<R: Request>(
        &self,
        deadline: Duration,
        to: &Address,
        versions: RangeInclusive<i16>,
        request: R,
    ) -> Result<R::Response> {
        let (mut connection, version) = self.take(to, R::KEY, versions).await?;
        let response = timeout(deadline, connection.call(version, &request)).await;
        let response = response
            .unwrap_or_else(|_| Err(late()))
            .map_err(|fault| self.lose(to, &fault))?;
        self.put_back(to, connection);
        Ok(response)
    }

    /// The version that [`Self::call`] would use for the request with this key.
    pub(super) async fn version(
        &self,
        to: &Address,
        key: i16,
        versions: RangeInclusive<i16>,
    ) -> Result<i16> {
        let (connection, version) = self.take(to, key, versions).await?;
        self.put_back(to, connection);
        Ok(version)
    }

    /// Whether the broker takes this version of the request with this key.
    pub(super) async fn offers(&self, to: &Address, key: i16, version: i16) -> Result<bool> {
        let (connection, _) = self.take(to, ApiKey::Metadata as i16, 0..=i16::MAX).await?;
        let is_offered = connection.version(key, version..=version).is_ok();
        self.put_back(to, connection);
        Ok(is_offered)
    }

    fn take<'a>(
        &'a self,
        to: &'a Address,
        key: i16,
        versions: RangeInclusive<i16>,
    ) -> BoxFuture<'a, Result<(Negotiated, i16)>> {
        let mut idle = self.idle.lock().unpoisoned();
        idle.retain(|(_, since, connection)| since.elapsed() < MAX_IDLE && connection.is_current());
        let found = idle
            .iter()
            .rposition(|(address, ..)| address == to)
            .map(|at| idle.remove(at).2);
        Box::pin(async move {
            let connection = match found {
                Some(connection) => connection,
                None => self.connect(to).await?,
            };
            let version = connection.version(key, versions).map_err(|fault| {
                MirrorError::new(format!(
                    "the source's broker {to} is too old, or is no Kafka broker: {fault}"
                ))
            })?;
            Ok((connection, version))
        })
    }

    fn put_back(&self, to: &Address, connection: Negotiated) {
        self.idle
            .lock()
            .unpoisoned()
            .push((to.clone(), Instant::now(), connection));
    }

    async fn connect(&self, to: &Address) -> Result<Negotiated> {
        {
            let mut failed = self.failed.lock().unpoisoned();
            failed.retain(|(_, at, _)| at.elapsed() < RECONNECT_PAUSE);
            if let Some((.., error)) = failed.iter().find(|(address, ..)| address == to) {
                return Err(error.clone());
            }
        }
        let opened = timeout(
            CONNECT_DEADLINE,
            Negotiated::open(self.access().await?.connector, to),
        )
        .await;
        opened.unwrap_or_else(|_| Err(late())).map_err(|fault| {
            let error = self.lose(to, &fault);
            self.failed
                .lock()
                .unpoisoned()
                .push((to.clone(), Instant::now(), error.clone()));
            error
        })
    }

    /// The broker may have restarted, so its other connections are closed too.
    fn lose(&self, to: &Address, fault: &Fault) -> MirrorError {
        self.idle
            .lock()
            .unpoisoned()
            .retain(|(address, ..)| address != to);
        MirrorError::new(access::explain(&self.location, to, fault))
    }
}

fn late() -> Fault {
    Fault::Broken("no response in time".to_owned())
}

/// Turns an error code into an error. `right` names what a denied request needs.
pub(super) fn check(code: i16, right: impl std::fmt::Display) -> Result<()> {
    Err(match ResponseError::try_from_code(code) {
        None => return Ok(()),
        Some(_) if is_denial(code) => MirrorError::new(format!(
            "the source denies it; the link's user needs {right}"
        )),
        Some(ResponseError::SecurityDisabled) => MirrorError::new(
            "the source has no authorizer, so it has no ACLs to copy; turn --acls off",
        ),
        Some(_) => MirrorError::new(format!("the source answers {}", reason(code, None))),
    })
}
