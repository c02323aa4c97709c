//! Reloads this node's certificates when their files change, and warns before they expire.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::client::pool::Pool;
use super::metrics;
use super::shared::Phase;
use crate::error::TransportError;
use crate::tls::WATCH_INTERVAL;

/// How long before its certificate expires the node starts to log a warning every hour.
const WARN_BEFORE: Duration = Duration::from_secs(14 * 86_400);
const WARN_EVERY: Duration = Duration::from_secs(3600);

/// Reloads the certificates. On success, later calls open new connections.
pub(super) fn reload(pool: &Pool) -> Result<(), TransportError> {
    let Some(tls) = &pool.shared().tls else {
        return Ok(());
    };
    let reloaded = tls.reload();
    metrics::certificates_reloaded(reloaded.is_ok());
    metrics::certificate_expires(tls.current().not_after);
    reloaded?;
    #[cfg(feature = "quic")]
    if let Some(quic) = &pool.shared().quic {
        quic.renew(&tls.current())?;
    }
    pool.reconnect_all();
    Ok(())
}

/// Reloads the certificates whenever a file changes, and until refused files load. Runs until
/// shutdown.
pub(super) async fn watch(pool: Arc<Pool>, _alive: mpsc::Sender<()>) {
    let shared = pool.shared();
    let Some(tls) = &shared.tls else {
        return;
    };
    metrics::certificate_expires(tls.current().not_after);
    let mut ticker = interval(WATCH_INTERVAL);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut warned: Option<Instant> = None;
    let mut refusal = None;
    loop {
        tokio::select! {
            _ = ticker.tick() => {}
            () = shared.reached(Phase::Draining) => return,
        }
        let ends_soon = tls
            .current()
            .not_after
            .is_some_and(|at| at < SystemTime::now() + WARN_BEFORE);
        if ends_soon && warned.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            warned = Some(Instant::now());
            tracing::warn!("this node's certificate expires within 14 days; replace its files");
        }
        let pool = Arc::clone(&pool);
        let reloaded = tokio::task::spawn_blocking(move || {
            let tls = pool.shared().tls.as_ref()?;
            tls.is_stale().then(|| reload(&pool))
        });
        match reloaded.await {
            Ok(Some(Ok(()))) => {
                refusal = None;
                tracing::info!("read the new certificates");
            }
            Ok(Some(Err(error))) => {
                if refusal.replace(error.to_string()) != refusal {
                    tracing::warn!("the new certificates are not used, the old ones stay: {error}");
                }
            }
            Ok(None) | Err(_) => refusal = None,
        }
    }
}
