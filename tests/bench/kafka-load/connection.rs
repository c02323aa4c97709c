//! A connection to a broker. Every request of every load goes through it.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsRawFd as _;

use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};

use crate::sasl::Login;
use crate::tls::Tls;
use crate::wire::{API_VERSIONS, Api, Reader, Writer};
use crate::{PATIENCE, Result};

const READ_BYTES: usize = 64 << 10;
/// Where a response starts in the buffer. A large allocation starts 16 bytes into a page, and the
/// kernel's buffers often at 0. Some AMD processors copy three times slower at so small a distance.
const INPUT_START: usize = 2048 - 16;
const MAX_RESPONSE_BYTES: usize = 128 << 20;

/// What carries the bytes. `flush` must send whatever `write` has buffered.
trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

/// Opens connections. This is the one place that knows the security protocol.
pub(crate) struct Connector {
    pub(crate) tls: Option<Tls>,
    pub(crate) login: Option<Login>,
}

impl Connector {
    /// Returns a blocking connection that has logged in.
    pub(crate) fn open(&self, broker: SocketAddr) -> Result<Connection> {
        let mut connection = self.connect(broker)?;
        if let Some(login) = &self.login {
            login.perform(&mut connection)?;
        } else if self.tls.is_some() {
            // Completes the handshake, before which TLS takes only a bufferful of bytes.
            connection.call(API_VERSIONS, |_| ())?;
        }
        Ok(connection)
    }

    /// Returns a blocking connection that has sent nothing.
    pub(crate) fn connect(&self, broker: SocketAddr) -> Result<Connection> {
        let socket = TcpStream::connect_timeout(&broker, PATIENCE)
            .map_err(|error| format!("cannot connect to {broker}: {error}"))?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(PATIENCE))?;
        socket.set_write_timeout(Some(PATIENCE))?;
        let stream: Box<dyn Stream> = match &self.tls {
            Some(tls) => Box::new(tls.wrap(socket.try_clone()?, broker)?),
            None => Box::new(socket.try_clone()?),
        };
        Ok(Connection {
            socket,
            stream,
            output: Vec::new(),
            written: 0,
            input: vec![0; READ_BYTES],
            unread: INPUT_START..INPUT_START,
            requests: 0,
            responses: 0,
        })
    }
}

pub(crate) struct Connection {
    socket: TcpStream,
    stream: Box<dyn Stream>,
    output: Vec<u8>,
    written: usize,
    input: Vec<u8>,
    unread: std::ops::Range<usize>,
    /// The correlation ids of the next request and of the next response.
    requests: i32,
    responses: i32,
}

impl Connection {
    /// Sends a request on a blocking connection, and waits for its response.
    pub(crate) fn call(
        &mut self,
        api: Api,
        body: impl FnOnce(&mut Writer<'_>),
    ) -> Result<Reader<'_>> {
        self.push(api, body);
        self.flush()?;
        self.wait_for(api)
    }

    /// Waits on a blocking connection for the response to a request that has been sent.
    pub(crate) fn wait_for(&mut self, api: Api) -> Result<Reader<'_>> {
        let silent = || format!("no response to API {} within {PATIENCE:?}", api.0).into();
        self.receive()?.ok_or_else(silent)
    }

    /// Makes the connection non-blocking, and has `registry` report when it can go on.
    pub(crate) fn register(&self, registry: &Registry, token: Token) -> Result<()> {
        self.socket.set_nonblocking(true)?;
        let both = Interest::READABLE | Interest::WRITABLE;
        Ok(registry.register(&mut SourceFd(&self.socket.as_raw_fd()), token, both)?)
    }

    /// Queues a request.
    pub(crate) fn push(&mut self, (key, version): Api, body: impl FnOnce(&mut Writer<'_>)) {
        if self.written >= self.output.len() / 2 {
            self.output.drain(..std::mem::take(&mut self.written));
        }
        let start = self.output.len();
        let mut out = Writer(&mut self.output);
        out.i32(0).i16(key).i16(version).i32(self.requests);
        body(out.string("kafka-load"));
        let length = i32::try_from(self.output.len() - start - 4).unwrap_or(i32::MAX);
        self.output[start..start + 4].copy_from_slice(&length.to_be_bytes());
        self.requests = self.requests.wrapping_add(1);
    }

    /// Sends queued requests until the socket would block.
    pub(crate) fn flush(&mut self) -> Result<()> {
        while self.written < self.output.len() {
            match unless_blocked(|| self.stream.write(&self.output[self.written..]))? {
                Some(0) => return Err("the connection takes no more bytes".into()),
                Some(bytes) => self.written += bytes,
                None => return Ok(()),
            }
        }
        unless_blocked(|| self.stream.flush()).map(drop)
    }

    /// The body of the next response, or `None` if the socket would block before it is whole.
    pub(crate) fn receive(&mut self) -> Result<Option<Reader<'_>>> {
        if !self.fill(4)? {
            return Ok(None);
        }
        let length = Reader(&self.input[self.unread.clone()]).size()?;
        if length > MAX_RESPONSE_BYTES {
            return Err(format!("a response has {length} bytes").into());
        }
        if !self.fill(4 + length)? {
            return Ok(None);
        }
        let start = self.unread.start + 4;
        self.unread.start = start + length;
        let mut response = Reader(&self.input[start..start + length]);
        if response.i32()? != self.responses {
            return Err("a response has a wrong correlation id".into());
        }
        self.responses = self.responses.wrapping_add(1);
        Ok(Some(response))
    }

    /// Reads until `wanted` bytes are unread. Returns false if the socket would block before.
    fn fill(&mut self, wanted: usize) -> Result<bool> {
        while self.unread.len() < wanted {
            if self.unread.start > INPUT_START {
                self.input.copy_within(self.unread.clone(), INPUT_START);
                self.unread = INPUT_START..INPUT_START + self.unread.len();
            }
            self.input
                .resize(self.input.len().max(INPUT_START + wanted), 0);
            match unless_blocked(|| self.stream.read(&mut self.input[self.unread.end..]))? {
                Some(0) => return Err("the broker closed the connection".into()),
                Some(bytes) => self.unread.end += bytes,
                None => return Ok(false),
            }
        }
        Ok(true)
    }
}

fn unless_blocked<T>(mut io: impl FnMut() -> std::io::Result<T>) -> Result<Option<T>> {
    loop {
        return match io() {
            Ok(done) => Ok(Some(done)),
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
            Err(error) => Err(error.into()),
        };
    }
}
