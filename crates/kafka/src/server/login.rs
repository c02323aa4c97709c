//! A connection until it has authenticated: the TLS handshake, and the first SASL exchange.
//!
//! Frames are read one at a time, without reading ahead, and take nothing from the memory budgets
//! of authenticated clients.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rivven_auth::Principal;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::close::{Close, TLS_HANDSHAKE_RECORD};
use super::connection::dispatch;
use super::frame_reader::ReadError;
use super::sasl::Sasl;
use super::socket::{MAX_LOGIN_BYTES, Socket};
use crate::audit;
use crate::handlers::Context;
use crate::listener::Listener;
use crate::metrics::{self, Requests};
use crate::resources::logins::Place;
use crate::tls::ServerTls;

/// How long after it was accepted a connection must have authenticated.
pub(crate) const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of requests in a login. SCRAM takes three, after one or two ApiVersions.
const MAX_LOGIN_REQUESTS: usize = 8;
/// The mechanism of a login with a client certificate, in metrics and the audit log.
const CERTIFICATE: &str = "certificate";

/// A connection's byte stream.
pub(super) enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<Socket>>),
}

/// A connection that has authenticated, as far as its listener asks for that.
pub(super) struct LoggedIn {
    pub(super) stream: Stream,
    pub(super) principal: Principal,
    pub(super) sasl: Option<Box<Sasl>>,
}

/// Authenticates a connection within [`LOGIN_TIMEOUT`], unless a newer one takes its `place`.
/// `context` has the anonymous principal.
pub(super) async fn log_in(
    context: &Context,
    listener: &Arc<Listener>,
    stream: TcpStream,
    mut place: Place,
) -> Result<LoggedIn, Close> {
    let (host, handshakes) = (context.client.identity().host(), place.handshakes.clone());
    let mut sasl = listener.has_sasl().then(|| {
        let (listener, broker) = (Arc::clone(listener), Arc::clone(&context.broker));
        Box::new(Sasl::new(listener, host, broker, place.passwords.clone()))
    });
    let steps = async {
        let mut first = [0];
        if stream.peek(&mut first).await.map_err(lost)? == 0 {
            return Err(ReadError::Closed.into());
        }
        let protocol = listener.protocol();
        let (is_tls, mut socket) = (first == [TLS_HANDSHAKE_RECORD], Socket::new(stream));
        match (listener.tls(), is_tls) {
            (Some(_), false) => Err(Close::MissingTls { protocol }),
            (None, true) => Err(Close::UnexpectedTls { protocol }),
            (None, false) => {
                let principal = match &mut sasl {
                    Some(sasl) => exchange(context, sasl, &mut socket).await?,
                    None => Principal::anonymous(),
                };
                Ok((Stream::Plain(socket.into_stream()), principal))
            }
            (Some(tls), true) => {
                let accept = TlsAcceptor::from(tls.config()).accept(socket);
                let accepted = handshakes.drive(accept).await.ok_or(Close::Shutdown)?;
                let mut stream =
                    Box::new(accepted.map_err(|e| no_handshake(context, listener, e))?);
                let principal = match &mut sasl {
                    Some(sasl) => exchange(context, sasl, &mut stream).await?,
                    None => certified(context, listener, tls, &stream)?,
                };
                stream.get_mut().0.lift_limit();
                Ok((Stream::Tls(stream), principal))
            }
        }
    };
    let done = tokio::select! {
        biased;
        () = place.displaced() => return Err(Close::Displaced),
        () = tokio::time::sleep(LOGIN_TIMEOUT) => return Err(Close::LoginTimeout(LOGIN_TIMEOUT)),
        done = steps => done,
    };
    let observer = &context.admission.observer;
    if let Some(name) = sasl.as_mut().and_then(|sasl| sasl.refused_user.take()) {
        observer.login_failed(&name, context.broker.security().user(&name).is_some());
    }
    let (stream, principal) = done?;
    if let Some(user) = sasl.as_ref().and_then(|sasl| sasl.stored_user()) {
        observer.logged_in(&user.name);
    }
    if let Some(sasl) = &mut sasl {
        sasl.threads = context.admission.logins.renewals();
    }
    Ok(LoggedIn {
        stream,
        principal,
        sasl,
    })
}

/// A stream with or without TLS.
trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Duplex for S {}

/// Serves requests until the client has logged in.
async fn exchange(
    context: &Context,
    sasl: &mut Sasl,
    mut stream: &mut dyn Duplex,
) -> Result<Principal, Close> {
    let mut requests = Requests::default();
    for _ in 0..MAX_LOGIN_REQUESTS {
        let request = read_frame(&mut stream).await?;
        let (frame, is_last) = if sasl.expects_raw_token() {
            (Some(sasl.raw_token(&request).await?), false)
        } else {
            let at = Instant::now();
            let (api, reply) = dispatch(context, Some(sasl), request, None).await?;
            let reply = reply.await.map_err(Close::encode(api))?;
            requests.done(api, reply.outcome.name(), at.elapsed());
            (reply.frame, reply.close)
        };
        if let Some(mut frame) = frame {
            (&mut stream)
                .write_all_buf(&mut frame)
                .await
                .map_err(Close::Write)?;
            stream.flush().await.map_err(Close::Write)?;
        }
        if is_last {
            stream.shutdown().await.map_err(Close::Write)?;
            return Err(Close::LoginFailed);
        }
        if let Some(user) = sasl.user() {
            return Ok(Principal::user(&user.name));
        }
    }
    Err(Close::LoginTooLong)
}

/// Reads one frame and nothing after it. Its memory grows as its bytes arrive.
async fn read_frame(stream: &mut (impl AsyncRead + Unpin)) -> Result<Bytes, Close> {
    let length = stream.read_u32().await.map_err(lost)?;
    let size = usize::try_from(length).unwrap_or(usize::MAX);
    if size > MAX_LOGIN_BYTES {
        return Err(Close::LoginTooLong);
    }
    let mut frame = Vec::new();
    let read = stream.take(length.into()).read_to_end(&mut frame).await;
    if read.map_err(lost)? < size {
        return Err(ReadError::Closed.into());
    }
    Ok(frame.into())
}

fn lost(error: io::Error) -> Close {
    if error.kind() == io::ErrorKind::QuotaExceeded {
        Close::LoginTooLong
    } else {
        ReadError::Io(error).into()
    }
}

/// The principal of a client on a listener with TLS and without SASL.
fn certified(
    context: &Context,
    listener: &Listener,
    tls: &ServerTls,
    stream: &TlsStream<Socket>,
) -> Result<Principal, Close> {
    let chain = stream.get_ref().1.peer_certificates();
    let principal = tls.principal(chain);
    let principal = principal.map_err(|error| refuse(context, listener, &error.to_string()))?;
    if chain.is_some() {
        metrics::login(CERTIFICATE, true);
    }
    Ok(principal)
}

fn no_handshake(context: &Context, listener: &Listener, error: io::Error) -> Close {
    match error.downcast::<rustls::Error>() {
        Ok(error) => match ServerTls::explain_refusal(&error) {
            Some(reason) => refuse(context, listener, &reason),
            None => Close::Handshake(error),
        },
        Err(error) => lost(error),
    }
}

/// Records that a client's certificate was refused.
fn refuse(context: &Context, listener: &Listener, reason: &str) -> Close {
    let host = context.client.identity().host();
    metrics::login(CERTIFICATE, false);
    audit::login_failed(None, host, listener.name(), CERTIFICATE, reason);
    Close::LoginFailed
}
