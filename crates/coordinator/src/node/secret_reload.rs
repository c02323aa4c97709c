//! Reloads secret and certificate files while the node runs. The transport polls the latter itself.

use std::time::{Duration, SystemTime};

use rivven_transport::Security;
use tokio::sync::Notify;

use crate::config::ClusterMode;
use crate::error::CoordinatorError;
use crate::jobs::{JobError, Jobs};
use crate::node::ClusterCoordinator;
use crate::settings::{SecretFiles, Secrets};

/// How often the files are read. They are small, and a change takes two intervals to take effect.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) const JOB: &str = "the reload of the secrets";

impl ClusterCoordinator {
    /// Reads the certificate files now, instead of at their next check. New connections use the new
    /// certificates. It blocks while it reads, and does nothing without mutual TLS.
    ///
    /// Returns when the new certificate expires, or `None` without mutual TLS.
    ///
    /// # Errors
    /// A file is unusable. The old certificates then stay in use.
    pub fn reload_certificates(&self) -> Result<Option<SystemTime>, CoordinatorError> {
        let network = &self.context().network.rpc;
        network.reload_certificates()?;
        Ok(network.certificate_expiry())
    }
}

impl SecretFiles {
    /// Polls the files and applies changed secrets. If the new contents are invalid, the old
    /// secrets stay in use. Runs until aborted.
    pub async fn reload(self, security: Security, coordinator: ClusterCoordinator) {
        let never = Notify::new();
        self.reload_on_request(security, coordinator, &never).await;
    }

    /// Like [`Self::reload`]. When `request` is notified, it also applies the files at once, and
    /// logs the outcome even if nothing has changed.
    pub async fn reload_on_request(
        mut self,
        security: Security,
        coordinator: ClusterCoordinator,
        request: &Notify,
    ) {
        let mut seen = self.held.clone();
        let mut last_error = String::new();
        loop {
            let is_requested = tokio::select! {
                () = tokio::time::sleep(WATCH_INTERVAL) => false,
                () = request.notified() => true,
            };
            let polled = poll(&mut self, &mut seen, is_requested, &security, &coordinator).await;
            let (file, has_previous) = (self.primary.display(), self.held.previous.is_some());
            let refused =
                |reason| JobError::Input(format!("{file}: {reason}; the old secrets stay"));
            Jobs::of(&coordinator).report(JOB, polled.as_ref().err().map(refused));
            if polled.is_ok() && !std::mem::take(&mut last_error).is_empty() {
                tracing::info!(%file, "the secret files are valid again");
            }
            match polled {
                Ok(false) => {
                    if is_requested && seen == self.held {
                        tracing::info!(%file, has_previous, "the secrets are unchanged");
                    } else if is_requested {
                        tracing::info!(%file, "read the secrets; SWIM gets them once it runs");
                    }
                }
                Ok(true) => {
                    count("ok");
                    tracing::info!(%file, has_previous, "replaced the secrets");
                }
                // Log a persistent error only once.
                Err(reason) if reason == last_error && !is_requested => {}
                Err(reason) => {
                    count("failed");
                    tracing::warn!(%file, %reason, "the new secrets are not used; the old ones stay");
                    last_error = reason;
                }
            }
        }
    }
}

fn count(outcome: &'static str) {
    crate::metrics::SECRET_RELOADS.with([outcome]).increment(1);
}

/// Applies the contents of the files if they have changed. Returns whether it did.
async fn poll(
    files: &mut SecretFiles,
    seen: &mut Secrets,
    is_requested: bool,
    security: &Security,
    coordinator: &ClusterCoordinator,
) -> Result<bool, String> {
    let read = files.clone();
    let found = tokio::task::spawn_blocking(move || read.read()).await;
    let found = found.map_err(|e| e.to_string())??;
    // Require two equal reads, so that a half-written file is not applied, nor a rotation that has
    // changed only one of the current and the previous secret file so far. A request says that the
    // files are complete.
    let settled = is_requested || found == *seen;
    seen.clone_from(&found);
    if !settled || found == files.held {
        return Ok(false);
    }
    let transport = found.transport().map_err(|e| e.to_string())?;
    let swim = found.swim().map_err(|e| e.to_string())?;
    match coordinator.membership() {
        // Update SWIM first, because only that update can fail.
        Some(membership) => {
            let replaced = membership.replace_secrets(swim).await;
            replaced.map_err(|e| e.to_string())?;
        }
        None if coordinator.config().mode == ClusterMode::Standalone => {}
        // A joining node needs the new secret in its transport now. SWIM starts with the old secret
        // and gets the new one at a later poll.
        None => {
            if let Security::SharedSecret(secret) = security {
                secret.replace(&transport);
            }
            return Ok(false);
        }
    }
    if let Security::SharedSecret(secret) = security {
        secret.replace(&transport);
    }
    files.held = found;
    Ok(true)
}
