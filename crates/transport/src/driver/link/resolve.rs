//! Resolving a host name, and racing connection attempts to its addresses.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use rivven_core_types::Address;
use tokio::time::{Instant, sleep};

/// Maximum number of addresses tried for one name.
const MAX_ADDRESSES: usize = 64;
/// How long an attempt runs before the next one starts in parallel (RFC 8305, section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// The distinct addresses of a name, in the resolver's order. Nothing is cached, so each dial sees a change.
pub(crate) async fn resolve(address: &Address) -> io::Result<Vec<SocketAddr>> {
    #[cfg(test)]
    if let Some(found) = crate::driver::tests::names::lookup(address) {
        return Ok(found);
    }
    let mut addresses = Vec::new();
    for mut found in tokio::net::lookup_host((address.host(), address.port())).await? {
        // An IPv4 socket cannot send to the IPv6 form of an IPv4 address.
        found.set_ip(found.ip().to_canonical());
        if addresses.len() < MAX_ADDRESSES && !addresses.contains(&found) {
            addresses.push(found);
        }
    }
    Ok(addresses)
}

/// Returns the result of the first attempt that succeeds, or the errors of all attempts. The next
/// attempt starts when the previous one has run for [`ATTEMPT_DELAY`] or when any attempt fails.
pub(crate) async fn first_success<T, E>(
    attempts: Vec<impl Future<Output = Result<T, E>>>,
) -> Result<T, Vec<E>> {
    let mut waiting = attempts.into_iter();
    let mut running: Vec<_> = waiting.next().map(Box::pin).into_iter().collect();
    let mut errors = Vec::new();
    let mut delay = pin!(sleep(ATTEMPT_DELAY));
    while !running.is_empty() {
        let finished = poll_fn(|cx| {
            for (index, attempt) in running.iter_mut().enumerate() {
                if let Poll::Ready(result) = attempt.as_mut().poll(cx) {
                    return Poll::Ready((index, result));
                }
            }
            Poll::Pending
        });
        tokio::select! {
            biased;
            (index, result) = finished => match result {
                Ok(value) => return Ok(value),
                Err(error) => {
                    errors.push(error);
                    running.remove(index);
                }
            },
            () = &mut delay, if waiting.len() > 0 => {}
        }
        running.extend(waiting.next().map(Box::pin));
        delay.as_mut().reset(Instant::now() + ATTEMPT_DELAY);
    }
    Err(errors)
}
