//! Connections that never log in, beside a producer and a client that logs in again and again.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use mio::{Events, Poll, Token};
use ring::digest::SHA512_OUTPUT_LEN;

use crate::cluster::Cluster;
use crate::connection::{Connection, Connector};
use crate::producer::{Plan, produce_and_tell};
use crate::sasl;
use crate::tally::Tally;
use crate::wire::{Reader, SASL_AUTHENTICATE, SASL_HANDSHAKE};
use crate::{PATIENCE, Result, pause};

/// Failing logins in progress. A node would close more than 2,048 before it has checked them.
const LOGINS_AT_ONCE: usize = 1_000;
/// The time between two valid logins.
const LOGIN_INTERVAL: Duration = Duration::from_millis(100);
const SASL_AUTHENTICATION_FAILED: i16 = 58;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Kind {
    /// Every other connection sends a ClientHello. None sends more.
    HalfOpen,
    /// A TLS handshake, and a wrong proof for an existing user.
    Scram,
    /// A TLS handshake, and a wrong password for an existing user.
    Plain,
}

impl FromStr for Kind {
    type Err = ();

    fn from_str(text: &str) -> std::result::Result<Self, ()> {
        match text {
            "half-open" => Ok(Self::HalfOpen),
            "scram" => Ok(Self::Scram),
            "plain" => Ok(Self::Plain),
            _ => Err(()),
        }
    }
}

pub(crate) struct Flood {
    pub(crate) kind: Kind,
    pub(crate) connections: usize,
    /// How long half-open connections stay after the last was opened.
    pub(crate) hold: Duration,
}

impl Flood {
    /// Returns a JSON object. `completed` counts the connections that were opened, or the logins that
    /// were refused for their credentials.
    pub(crate) fn run(&self, cluster: &Cluster, plan: &Plan<'_>) -> Result<String> {
        let (connector, broker) = (&cluster.connector, cluster.leaders(plan.topic)?[0]);
        if !broker.ip().is_loopback() {
            return Err(format!("flood takes only a broker on loopback, not {broker}").into());
        }
        let (stop, (tell, connected)) = (&AtomicBool::new(false), mpsc::channel::<()>());
        std::thread::scope(|scope| {
            // The sender is dropped when the producer has connected or failed.
            let producer = scope.spawn(|| produce_and_tell(cluster, plan, stop, |_| drop(tell)));
            connected.iter().for_each(drop);
            let visitor = scope.spawn(|| log_in_until(connector, broker, stop));
            let started = Instant::now();
            let completed = match self.kind {
                Kind::HalfOpen => self.stall(connector, broker),
                Kind::Scram | Kind::Plain => self.fail_logins(connector, broker),
            };
            let seconds = started.elapsed().as_secs_f64();
            stop.store(true, Ordering::Relaxed);
            let produced = producer.join().map_err(|_| "the producer panicked")??;
            let (logins, lost) = visitor.join().map_err(|_| "a login panicked")?;
            Ok(format!(
                r#"{{"completed":{},"seconds":{seconds},"produced":{produced},"logins":{logins},"lost_logins":{lost}}}"#,
                completed?
            ))
        })
    }

    fn stall(&self, connector: &Connector, broker: SocketAddr) -> Result<usize> {
        let tls = connector.tls.as_ref().ok_or("flood needs `ca_file`")?;
        let hello = tls.client_hello(broker)?;
        let mut sockets = Vec::new();
        for index in 0..self.connections {
            let mut socket = TcpStream::connect_timeout(&broker, PATIENCE)?;
            if index % 2 == 1 {
                socket.write_all(&hello)?;
            }
            sockets.push(socket);
        }
        pause(self.hold);
        Ok(sockets.len())
    }

    /// Uses one thread, since a thread per login would take the CPU from what is measured.
    fn fail_logins(&self, connector: &Connector, broker: SocketAddr) -> Result<usize> {
        let login = connector.login.as_ref().ok_or("flood needs `user`")?;
        let (mut poll, mut events) = (Poll::new()?, Events::with_capacity(LOGINS_AT_ONCE));
        let (mut attempts, mut started, mut refused) = (BTreeMap::new(), 0, 0);
        while started < self.connections || !attempts.is_empty() {
            while started < self.connections && attempts.len() < LOGINS_AT_ONCE {
                let mut connection = connector.connect(broker)?;
                connection.register(poll.registry(), Token(started))?;
                let is_plain = self.kind == Kind::Plain;
                connection.push(SASL_HANDSHAKE, |out| {
                    out.string(if is_plain { "PLAIN" } else { sasl::SCRAM });
                });
                let first = Some(match is_plain {
                    true => format!("\0{}\0wrong-{started}", login.user),
                    false => format!("n,,{}", login.first_message()?),
                });
                attempts.insert(Token(started), Attempt { connection, first });
                started += 1;
            }
            match poll.poll(&mut events, Some(PATIENCE)) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Ok(()) if events.is_empty() => return Err("the logins make no progress".into()),
                polled => polled?,
            }
            for token in events.iter().map(mio::event::Event::token) {
                match attempts.get_mut(&token).map(Attempt::go_on) {
                    None | Some(Ok(false)) => continue,
                    Some(Ok(true)) => refused += 1,
                    // Such as a login that has taken too long. It is missing from the count.
                    Some(Err(_)) => (),
                }
                attempts.remove(&token);
            }
        }
        Ok(refused)
    }
}

/// A login with wrong credentials.
struct Attempt {
    connection: Connection,
    /// The first token, until it is sent.
    first: Option<String>,
}

impl Attempt {
    /// Returns whether the broker has refused the credentials.
    fn go_on(&mut self) -> Result<bool> {
        loop {
            self.connection.flush()?;
            let Some(response) = self.connection.receive()? else {
                return Ok(false);
            };
            if Reader(response.0).i16()? == SASL_AUTHENTICATION_FAILED {
                return Ok(true);
            }
            let token = match self.first.take() {
                Some(first) => first,
                None => sasl::final_message(&sasl::read_token(response)?, &[0; SHA512_OUTPUT_LEN])?,
            };
            let connection = &mut self.connection;
            connection.push(SASL_AUTHENTICATE, |out| sasl::write_token(out, &token));
        }
    }
}

/// Returns the logins that succeeded, as records, and the number of the others.
fn log_in_until(connector: &Connector, broker: SocketAddr, stop: &AtomicBool) -> (Tally, u64) {
    let (mut logins, mut lost) = (Tally::default(), 0);
    while !stop.load(Ordering::Relaxed) {
        pause(LOGIN_INTERVAL);
        let started = Instant::now();
        if connector.open(broker).is_ok() {
            logins.records += 1;
            logins.add_latency(started.elapsed());
        } else {
            lost += 1;
        }
    }
    (logins, lost)
}
